"""Backups and databases move between servers and clusters, and between SQLite and MariaDB."""

import os
import shutil

import pytest

from tests.support import sql_server
from tests.support.backup.backup_cluster import cluster_at
from tests.support.backup.backups import BUCKET, put, read_everything, server_at, store_every_kind, zapfs, zapfs_json
from tests.support.waiting import wait_until
from tests.system.recovery_page import SCENARIOS, run_line

pytestmark = pytest.mark.timeout(900)


@pytest.fixture
def empty_database():
    """Creates a database without tables, or empties it; returns its URL."""

    def create(name):
        with sql_server.shared().connect("mysql") as connection:
            connection.cursor().execute(f"DROP DATABASE IF EXISTS {name}")
            connection.cursor().execute(f"CREATE DATABASE {name}")
        return sql_server.shared().url(name)

    return create


def delete_all(client, objects):
    for key, version in objects:
        client.delete_object(Bucket=BUCKET, Key=key, VersionId=version)


def await_first_backup(run):
    wait_until(lambda: (jobs := run("backup", "status")["jobs"]) and jobs[0]["state"] == "done", 120)


@pytest.mark.cluster
def test_server_moves_to_mariadb_and_is_restored_on_both_engines(tmp_path, empty_database):
    server, destination, file = server_at(tmp_path, "server", 2), tmp_path / "backups", tmp_path / "recovery.toml"
    on_sqlite = server_at(tmp_path, "server", 2)
    server.environment["ZAPFS_METADATA_URL"] = empty_database("moved")
    with on_sqlite:
        objects, complete_upload = store_every_kind(on_sqlite.client())
        zapfs(on_sqlite, "backup", "create", destination)
        assert "stop its server" in zapfs(server, "migrate", "--from-sqlite", code=1).stderr
    assert f"moved {len(objects)} objects" in zapfs(server, "migrate", "--from-sqlite").stdout
    assert "was moved to MySQL or MariaDB" in zapfs(on_sqlite, "server", code=2).stderr
    with server:
        assert read_everything(server) == objects
        put(server.client(), objects, "later", os.urandom(30_000))
        assert zapfs_json(server, "backup", "create", destination)["result"]["copied_chunks"] == 1
        zapfs(server, "backup", "recovery-file", file, destination)

    empty_database("moved")
    assert "out of date" in zapfs(server, "migrate", "--from-sqlite", code=1).stderr
    zapfs(server, "backup", "restore", destination)
    other = server_at(tmp_path, "other", environment={"ZAPFS_METADATA_URL": empty_database("other")})
    zapfs(other, "backup", "restore", "--recovery-file", file)
    for restored in (server, other):
        with restored:
            assert read_everything(restored) == objects
            complete_upload(restored.client())

    with cluster_at(tmp_path / "cluster", database=False) as cluster:
        assert "stop it" in cluster.run("backup", "restore", "--recovery-file", file, code=1).stderr
        cluster.stop_node("gateway-1")
        database = tmp_path / "cluster/gateway-1/metadata"
        database.rename(tmp_path / "aside")
        assert "another database" in cluster.run("backup", "restore", "--recovery-file", file, code=1).stderr
        (tmp_path / "aside").rename(database)
        cluster.run("backup", "restore", "--recovery-file", file)
        database.rename(tmp_path / "aside")
        oldest = cluster.json("backup", "list", destination)["backups"][-1]["name"]
        refusal = cluster.run("backup", "restore", "--recovery-file", file, "--name", oldest, code=1)
        assert "accounts and keys of another backup" in refusal.stderr
        (tmp_path / "aside").rename(database)
        cluster.start_node("gateway-1")
        assert read_everything(cluster) == objects
        cluster.run("backup", "promote")
        assert cluster.json("backup", "create", destination)["result"]["copied_chunks"] == 0

        assert "cannot restore" in cluster.run("backup", "verify", "--recovery-file", file, code=1).stderr

        spare = {
            "ZAPFS_CONFIG": str(cluster.members["gateway-1"].config),
            "ZAPFS_METADATA_URL": empty_database("other"),
        }
        refusal = run_line(f"zapfs backup restore {destination} 2>&1 # exits with 1", tmp_path, tmp_path, spare)
        assert "another database is in use by gateway-1" in refusal


