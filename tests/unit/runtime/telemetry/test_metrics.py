"""Counting requests: what a scrape shows, over processes, after a flush. Each case runs in a process of its own, since
the library decides at its import where the numbers go."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from app.core.limits import METRICS_FILE_BYTES
from tests.support.server import ROOT

COUNT = """
import os, sys
from app.runtime.telemetry import metrics
for seconds in (0.0004, 0.0005, 0.004, 300.0):
    metrics.count_request("GetObject", 206, 0, 100, seconds, {"read": 0.25})
metrics.count_request("PutObject", 507, 7, 0, 0.2, {})
if sys.argv[1] == "flush":
    metrics.flush()
os._exit(0)
"""
RESERVE = """
import os
from pathlib import Path
from app.runtime.telemetry import metrics
metrics.reserve_files(Path(os.environ["PROMETHEUS_MULTIPROC_DIR"]))
"""
SCRAPE = """
from app.runtime.telemetry import metrics
grown = metrics.counters({"zapfs_things_done": ("Things done.", 4)})
states = {(("state", "up"), ("role", "file")): 2, (("state", "down"), ("role", "file")): 1}
gauges = {"zapfs_chunks": ("Live chunks.", 3), "zapfs_nodes": ("Nodes.", states), "zapfs_none": ("Nothing.", {})}
print(metrics.exposition(metrics.Gauges(lambda: gauges | grown)).decode())
"""


RENAMED = """
from types import SimpleNamespace
from app.runtime.telemetry import metrics
from roles.jobs.background import lifecycle_gauges, notification_gauges
for _ in range(3):
    metrics.count_limited("account", "bytes")
sweep = SimpleNamespace(outcomes={"acted": 1, "kept": 2, "failed": 3})
deliveries = SimpleNamespace(counts=SimpleNamespace(delivered=4, failed=5, dropped=6))
print(metrics.exposition(metrics.Gauges(lambda: lifecycle_gauges(sweep) | notification_gauges(deliveries))).decode())
"""


@pytest.fixture
def run(tmp_path):
    def run(program: str, *arguments: str) -> str:
        environ = os.environ | {"PROMETHEUS_MULTIPROC_DIR": str(tmp_path)}
        command = [sys.executable, "-c", program, *arguments]
        return subprocess.run(command, cwd=ROOT, env=environ, capture_output=True, text=True, check=True).stdout

    return run


def value(text: str, series: str) -> float:
    return float(re.search(rf"^{re.escape(series)} (\S+)$", text, re.MULTILINE)[1])


def test_requests_of_all_processes_are_summed_by_operation_and_class_of_status(run):
    for _ in range(3):
        run(COUNT, "flush")
    text = run(SCRAPE)
    assert value(text, 'zapfs_requests_total{operation="GetObject",status="2xx"}') == 12
    assert value(text, 'zapfs_requests_total{operation="PutObject",status="5xx"}') == 3
    assert value(text, 'zapfs_sent_bytes_total{operation="GetObject"}') == 1_200
    assert value(text, 'zapfs_received_bytes_total{operation="PutObject"}') == 21
    assert value(text, 'zapfs_stage_seconds_total{stage="read"}') == 3.0
    assert value(text, "zapfs_chunks") == 3
    assert value(text, 'zapfs_nodes{role="file",state="up"}') == 2


def test_empty_file_of_a_starting_process_is_skipped(run, tmp_path):
    run(COUNT, "flush")
    (tmp_path / "counter_1.db").touch()
    assert value(run(SCRAPE), 'zapfs_requests_total{operation="GetObject",status="2xx"}') == 4


def test_the_histogram_is_cumulative_and_bounds_are_inclusive(run):
    run(COUNT, "flush")
    text = run(SCRAPE)

    def bucket(bound: str) -> float:
        return value(text, f'zapfs_request_seconds_bucket{{le="{bound}",operation="GetObject"}}')

    assert [bucket(bound) for bound in ("0.0005", "0.001", "0.005", "60.0", "+Inf")] == [2, 2, 3, 3, 4]
    assert value(text, 'zapfs_request_seconds_count{operation="GetObject"}') == 4


def test_unflushed_counts_are_not_exported(run):
    run(COUNT, "die")
    assert value(run(SCRAPE), 'zapfs_requests_total{operation="GetObject",status="2xx"}') == 0


def test_metric_files_are_preallocated(run, tmp_path: Path) -> None:
    run(RESERVE + COUNT, "flush")
    files = list(tmp_path.glob("*.db"))
    assert {file.name.partition("_")[0] for file in files} == {"counter", "histogram"}
    assert all(file.stat().st_blocks * 512 >= METRICS_FILE_BYTES for file in files)
    assert value(run(SCRAPE), 'zapfs_requests_total{operation="GetObject",status="2xx"}') == 4


def test_monotonic_value_is_exported_as_counter_and_legacy_gauge(run):
    text = run(SCRAPE)
    assert "# TYPE zapfs_things_done_total counter\nzapfs_things_done_total 4.0\n" in text
    assert "# TYPE zapfs_things_done gauge\nzapfs_things_done 4.0\n" in text


def test_renamed_metrics_keep_their_names_of_earlier_releases(run):
    text = run(RENAMED)
    names = {
        "zapfs_lifecycle_acted": "zapfs_lifecycle_actions_total",
        "zapfs_lifecycle_kept": "zapfs_lifecycle_skipped_total",
        "zapfs_lifecycle_failed": "zapfs_lifecycle_failures_total",
        "zapfs_notifications_delivered": "zapfs_notifications_delivered_total",
        "zapfs_notifications_failed": "zapfs_notification_failures_total",
        "zapfs_notifications_dropped": "zapfs_notifications_dropped_total",
    }
    for expected, (old, new) in enumerate(names.items(), start=1):
        assert value(text, old) == value(text, new) == expected
        assert f"# TYPE {old} gauge\n" in text
        assert f"# TYPE {new} counter\n" in text
    labels = '{of="bytes",scope="account"}'
    assert value(text, f"zapfs_requests_limited_total{labels}") == value(text, f"zapfs_limited_total{labels}") == 3
