"""Starts the worker processes that the chunk store tests kill."""

import subprocess
import sys
from pathlib import Path

from app.adapters.storage.device_files import DeviceFiles


def started(program: str, device: DeviceFiles, first: int, second: int) -> "subprocess.Popen[bytes]":
    arguments = [sys.executable, "-m", "tests.chaos.chunk_worker", program, str(device.root), str(first), str(second)]
    # Unbuffered, because communicate() does not return what readline() has read ahead.
    return subprocess.Popen(arguments, bufsize=0, stdout=subprocess.PIPE, cwd=Path(__file__).parents[2])
