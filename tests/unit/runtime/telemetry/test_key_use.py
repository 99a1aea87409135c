"""When access keys were last used: first uses are seen at once, and processes do not overwrite each other's."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from app.core.limits import KEY_USE_KEYS_MAX, KEY_USE_SECONDS
from app.runtime.telemetry.key_use import KeyUse, read_key_use

MINUTE_MS = KEY_USE_SECONDS * 1000


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "key-use.json"


def test_a_first_use_is_written_at_once_and_further_ones_once_a_minute(path: Path):
    use = KeyUse(path)
    use.flush(1_000)
    assert read_key_use(path) == {}
    use.note("A", 1_000)
    use.note("", 1_000)
    use.flush(1_000)
    use.note("A", 2_000)
    use.flush(2_000)
    assert read_key_use(path) == {"A": 1_000}
    use.flush(1_000 + MINUTE_MS)
    assert read_key_use(path) == {"A": 2_000}


def test_the_latest_use_of_all_processes_counts(path: Path):
    one, other = KeyUse(path), KeyUse(path)
    one.note("A", 5_000)
    one.note("B", 6_000)
    one.flush(7_000)
    other.note("A", 4_000)
    other.note("C", 4_000)
    other.flush(7_000)
    assert read_key_use(path) == {"A": 5_000, "B": 6_000, "C": 4_000}


def test_the_keys_used_longest_ago_are_forgotten(path: Path):
    use = KeyUse(path)
    for number in range(KEY_USE_KEYS_MAX + 2):
        use.note(f"K{number}", number)
    use.flush(MINUTE_MS)
    found = read_key_use(path)
    assert len(found) == KEY_USE_KEYS_MAX
    assert "K1" not in found


def test_truncated_file_is_recreated(path: Path):
    path.write_text('{"A":1')
    assert read_key_use(path) == {}
    use = KeyUse(path)
    use.note("B", 1_000)
    use.flush(1_000)
    assert read_key_use(path) == {"B": 1_000}


def test_only_a_first_use_wakes_the_task_that_writes(path: Path):
    use = KeyUse(path)
    use.on_queued = Mock()
    use.note("key", 1)
    assert not use.is_empty()
    use.flush(2)
    use.note("key", 3)
    assert use.is_empty()
    use.on_queued.assert_called_once()
