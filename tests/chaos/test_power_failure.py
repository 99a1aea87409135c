"""Real power failures of a device's file system. Needs root."""

from tests.chaos.accidents.sandbox import run_in_sandbox
from tests.chaos.power_failure import PHASES, survive


def test_power_failure_in_each_phase_keeps_acknowledged_changes(tmp_path):
    assert run_in_sandbox(survive, tmp_path, [*range(2 * len(PHASES))]).keys() == set(PHASES)
