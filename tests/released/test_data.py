"""The data directory that a release wrote opens whole, and the server on it has that release's routes and metrics."""

import hashlib
import json
import re
import tomllib
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from app.adapters.cluster import state_file
from app.adapters.cluster.local import StateFileFollower, StateFileMirror
from app.adapters.cluster.state_journal import STATE_FILE
from app.adapters.cluster.state_machine import ControlStateMachine
from app.core.cluster import Create, User, apply
from tests.released.comparing import admin_get, assert_same_fields, digest, digests, metrics, recorded_fields
from tests.released.stores import METRICS_TOKEN, RELEASES, Stored, all_stored, gate_marks, recorded, serving, unpack
from tests.support.admin_api import ask
from tests.support.backup.backups import zapfs
from tests.support.server import Server
from tests.support.waiting import eventually, wait_until
from tests.support.wire.signer import Credentials

JOB_RETENTION = timedelta(days=7)
WITH_BACKUPS = [
    pytest.param(release, marks=gate_marks(Stored(release, "backup")), id=release.name)
    for release in RELEASES
    if (release / "backup.tar.xz").exists()
]


def marks_of(stored):
    if stored.is_cluster:
        return pytest.mark.system, pytest.mark.cluster, pytest.mark.timeout(900), *gate_marks(stored)
    return () if stored == Stored(stored.release, "data") else (pytest.mark.system, *gate_marks(stored))


@pytest.fixture(
    scope="module", params=[pytest.param(each, marks=marks_of(each), id=each.name()) for each in all_stored()]
)
def stored(request):
    return request.param


@pytest.fixture(scope="module")
def endpoints(stored, tmp_path_factory):
    with serving(stored, tmp_path_factory.mktemp(stored.name())) as endpoints:
        yield endpoints


@pytest.fixture(scope="module")
def server(endpoints):
    return endpoints.gateway


def missing_routes(server, expected):
    paths = admin_get(server, "/v1/openapi.json")["paths"]
    return set(expected) - {f"{method.upper()} {path}" for path, methods in paths.items() for method in methods}


def missing_metrics(server, interface):
    types = re.findall(r"^# TYPE (\S+ \S+)$", metrics(server, METRICS_TOKEN), re.MULTILINE)
    return set(interface["metrics_seen"]) - set(types)


def shared_values(file):
    """Those of a settings file, as the release has recorded them."""
    values = tomllib.loads(file.read_text())
    authority = hashlib.sha256(Path(values["identity_ca_file"]).read_bytes()).hexdigest()
    (domain,) = values["s3_domain"]
    return {"s3_domain": domain, "metrics_token": values["metrics_token"], "identity_ca_file": authority}


def assert_settings_in_force(machine, first_gateway, expected):
    shared, gateway = expected["shared"], replace(first_gateway, host=machine.address)
    assert shared_values(machine.directory.root / "gateway.toml") == shared
    assert "# TYPE" in metrics(gateway, shared["metrics_token"])
    response = gateway.raw().call("GET", "/small", headers={"host": f"plain.{shared['s3_domain']}"})
    assert hashlib.sha256(response.body).hexdigest() == expected["objects"]["plain/small"]


def restore_bucket(server, bucket):
    """Restore one bucket from the backup that the server was restored from, and drill that backup."""
    destination = server.data_dir.parent / "backup/destination"
    restore = "backup", "restore", destination, "--bucket", bucket, "--to-bucket", "again"
    if "Deny" in server.client().get_bucket_policy(Bucket=bucket)["Policy"]:
        assert "Deny statements" in zapfs(server, *restore, code=1).stderr
        restore += ("--allow", "unrestricted")
    zapfs(server, *restore)
    zapfs(server, "backup", "drill", destination)
    return digests(server.client(), "again")


def test_every_object_reads_back(server, stored):
    client, expected = server.client(), stored.expected()
    objects = expected["objects"] | expected.get("more_objects", {})
    buckets = {"versioned", *(name.partition("/")[0] for name in objects)}
    read = {f"{bucket}/{key}": value for bucket in buckets for key, value in digests(client, bucket).items()}
    assert {name: read.get(name) for name in objects} == objects
    for part in filter(None, map(expected.get, ("range", "inner_range"))):
        assert digest(client, *part["object"].split("/"), Range=f"bytes={part['bytes']}") == part["sha256"]
    if stored.archive == "backup":
        assert restore_bucket(server, "plain") == digests(client, "plain")


