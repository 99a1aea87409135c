"""Backups continue past damaged objects and outages of a real MinIO, and do not overstate their protection."""

import json
import os
import socket
import socketserver
import sqlite3
import threading
import time
from contextlib import closing, suppress

import pytest

from app.adapters.standby.lineage_notes import advance_position
from app.backup.stores.snapshot import DatabaseRows, read_only_uri
from tests.support.admin_api import ask
from tests.support.backup.backups import BUCKET, MIB, flip_bit, metric, server_at, zapfs, zapfs_json
from tests.support.minio.minio_server import ROOT_KEYS, MinioServer
from tests.support.server import DEVELOPMENT
from tests.support.waiting import readable, wait_until

pytestmark = pytest.mark.timeout(600)
ONLY_NEWEST = ("--server-backup-keep", "1", "--server-backup-keep-days", "0", "--server-backup-keep-weeks", "0")
ONLY_NEWEST += ("--server-backup-min-age-s", "0")


class Relay(socketserver.ThreadingTCPServer):
    """Forwards to a local port. `cuts`: how many more responses that contain `marker` lose their last byte."""

    daemon_threads = True
    cuts = target_port = 0
    marker = b'"sha256"'

    def finish_request(self, request, client_address):
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.target_port)) as target:
            while data := (source := readable([request, target])[0]).recv(MIB):
                if source is target and self.cuts and self.marker in data:
                    self.cuts -= 1
                    request.sendall(data[:-1])
                    return
                (request if source is target else target).sendall(data)


