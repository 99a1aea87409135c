"""Only a bug in a background task is logged with a traceback."""

import json
import os
import subprocess
import sys

from tests.tidy.source import ROOT

NODE = """
import errno, sys
from pathlib import Path
from types import SimpleNamespace
import gevent
from app.core.errors import DatabaseUnverified, Unavailable
from roles.node.process import WorkerProcess

settings = SimpleNamespace(log_level="info", tls_certificates=(), data_dir=Path(sys.argv[1]))
node = WorkerProcess(SimpleNamespace(role="metadata-keeper", settings=settings), 1)
errors = {
    "store": Unavailable("away"),
    "start": DatabaseUnverified("checking"),
    "descriptors": OSError(errno.EMFILE, "Too many open files"),
    "bug": OSError(errno.EBADF, "Bad file descriptor"),
}
waiting = set(errors)

def fail(name):
    waiting.discard(name)
    raise errors[name]

for name in errors:
    node.run_every(name, 0.001, lambda name=name: fail(name))
while waiting:
    gevent.sleep(0.001)
node.log.flush()
"""


def test_task_is_deferred_if_a_store_is_unavailable_or_too_many_files_are_open(tmp_path):
    environment = os.environ | {"PROMETHEUS_MULTIPROC_DIR": str(tmp_path)}
    command = [sys.executable, "-c", NODE, str(tmp_path)]
    result = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=120, check=True)
    records = [record for record in map(json.loads, result.stderr.splitlines()) if "task" in record]
    assert {record["task"]: (record["level"], record["event"], "traceback" in record) for record in records} == {
        "store": ("warning", "task deferred", False),
        "start": ("info", "task deferred", False),
        "descriptors": ("warning", "task deferred", False),
        "bug": ("error", "task failed", True),
    }
