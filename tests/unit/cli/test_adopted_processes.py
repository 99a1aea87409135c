"""The front process of a server adopts orphans, as PID 1 of a container does, and leaves none as a zombie."""

import subprocess
import sys

from tests.support.server import ROOT

SCRIPT = """
import os, subprocess, time
from pathlib import Path
from app.runtime.process import adopt_orphans, reap_orphans

def children():
    return Path(f"/proc/self/task/{os.getpid()}/children").read_text().split()

adopt_orphans()
own = subprocess.Popen(["true"])
os.waitid(os.P_PID, own.pid, os.WEXITED | os.WNOWAIT)
reap_orphans({own.pid})
assert own.wait() == 0, "the exit code of a child of its own was lost"

subprocess.run(["sh", "-c", "true & sleep 0.1 & :"], check=True)  # its shell ends at once; both go to this process
orphans = children()
assert orphans, "nothing was adopted"
while children():
    reap_orphans(())
    time.sleep(0.01)
reap_orphans(())  # without any child
"""


def test_adopted_processes_are_waited_for() -> None:
    run = subprocess.run(
        [sys.executable, "-c", SCRIPT],
        capture_output=True,
        text=True,
        timeout=60,
        cwd=ROOT,
        check=False,
    )
    assert (run.returncode, run.stderr) == (0, "")
