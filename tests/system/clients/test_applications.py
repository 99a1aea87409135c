"""Applications that keep their data in S3, each there and back: backups, databases, tables, images, file systems.

pgBackRest and barman are shown what they read of a stopped PostgreSQL, and none is started.
"""

import contextlib
import hashlib
import os
import socket
import socketserver
import sqlite3
import ssl
import struct
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import duckdb
import duckdb_extension_httpfs
import pytest
import requests
from arro3.core import Array, DataType, Table
from deltalake import DeltaTable, write_deltalake

from tests.support.certificates import certificate
from tests.support.ports import free_port
from tests.support.server import Server
from tests.support.shell import Shell, tree_digests
from tests.support.waiting import readable

MIB = 1024 * 1024


# --- backups


def test_restic_backs_up_prunes_checks_and_restores(shell: Shell, tree: Path, bucket: str, tmp_path: Path) -> None:
    shell.environment |= {
        "RESTIC_REPOSITORY": f"s3:{shell.server.endpoint}/{bucket}/backups",
        "RESTIC_PASSWORD": "test",
    }
    shell.run("restic", "init")
    shell.run("restic", "backup", "tree")
    (tree / "five").write_bytes(b"other")
    shell.run("restic", "backup", "tree")
    shell.run("restic", "forget", "--keep-last", "1", "--prune")
    shell.run("restic", "check", "--read-data")
    shell.run("restic", "restore", "latest", "--target", "back")
    assert tree_digests(tmp_path / "back/tree") == tree_digests(tree)


def test_litestream_follows_a_database_and_restores_it(shell: Shell, bucket: str, tmp_path: Path) -> None:
    replica = f"{{type: s3, bucket: {bucket}, path: app, endpoint: '{shell.server.endpoint}', force-path-style: true}}"
    (tmp_path / "litestream.yml").write_text(f"dbs: [{{path: {tmp_path}/app.db, replica: {replica}}}]")
    with contextlib.closing(sqlite3.connect(tmp_path / "app.db", isolation_level=None)) as database:
        database.execute("pragma journal_mode = wal")
        database.execute("create table t (i integer)")
        for number in range(2):
            database.execute("insert into t values (?)", (number,))
            shell.run("litestream", "replicate", "-config", "litestream.yml", "-once")
    shell.run("litestream", "restore", "-config", "litestream.yml", "-o", "back.db", f"{tmp_path}/app.db")
    with contextlib.closing(sqlite3.connect(tmp_path / "back.db")) as back:
        assert back.execute("select i from t order by i").fetchall() == [(0,), (1,)]


SYSTEM, CONTROL_VERSION, CATALOG_VERSION, WAL_MAGIC = 7_000_000_000_000_000_000, 1300, 202209061, 0xD110
"""PostgreSQL 15's, but for the first: that is the cluster's own number."""
WAL = "000000010000000000000001"


@pytest.fixture
def postgres(tmp_path: Path) -> Path:
    """As much of a stopped PostgreSQL 15 as its backup programs look at, with one segment of its log."""
    root = tmp_path / "postgres"
    control = bytearray(8192)
    struct.pack_into("<QII", control, 0, SYSTEM, CONTROL_VERSION, CATALOG_VERSION)
    struct.pack_into("<IIII", control, 0xD8, 8192, 131_072, 8192, 16 * MIB)
    log = struct.pack("<HHIQIIQII", WAL_MAGIC, 2, 1, 16 * MIB, 0, 0, SYSTEM, 16 * MIB, 8192)
    files = {
        "PG_VERSION": b"15\n",
        "postgresql.auto.conf": b"",
        "global/pg_control": bytes(control),
        "base/1/1259": os.urandom(7 * MIB),
        f"pg_wal/{WAL}": log + os.urandom(16 * MIB - len(log)),
    }
    for name, data in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(data)
    (root / "pg_tblspc").mkdir()
    return root


@pytest.fixture
def tls_port(server: Server, tmp_path: Path) -> Iterator[int]:
    """A port where the server speaks TLS, as behind a proxy."""
    certificate(tmp_path / "proxy.pem")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "proxy.pem")

    def pump(client: ssl.SSLSocket, inner: socket.socket) -> None:
        """Both directions in one thread, because an SSLSocket is not thread-safe."""
        other = {client: inner, inner: client}
        with contextlib.suppress(OSError):
            while True:
                for source in [client] if client.pending() else readable(other):
                    if not (data := source.recv(65_536)):
                        return
                    other[source].sendall(data)

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with (
                context.wrap_socket(self.request, server_side=True) as client,
                socket.create_connection(("127.0.0.1", server.s3_port)) as inner,
            ):
                pump(client, inner)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as proxy:
        proxy.daemon_threads = True
        threading.Thread(target=proxy.serve_forever, args=(0.02,), daemon=True).start()
        yield proxy.server_address[1]
        proxy.shutdown()


