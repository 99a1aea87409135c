"""Three short seeds of lost disks in every run of the suite; `python -m tests.chaos.disks` runs many."""

from pathlib import Path

import pytest

from tests.chaos.disks import DiskLoss


@pytest.mark.parametrize("seed", [1, 4, 7])
def test_nothing_acknowledged_is_lost_with_a_disk(tmp_path: Path, seed: int) -> None:
    assert "all as allowed" in DiskLoss(seed, tmp_path, rounds=1).run()
