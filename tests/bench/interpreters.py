"""This tree under several Python interpreters, measured in turn on one disk and on four disks with 2+2.

    python -m tests.bench.interpreters PYTHON... [--layout one|disks] [--rounds 3] [--seconds 0.5]

Each PYTHON needs the packages of requirements.txt and ZapFS's own (`pip install --no-deps --editable .`). Ratios are
to the first. Compare builds of one distributor: compiler options matter as much as the version. Requires root, for the
loop devices. Memory is that of all processes of a server after the requests, as if it shared no library with another.
"""

import argparse
import os
import statistics
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

from app.cli.admin.client import AdminClient, AdminCredentials
from tests.bench import sandbox
from tests.bench.client import MIB
from tests.bench.crew import Score, Shot, measure
from tests.bench.machine import load_average, processor
from tests.bench.memory import alone, usage_of
from tests.bench.stores import KEYS
from tests.bench.turns import Found, take_turns
from tests.support.server import ROOT, Server
from tests.support.waiting import wait_until

LAYOUTS = {"one": "one disk", "disks": "4 disks, 2+2"}
SIZES = {"4 KiB": (4096, 32), "100 KiB": (100 * 1024, 16), "1 MiB": (MIB, 8)}
"""Name -> bytes and connections."""
OBJECTS = 16
_DISKS = 4
_SETTLE_SECONDS_MAX = 120.0


def prepare(python: str) -> str:
    """Compile this tree for an interpreter, because a process that compiles keeps more memory. Returns its name."""
    sandbox.call(python, "-m", "compileall", "-q", *(ROOT / package for package in ("app", "roles", "migrations")))
    code = "import platform, sys; print(platform.python_version(), f'({sys.base_prefix})')"
    return sandbox.call(python, "-c", code).strip()


@contextmanager
def running(python: str, disks: Sequence[Path], name: str) -> Iterator[Server]:
    """A server with a bucket, and with full redundancy if it has several disks."""
    devices = ["--devices", ",".join(str(disk / name) for disk in disks)] if len(disks) > 1 else []
    with Server(
        disks[0] / f"{name}-data",
        credentials=KEYS,
        arguments=devices,
        environment={"ZAPFS_LOG_LEVEL": "warning"},
        zapfs=(python, "-m", "app.cli"),
    ) as server:
        if devices:
            admin = AdminClient(server.console, AdminCredentials(KEYS.access_key, KEYS.secret_key), "us-east-1")
            status = partial(admin.request, "GET", "/v1/disks")
            wait_until(lambda: status()["disks_may_fail"] == 2, _SETTLE_SECONDS_MAX, describe=status, interval_s=0.3)
        assert server.raw().call("PUT", "/bench").status == 200
        yield server


class Step:
    """One kind of request to one server. A short first run lets the interpreter specialize its code."""

    def __init__(self, server: Server, method: str, size: str, seconds: float) -> None:
        length, connections = SIZES[size]
        raw = server.raw()
        self._server = server
        self._runs = 0
        self._shot = Shot(server.s3_port, method, connections, seconds, signer=raw.signer)
        if method == "PUT":
            self._shot = replace(self._shot, prefix=f"/bench/put/{length}", body_bytes=length)
        else:
            names = [f"/bench/get/{length}/{number}" for number in range(OBJECTS)]
            assert {raw.call("PUT", name, os.urandom(length)).status for name in names} == {200}
            self._shot = replace(self._shot, targets=names, answer_bytes=length)
        measure(replace(self._shot, seconds=seconds / 3), ())

    def __call__(self) -> Score:
        """New keys in each run, so that no data is deduplicated or replaced."""
        self._runs += 1
        return measure(replace(self._shot, prefix=f"{self._shot.prefix}/{self._runs}"), self._server.pids())


def table(servers: Sequence[Server], rounds: int, seconds: float) -> Iterator[str]:
    """The rows of one layout, as they are measured."""
    rows: list[list[Found]] = []
    for size in SIZES:
        for method in ("PUT", "GET"):
            rows.append(take_turns([Step(server, method, size, seconds) for server in servers], rounds))
            yield _row(f"{method} {size}", [f"{one.rate:,.0f}/s, {one.cpu_us:,.0f} µs" for one in rows[-1]])
            os.sync()
    for title, field in (("rate", "rate"), ("CPU per request", "cpu_us")):
        ratios = [[getattr(one, field) / getattr(row[0], field) for one in row] for row in rows]
        means = [f"{statistics.geometric_mean(column):.2f}" for column in zip(*ratios, strict=True)]
        yield _row(f"relative {title}, geometric mean", means)
    yield _row("memory", [f"{alone([*map(usage_of, server.pids())]) / MIB:.0f} MiB" for server in servers])


def _row(title: str, cells: Sequence[str]) -> str:
    return f"| {' | '.join([title, *cells])} |"


def main() -> None:
    """Print a table for each layout."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("pythons", nargs="+", metavar="PYTHON")
    parser.add_argument("--layout", action="append", choices=[*LAYOUTS], help="can be repeated")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=0.5)
    options = parser.parse_args()
    root = sandbox.enter()
    names = [prepare(python) for python in options.pythons]
    print(f"{processor()}, load {load_average()}; requests/s and CPU per request", flush=True)
    for layout in options.layout or LAYOUTS:
        with ExitStack() as stack:
            count = _DISKS if layout == "disks" else 1
            disks = [stack.enter_context(sandbox.loop_disk(root / f"{layout}-{number}")) for number in range(count)]
            servers = [stack.enter_context(running(one, disks, str(at))) for at, one in enumerate(options.pythons)]
            print(f"\n{_row(LAYOUTS[layout], names)}\n{'|---' * (len(names) + 1)}|")
            for line in table(servers, options.rounds, options.seconds):
                print(line, flush=True)


if __name__ == "__main__":
    main()
