"""A few accidents and one pair of failed disks. `python -m tests.chaos.accidents` and `tests.chaos.disk_pairs` run
more. Needs root."""

import os
import random
import time
from pathlib import Path

import pytest

from app.core.limits import CHUNK_BYTES_MAX
from tests.chaos.accidents import damage, kinds
from tests.chaos.accidents.client import BUCKET, SILENT_LOSS, Client
from tests.chaos.accidents.damage import DELETE, FLIP, ROLL_BACK, TRUNCATE
from tests.chaos.accidents.layouts import FOUR_DISKS, ONE_DISK, create_layout
from tests.chaos.accidents.sandbox import run_in_sandbox
from tests.chaos.accidents.scenario import DESTROYED, KILLED, RUNNING, STOPPED, Plan, collect_garbage
from tests.chaos.accidents.suite import Suite
from tests.chaos.disk_pairs import lose_disks
from tests.chaos.upgrade import releases
from tests.support.server import ROOT

pytestmark = pytest.mark.timeout(600)
EMPTY_DATABASE = Plan(1, ONE_DISK, STOPPED, "metadata folder", DELETE)


@pytest.mark.parametrize(
    "plan",
    [
        EMPTY_DATABASE,
        Plan(2, ONE_DISK, RUNNING, "segment", TRUNCATE),
        Plan(3, FOUR_DISKS, KILLED, "database log", FLIP),
        Plan(4, FOUR_DISKS, RUNNING, "metadata folder", ROLL_BACK),
    ],
    ids=lambda plan: "-".join(plan[1:]).replace(" ", "_"),
)
def test_an_accident_violates_no_invariant(tmp_path, plan):
    outcome = Suite(tmp_path).run(plan)
    assert outcome.violations == {}, outcome.story
    assert "ran" in outcome.collected
    assert "paused" not in outcome.collected


def test_the_suite_finds_the_data_loss_of_release_0_2_0(tmp_path):
    releases.unpack("87e6b5d", tmp_path / "release")
    outcome = Suite(tmp_path, tmp_path / "release").run(EMPTY_DATABASE)
    assert outcome.violations.keys() == {SILENT_LOSS, DESTROYED}, outcome


def collect_an_orphan(directory: Path) -> bool:
    """In a sandbox: kill a server after the first chunk of an upload, and collect as the suite does. Returns whether
    the chunk is still stored."""
    server = create_layout(ONE_DISK, directory, ROOT)
    server.install()
    Client(server, random.Random(1)).write_first_half()
    chunk, client = os.urandom(CHUNK_BYTES_MAX), server.s3()

    def is_stored() -> bool:
        stored = (block for path in server.disks.rglob("*.seg") for _, block in damage.blocks(path))
        return any(block == chunk[-len(block) :] for block in stored)

    with client.connect() as connection:
        headers = client.head("PUT", f"/{BUCKET}/cut", {"content-length": str(4 * len(chunk))})
        connection.send_head("PUT", f"/{BUCKET}/cut", headers)
        connection.send(chunk + os.urandom(len(chunk)))
        while not is_stored():
            time.sleep(0.1)
        server.kill("server")
    server.install()
    assert is_stored()
    collect_garbage(server)
    return is_stored()


def test_collection_in_the_suite_gets_past_the_quarantine(tmp_path):
    assert not run_in_sandbox(collect_an_orphan, tmp_path)


def test_an_unknown_kind_of_file_fails_the_suite(tmp_path):
    (tmp_path / "novelty.json").touch()
    with pytest.raises(AssertionError, match="unknown kind of file"):
        kinds.discover(tmp_path)


def test_nothing_is_lost_with_the_disks_of_the_database_and_a_standby(tmp_path):
    assert "none lost" in run_in_sandbox(lose_disks, tmp_path, ["system", "a"], 0.0)


@pytest.mark.parametrize("lost", [["system", "a", "b"], ["a", "b", "c"]], ids=["database", "devices"])
def test_nothing_is_lost_with_three_of_nine_disks(tmp_path, lost):
    assert "none lost" in run_in_sandbox(lose_disks, tmp_path, lost, 0.0, ["system", *"abcdefghi"])
