"""The faults of a sick machine. Each is a context manager that yields its description."""

import os
import random
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.chaos.mounted_disks import call
from tests.chaos.sick.machines import Machines

_CPU_CONTROLLER_V1 = Path("/sys/fs/cgroup/cpu")
_PERIOD_US = 100_000


@contextmanager
def _dropping(machines: Machines, victim: int, match: str) -> Iterator[None]:
    """Packets are dropped where they arrive, because the sender's kernel would notice a local drop."""
    sick = machines.hosts[victim]
    others = [host for host in machines.hosts if host is not sick]
    links = [*((sick, other) for other in others), *((other, sick) for other in others)]
    for source, target in links:
        call(*target.inside, "iptables", "-A", "INPUT", "-s", source.address, *match.split(), "-j", "DROP")
    try:
        yield
    finally:
        for source, target in links:
            call(*target.inside, "iptables", "-D", "INPUT", "-s", source.address, *match.split(), "-j", "DROP")


@contextmanager
def mtu(machines: Machines, victim: int, _: random.Random) -> Iterator[str]:
    with _dropping(machines, victim, "-m length --length 1501:65535"):
        yield "packets above 1500 bytes are dropped"


@contextmanager
def loss(machines: Machines, victim: int, dice: random.Random) -> Iterator[str]:
    share = dice.choice((0.15, 0.3, 0.3))
    with _dropping(machines, victim, f"-m statistic --mode random --probability {share}"):
        yield f"{share:.0%} packet loss"


@contextmanager
def flapping(machines: Machines, victim: int, dice: random.Random) -> Iterator[str]:
    host = machines.hosts[victim]
    down_s, up_s = dice.choice(((1, 1), (3, 3), (4, 2), (7, 3)))
    ended = threading.Event()

    def flap() -> None:
        while not ended.is_set():
            host.unplug()
            ended.wait(down_s)
            host.plug_in()
            ended.wait(up_s)

    thread = threading.Thread(target=flap, daemon=True)
    thread.start()
    try:
        yield f"the link is down for {down_s} s and up for {up_s} s"
    finally:
        ended.set()
        thread.join()


@contextmanager
def bandwidth(machines: Machines, victim: int, dice: random.Random) -> Iterator[str]:
    host = machines.hosts[victim]
    rate = dice.choice(("256kbit", "1mbit", "2mbit"))
    ends = [([], host.cable), (host.inside, "eth0")]
    for inside, device in ends:
        call(*inside, "tc", "qdisc", "add", "dev", device, "root", *f"tbf rate {rate} burst 10kb latency 400ms".split())
    try:
        yield f"{rate}/s"
    finally:
        for inside, device in ends:
            call(*inside, "tc", "qdisc", "del", "dev", device, "root")


@contextmanager
def starvation(machines: Machines, victim: int, dice: random.Random) -> Iterator[str]:
    share = dice.choice((0.01, 0.03, 0.05))
    quota_us = int(share * _PERIOD_US)
    is_v1 = _CPU_CONTROLLER_V1.exists()
    parent = _CPU_CONTROLLER_V1 if is_v1 else _CPU_CONTROLLER_V1.parent
    group = parent / machines.cluster.root.name
    limit = group / ("cpu.cfs_quota_us" if is_v1 else "cpu.max")
    sessions = {machines.cluster.processes[name].pid for name in machines.nodes(victim)}
    group.mkdir()
    try:
        for entry in Path("/proc").glob("[0-9]*"):
            with suppress(ProcessLookupError):
                if os.getsid(int(entry.name)) in sessions:
                    (group / "cgroup.procs").write_text(entry.name)
        limit.write_text(str(quota_us))
        yield f"{share:.0%} of a processor"
    finally:
        limit.write_text("-1" if is_v1 else "max")
        while pids := (group / "cgroup.procs").read_text().split():
            for pid in pids:
                with suppress(ProcessLookupError):
                    (parent / "cgroup.procs").write_text(pid)
        group.rmdir()


FAULTS = {fault.__name__: fault for fault in (mtu, loss, flapping, bandwidth, starvation)}
