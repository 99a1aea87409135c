"""The data directory that a release wrote opens whole, and the server on it has that release's routes and metrics."""

import hashlib
import json
import re
import shutil
import tarfile
import urllib.request
from pathlib import Path
from typing import NamedTuple

import pytest
from botocore.exceptions import ClientError

from app.adapters.cluster import state_file
from app.adapters.cluster.local import StateFileFollower, StateFileMirror
from app.adapters.cluster.state_journal import STATE_FILE
from app.adapters.cluster.state_machine import ControlStateMachine
from app.core.cluster import Create, User, apply
from tests.support.admin_api import ask
from tests.support.archive import unpack_archive
from tests.support.server import Server

METRICS_TOKEN = "a-token-for-the-scraper-0123456789"
RELEASES = sorted(path.parent for path in Path(__file__).parent.glob("*/data.tar.xz"))


class Stored(NamedTuple):
    """An archive of a release. `without_data_dir`: the system disk is lost, and the server fails over."""

    release: Path
    archive: str
    without_data_dir: bool = False

    @property
    def has_disks(self):
        return self.archive == "disks"

    def expected(self):
        return told(self.release, "disks-expected.json" if self.has_disks else "expected.json")

    def name(self):
        return f"{self.release.name}-{self.archive}{'-standby' if self.without_data_dir else ''}"


STORED = [Stored(release, "data") for release in RELEASES] + [
    pytest.param(Stored(release, "disks", lost), marks=pytest.mark.system)
    for release in RELEASES
    if (release / "disks.tar.xz").exists()
    for lost in (False, True)
]


@pytest.fixture(scope="module", params=STORED, ids=Stored.name)
def stored(request):
    return request.param


@pytest.fixture(scope="module")
def server(stored, tmp_path_factory):
    root = tmp_path_factory.mktemp(stored.name())
    with tarfile.open(stored.release / f"{stored.archive}.tar.xz") as archive:
        # tar, not Python's filter: each disk's index/lock.mdb is an absolute link, which the start has to replace
        if stored.has_disks and hasattr(tarfile, "tar_filter"):
            archive.extractall(root, filter="tar")
        else:
            unpack_archive(archive, root)
    data_dir, arguments = root / "data", []
    if stored.has_disks:
        data_dir = root / "disks" / "data"
        arguments = ["--devices", ",".join(str(root / "disks" / f"disk{number}") for number in range(1, 5))]
    if stored.without_data_dir:
        shutil.rmtree(data_dir)
    environment = {"ZAPFS_METRICS_TOKEN": METRICS_TOKEN}
    with Server(data_dir, workers=1, dev=True, arguments=arguments, environment=environment) as server:
        yield server
        server.stop()


def told(release, name):
    return json.loads((release / name).read_text())


def metrics(server):
    request = urllib.request.Request(f"http://127.0.0.1:{server.admin_port}/metrics")
    request.add_header("Authorization", f"Bearer {METRICS_TOKEN}")
    with urllib.request.urlopen(request, timeout=30) as answer:
        return answer.read().decode()


def test_every_object_reads_back(server, stored):
    client, read = server.client(), {}
    for bucket in ("plain", "versioned"):
        for one in client.list_objects_v2(Bucket=bucket).get("Contents", []):
            body = client.get_object(Bucket=bucket, Key=one["Key"])["Body"].read()
            read[f"{bucket}/{one['Key']}"] = hashlib.sha256(body).hexdigest()
    expected = stored.expected()["objects"]
    assert {name: read.get(name) for name in expected} == expected


def test_versions_locks_and_the_open_upload_are_kept(server, stored):
    client, expected = server.client(), stored.expected()
    listed = client.list_object_versions(Bucket="versioned", Prefix="v")["Versions"]
    assert [one["VersionId"] for one in reversed(listed) if one["Key"] == "v"] == expected["versions"]
    for one in expected["versions"]:
        client.get_object(Bucket="versioned", Key="v", VersionId=one)["Body"].read()
    assert expected["upload"] in [one["UploadId"] for one in client.list_multipart_uploads(Bucket="plain")["Uploads"]]


def test_configurations_are_kept(server):
    client = server.client()
    assert client.get_bucket_lifecycle_configuration(Bucket="plain")["Rules"]
    assert client.get_bucket_cors(Bucket="plain")["CORSRules"]
    assert json.loads(client.get_bucket_policy(Bucket="plain")["Policy"])["Statement"]


def test_replication_rule_and_replica_are_kept(server, stored):
    client = server.client()
    expected = stored.expected().get("replication")
    if expected is None:  # 0.1.0 has no replication, so no rule may appear
        with pytest.raises(ClientError, match="ReplicationConfigurationNotFoundError"):
            client.get_bucket_replication(Bucket="plain")
        return
    assert client.get_bucket_replication(Bucket=expected["source"])["ReplicationConfiguration"]["Rules"]
    for bucket, status in ((expected["source"], "COMPLETED"), (expected["destination"], "REPLICA")):
        response = client.get_object(Bucket=bucket, Key=expected["key"], VersionId=expected["version"])
        assert hashlib.sha256(response["Body"].read()).hexdigest() == expected["sha256"]
        assert response["ReplicationStatus"] == status


def test_users_and_their_keys_are_kept(server, stored):
    answered = json.loads(server.admin("user", "list", "--json"))
    known = {user["username"]: user for user in answered["users"]}
    for user in (stored.expected() if stored.has_disks else told(stored.release, "users.json"))["users"]:
        assert {name: known[user["username"]][name] for name in user} == user


@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)
def test_a_clusters_nodes_and_managers_go_on_from_the_control_state(release, tmp_path):
    """What a node kept of it, and the snapshot in a manager's log, are the same document."""
    with tarfile.open(release / "data.tar.xz") as archive:
        unpack_archive(archive, tmp_path)
    directory = tmp_path / "data" / "cluster"
    manager = ControlStateMachine(pytest.fail)
    manager.restore((directory / STATE_FILE).read_bytes())
    mirror = StateFileMirror(directory)
    kept = mirror.load()
    assert kept is not None
    assert kept == manager.state() == StateFileFollower(directory).state()
    names = {name for account in kept.accounts.values() for name in account.users}
    assert {user["username"] for user in told(release, "users.json")["users"]} <= names
    follower = StateFileFollower(directory)
    account = next(iter(kept.accounts))
    command = Create("c", account, User("new", "AIDANEW", 1))
    changed, outcome = apply(kept, command)
    assert not outcome.error
    mirror.start(lambda error: None)
    mirror.save(changed, state_file.encode_command(command))
    mirror.close()
    assert follower.refresh()
    assert follower.state() == changed


def test_every_route_and_metric_of_the_release_is_there(server, stored):
    interface = told(stored.release, "interface.json")
    for kind in ("routes", "metrics_seen"):
        interface[kind] += stored.expected().get(kind, [])
    _, document = ask(server, "GET", "/v1/openapi.json")
    routes = {f"{method.upper()} {path}" for path, methods in document["paths"].items() for method in methods}
    assert [route for route in interface["routes"] if route not in routes] == []
    server.client().get_object(Bucket="plain", Key="small")["Body"].read()  # some series begin with a request
    told_now = {" ".join(line) for line in re.findall(r"^# TYPE (\S+) (\S+)$", metrics(server), re.MULTILINE)}
    assert [metric for metric in interface["metrics_seen"] if metric not in told_now] == []
