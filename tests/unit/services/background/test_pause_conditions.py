"""The next step of a pause of garbage collection, and when deletions were last paused."""

from contextlib import closing
from unittest.mock import Mock

import pytest

from app.core.garbage_collection import RESTORE_PAUSE, RESTORED_DATABASE, Pause
from app.services.background.pauses import add_pause, end_pause, last_deletion_pause_ms
from tests.support.in_process_server import InProcessServer


@pytest.mark.parametrize(("reason", "is_restored"), [(RESTORE_PAUSE, True), (RESTORED_DATABASE, True), ("test", False)])
def test_restored_objects_are_checked_before_collection_resumes(tmp_path, reason, is_restored):
    with closing(InProcessServer(tmp_path)) as zapfs:
        zapfs.gc.pause(reason)
        (paused,) = zapfs.gc.conditions()
    assert paused.remedy.startswith("first run `zapfs fsck`") == is_restored
    assert paused.remedy.endswith("to resume it, run `zapfs admin gc resume`")


def test_the_last_pause_of_deletions_is_found_with_one_query(tmp_path):
    with closing(InProcessServer(tmp_path)) as zapfs:

        def last_ms() -> int:
            store = Mock(wraps=zapfs.store)
            since_ms = last_deletion_pause_ms(store)
            assert len(store.method_calls) == 1
            return since_ms

        assert last_ms() == 0
        for since_ms, lifecycle, expected_ms in ((1, False, 0), (2, True, 2), (3, False, 2), (4, True, 4)):
            add_pause(zapfs.store, Pause("test", since_ms, lifecycle=lifecycle))
            assert last_ms() == expected_ms
            end_pause(zapfs.store)
            assert last_ms() == expected_ms
