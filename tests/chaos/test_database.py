"""Short seeds of faults of the replicated database. `python -m tests.chaos.database` runs long ones."""

import subprocess
import sys

import pytest

from tests.support.server import ROOT, clean_environment

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(1200)]


def survives(*faults):
    options = ["--only", *faults, "--rounds", str(len(faults)), "--pause-max", "inf"]
    command = [sys.executable, "-m", "tests.chaos.database", *options]
    done = subprocess.run(command, cwd=ROOT, env=clean_environment(), capture_output=True, text=True, timeout=1180)
    assert done.returncode == 0, done.stdout + done.stderr
    assert all(f"{fault}: 1," in done.stdout for fault in faults), done.stdout


def test_no_acknowledged_write_is_lost_if_the_writer_is_isolated_or_stays_off_after_a_power_cut():
    survives("isolate", "absent-writer")


@pytest.mark.outside_gate
def test_the_writer_returns_from_a_power_cut_with_an_empty_disk():
    survives("lost-writer")


@pytest.mark.outside_gate
def test_any_two_members_restart_the_database_and_lose_nothing():
    # The first fault ends with `zapfs fsck`, whose time grows with the objects that the clients have written so far.
    survives("cut-during-gc", "absent-follower-1", "away-and-reset", "shutdown-without-last", "cut-during-copy")