def test_pgbackrest_archives_backs_up_and_restores(
    shell: Shell, postgres: Path, bucket: str, tls_port: int, tmp_path: Path
) -> None:
    keys = shell.server.credentials
    (tmp_path / "pgbackrest.conf").write_text(
        f"[global]\nrepo1-type=s3\nrepo1-path=/backups\nrepo1-s3-bucket={bucket}\nrepo1-s3-region=us-east-1\n"
        f"repo1-s3-endpoint=127.0.0.1\nrepo1-storage-port={tls_port}\nrepo1-storage-verify-tls=n\n"
        f"repo1-s3-uri-style=path\nrepo1-s3-key={keys.access_key}\nrepo1-s3-key-secret={keys.secret_key}\n"
        f"repo1-retention-full=1\nlock-path={tmp_path}/lock\nlog-level-file=off\n[main]\npg1-path={postgres}\n"
    )

    def pgbackrest(*arguments: str) -> None:
        shell.run("pgbackrest", f"--config={tmp_path}/pgbackrest.conf", "--stanza=main", *arguments)

    back = tmp_path / "back"
    back.mkdir()
    pgbackrest("--no-online", "stanza-create")
    pgbackrest("archive-push", f"{postgres}/pg_wal/{WAL}")
    pgbackrest("archive-get", WAL, f"{tmp_path}/{WAL}")
    assert (tmp_path / WAL).read_bytes() == (postgres / "pg_wal" / WAL).read_bytes()
    pgbackrest("--no-online", "--type=full", "backup")
    pgbackrest(f"--pg1-path={back}", "--type=none", "restore")
    assert tree_digests(back) == tree_digests(postgres)


def test_barman_archives_and_restores_a_log(shell: Shell, postgres: Path, bucket: str, tmp_path: Path) -> None:
    where = ("--endpoint-url", shell.server.endpoint, f"s3://{bucket}/backups", "main")
    log = postgres / "pg_wal" / WAL
    shell.run("barman-cloud-wal-archive", "--gzip", *where, str(log))
    shell.run("barman-cloud-wal-restore", *where, WAL, f"{tmp_path}/{WAL}")
    assert (tmp_path / WAL).read_bytes() == log.read_bytes()


# --- tables


@pytest.fixture
def lake(server: Server) -> duckdb.DuckDBPyConnection:
    """DuckDB with this server as its S3."""
    keys = server.credentials
    database = duckdb.connect(config={"autoinstall_known_extensions": False})
    [extension] = Path(duckdb_extension_httpfs.__path__[0]).rglob("httpfs.duckdb_extension")
    database.load_extension(str(extension))
    database.execute(
        f"create secret (type s3, endpoint '127.0.0.1:{server.s3_port}', use_ssl false, url_style 'path', "
        f"region 'us-east-1', key_id '{keys.access_key}', secret '{keys.secret_key}')"
    )
    return database


def test_duckdb_writes_and_reads_partitions(lake: duckdb.DuckDBPyConnection, bucket: str) -> None:
    rows = "select i, i % 3 as part, hash(i)::varchar as word from range(100_000) r (i)"
    lake.execute(f"copy ({rows}) to 's3://{bucket}/t' (format parquet, partition_by (part))")
    read = f"from read_parquet('s3://{bucket}/t/*/*.parquet')"
    assert lake.execute(f"select count(*) from (select i, part, word {read} intersect {rows})").fetchall() == [
        (100_000,)
    ]
    assert lake.execute(f"select sum(i) {read} where part = 1 and i < 10").fetchall() == [(1 + 4 + 7,)]


def test_delta_lake_commits_beside_another_writer(server: Server, lake: duckdb.DuckDBPyConnection, bucket: str) -> None:
    keys = server.credentials
    options = {
        "AWS_ENDPOINT_URL": server.endpoint,
        "AWS_ALLOW_HTTP": "true",
        "AWS_REGION": "us-east-1",
        "AWS_ACCESS_KEY_ID": keys.access_key,
        "AWS_SECRET_ACCESS_KEY": keys.secret_key,
    }

    def numbers(*values: int) -> Table:
        return Table.from_pydict({"n": Array(values, type=DataType.int64())})

    write_deltalake(f"s3://{bucket}/t", numbers(1, 2), storage_options=options)
    late = DeltaTable(f"s3://{bucket}/t", storage_options=options)
    write_deltalake(f"s3://{bucket}/t", numbers(3), mode="append", storage_options=options)
    write_deltalake(late, numbers(4), mode="append")  # its version is taken: it commits as the next
    late.delete("n = 2")
    late.optimize.compact()
    late.create_checkpoint()
    late.vacuum(0, dry_run=False, enforce_retention_duration=False)
    table = DeltaTable(f"s3://{bucket}/t", storage_options=options)
    assert table.version() >= 4
    found = lake.execute("select n from read_parquet(?) order by n", [table.file_uris()]).fetchall()
    assert found == [(1,), (3,), (4,)]


