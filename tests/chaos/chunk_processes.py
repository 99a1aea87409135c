"""Starts the worker processes that the chunk store tests kill."""

import subprocess
import sys
from pathlib import Path

from app.adapters.storage.segments import DeviceFiles


def started(program: str, device: DeviceFiles, first: int, second: int) -> "subprocess.Popen[bytes]":
    arguments = [sys.executable, "-m", "tests.chaos.chunk_worker", program, str(device.root), str(first), str(second)]
    return subprocess.Popen(arguments, stdout=subprocess.PIPE, cwd=Path(__file__).parents[2])
