"""Two sites agree after they were separated and killed; `python -m tests.chaos.replication` does more of it."""

from pathlib import Path

import pytest

from tests.chaos.replication import run, two_sites


@pytest.mark.cluster
def test_two_sites_hold_the_same_versions_after_trouble(tmp_path: Path) -> None:
    with two_sites(tmp_path) as sites:
        assert "versions agree" in run(sites, seed=1, seconds=3.0)
