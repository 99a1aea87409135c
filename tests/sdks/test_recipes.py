"""The examples of docs/reference/recipes.md, run as they stand, with the addresses of a test server."""

import re
import socket
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import duckdb
import duckdb_extension_httpfs
import pytest
import requests

from tests.support.fetched import fetched_once
from tests.support.ports import free_port
from tests.support.server import ROOT, Server
from tests.support.shell import Shell
from tests.support.waiting import until

pytestmark = pytest.mark.timeout(600)
BLOCKS = dict(re.findall(r"^```\w+ (\w+)\n(.*?)^```$", (ROOT / "docs/reference/recipes.md").read_text(), re.M | re.S))
ICEBERG = ["pyiceberg[sql-sqlite,pyarrow]==0.12.0", "pyarrow==27.0.0", "SQLAlchemy==2.1.10"]
DATA = bytes(range(256)) * 40_000


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with Server(tmp_path_factory.mktemp("recipes") / "data", dev=True) as started:
        started.client().create_bucket(Bucket="lake")
        yield started


@pytest.fixture
def shell(server, tmp_path):
    return Shell(server, tmp_path)


def recipe(server, name):
    text = BLOCKS[name].replace("127.0.0.1:8082", f"127.0.0.1:{server.s3_port}")
    return text.replace("ACCESS_KEY", server.credentials.access_key).replace(
        "SECRET_KEY", server.credentials.secret_key
    )


def keys_below(server, prefix):
    return [found["Key"] for found in server.client().list_objects_v2(Bucket="lake", Prefix=prefix).get("Contents", ())]


@contextmanager
def serving(shell, name):
    """The port of rclone."""
    port = free_port()
    command = re.sub(r"--addr \S+", f"--addr 127.0.0.1:{port}", BLOCKS[name])

    def is_listening():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    script = f"{recipe(shell.server, 'remote')}exec {command}"
    with subprocess.Popen(["bash", "-ec", script], env=shell.environment, cwd=shell.home) as process:
        try:
            until(is_listening)
            yield port
        finally:
            process.terminate()


def test_iceberg_table_is_written_and_read(server, shell):
    with fetched_once("pyiceberg-0.12.0") as (place, is_complete):
        if not is_complete:
            subprocess.run([sys.executable, "-m", "venv", place], check=True)
            subprocess.run([place / "bin/pip", "install", "--quiet", *ICEBERG], check=True)
    assert shell.run(str(place / "bin/python"), "-c", recipe(server, "iceberg")) == "3\n"
    assert any(key.endswith(".parquet") for key in keys_below(server, "iceberg/"))


def test_delta_table_is_appended_to_twice(server, shell):
    assert [shell.run(sys.executable, "-c", recipe(server, "delta")) for _ in range(2)] == ["3\n", "6\n"]
    assert len(keys_below(server, "delta/_delta_log/")) == 2


def test_duckdb_queries_a_file_that_it_wrote(server):
    database = duckdb.connect(config={"autoinstall_known_extensions": False})
    [extension] = Path(duckdb_extension_httpfs.__path__[0]).rglob("httpfs.duckdb_extension")
    database.load_extension(str(extension))
    assert database.execute(recipe(server, "duckdb")).fetchall() == [(3,)]
    assert keys_below(server, "orders") == ["orders.parquet"]


def test_sftp_serves_only_an_authorized_key(server, shell):
    for name in ("known", "unknown"):
        shell.run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", name)
    (shell.home / "known.pub").rename(shell.home / "authorized_keys")
    (shell.home / "sent").write_bytes(DATA)
    (shell.home / "batch").write_text("put sent sftp-1\nrename sftp-1 sftp-2\nget sftp-2 received\n")
    with serving(shell, "sftp") as port:
        options = ["-F", "none", "-oStrictHostKeyChecking=no", "-oUserKnownHostsFile=hosts", "-oIdentitiesOnly=yes"]
        command = ["sftp", *options, "-b", "batch", "-P", str(port)]
        with pytest.raises(AssertionError, match="Permission denied"):
            shell.run(*command, "-i", "unknown", "files@127.0.0.1")
        shell.run(*command, "-i", "known", "files@127.0.0.1")
    assert (shell.home / "received").read_bytes() == DATA
    assert keys_below(server, "sftp") == ["sftp-2"]


def test_webdav_stores_files_after_a_password(server, shell):
    shell.environment["RCLONE_PASS"] = "a password"
    with serving(shell, "webdav") as port, requests.Session() as session:
        base = f"http://127.0.0.1:{port}"
        session.trust_env = False
        assert session.get(base).status_code == 401
        session.auth = ("files", "a password")
        session.put(f"{base}/dav-1", data=DATA).raise_for_status()
        session.request("MOVE", f"{base}/dav-1", headers={"Destination": f"{base}/dav-2"}).raise_for_status()
        assert server.client().get_object(Bucket="lake", Key="dav-2")["Body"].read() == DATA
        session.delete(f"{base}/dav-2").raise_for_status()
    assert keys_below(server, "dav") == []
