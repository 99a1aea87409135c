"""What a node says of itself: its background tasks, and as much as there is while a store is unreachable. Runs in a
process of its own, since the library decides at its import where the numbers go."""

import os
import re
import subprocess
import sys
from pathlib import Path

from tests.tidy.source import ROOT

NODE = """
import sys
from pathlib import Path
from types import SimpleNamespace
import gevent
from app.core.errors import Unavailable
from app.core.health import codes
from app.core.health.verdict import judge
from roles.admin import node_metrics
from roles.node.process import WorkerProcess

settings = SimpleNamespace(log_level="warning", tls_certificates=(), data_dir=Path(sys.argv[1]))
node = WorkerProcess(SimpleNamespace(role="metadata-keeper", settings=settings), 1)
ran = {}

def task(name, answer):
    def step():
        ran[name] = ran.get(name, 0) + 1
        gevent.sleep(0)
        return answer(ran[name])
    return step

def fail(_):
    raise Unavailable("away")

node.run_every("done", 0.001, task("done", bool))
node.run_every("fails", 0.001, task("fails", fail))
node.run_every("hangs", 0.001, task("hangs", lambda _: gevent.sleep(60)))
node.run_every_until_idle("has more", 0.001, task("has more", lambda count: True))
node.run_every_until_idle("had more", 0.001, task("had more", lambda count: count < 3))
while min(ran.get(name, 0) for name in ("done", "fails", "has more", "had more")) < 5 or not ran.get("hangs"):
    gevent.sleep(0.001)
verdict = judge([codes.DATABASE_UNAVAILABLE()])
read = node_metrics.exposition(node, lambda: verdict, lambda: fail(0), lambda: {"zapfs_chunks": ("Chunks.", 7)})
print(read()[0].decode())
node.log.flush()
"""


def test_node_reports_stalled_tasks_and_metrics_without_database(tmp_path: Path) -> None:
    environment = os.environ | {"PROMETHEUS_MULTIPROC_DIR": str(tmp_path)}
    command = [sys.executable, "-c", NODE, str(tmp_path)]
    ran = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=True)
    found = dict(re.findall(r"^(zapfs_\S+?(?:{.+})?) (\S+)$", ran.stdout, re.MULTILINE))
    unfinished = {
        name
        for name in ("done", "fails", "hangs", "has more", "had more")
        if float(found[f'zapfs_task_unfinished_seconds{{task="{name}"}}']) > 0
    }
    assert unfinished == {"fails", "hangs", "has more"}
    assert float(found['zapfs_task_failures_total{task="fails"}']) >= 4
    assert found['zapfs_task_failures_total{task="done"}'] == "0.0"
    assert found["zapfs_chunks"] == "7.0"
    (ready,) = [
        value for series, value in found.items() if series.startswith("zapfs_ready{") and 'role="metadata"' in series
    ]
    assert ready == "0.0"
    assert "metrics left out" in ran.stderr
