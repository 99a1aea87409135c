"""Installations with unequal disks are filled, lose a machine and a disk, and recover by the printed steps alone."""

from contextlib import ExitStack

import pytest

from app.core.limits import KIB, MIB
from tests.chaos.full.installations import OneServer, ThreeMachines
from tests.chaos.full.scenario import Case, Scenario

pytestmark = [pytest.mark.system, pytest.mark.timeout(2400)]

# The smallest disk holds enough fragments that chance does not fill it during an outage.
CASES = {
    "server": Case(OneServer, "2+2", (192, 224, 256, 288), 384, MIB, 1 / 2, {80: False}),
    "copies": Case(ThreeMachines, "3 copies", (96, 128, 160, 192), 160, 256 * KIB, 1, {80: False}),
    "coded": Case(ThreeMachines, "4+2", (128, 160, 192, 224), 192, 512 * KIB, 2 / 4, {30: True, 80: False}),
}


@pytest.mark.parametrize(
    "case", ["server", *(pytest.param(name, marks=pytest.mark.cluster) for name in ("copies", "coded"))]
)
def test_full_installation_recovers_by_the_printed_steps(tmp_path, case):
    with ExitStack() as stack:
        Scenario(stack, tmp_path, CASES[case]).run()
