"""Three managers as processes: the leader killed, paused, replaced; proposals and streams continue without a gap."""

import json
import shutil
import threading
import time

import pytest

from app.adapters.raft.node import EXIT_DISK
from app.core.cluster import CreateAccount
from app.core.errors import Unavailable
from app.core.placement.cluster_map import NodeReport
from tests.support.cluster.control_states import account
from tests.support.cluster.manager_processes import Manager, Managers, managers
from tests.support.waiting import SECONDS_MAX, eventually


@pytest.fixture(scope="module")
def three(tmp_path_factory):
    with managers(tmp_path_factory.mktemp("managers"), 3) as made:
        yield made


def test_leader_kill_loses_no_proposal_and_watchers_never_regress(three: Managers):
    seen: list[int] = []
    watcher = three.client("watcher", on_state=lambda state, _: seen.append(state.version))
    proposer = three.client("proposer")
    assert watcher.wait_known(SECONDS_MAX)
    assert proposer.wait_known(SECONDS_MAX)
    stop = threading.Event()
    failures: list[str] = []
    made: list[int] = []

    def propose() -> None:
        number = 0
        while not stop.is_set():
            command = CreateAccount(f"kill-{number}", account(1_000 + number))
            outcome = submitted(proposer, command)
            if outcome.error:
                failures.append(outcome.message)
            made.append(number)
            number += 1

    thread = threading.Thread(target=propose)
    thread.start()
    for _ in range(2):
        count = len(made)
        assert eventually(lambda: len(made) > count + 5)  # noqa: B023 -- called before the next turn
        leader = three.leader()
        leader.kill()
        count = len(made)
        assert eventually(lambda: len(made) > count + 5)  # noqa: B023
        leader.start()
    stop.set()
    thread.join(30)
    assert failures == []  # a command applied twice would have found its own account
    version = proposer.state().version
    assert eventually(lambda: watcher.state().version >= version)
    # A manager that is a moment behind makes a watcher ask for the whole state: again, perhaps, or some versions later.
    assert seen == sorted(seen)
    assert {f"account-{1_000 + number}" for number in made} <= set(watcher.state().accounts)


def submitted(client, command):
    """As whoever must know does: again, with the same id, while it is not known."""
    deadline = time.monotonic() + 30
    while True:
        try:
            return client.submit(command)
        except Unavailable:
            assert time.monotonic() < deadline


def test_heartbeats_find_the_leader_wherever_it_is(three: Managers):
    client = three.client("file-1")
    client.send_heartbeat(NodeReport("file-1", "file", 1))
    assert client.health()["file-1"].up
    leader = three.leader()
    leader.kill()
    assert eventually(lambda: beaten(client))
    assert client.health()["file-1"].up
    leader.start()


def beaten(client) -> bool:
    try:
        client.send_heartbeat(NodeReport("file-1", "file", 2))
    except Unavailable:
        return False
    return True


def test_without_quorum_reads_continue_and_writes_report_reason(three: Managers):
    leader = three.leader().start_face(*(one.address for one in three.all.values()))
    assert eventually(lambda: leader.ask("/ready")[0] == 200)
    others = [one for one in three.all.values() if one is not leader]
    for other in others:
        other.kill()
    assert eventually(lambda: leader.ask("/ready")[0] == 503)
    assert "no manager with a leader" in leader.ask("/ready")[1]
    assert leader.ask("/health")[0] == 200
    listed = leader.admin("account", "list", "--json")
    assert listed.returncode == 0, listed.stderr
    assert "root" in listed.stdout
    refused = leader.admin("account", "create", "late")
    assert refused.returncode == 3
    assert "no quorum of managers is reachable" in refused.stderr
    assert len(refused.stderr.splitlines()) == 1
    for other in others:
        other.start()
    assert eventually(lambda: leader.ask("/ready")[0] == 200)
    assert leader.admin("account", "create", "later").returncode == 0


