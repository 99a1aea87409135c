"""One seed of the crash test in every run of the suite; `python -m tests.chaos.crash` runs many."""

from pathlib import Path

import pytest

from tests.chaos.crash import Crash
from tests.chaos.ledger import ABSENT, Model

pytestmark = pytest.mark.real_disk


def test_acknowledged_writes_survive_killing_every_process(tmp_path: Path) -> None:
    assert "all as allowed" in Crash(7, tmp_path, rounds=2).run()


def test_ledger_allows_settled_state_or_any_unacknowledged_write() -> None:
    model = Model()
    model.replay(
        [
            '{"key": "a", "intend": "1"}',
            '{"key": "a", "happened": true}',
            '{"key": "a", "intend": "2"}',
            '{"key": "a", "intend": "3"}',
            '{"key": "a", "happened": false}',
            '{"key": "b", "intend": "4"}',
        ]
    )
    assert model.keys["a"].states() == {"1", "2"}
    assert model.keys["b"].states() == {ABSENT, "4"}
    assert model.acknowledged == 1
