"""What the dashboards and alert rules ask for is there: every metric and label, from a server and from a cluster."""

import json
import re
import tempfile
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.certificates import Authority
from tests.support.cluster.local_cluster import running
from tests.support.server import ROOT, Server
from tests.support.waiting import eventually

SERIES = re.compile(r"^(zapfs_\w+)(?:{(.*)})? (\S+)$", re.MULTILINE)
SELECTOR = re.compile(r"\b(zapfs_\w+)(?:{(.*?)})?")
LABEL = re.compile(r'(\w+)(?:=|!=|=~|!~)"')
GIVEN_BY_PROMETHEUS = {"job", "instance"}

Exposed = dict[str, set[str]]
"""Metric -> its labels."""


def scrape(port: int, token: str = "") -> str:
    request = urllib.request.Request(f"http://127.0.0.1:{port}/metrics", headers={"Authorization": f"Bearer {token}"})
    with urllib.request.urlopen(request, timeout=20) as response:
        return str(response.read().decode())


def exposed(text: str) -> Exposed:
    return {name: set(LABEL.findall(labels)) for name, labels, _ in SERIES.findall(text)}


def asked() -> Iterator[tuple[str, set[str]]]:
    """(metric, labels) of every selector in a dashboard or rule."""
    files = [*(ROOT / "deploy/grafana").glob("*.json"), ROOT / "deploy/prometheus/zapfs.rules.yml"]
    assert len(files) == 4
    for file in files:
        text = file.read_text().replace('\\"', '"')
        yield from ((name, set(LABEL.findall(labels)) - GIVEN_BY_PROMETHEUS) for name, labels in SELECTOR.findall(text))


@pytest.fixture(scope="module")
def of_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The metrics of a server with all that can be watched: disks, TLS, backups and an audit log."""
    root = tmp_path_factory.mktemp("monitoring")
    certificate, key = Authority(root).write(root, "s3", "localhost")
    arguments = ["--tls-certificates", certificate, "--tls-keys", key, "--tls-listeners", "s3"]
    arguments += ["--backup-dir", root / "backups", "--audit-file", root / "audit"]
    with tempfile.TemporaryDirectory(dir="/dev/shm", prefix="zapfs-monitoring-") as other:
        arguments += ["--devices", f"{other}/a,{other}/b"]
        with Server(root / "data", workers=1, dev=True, arguments=list(map(str, arguments))) as server:
            copied = lambda: "\nzapfs_database_copied 1.0\n" in scrape(server.admin_port)  # noqa: E731
            assert eventually(copied, 30), scrape(server.admin_port)
            assert eventually(lambda: "\nzapfs_space_bytes{" in scrape(server.admin_port), interval_s=0.5)
            yield scrape(server.admin_port)


@pytest.mark.cluster
def test_every_queried_metric_and_label_exists(of_server: str, tmp_path_factory: pytest.TempPathFactory) -> None:
    found = exposed(of_server)
    root = tmp_path_factory.mktemp("nodes") / "cluster"
    with running(root):
        plan = json.loads((root / "cluster.json").read_text())
        for name, port in plan["ports"].items():
            if name.endswith(("admin_bind", "ops_bind")):
                found |= exposed(scrape(port, plan["metrics_token"]))
    assert [(name, labels) for name, labels in asked() if not labels <= found.get(name, set())] == []


def test_server_exports_metrics_that_alerts_use(of_server: str) -> None:
    values = {(name, labels): float(value) for name, labels, value in SERIES.findall(of_server)}
    (ready,) = [labels for name, labels in values if name == "zapfs_ready"]
    assert re.fullmatch(r'release="[\d.]+",role="server"', ready)
    assert values["zapfs_backup_interval_seconds", ""] == 3600
    assert 0 < values["zapfs_data_dir_free_bytes", ""] < values["zapfs_data_dir_size_bytes", ""]
    paths = [Path(re.findall(r'path="(.+)"', labels)[0]).name for name, labels in values if name == "zapfs_device_up"]
    assert sorted(paths) == ["a", "b"]
    failures = {labels: value for (name, labels), value in values.items() if name == "zapfs_task_failures_total"}
    assert 'task="gc"' in failures
    assert 'task="lifecycle"' in failures
