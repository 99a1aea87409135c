"""A process without work does not wake up to poll its queues or its gRPC streams."""

import json
import os
import subprocess
import sys

import pytest

from tests.support.cluster.grpc_manager import Manager
from tests.tidy.source import ROOT

FLUSHES = """
import json, sys
from pathlib import Path
from types import SimpleNamespace
import gevent
from app.runtime import tasks
from app.runtime.telemetry import metrics
from app.runtime.telemetry.audit import FILE_SINK, AuditQueue
from roles.node.process import WorkerProcess

tasks._REST_S = 600.0
settings = SimpleNamespace(log_level="warning", tls_certificates=(), data_dir=Path(sys.argv[1]))
node = WorkerProcess(SimpleNamespace(role="metadata", settings=settings), 1)
audit = AuditQueue(FILE_SINK, bool, bool)
node.run_flush("audit", 0.25, audit.flush, audit)

def runs():
    return {name: task.runs for name, task in node.tasks.items()}

gevent.sleep(0.7)
idle = runs()
node.log.write("warning", "the first line")
metrics.count_request("GetObject", 200, 0, 0, 0.1, {})
audit.put(b"line")
while not all(runs().values()):
    gevent.sleep(0.01)
gevent.sleep(0.7)
print(json.dumps([idle, runs()]))
"""

STREAM = """
from gevent import monkey
monkey.patch_all()
import sys, threading, time
from tests.support.cluster.grpc_manager import follower

waits, wait = [], threading.Condition.wait
threading.Condition.wait = lambda *arguments, **options: waits.append(1) or wait(*arguments, **options)
client = follower(sys.argv[1])
client.start()
assert client.wait_known(60)
waits.clear()
time.sleep(1)
print(len(waits))
client.close()
"""


def run(script: str, argument: object, **variables: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", script, str(argument)]
    result = subprocess.run(command, cwd=ROOT, env=os.environ | variables, capture_output=True, text=True, timeout=120)
    assert result.returncode == 0, result.stderr
    return result


@pytest.fixture
def manager():
    manager = Manager()
    yield manager
    manager.stop()


def test_queues_are_flushed_only_after_an_addition(tmp_path):
    result = run(FLUSHES, tmp_path, PROMETHEUS_MULTIPROC_DIR=str(tmp_path))
    assert json.loads(result.stdout) == [dict.fromkeys(("log", "metrics", "audit"), runs) for runs in (0, 1)]
    assert "the first line" in result.stderr


def test_the_reader_of_the_control_state_waits_without_polling(manager):
    assert int(run(STREAM, manager.address).stdout) <= 3
