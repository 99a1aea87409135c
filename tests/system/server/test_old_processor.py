"""Everything works on QEMU's default processors, which have no extension after SSE3."""

import os
import random
import re
import shlex
import shutil
import subprocess
import sys
import tomllib
from importlib import metadata
from itertools import chain
from pathlib import Path

import pytest
from botocore.config import Config

from tests.support import native_libraries
from tests.support.server import ROOT, Server

_SECONDS_MAX = 280  # the emulation is ten times slower
# Debian 12's qemu-user lacks PR_SET_CHILD_SUBREAPER, which matters only after a process has crashed.
_ZAPFS = """
import runpy
from app.runtime import process
process.adopt_orphans = lambda: None
runpy.run_module("app.cli", run_name="__main__")
"""


def emulated_python(root, processor):
    """An environment like this one whose `sys.executable` is the emulator, so that child processes use it too."""
    python = root / "emulated/bin/python"
    python.parent.mkdir(parents=True)
    shutil.copy(Path(sys.prefix, "pyvenv.cfg"), root / "emulated")
    (root / "emulated/lib").symlink_to(Path(sys.prefix, "lib"))
    command = ["qemu-x86_64", "-cpu", processor, "-0", str(python), os.path.realpath(sys.executable)]
    python.write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
    python.chmod(0o755)
    return str(python)


def exercise(python):
    done = subprocess.run(
        [python, "-m", native_libraries.__name__], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_every_native_package_has_an_exercise():
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    pins = "\n".join([(ROOT / "requirements.txt").read_text(), *chain(*extras.values())])
    names = {re.sub(r"[_.]", "-", name).lower() for name in re.findall(r"^([\w.-]+)==", pins, re.MULTILINE)}
    native = {name for name in names if any(".so" in file.suffixes for file in metadata.files(name))}
    assert native | {"python"} == native_libraries.EXERCISES.keys()


@pytest.mark.parametrize("processor", ["kvm64", "qemu64"])
def test_native_libraries_give_the_same_results_as_on_this_processor(tmp_path, processor):
    assert exercise(emulated_python(tmp_path, processor)) == exercise(sys.executable)


@pytest.mark.timeout(2 * _SECONDS_MAX)
@pytest.mark.parametrize(("processor", "worker_class", "devices"), [("kvm64", "lean", 4), ("qemu64", "gevent", 0)])
def test_server_stores_and_returns_objects(tmp_path, processor, worker_class, devices):
    assert metadata.version("gunicorn_h1c")
    disks = ["--devices", ",".join(str(tmp_path / f"disk-{number}") for number in range(devices))] if devices else []
    zapfs = emulated_python(tmp_path, processor), "-c", _ZAPFS
    server = Server(tmp_path / "data", 1, dev=True, arguments=["--worker-class", worker_class, *disks], zapfs=zapfs)
    body = random.Random(1).randbytes(2_000_000)
    with server.start(_SECONDS_MAX):
        assert {Path(f"/proc/{pid}/exe").resolve().name for pid in server.permanent_pids()} == {"qemu-x86_64"}
        client = server.client(config=Config(retries={"total_max_attempts": 1}, read_timeout=_SECONDS_MAX))
        client.create_bucket(Bucket="bucket")
        for checksum in ("CRC32", "CRC32C", "CRC64NVME"):
            encryption = {"ServerSideEncryption": "AES256"} if checksum == "CRC32" else {}
            client.put_object(Bucket="bucket", Key=checksum, Body=body, ChecksumAlgorithm=checksum, **encryption)
            assert client.get_object(Bucket="bucket", Key=checksum)["Body"].read() == body
    assert "SIGILL" not in server.log_path.read_text()