def test_versions_locks_and_the_open_upload_are_kept(server, stored):
    client, expected = server.client(), stored.expected()
    listed = client.list_object_versions(Bucket="versioned", Prefix="v")["Versions"]
    assert [one["VersionId"] for one in reversed(listed) if one["Key"] == "v"] == expected["versions"]
    for one in expected["versions"]:
        client.get_object(Bucket="versioned", Key="v", VersionId=one)["Body"].read()
    assert expected["upload"] in [one["UploadId"] for one in client.list_multipart_uploads(Bucket="plain")["Uploads"]]
    if part := expected.get("upload_part"):
        parts = {"Parts": [{"PartNumber": 1, "ETag": part["etag"]}]}
        client.complete_multipart_upload(
            Bucket="plain", Key=part["key"], UploadId=expected["upload"], MultipartUpload=parts
        )
        assert digest(client, "plain", part["key"]) == part["sha256"]


def test_snapshots_keep_their_contents_locks_and_schedules(server, stored):
    client, expected = server.client(), stored.expected()
    if "snapshots" not in expected:  # before 0.3.0
        assert admin_get(server, "/v1/buckets/plain/snapshots")["snapshots"] == []
        return
    path = "/v1/buckets/snapped/snapshots"
    assert_same_fields(admin_get(server, path)["snapshots"], expected["snapshot_list"])
    for snapshot in expected["snapshot_list"]:
        if snapshot["locked_until"] and datetime.now(UTC) < datetime.fromisoformat(snapshot["locked_until"]):
            assert "SnapshotLocked" in str(ask(server, "DELETE", f"{path}/{snapshot['name']}"))
        for alias in (snapshot["alias"], snapshot["id_alias"]):
            assert digests(client, alias) == expected["snapshots"][snapshot["name"]]
    assert_same_fields(admin_get(server, "/v1/buckets/copied/snapshot-schedules")["schedules"], expected["schedules"])


def test_finished_job_is_kept_until_it_expires(server, stored):
    expected = stored.expected().get("job")
    if expected is None:  # before 0.3.0
        assert admin_get(server, "/v1/jobs")["jobs"] == []
        return
    status, job = ask(server, "GET", f"/v1/jobs/{expected['id']}")
    if status == 404:
        assert datetime.now(UTC) >= datetime.fromisoformat(expected["created"]) + JOB_RETENTION
    else:
        assert_same_fields([job], [expected])


def test_upgrade_is_not_finalized_except_in_a_cluster_that_was_installed_for_the_restore(server, stored):
    is_new_cluster = stored.is_cluster and stored.archive.endswith("backup")
    assert admin_get(server, "/v1/upgrade")["finalized"] == is_new_cluster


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


def test_replication_rule_without_a_principal_works_until_its_account_is_denied(tmp_path):
    stored = Stored(next(each for each in RELEASES if each.name == "2162e517"), "data")
    source, target = (stored.expected()["replication"][name] for name in ("source", "destination"))
    with serving(stored, tmp_path) as (server, *_):
        client = server.client()
        denial = {"Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": f"arn:aws:s3:::{target}/denied"}
        client.put_bucket_policy(Bucket=target, Policy=json.dumps({"Statement": [denial]}))

        def outcome(key):
            client.put_object(Bucket=source, Key=key)
            return eventually(lambda: {client.head_object(Bucket=source, Key=key)["ReplicationStatus"]} - {"PENDING"})

        assert (outcome("denied"), outcome("allowed")) == ({"FAILED"}, {"COMPLETED"})


def test_users_and_their_keys_are_kept(endpoints, stored):
    listed = json.loads(endpoints.manager.admin("user", "list", "--json"))
    known = {user["username"]: user for user in listed["users"]}
    for user in stored.expected()["users"]:
        assert recorded_fields(known[user["username"]], user) == user


def test_mapped_group_is_kept_and_grants_its_access(endpoints, stored):
    expected = stored.expected()
    if "group" not in expected:  # before 0.4.0
        assert admin_get(endpoints.manager, "/v1/iam/groups")["groups"] == []
        return
    assert_same_fields([admin_get(endpoints.manager, "/v1/iam/groups/design")], [expected["group"]])
    reader = endpoints.gateway.client(Credentials(expected["reader"]["key"], expected["reader"]["secret"]))
    assert digest(reader, "plain", "small") == expected["objects"]["plain/small"]
    with pytest.raises(ClientError, match="AccessDenied"):
        reader.put_object(Bucket="plain", Key="small")