# --- images


@pytest.fixture
def registry(shell: Shell, bucket: str, tmp_path: Path) -> Iterator[str]:
    """The URL of a Docker registry that keeps its images in `bucket`."""
    keys, port = shell.server.credentials, free_port()
    (tmp_path / "registry.yml").write_text(
        f"version: 0.1\nhttp: {{addr: '127.0.0.1:{port}'}}\nstorage:\n  s3: {{bucket: {bucket}, region: us-east-1, "
        f"regionendpoint: '{shell.server.endpoint}', accesskey: {keys.access_key}, secretkey: {keys.secret_key}}}\n"
    )
    with (tmp_path / "registry.log").open("wb") as log:
        command = ["docker-registry", "serve", str(tmp_path / "registry.yml")]
        process = subprocess.Popen(command, env=shell.environment, stdout=log, stderr=log)
    try:
        deadline = time.monotonic() + 20
        while True:
            with contextlib.suppress(requests.ConnectionError):
                requests.get(f"http://127.0.0.1:{port}/v2/", timeout=5).raise_for_status()
                break
            assert time.monotonic() < deadline, (tmp_path / "registry.log").read_text()
            time.sleep(0.05)
        yield f"http://127.0.0.1:{port}"
    finally:
        process.kill()
        process.wait(10)


def test_the_docker_registry_takes_an_image_in_pieces_and_gives_it_back(registry: str) -> None:
    """A layer is read at a URL which the registry presigns."""

    def call(method: str, url: str, **options: Any) -> requests.Response:
        response = requests.request(method, url if "//" in url else registry + url, timeout=20, **options)
        response.raise_for_status()
        return response

    def push(data: bytes) -> dict[str, Any]:
        digest = f"sha256:{hashlib.sha256(data).hexdigest()}"
        where = call("POST", "/v2/some/image/blobs/uploads/").headers["Location"]
        for start in range(0, len(data), 6 * MIB):
            where = call("PATCH", where, data=data[start : start + 6 * MIB]).headers["Location"]
        call("PUT", where, params={"digest": digest})
        return {"digest": digest, "size": len(data), "mediaType": "application/octet-stream"}

    layer, kind = os.urandom(13 * MIB), "application/vnd.oci.image.manifest.v1+json"
    manifest = {"schemaVersion": 2, "mediaType": kind, "config": push(b"{}"), "layers": [push(layer)]}
    call("PUT", "/v2/some/image/manifests/v1", json=manifest, headers={"Content-Type": kind})
    pulled = call("GET", "/v2/some/image/manifests/v1", headers={"Accept": kind}).json()
    assert pulled == manifest
    got = call("GET", f"/v2/some/image/blobs/{pulled['layers'][0]['digest']}")
    assert "X-Amz-Signature" in got.url
    assert got.content == layer
    assert call("GET", "/v2/some/image/tags/list").json()["tags"] == ["v1"]


# --- file systems


def test_juicefs_takes_a_tree_and_gives_it_back(shell: Shell, tree: Path, bucket: str, tmp_path: Path) -> None:
    keys = shell.server.credentials
    shell.environment["META"] = f"sqlite3://{tmp_path}/juicefs.db"
    place = ("--storage", "s3", "--bucket", f"{shell.server.endpoint}/{bucket}")
    shell.run(
        "juicefs", "format", *place, "--access-key", keys.access_key, "--secret-key", keys.secret_key,
        shell.environment["META"], "volume",
    )  # fmt: skip
    shell.run("juicefs", "sync", "tree/", "jfs://META/tree/")
    shell.run("juicefs", "sync", "jfs://META/tree/", "back/")
    assert tree_digests(tmp_path / "back") == tree_digests(tree)
    shell.run("juicefs", "fsck", shell.environment["META"])


@pytest.mark.skipif(not os.access("/dev/fuse", os.W_OK), reason="this machine mounts nothing by FUSE")
def test_s3fs_mounts_a_bucket(shell: Shell, tree: Path, bucket: str, tmp_path: Path) -> None:
    place = tmp_path / "mounted"
    place.mkdir()

    @contextlib.contextmanager
    def mounted() -> Iterator[None]:
        options = f"url={shell.server.endpoint},use_path_request_style,multipart_size=5"
        shell.run("s3fs", bucket, str(place), "-o", options)
        try:
            yield
        finally:
            shell.run("fusermount", "-u", str(place))

    with mounted():
        shell.run("cp", "-r", "tree", "mounted/first")
        (place / "first").rename(place / "second")
        for root in (tree, place / "second"):
            with (root / "dir/eight.bin").open("r+b") as file:
                file.seek(6 * MIB)
                file.write(b"changed")
        (place / "second/empty").chmod(0o600)
    with mounted():
        assert tree_digests(place / "second") == tree_digests(tree)
        assert (place / "second/empty").stat().st_mode & 0o777 == 0o600
        assert [each.name for each in place.iterdir()] == ["second"]
