"""One short seed of faults of the replicated database. `python -m tests.chaos.database` runs long ones."""

import subprocess
import sys

import pytest

from tests.support.server import ROOT, clean_environment


@pytest.mark.cluster
@pytest.mark.timeout(900)
def test_no_acknowledged_write_is_lost_with_the_writer_or_with_the_power_of_all_members():
    faults = ["--only", "isolate", "--only", "power-cut-of-all", "--rounds", "2"]
    command = [sys.executable, "-m", "tests.chaos.database", *faults, "--pause-max", "inf"]
    done = subprocess.run(command, cwd=ROOT, env=clean_environment(), capture_output=True, text=True, timeout=880)
    assert done.returncode == 0, done.stdout + done.stderr
    assert all(text in done.stdout for text in ("isolate: 1,", "power-cut-of-all: 1,", "nothing lost")), done.stdout