def test_oidc_provider_and_its_options_are_kept(endpoints, stored):
    expected = stored.expected().get("oidc_provider")
    if expected is None:  # before 0.5.0
        assert admin_get(endpoints.manager, "/v1/iam/oidc-providers")["oidc_providers"] == []
        return
    assert_same_fields([admin_get(endpoints.manager, f"/v1/iam/oidc-providers/{expected['name']}")], [expected])


def test_silences_are_kept_until_they_expire(endpoints, stored):
    now_ms = datetime.now(UTC).timestamp() * 1000
    active = [silence for silence in stored.expected().get("silences", []) if not 0 < silence["until_ms"] <= now_ms]
    assert_same_fields(admin_get(endpoints.manager, "/v1/health")["silences"], active)


def test_machines_and_their_zones_are_kept(endpoints, stored):
    expected = stored.expected()
    if stored.archive != "nodes":  # a restore brings no machines
        status, listing = ask(endpoints.manager, "GET", "/v1/cluster/machines")
        listed = [] if status == 404 else listing["machines"]
        assert [machine["name"] for machine in listed] == [machine.name for machine in endpoints.machines]
        return
    assert_same_fields(admin_get(endpoints.manager, "/v1/cluster/machines")["machines"], expected["machines"])

    def zones():
        return recorded_fields(admin_get(endpoints.manager, "/v1/cluster")["zones"], expected["zones"])

    wait_until(lambda: zones() == expected["zones"], describe=zones)


def test_shared_settings_are_in_force_and_a_restore_only_writes_them_to_a_file(endpoints, stored):
    shared = stored.expected().get("shared", {})
    in_force = shared if stored.archive == "nodes" else {}
    if endpoints.machines:
        listed = endpoints.machines[0].output("node", "configure")
        assert re.findall(r"^(\w+) = ", listed, re.MULTILINE) == sorted(in_force)
    for machine in endpoints.machines if in_force else ():
        assert_settings_in_force(machine, endpoints.gateway, stored.expected())
    if stored.variant == "node":
        output = (endpoints.gateway.data_dir / "restore.txt").read_text()
        assert shared_values(Path(re.search(r"`zapfs node configure (\S+)`", output)[1])) == shared


@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)
def test_nodes_and_managers_resume_from_released_control_state(release, tmp_path):
    """What a node kept of it, and the snapshot in a manager's log, are the same document."""
    unpack(release / "data.tar.xz", tmp_path)
    directory = tmp_path / "data" / "cluster"
    manager = ControlStateMachine(pytest.fail)
    manager.restore((directory / STATE_FILE).read_bytes())
    mirror = StateFileMirror(directory)
    kept = mirror.load()
    assert kept is not None
    assert kept == manager.state() == StateFileFollower(directory).state()
    names = {name for account in kept.accounts.values() for name in account.users}
    assert {user["username"] for user in recorded(release, "users.json")["users"]} <= names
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


def test_every_route_and_metric_of_the_release_is_there(server, endpoints, stored):
    if stored.is_cluster:  # its metrics were not recorded
        routes = recorded(stored.release, "cluster-expected.json") | stored.expected()
        assert not missing_routes(endpoints.gateway, routes["gateway_routes"])
        assert not missing_routes(endpoints.manager, routes["manager_routes"])
        return
    interface = recorded(stored.release, "interface.json")
    for kind in ("routes", "metrics_seen"):
        interface[kind] += stored.expected().get(kind, [])
    assert not missing_routes(server, interface["routes"])
    server.client().get_object(Bucket="plain", Key="small")["Body"].read()  # some series begin with a request
    admin_get(server, "/v1/savings")  # and some with the first measurement
    # Workers publish once a second.
    wait_until(lambda: not missing_metrics(server, interface), describe=lambda: missing_metrics(server, interface))


@pytest.mark.system
@pytest.mark.parametrize("release", WITH_BACKUPS)
def test_older_backups_and_checkpoints_pass_verification(release, tmp_path):
    for archive in ("data", "backup"):
        unpack(release / f"{archive}.tar.xz", tmp_path)
    server, destination = Server(tmp_path / "data", dev=True), tmp_path / "backup/destination"
    full, incremental = sorted(path.stem for path in destination.glob("backups/*.json"))
    for name in (full, incremental):
        assert zapfs(server, "backup", "verify", destination, "--name", name).stdout == f"{name}: intact\n"
    assert zapfs(server, "checkpoint", "verify").stdout.count("1 of 1 copies intact") == 2
