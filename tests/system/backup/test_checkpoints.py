"""`zapfs checkpoint` with real servers: the schedule, a damaged database, lost disks, and undoing a deletion."""

import json
import random
import shutil
import sqlite3
import sys
import time
from contextlib import closing
from dataclasses import replace
from pathlib import Path

from app.adapters.cluster import state_file
from app.adapters.standby.lineage_notes import advance_position
from app.operations.node.data_dir import MARKER, create_marker
from tests.support.backup.backups import (
    BUCKET,
    Objects,
    flip_bit,
    metric,
    put,
    read_everything,
    server_at,
    store_every_kind,
    zapfs,
    zapfs_json,
)
from tests.support.waiting import wait_until


def test_server_is_recovered_from_two_of_four_disks_without_its_data_directory(tmp_path):
    server = server_at(tmp_path, "server", 4)
    with server:
        objects, complete_upload = store_every_kind(server.client())
        created = zapfs_json(server, "checkpoint", "create")["result"]
        assert "in use" in zapfs(server, "checkpoint", "restore", code=1).stderr
        server.stop()
    copies = [Path(path) for path in created["copies"]]
    assert len({copy.parents[1] for copy in copies}) == 3
    flip_bit(min(copies[0].glob("*.blocks")), 100)
    assert "2 of 3 copies intact" in zapfs(server, "checkpoint", "verify", code=1).stdout
    spare = next(disk for disk in tmp_path.glob("server-disk?") if not (disk / "checkpoints").exists())
    for lost in (server.data_dir, *tmp_path.glob("server-disk?/server"), spare, copies[1].parents[1]):
        shutil.rmtree(lost)
    assert "objects whose data is gone: 0" in zapfs(server, "checkpoint", "restore").stdout
    with server:
        assert read_everything(server) == objects
        complete_upload(server.client())
        assert json.loads(server.admin("gc", "status", "--json"))["safety"]["paused"]


def test_a_disk_that_cannot_be_read_does_not_prevent_a_restore(tmp_path):
    server = server_at(tmp_path, "server", 4)
    with server:
        store_every_kind(server.client())
        zapfs(server, "checkpoint", "create")
        server.stop()
    (tmp_path / "server-disk3").chmod(0)
    server.zapfs = ("setpriv", "--bounding-set", "-dac_override,-dac_read_search", sys.executable, "-m", "app.cli")
    restored = zapfs(server, "checkpoint", "restore")
    assert "Permission denied" in restored.stderr
    assert "objects whose data is gone: 0" in restored.stdout


def test_restore_recovers_deleted_objects_and_lists_losses(tmp_path):
    server, chance, objects = server_at(tmp_path, "server"), random.Random(1), Objects()
    with server:
        client = server.client()
        client.create_bucket(Bucket=BUCKET)
        for key in ("deleted", "collected", "uploaded again"):
            put(client, objects, key, chance.randbytes(50_000))
        put(client, objects, "inline", b"small")
        zapfs(server, "checkpoint", "create")
        for key in ("collected", "uploaded again"):
            client.delete_object(Bucket=BUCKET, Key=key)
        wait_until(lambda: server.admin("gc", "run") and metric(server, "zapfs_chunk_bytes_live") < 100_000)
        client.put_object(Bucket=BUCKET, Key="other name", Body=objects["uploaded again", "null"])
        client.put_object(Bucket=BUCKET, Key="newer", Body=chance.randbytes(50_000))
        client.delete_objects(Bucket=BUCKET, Delete={"Objects": [{"Key": "deleted"}, {"Key": "inline"}]})
        server.admin("user", "create", "ann")
        server.stop()
    database = (server.data_dir / "metadata" / "zapfs.db").read_bytes()
    for flags in (["--dry-run"], []):
        assert (server.data_dir / "metadata" / "zapfs.db").read_bytes() == database
        report = zapfs(server, "checkpoint", "restore", *flags, code=1).stdout
        assert "objects whose data is gone: 1\n  photos/collected\n" in report
        assert "objects written since: 2\n  photos/newer\n  photos/other name\n" in report
        assert "newer data that belongs to no object: 1 chunks" in report
    (kept,) = server.data_dir.glob("set-aside/*/metadata/zapfs.db")
    assert kept.read_bytes() == database
    assert json.loads((kept.parents[1] / "lost-objects.jsonl").read_text())["key"] == "collected"
    with server:
        server.client().delete_object(Bucket=BUCKET, Key="collected")
        del objects["collected", "null"]
        assert read_everything(server) == objects
        assert "ann" in server.admin("user", "list")


