"""`zapfs cluster`: one command makes a cluster that serves, keeps what was stored, and stops when asked."""

import json
import os
import signal
import subprocess
from pathlib import Path

import pytest

from tests.support.cluster.local_cluster import SMALL, client, members, running
from tests.support.preloaded import preloaded
from tests.support.server import ROOT, ZAPFS, clean_environment, pids_of_group
from tests.support.waiting import eventually
from tests.support.wire.signer import Credentials

pytestmark = pytest.mark.cluster


def rotated(root: Path) -> Credentials:
    """New credentials of root, whose old ones are deleted."""
    kept = json.loads((root / "cluster.json").read_text())
    admin = [*preloaded("zapfs"), "admin", "account", "key"]
    where = ["--json", "--endpoint", f"http://127.0.0.1:{kept['ports']['manager-1.admin_bind']}"]
    keys = Credentials(kept["access_key"], kept["secret_key"])
    for words in (["create", "root"], ["delete", "root", kept["access_key"]]):
        environment = clean_environment(ZAPFS_ACCESS_KEY=keys.access_key, ZAPFS_SECRET_KEY=keys.secret_key)
        result = subprocess.run([*admin, *words, *where], cwd=ROOT, env=environment, capture_output=True, check=True)
        if words[0] == "create":
            made = json.loads(result.stdout)
            keys = Credentials(made["access_key"], made["secret_key"])
    return keys


def scraped(root: Path) -> dict[str, str]:
    """The metrics of the first manager, by series."""
    kept = json.loads((root / "cluster.json").read_text())
    command = ["curl", "-sS", "--aws-sigv4", "aws:amz:us-east-1:zapfs"]
    command += ["--user", f"{kept['access_key']}:{kept['secret_key']}"]
    command += [f"http://127.0.0.1:{kept['ports']['manager-1.admin_bind']}/metrics"]
    text = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    return dict(line.rsplit(" ", 1) for line in text.splitlines() if not line.startswith("#"))


def test_a_cluster_serves_stops_when_asked_and_has_everything_when_started_again(tmp_path: Path) -> None:
    root, body = tmp_path / "cluster", os.urandom(300_000)
    with running(root) as process:
        assert client(root).call("PUT", "/kept").status == 200
        assert client(root).call("PUT", "/kept/object", body).status == 200
        healthy = {
            "zapfs_cluster_healed": "1.0",
            'zapfs_cluster_devices{state="in",status="up"}': "1.0",
            'zapfs_cluster_host_losses_survived{profile="1 copy",storage_class="STANDARD"}': "0.0",
            "zapfs_raft_is_leader": "1.0",
            "zapfs_raft_members": "1.0",
        }
        assert eventually(lambda: healthy.items() <= scraped(root).items()), scraped(root)
        groups = members(root)
        assert len(groups) == 3
        keys = rotated(root)
        process.send_signal(signal.SIGINT)
        assert process.wait(60) == 0
        assert [pid for group in groups for pid in pids_of_group(group)] == []
    with running(root) as process:
        assert client(root).call("GET", "/kept/object").code == "InvalidAccessKeyId"
        assert client(root, keys).call("GET", "/kept/object").body == body
        host = next(
            pid for pid in members(root) if " file " in Path(f"/proc/{pid}/cmdline").read_text().replace("\0", " ")
        )
        os.kill(host, signal.SIGKILL)
        assert eventually(lambda: b"file-1 exited with code -9" in (tmp_path / "out").read_bytes())
        assert f"zapfs file --config {root}/file-1.toml" in (tmp_path / "out").read_text()
        assert process.poll() is None, "one member's end is not the cluster's"
        process.kill()
        assert eventually(lambda: not members(root)), "members outlive a killed launcher"


def test_status_and_metrics_show_a_single_database_and_its_failure(tmp_path: Path) -> None:
    root = tmp_path / "cluster"

    def status() -> str:
        kept = json.loads((root / "cluster.json").read_text())
        environment = clean_environment(ZAPFS_ACCESS_KEY=kept["access_key"], ZAPFS_SECRET_KEY=kept["secret_key"])
        endpoint = f"http://127.0.0.1:{kept['ports']['manager-1.admin_bind']}"
        command = [*ZAPFS, "admin", "cluster", "status", "--endpoint", endpoint]
        return subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=True).stdout

    with running(root, shape=[word for word in SMALL if word != "--sqlite"]) as process:
        assert client(root).call("PUT", "/bucket").status == 200
        assert eventually(lambda: "the database has no synchronous replica" in status(), 30), status()
        assert "there is only one manager" in status()
        assert eventually(lambda: scraped(root)["zapfs_metadata_problems"] == "0.0", 30)
        children = map(int, Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split())
        os.kill(next(pid for pid in children if Path(f"/proc/{pid}/comm").read_text() == "mariadbd\n"), signal.SIGKILL)
        assert eventually(lambda: scraped(root)["zapfs_cluster_gateways_unready"] == "1.0", 40)
        shown = status()
        assert "serving     no" in shown
        assert "warning     gateway-1 cannot serve" in shown
        assert client(root).call("GET", "/bucket/key").code == "ServiceUnavailable"
