"""The invariant of docs/internals/device-index.md, on the real store."""

from collections import Counter

import pytest

from tests.model.device_world import DeviceWorld

STEPS = 120
SITUATIONS = {"merge", "unfinished merge", "kill", "bad sector", "reconnection"}


@pytest.mark.parametrize("seeds", [range(4), pytest.param(range(4, 60), marks=pytest.mark.system)], ids=str)
def test_any_order_of_faults_keeps_the_index_and_all_intact_records(tmp_path, seeds):
    events = Counter()
    for seed in seeds:
        print(f"seed {seed}")
        with pytest.MonkeyPatch.context() as monkeypatch:
            world = DeviceWorld(tmp_path / str(seed), seed, monkeypatch)
            world.run(STEPS)
        events += world.events
    assert events.keys() >= SITUATIONS
