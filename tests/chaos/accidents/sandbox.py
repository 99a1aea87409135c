"""Runs a function in a process with its own mounts, ports, process ids and clock, all of which end with it."""

import fcntl
import json
import os
import socket
import struct
import subprocess
import sys
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from typing import Any

from tests.chaos.cluster.stepped import sitecustomize
from tests.support.server import ROOT, ZAPFS, clean_environment

SECONDS_MAX = 900
_STEPPED = Path(sitecustomize.__file__).parent
_SIOCSIFFLAGS, _IFF_UP = 0x8914, 1  # netdevice(7)
_END_WITH_PARENT = ("setpriv", "--pdeathsig", "KILL")
_UNSHARE = ("unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc")


def run_in_sandbox(function: Callable[..., Any], directory: Path, *arguments: Any, seconds: int = SECONDS_MAX) -> Any:
    """The result of `function(directory, *arguments)`. Arguments and result are JSON. Raises AssertionError."""
    directory.mkdir(parents=True, exist_ok=True)
    environment = clean_environment(CHAOS_ELAPSED=str(directory / "clock"), PYTHONPATH=f"{_STEPPED}:{ROOT}")
    module = sys.modules[function.__module__].__spec__  # which has the real name of __main__
    assert module is not None
    call = json.dumps([module.name, function.__name__, str(directory), *arguments])
    user = ["--map-root-user"] if os.geteuid() else []
    command = [*_END_WITH_PARENT, *_UNSHARE, *user, sys.executable, "-m", __name__, call]
    try:
        done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=seconds)
    except subprocess.TimeoutExpired:
        raise AssertionError(f"no result after {seconds} s") from None
    if done.returncode:
        raise AssertionError(done.stderr[-4000:])
    return json.loads(done.stdout)


def program(release: Path) -> tuple[str, ...]:
    """The command line of the ZapFS in a directory, with the sandbox's clock. Bytecode is kept, for quick starts."""
    unset = ("-u", "PYTHONSAFEPATH", "-u", "PYTHONDONTWRITEBYTECODE")
    return ("env", "-C", str(release), *unset, f"PYTHONPATH={_STEPPED}:{release}", *ZAPFS)


def advance_clock(seconds: float) -> None:
    """Let time pass for every process of the sandbox."""
    sitecustomize.cell(Path(os.environ["CHAOS_ELAPSED"]))[0] += int(seconds * 1e9)


def set_clock_error(seconds: float) -> None:
    """Make the date of every process of the sandbox wrong by so much; 0 corrects it. No time passes."""
    sitecustomize.cell(Path(os.environ["CHAOS_ELAPSED"] + sitecustomize.ERROR_SUFFIX))[0] = int(seconds * 1e9)


def call(*command: str | Path) -> None:
    """Run a command that must succeed."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, f"{command}: {done.stderr}"


def mount_tmpfs(path: Path) -> None:
    """Put a new, empty file system at a path. It covers the one that was there."""
    path.mkdir(parents=True, exist_ok=True)
    call("mount", "-t", "tmpfs", "-o", "size=4g,mode=700", "tmpfs", path)


def _enable_loopback() -> None:
    with socket.socket() as probe:
        fcntl.ioctl(probe, _SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", _IFF_UP))


if __name__ == "__main__":
    _enable_loopback()
    module, name, where, *given = json.loads(sys.argv[1])
    json.dump(getattr(import_module(module), name)(Path(where), *given), sys.stdout)