@pytest.mark.cluster
def test_lost_managers_and_database_are_restored_from_metadata_and_from_a_full_backup(tmp_path):
    settings = {"server_backup_to": str(tmp_path / "metadata"), "server_backup_metadata_only": True, "gc_grace_s": 1}
    with cluster_at(tmp_path / "cluster", **settings) as cluster:

        def collect():
            cluster.run("admin", "gc", "run")
            return cluster.json("admin", "gc", "status")["waiting"]

        objects, _ = store_every_kind(client := cluster.client())
        await_first_backup(cluster.json)
        assert cluster.json("backup", "create")["result"]["copied_chunks"] == 0
        held = dict(objects)
        put(client, objects, "not held", os.urandom(30_000))
        cluster.run("backup", "create", tmp_path / "full")
        delete_all(client, objects)
        wait_until(lambda: not collect()["outbox"], 60)

        cluster.lose_database()
        cluster.stop_node("manager-1")
        shutil.rmtree(tmp_path / "cluster/manager-1")
        cluster.start_node("manager-1")
        for node, lines in (("manager-1", SCENARIOS["managers"]), ("gateway-1", SCENARIOS["database"])):
            for line in lines:
                run_line(line, tmp_path, tmp_path, {"ZAPFS_CONFIG": str(cluster.members[node].config)})
        assert read_everything(cluster) == held

        cluster.lose_database()
        cluster.stop_node("file-1")
        assert "do not respond" in cluster.run("backup", "restore", tmp_path / "full", code=1).stderr
        cluster.start_node("file-1")
        cluster.run("backup", "restore", tmp_path / "full")
        assert read_everything(cluster) == objects
        cluster.run("backup", "recovery-file", tmp_path / "recovery.toml")
    refusal = zapfs(
        server_at(tmp_path, "new"), "backup", "restore", "--recovery-file", tmp_path / "recovery.toml", code=1
    )
    assert "has only metadata" in refusal.stderr


@pytest.mark.parametrize("disks", [0, 2])
def test_metadata_only_backup_restores_a_server_whose_object_data_survived(tmp_path, disks):
    variables = {"ZAPFS_SERVER_BACKUP_TO": str(tmp_path / "metadata"), "ZAPFS_SERVER_BACKUP_METADATA_ONLY": "true"}
    with (server := server_at(tmp_path, "server", disks, environment=variables)):
        objects, _ = store_every_kind(server.client())
        await_first_backup(lambda *words: zapfs_json(server, *words))
        zapfs(server, "backup", "create")
        zapfs(server, "backup", "recovery-file", tmp_path / "recovery.toml")
        delete_all(server.client(), objects)
    for lost in [tmp_path / "server", *tmp_path.glob("*-disk*/server")] if disks else [tmp_path / "server/metadata"]:
        shutil.rmtree(lost)
    zapfs(server, "backup", "restore", "--recovery-file", tmp_path / "recovery.toml")
    with server:
        assert read_everything(server) == objects


def test_original_notices_a_promoted_copy_and_the_loss_of_its_backups(tmp_path):
    destination, file = tmp_path / "backups", tmp_path / "recovery.toml"
    keep_one = {
        f"ZAPFS_SERVER_BACKUP_KEEP{name}": count for name, count in (("", "1"), ("_DAYS", "0"), ("_WEEKS", "0"))
    }
    with (original := server_at(tmp_path, "original")):
        own = zapfs_json(original, "backup", "create", destination)["result"]["name"]
        zapfs(original, "backup", "recovery-file", file, destination)
        zapfs(copy := server_at(tmp_path, "copy", environment=keep_one), "backup", "restore", "--recovery-file", file)
        with copy:
            for words in (["promote"], ["create", destination], ["prune", destination]):
                zapfs(copy, "backup", *words)
        assert own in zapfs(original, "backup", "list", destination).stdout
        for verb in ("create", "drill", "prune"):
            assert "has taken over" in zapfs(original, "backup", verb, destination, code=1).stderr
        assert zapfs_json(original, "backup", "status")["protected"] == "nothing"
        zapfs(original, "backup", "create", "--initialize", destination)
        assert zapfs_json(original, "backup", "status")["protected"] == "everything"
        shutil.rmtree(destination)
        zapfs(original, "backup", "create", destination, code=1)
        assert zapfs_json(original, "backup", "status")["protected"] == "nothing"
