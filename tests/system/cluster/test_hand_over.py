"""A server with disks becomes a cluster: its disks go to a file host, objects and all, as docs/reference/disks.md
says."""

import base64
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from app.cli.serve.role_processes import is_ready
from tests.support import sql_server
from tests.support.backup.backups import zapfs
from tests.support.ports import free_port
from tests.support.server import ROOT, Server, clean_environment, sdk_client
from tests.support.waiting import eventually
from tests.support.wire.signer import Credentials

pytestmark = pytest.mark.cluster

KEYS = Credentials("AKIAHANDOVERHANDOVER", "secret-of-hand-over-0123456789012345")
READY_SECONDS_MAX = 60


@contextmanager
def node(role: str, directory: Path, operations: int, **settings: str) -> Iterator[None]:
    """A node of the new cluster, until the context ends."""
    named = {f"ZAPFS_{name.upper()}": value for name, value in settings.items()}
    environment = clean_environment(ZAPFS_DATA_DIR=str(directory), ZAPFS_WORKERS="1", **named)
    with directory.with_suffix(".log").open("wb") as log:
        command = [sys.executable, "-m", "app.cli", role]
        process = subprocess.Popen(command, cwd=ROOT, env=environment, stdout=log, stderr=log, process_group=0)
    try:
        ready = eventually(lambda: is_ready(("127.0.0.1", operations)), READY_SECONDS_MAX)
        assert ready, directory.with_suffix(".log").read_text()
        yield
    finally:
        process.send_signal(signal.SIGTERM)
        process.wait(READY_SECONDS_MAX)


@pytest.mark.parametrize("engine", ["sqlite", "mariadb"])
def test_the_disks_of_a_server_become_those_of_a_file_host(tmp_path, engine):
    disks = f"{tmp_path}/a,{tmp_path}/b"
    bodies = {"small": b"in the database", "large": os.urandom(3_000_000)}
    with Server(tmp_path / "data", workers=1, credentials=KEYS, arguments=["--devices", disks]) as server:
        server.client().create_bucket(Bucket="moved")
        for key, body in bodies.items():
            server.client().put_object(Bucket="moved", Key=key, Body=body)
        server.admin("backup", str(tmp_path / "state.backup"))
        server.stop()

    control, raft, admin, blobs, operations, s3, gateway = (str(free_port()) for _ in range(7))
    secret = base64.b64encode(os.urandom(32)).decode()
    master = {"iam_master_key_file": str(tmp_path / "data/secrets/master.key")}
    root = {"root_access_key": "AKIAFIRSTFIRSTFIRST0", "root_secret_key": "the-first-key-of-the-new-cluster-000"}
    manager = {"node_id": "manager-1", "bootstrap": "true", "raft_dir": str(tmp_path / "raft"), **master, **root}
    binds = {"grpc_bind": f"127.0.0.1:{control}", "raft_bind": f"127.0.0.1:{raft}", "admin_bind": f"127.0.0.1:{admin}"}
    joins = {"cluster_secret": secret, "managers": f"127.0.0.1:{control}"}
    database = {"metadata_url": sql_server.shared().make("grown")} if engine == "mariadb" else {}
    if database:
        server.environment["ZAPFS_METADATA_URL"] = database["metadata_url"]
        zapfs(server, "migrate", "--from-sqlite")
    else:
        (tmp_path / "gateway/metadata").mkdir(parents=True)
        shutil.copy(tmp_path / "data/metadata/zapfs.db", tmp_path / "gateway/metadata")

    with node("manager", tmp_path / "manager", int(admin), cluster_secret=secret, **manager, **binds):
        asked = clean_environment(
            ZAPFS_ACCESS_KEY=root["root_access_key"],
            ZAPFS_SECRET_KEY=root["root_secret_key"],
            ZAPFS_ENDPOINT=f"http://127.0.0.1:{admin}",
        )
        restore = [
            sys.executable,
            "-m",
            "app.cli",
            "admin",
            "restore",
            str(tmp_path / ("data" if database else "state.backup")),
        ]
        subprocess.run(restore, cwd=ROOT, env=asked, check=True)
        host = {"node_id": "server", "devices": disks, "blob_bind": f"127.0.0.1:{blobs}", **joins}
        serves = {"node_id": "gateway-1", "s3_bind": f"127.0.0.1:{s3}", **joins, **master, **database}
        with (
            node("file", tmp_path / "host", int(operations), ops_bind=f"127.0.0.1:{operations}", **host),
            node("metadata", tmp_path / "gateway", int(gateway), ops_bind=f"127.0.0.1:{gateway}", **serves),
        ):
            client = sdk_client(
                "s3",
                endpoint_url=f"http://127.0.0.1:{s3}",
                region_name="us-east-1",
                aws_access_key_id=KEYS.access_key,
                aws_secret_access_key=KEYS.secret_key,
            )
            for key, body in bodies.items():
                assert client.get_object(Bucket="moved", Key=key)["Body"].read() == body
            client.put_object(Bucket="moved", Key="new", Body=bodies["large"])
            assert client.get_object(Bucket="moved", Key="new")["Body"].read() == bodies["large"]
