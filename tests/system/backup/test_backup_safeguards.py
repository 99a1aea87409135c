"""The recovery file across a rotation of the master key, and holds, with real servers."""

import base64
import os
import tomllib

import pytest

from app.backup.rules.manifests import decode_document, encode_document
from app.backup.stores.repository import MARKER
from tests.support.admin_api import ask
from tests.support.backup.backup_cluster import cluster_at
from tests.support.backup.backups import BUCKET, MIB, metric, server_at, zapfs, zapfs_json
from tests.support.server import DEVELOPMENT
from tests.support.waiting import wait_until


def status(server):
    return ask(server, "GET", "/v1/server-backups")[1]


def test_recovery_file_is_outdated_by_a_rotation_and_keeps_the_keys_of_older_backups(tmp_path):
    destination, file, other = tmp_path / "backup", tmp_path / "recovery.toml", tmp_path / "other"
    with server_at(tmp_path, "server") as server:
        first = zapfs_json(server, "backup", "create", destination)["result"]["name"]
        assert (status(server)["encrypted"], status(server)["recovery_file"]) == (True, "not written")
        key_file, new_key = server.data_dir / "secrets" / "master.key", base64.b64encode(os.urandom(32)) + b"\n"
        assert "not overwritten" in zapfs(server, "backup", "recovery-file", key_file, destination, code=1).stderr
        zapfs(server, "backup", "recovery-file", file, destination)
        assert (status(server)["recovery_file"], file.stat().st_mode & 0o777) == ("current", 0o600)
        assert tomllib.loads(file.read_text())["root_secret_key"] == DEVELOPMENT.secret_key

        key_file.write_bytes(new_key + key_file.read_bytes())
        wait_until(lambda: "the master key" in status(server)["recovery_file"])
        assert ask(server, "POST", "/v1/master-key/reseal")[0] == 200
        wait_until(lambda: "the recovery file is outdated" in server.admin("status"))
        server.stop()
        key_file.write_bytes(new_key)
        zapfs(server.start(), "backup", "create", destination)
        assert first in zapfs(server, "backup", "recovery-file", other, destination, code=1).stderr
        zapfs(server, "backup", "recovery-file", file, destination)
        assert status(server)["recovery_file"] == "current"

        (earlier := tmp_path / "format 1").mkdir()
        owner = decode_document((destination / MARKER).read_bytes(), 2)["owner"]
        (earlier / MARKER).write_bytes(encode_document({"owner": owner}))
        zapfs(server, "backup", "create", earlier)
        assert (status(server)["encrypted"], "another destination" in status(server)["recovery_file"]) == (False, True)
    zapfs(server_at(tmp_path, "new"), "backup", "restore", "--recovery-file", file, "--name", first)


def test_metadata_only_backup_is_complete_only_while_its_data_is_held(tmp_path):
    settings = {"ZAPFS_SERVER_BACKUP_TO": str(tmp_path / "backup"), "ZAPFS_SERVER_BACKUP_METADATA_ONLY": "true"}
    with server_at(tmp_path, "server", 2, "--gc-grace-s", "0", "--gc-interval-s", "1", environment=settings) as server:
        wait_until(lambda: status(server)["last_ms"] and not metric(server, "zapfs_server_backup_running"))
        client = server.client()
        client.create_bucket(Bucket=BUCKET)
        client.put_object(Bucket=BUCKET, Key="data", Body=os.urandom(MIB))
        zapfs(server, "backup", "create")
        client.delete_object(Bucket=BUCKET, Key="data")
        wait_until(lambda: metric(server, "zapfs_gc_held_bytes") == status(server)["held_bytes"] >= 2 * MIB)
        assert [each["complete"] for each in zapfs_json(server, "backup", "list")["backups"]] == [True, False]
        zapfs(server, "backup", "verify")
        server.admin("gc", "resume", "--release-holds")
        wait_until(lambda: metric(server, "zapfs_chunk_bytes_live") == 0)
        assert (status(server)["last_ms"], "operator" in status(server)["hold_warning"]) == (0, True)
        zapfs(server, "backup", "prune")
        assert "intact" not in zapfs(server, "backup", "verify", code=1).stdout


@pytest.mark.cluster
def test_restored_cluster_database_reads_an_object_that_was_overwritten_and_collected(tmp_path):
    settings = {"database_backup_to": str(tmp_path / "database"), "gc_grace_s": 0, "gc_interval_s": 1}
    with cluster_at(tmp_path / "cluster", **settings) as cluster:
        client, old = cluster.client(), os.urandom(MIB)
        client.create_bucket(Bucket=BUCKET)
        client.put_object(Bucket=BUCKET, Key="data", Body=old)
        cluster.run("database", "backup")
        client.put_object(Bucket=BUCKET, Key="data", Body=b"new")
        cluster.run("backup", "create", tmp_path / "backup")
        cluster.run("backup", "recovery-file", tmp_path / "recovery.toml", tmp_path / "backup")
        assert tomllib.loads((tmp_path / "recovery.toml").read_text())["root_secret_key"] == cluster.plan.secret_key
        assert cluster.json("backup", "status")["recovery_file"] == "current"
        wait_until(lambda: cluster.json("admin", "gc", "status")["held"]["stored_bytes"] >= MIB)
        cluster.run("admin", "gc", "run")
        cluster.stop_node("gateway-1")
        cluster.lose_database()
        cluster.run("database", "restore")
        cluster.start_node("gateway-1")
        assert cluster.client().get_object(Bucket=BUCKET, Key="data")["Body"].read() == old