def test_a_restore_that_undoes_protection_needs_consent(tmp_path):
    server = server_at(tmp_path, "server")
    public = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{BUCKET}/*"}
    with server:
        client = server.client()
        client.create_bucket(Bucket=BUCKET, ObjectLockEnabledForBucket=True)
        client.delete_public_access_block(Bucket=BUCKET)
        client.put_bucket_policy(Bucket=BUCKET, Policy=json.dumps({"Statement": [public]}))
        client.put_object(Bucket=BUCKET, Key="k", Body=b"text")
        zapfs(server, "checkpoint", "create")
        client.delete_bucket_policy(Bucket=BUCKET)
        client.put_object_retention(
            Bucket=BUCKET, Key="k", Retention={"Mode": "COMPLIANCE", "RetainUntilDate": "2099-01-01T00:00:00Z"}
        )
        server.admin("snapshot", "create", BUCKET, "audit", "--lock", "1d")
        server.admin("kms", "create", "--key-id", "newer")
    report = zapfs(server, "checkpoint", "restore", "--dry-run", code=1).stdout
    for text in ("become public: 1\n  photos\n", "  photos/k\n", "  audit of photos\n", "public,unlocked,unrestricted"):
        assert text in report
    assert (
        "add --allow unlocked."
        in zapfs(server, "checkpoint", "restore", "--allow", "public,unrestricted", code=1).stderr
    )
    assert (
        "  newer\n" in zapfs(server, "checkpoint", "restore", "--keep-database", "--with-control-state", code=1).stdout
    )
    assert not list(server.data_dir.glob("set-aside/*"))
    assert (
        "restored checkpoint"
        in zapfs(server, "checkpoint", "restore", "--allow", "public,unlocked,unrestricted").stdout
    )


def test_control_state_of_an_earlier_checkpoint_does_not_undo_a_finalization(tmp_path):
    server = server_at(tmp_path, "server")
    with server:
        server.stop()
    state = server.data_dir / "cluster" / "state"
    state_file.store(state, replace(state_file.load(state), formats=0))  # as after an upgrade
    create_marker(server.data_dir, "id", 1)
    with server:
        zapfs(server, "checkpoint", "create")
        assert not json.loads(server.admin("upgrade", "--json"))["finalized"]
        server.admin("upgrade", "--finalize")
    (server.data_dir / MARKER).unlink()
    zapfs(server, "checkpoint", "restore", "--with-control-state")
    with server:
        assert json.loads(server.admin("upgrade", "--json"))["finalized"]


def test_damaged_database_is_reported_pauses_collection_and_displaces_no_checkpoint(tmp_path):
    server, objects = server_at(tmp_path, "server", 0, "--checkpoint-interval-s", "1"), Objects()

    def names() -> list[str]:
        return sorted(path.name for path in (server.data_dir / "checkpoints").glob("*[0-9]"))

    with server:
        server.client().create_bucket(Bucket=BUCKET)
        put(server.client(), objects, "order", b"PAY 1000 to the bearer")
        stored = time.time()
        wait_until(lambda: time.time() - metric(server, "zapfs_checkpoint_age_seconds") > stored)
        # As after a memory error: the wrong value is committed, so the checksums of the pages are right.
        with closing(sqlite3.connect(server.data_dir / "metadata" / "zapfs.db", timeout=30)) as db, db:
            db.execute("UPDATE obj_version SET attributes = ?", ('{"tier":',))
            advance_position(db)
        wait_until(lambda: metric(server, "zapfs_database_integrity_failed"))
        good = names()
        wait_until(lambda: metric(server, "zapfs_checkpoint_failures_total") >= 2)
        assert names() == good
        assert "the attributes of an object cannot be parsed" in server.admin_get("/ready")[1]
        assert metric(server, "zapfs_gc_paused") == 1
        assert "database integrity check failed" in server.log_path.read_text()
    zapfs(server, "checkpoint", "restore")
    with server:
        assert read_everything(server) == objects


def test_lost_master_key_and_control_state_are_restored_without_rolling_back_the_database(tmp_path):
    server, objects = server_at(tmp_path, "server"), Objects()
    with server:
        server.client().create_bucket(Bucket=BUCKET)
        zapfs(server, "checkpoint", "create")
        put(server.client(), objects, "newer", b"secret" * 10_000, ServerSideEncryption="AES256")
        server.admin("user", "create", "ann")
    (server.data_dir / "secrets" / "master.key").unlink()
    assert "restored the master key;" in zapfs(server, "checkpoint", "restore", "--keep-database").stdout
    with server:
        assert read_everything(server) == objects
        assert "ann" in server.admin("user", "list")
    shutil.rmtree(server.data_dir / "cluster")
    assert "zapfs database accept" in zapfs(server, "checkpoint", "restore", "--keep-database").stdout
    zapfs(server, "database", "accept")
    with server:
        assert read_everything(server) == objects


def test_commands_are_refused_on_a_node_of_a_cluster(tmp_path):
    node = server_at(tmp_path, "node")
    node.data_dir.mkdir()
    (node.data_dir / "zapfs.json").write_text(json.dumps({"format": "zapfs", "version": 2, "owner": "gateway-1"}))
    assert "To back up a cluster" in zapfs(node, "checkpoint", "restore", code=1).stderr
    assert "--config or --endpoint of a gateway" in zapfs(node, "backup", "create", tmp_path / "backup", code=1).stderr
