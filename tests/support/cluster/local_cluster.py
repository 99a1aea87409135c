"""Runs `zapfs cluster` on loopback, and connects to its nodes."""

import json
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.support.ports import own_ports
from tests.support.server import ROOT, ZAPFS, clean_environment
from tests.support.waiting import eventually
from tests.support.wire.connection import RawClient
from tests.support.wire.signer import Credentials

SMALL = ("--managers", "1", "--gateways", "1", "--hosts", "1", "--devices", "1", "--sqlite", "--any-ports")
READY_SECONDS_MAX = 180.0  # with MariaDB, six programs start one after another


@contextmanager
def running(
    root: Path,
    *options: str,
    shape: Sequence[str] = SMALL,
    zapfs: Sequence[str] = ZAPFS,
    cwd: Path = ROOT,
    environment: Mapping[str, str] | None = None,
) -> Iterator["subprocess.Popen[bytes]"]:
    """The command, ready; killed at the end if it still runs. `options`: beyond those of its shape."""
    with (root.parent / "out").open("ab") as out:
        start = out.tell()
        process = subprocess.Popen(
            [
                *zapfs,
                "cluster",
                "--dir",
                str(root),
                "--port-range",
                f"{own_ports()[0]}-{own_ports()[-1]}",
                *shape,
                *options,
            ],
            cwd=cwd,
            env=clean_environment(**environment or {}),
            stdin=subprocess.DEVNULL,
            stdout=out,
            stderr=out,
            process_group=0,
        )
    try:
        output = lambda: (root.parent / "out").read_bytes()[start:].decode()  # noqa: E731
        assert eventually(lambda: "is ready after" in output() or process.poll() is not None, READY_SECONDS_MAX), (
            output()
        )
        assert process.poll() is None, output()
        yield process
    finally:
        process.kill()
        process.wait(10)


def client(root: Path, keys: Credentials | None = None) -> RawClient:
    """As root, with the planned credentials or others."""
    kept = json.loads((root / "cluster.json").read_text())
    keys = keys or Credentials(kept["access_key"], kept["secret_key"])
    return RawClient("127.0.0.1", kept["ports"]["gateway-1.s3_bind"], keys)


def members(root: Path) -> list[int]:
    """The front processes of a cluster's members."""
    found = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                line = (entry / "cmdline").read_bytes()
            except OSError:
                continue
            if f"{root}/".encode() in line and b"--config" in line:
                found.append(int(entry.name))
    return found