@pytest.fixture
def relay():
    with Relay(("127.0.0.1", 0), socketserver.BaseRequestHandler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


def keys_of(credentials):
    return {"ZAPFS_BACKUP_ACCESS_KEY": credentials.access_key, "ZAPFS_BACKUP_SECRET_KEY": credentials.secret_key}


def newest_job(server):
    return ask(server, "GET", "/v1/server-backups")[1]["jobs"][0]


def live_chunks(server):
    with closing(sqlite3.connect(read_only_uri(server.data_dir / "metadata" / "zapfs.db"), uri=True)) as db:
        return len(list(DatabaseRows(db).chunks()))


def test_damaged_objects_are_named_and_everything_else_is_saved(tmp_path):
    server, large, destination = server_at(tmp_path, "server"), os.urandom(100_000), tmp_path / "backup"
    with server:
        server.client().create_bucket(Bucket=BUCKET)
        for key, data in (("small", b"PAY 1000"), ("large", large), ("intact", b"text")):
            server.client().put_object(Bucket=BUCKET, Key=key, Body=data)
        zapfs(server, "checkpoint", "create")
        with closing(sqlite3.connect(server.data_dir / "metadata" / "zapfs.db", timeout=30)) as db, db:
            db.execute("UPDATE content SET inline = ? WHERE inline = ?", (b"PAY 9000", b"PAY 1000"))
            advance_position(db)
        segment = next(path for path in server.data_dir.rglob("*.seg") if large[:64] in path.read_bytes())
        flip_bit(segment, segment.read_bytes().index(large[:64]))
        assert "include photos/small, photos/large\n" in zapfs(server, "backup", "create", destination, code=1).stderr
        assert "include photos/small\n" in zapfs(server, "checkpoint", "create", code=1).stderr
        for _ in range(7):  # more than the retention keeps
            ask(server, "POST", "/v1/checkpoints")
            wait_until(lambda: ask(server, "GET", "/v1/checkpoints")[1]["jobs"][0]["finished_ms"])
        assert metric(server, "zapfs_gc_paused") == 0
        status, name = server.admin("status"), newest_job(server)["result"]["name"]
        assert ("is incomplete" in status, "photos/" in status) == (True, False)
    kept = [each["complete"] for each in zapfs_json(server, "checkpoint", "list")["checkpoints"]]
    assert (kept[0], kept[-1]) == (False, True)
    assert "  photos/small\n" in zapfs(server, "checkpoint", "restore", "--dry-run", code=1).stdout
    options = "--name", name, "--master-key-file", server.data_dir / "secrets" / "master.key"
    report = zapfs(server_at(tmp_path, "new"), "backup", "restore", destination, *options, code=1).stdout
    assert "missing from the backup: 2\n  photos/large\n  photos/small\n" in report


def test_own_bucket_is_refused_behind_a_proxy_and_own_disk_gets_a_warning(tmp_path, relay):
    url = f"http://127.0.0.1:{relay.server_address[1]}/{BUCKET}"
    control = "--backup-bucket", f"{url}/control", "--backup-interval-s", "1"
    with server_at(tmp_path, "server", 0, *control, environment=keys_of(DEVELOPMENT)) as server:
        server.client().create_bucket(Bucket=BUCKET)
        relay.target_port = server.s3_port
        assert "a bucket of this installation" in zapfs(server, "backup", "create", f"{url}/data", code=1).stderr
        assert server.client().list_objects_v2(Bucket=BUCKET, Prefix="data/")["KeyCount"] == 0
        wait_until(lambda: "of this installation" in zapfs_json(server, "backup", "status")["kinds"][2]["note"])
        assert "no complete backup of the object data" in server.admin("status", "--json")
        assert "own disks" not in zapfs(server, "backup", "status").stdout
        assert "on the same disk as" in zapfs(server, "backup", "create", tmp_path / "backup").stderr
        wait_until(lambda: "on one of the server's own disks" in server.admin("status", "--json"))
        summary = zapfs(server, "backup", "status").stdout.splitlines()
        assert "on one of the server's own disks" in next(line for line in summary if line.startswith("warning "))
        status = zapfs_json(server, "backup", "status")
        assert (status["warning"], "own disks" in status["disk_warning"]) == ("", True)


def test_backup_waits_for_minio_and_a_prune_reports_retained_versions(tmp_path, relay):
    url = f"http://127.0.0.1:{relay.server_address[1]}/{BUCKET}"
    server = server_at(
        tmp_path, "server", 0, *ONLY_NEWEST, "--gc-grace-s", "0", "--gc-interval-s", "1", environment=keys_of(ROOT_KEYS)
    )

    def run(path=""):
        ask(server, "POST", "/v1/server-backups" + path, json.dumps({"destination": url}).encode())
        wait_until(lambda: (job := newest_job(server))["finished_ms"] or job["waiting"])

    def result():
        wait_until(lambda: newest_job(server)["finished_ms"])
        assert newest_job(server)["error"] == ""
        return newest_job(server)["result"]

    def back_up_other_data():
        server.client().put_object(Bucket=BUCKET, Key="k", Body=os.urandom(MIB))
        wait_until(lambda: live_chunks(server) == 1)
        run()

    with MinioServer(tmp_path / "minio") as minio, server:
        for store in (minio, server):  # the same name does not make it the same bucket
            store.client().create_bucket(Bucket=BUCKET)
        relay.target_port, relay.cuts = minio.port, 1
        back_up_other_data()
        assert (result()["objects"], relay.cuts) == (1, 0)
        relay.cuts, relay.marker = 1_000, b"</ListBucketResult>"
        run()
        assert "the backup is waiting for the destination" in zapfs(server, "backup", "status").stdout
        zapfs(server, "backup", "cancel")
        assert newest_job(server)["error"] == "cancelled"
        relay.cuts = 0
        minio.stop()
        back_up_other_data()
        assert "waiting for the destination" in newest_job(server)["waiting"]
        unreachable_ms = time.time_ns() // 1_000_000
        minio.start()
        assert result()["copied_chunks"] == 1
        assert zapfs_json(server, "backup", "list", url)["backups"][0]["created_ms"] >= unreachable_ms
        assert newest_job(server)["started_ms"] < unreachable_ms <= newest_job(server)["created_ms"]
        run("/prune")
        assert (result()["freed_bytes"] >= MIB, result()["retained_bytes"]) == (True, 0)
        minio.client().put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})
        back_up_other_data()
        result()
        assert "noncurrent versions" in zapfs(server, "backup", "prune", url).stderr
        assert (result()["freed_bytes"], result()["retained_bytes"] >= MIB) == (0, True)
        assert "no_backup" not in server.admin("status", "--json")
