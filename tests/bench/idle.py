"""CPU time and memory of an idle cluster of three machines, compared with an earlier commit in the same run.

    python -m tests.bench.idle [--commit da679f99] [--seconds 60]

Each cluster has three managers, gateways, file hosts and Galera members, and one bucket with one object. Both run at
the same time. The `zapfs cluster` process itself is not counted. Exits with 1 if the CPU ratio exceeds RATIO_MAX.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from deploy.needs import PATH
from tests.bench.client import MIB
from tests.bench.machine import cpu_seconds, descendants, load_average, processor, proportional_bytes
from tests.chaos.upgrade.releases import unpack
from tests.support.server import ROOT, ZAPFS, temporary_directory
from tests.support.waiting import wait_until
from tests.support.wire.connection import RawClient
from tests.support.wire.signer import Credentials

RATIO_MAX = 0.6
_SHAPE = ("--managers=3", "--gateways=3", "--hosts=3", "--databases=3", "--workers=2", "--any-ports")
_START_SECONDS_MAX = 300
_SETTLE_SECONDS = 60  # the first comparison of all groups is not idle work
_KIND = re.compile(rb"/(manager|gateway|host|database)-\d")

Processes = dict[str, list[int]]


@contextmanager
def idle_cluster(program: Sequence[str], root: Path) -> Iterator[int]:
    """Yields the process ID of `zapfs cluster`."""
    log = root.with_suffix(".log")
    with log.open("wb") as output:
        command = [*program, "cluster", f"--dir={root}", *_SHAPE]
        launcher = subprocess.Popen(command, stdout=output, stderr=output, env=os.environ | {"PATH": PATH})
    try:
        wait_until(lambda: "Ctrl-C" in log.read_text() or launcher.poll(), _START_SECONDS_MAX, describe=log.read_text)
        announced = re.search(r"S3 +http://127.0.0.1:(\d+)", log.read_text())
        assert announced, log.read_text()
        keys = json.loads((root / "cluster.json").read_text())
        client = RawClient("127.0.0.1", int(announced[1]), Credentials(keys["access_key"], keys["secret_key"]))
        assert client.call("PUT", "/idle").status == 200
        assert client.call("PUT", "/idle/object", os.urandom(MIB)).status == 200
        yield launcher.pid
    finally:
        launcher.terminate()
        launcher.wait()


def processes_by_kind(launcher: int) -> Processes:
    found: Processes = defaultdict(list)
    for pid in descendants([launcher])[1:]:
        kind = _KIND.search(Path(f"/proc/{pid}/cmdline").read_bytes())
        assert kind, f"process {pid} belongs to no node"
        found[kind[1].decode()].append(pid)
    return {**dict(sorted(found.items())), "total": [pid for pids in found.values() for pid in pids]}


def main() -> int:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--commit", default="da679f99")
    parser.add_argument("--seconds", type=float, default=60)
    options = parser.parse_args()
    with temporary_directory() as root, ExitStack() as stack:
        programs = unpack(options.commit, root / "program"), ("env", f"PYTHONPATH={ROOT}", *ZAPFS)
        launchers = [
            stack.enter_context(idle_cluster(program, root / f"side{n}")) for n, program in enumerate(programs)
        ]
        time.sleep(_SETTLE_SECONDS)
        sides = [processes_by_kind(launcher) for launcher in launchers]
        before = [{kind: cpu_seconds(pids) for kind, pids in side.items()} for side in sides]
        time.sleep(options.seconds)
        then, now = (
            {kind: (cpu_seconds(pids) - start[kind]) / options.seconds for kind, pids in side.items()}
            for side, start in zip(sides, before, strict=True)
        )
        memory = [proportional_bytes(side["total"]) / 3 / MIB for side in sides]
    print(
        f"{processor()}, load {load_average()}\n\n| % of a core | {options.commit} | now | ratio |\n|---|---|---|---|"
    )
    for kind in then:
        print(f"| {kind} | {then[kind] * 100:.1f} | {now[kind] * 100:.1f} | {now[kind] / then[kind]:.2f} |")
    print(f"| PSS per machine, MiB | {memory[0]:.0f} | {memory[1]:.0f} | {memory[1] / memory[0]:.2f} |")
    return int(now["total"] > RATIO_MAX * then["total"])


if __name__ == "__main__":
    sys.exit(main())