def test_command_line_replaces_manager_and_reports_repetition(three: Managers):
    face = three.all["manager-1"]
    if face.face is None:
        face.start_face(*(one.address for one in three.all.values()))
    assert eventually(lambda: face.ask("/ready")[0] == 200)
    gone = three.all["manager-3"]
    gone.kill()
    # Only a leader refuses. There may be an election, and manager-2 may still be starting after the previous test.
    assert not submitted(three.client("before"), CreateAccount("before", account(8_999))).error
    refused = face.admin("cluster", "manager", "remove", "manager-2")
    assert (refused.returncode, "no response from manager-3" in refused.stderr) == (1, True), refused.stderr
    fresh = three.add("manager-4").start(join=three.all["manager-1"].address)
    marker = three.root / "manager-4/raft.joining"  # written before the log, and removed once the manager has joined
    assert eventually(lambda: marker.exists() or any(three.root.glob("manager-4/raft/*")))
    fresh.kill()  # in the middle of joining, which its next start resumes
    fresh.start(join=three.all["manager-1"].address)
    words = ("cluster", "manager", "replace", "manager-3", "manager-4", fresh.address, fresh.raft_address)
    for _ in range(2):  # whoever does not know whether it was done does it again
        assert eventually(lambda: face.admin(*words).returncode == 0)
    listed = json.loads(face.admin("cluster", "manager", "list", "--json").stdout)
    assert [one["node_id"] for one in listed["managers"]] == ["manager-1", "manager-2", "manager-4"]
    client = three.client("after")
    assert eventually(lambda: set(client.state().managers) == {"manager-1", "manager-2", "manager-4"})
    assert not client.submit(CreateAccount("after", account(9_000))).error


def test_a_manager_with_another_secret_is_refused_and_says_so_in_one_line(three: Managers, tmp_path):
    stranger = Manager(tmp_path, "stranger", secret=bytes(32)).start(join=three.all["manager-1"].address)
    assert stranger.process is not None
    assert stranger.process.wait(20) == 1
    lines = stranger.log_path.read_text().splitlines()
    assert len(lines) == 1
    assert lines[0].startswith("zapfs: join_manager: ")
    assert "cluster_secret differs" in lines[0]


def test_new_root_credentials_count_at_a_manager_that_follows(three: Managers):
    leader = three.leader()
    follower = next(one for one in three.all.values() if one.process is not None and one is not leader)
    follower.kill()
    follower.start(root_access_key="AKIANEWNEWNEW", root_secret_key="a-new-secret")
    client = three.client("root")
    assert eventually(lambda: "AKIANEWNEWNEW" in client.state().by_access_key)
    assert [key.access_key for key in client.state().accounts["root"].keys] == ["AKIANEWNEWNEW"]


def test_wiped_manager_with_bootstrap_flag_starts_no_second_cluster(three: Managers, tmp_path):
    lost = three.all["manager-1"]
    client = three.client("heir")
    lost.kill()
    assert eventually(lambda: three.leader() is not lost)
    shutil.rmtree(three.root / "manager-1" / "raft")
    lost.start(bootstrap="true", data_dir=str(tmp_path))  # with a saved state, it would ask the others and refuse
    assert lost.process is not None
    assert lost.process.wait(30) == EXIT_DISK
    assert "join under a NEW node id" in lost.log_path.read_text()
    assert not client.submit(CreateAccount("heir", account(9_001))).error


def test_first_manager_reports_seeded_entities_and_path_of_generated_secrets(tmp_path):
    (tmp_path / "iam.toml").write_text('[[account]]\nname = "acme"\n')
    manager = Manager(tmp_path, "first").start(bootstrap="true", iam_seed=str(tmp_path / "iam.toml"))
    try:
        assert eventually(lambda: "seeded-keys.json" in manager.log_path.read_text())
    finally:
        manager.close()
    assert "\nseeded account acme\n" in manager.log_path.read_text()
    assert '"traceback"' not in manager.log_path.read_text()
