"""One seed with a sick machine. `python -m tests.chaos.sick` runs the others, with limits on the pause and the rate."""

import subprocess
import sys

import pytest

from tests.support.server import ROOT, clean_environment


@pytest.mark.cluster
@pytest.mark.timeout(900)
def test_the_majority_excludes_a_writer_and_raft_leader_with_an_mtu_mismatch_until_it_is_repaired():
    command = [sys.executable, "-m", "tests.chaos.sick", "--seed", "6", "--untimed"]
    done = subprocess.run(command, cwd=ROOT, env=clean_environment(), capture_output=True, text=True, timeout=880)
    assert done.returncode == 0, done.stdout + done.stderr
    assert all(text in done.stdout for text in ("on a writer, the Raft leader", "named as mtu")), done.stdout
