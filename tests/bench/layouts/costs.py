"""What a request costs a cluster: CPU time by kind of process, and bytes between its machines."""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from tests.bench.crew import Score
from tests.bench.machine import descendants
from tests.bench.sandbox import call

KINDS = ("gateway workers", "file host workers", "MariaDB", "other processes")
NETWORK = "KiB between machines"
_TITLES = (
    re.compile(rb"\[zapfs-metadata\]|zapfs-metadata-committer"),
    re.compile(rb"\[zapfs-file\]"),
    re.compile(rb"mariadbd\0"),
)
_SOCKET = re.compile(r"^(\S+) +\d+ +\d+ +(\S+) +(\S+) +users:.*?pid=(\d+)(.*)", re.MULTILINE)
_BYTES = re.compile(r"bytes_(?:sent|received):(\d+)")


def kind_of(pid: int) -> str:
    """One of KINDS."""
    with suppress(OSError):
        title = Path(f"/proc/{pid}/cmdline").read_bytes()
        return next((kind for kind, pattern in zip(KINDS, _TITLES, strict=False) if pattern.search(title)), KINDS[-1])
    return KINDS[-1]


def bytes_between(machines: Sequence[int]) -> dict[tuple[str, str], int]:
    """For each open TCP connection from one machine to another, the bytes that it has carried in both directions.

    `machines`: the process from which those of a machine descend.
    """
    machine_of = {pid: front for front in machines for pid in descendants([front])}
    sockets = _SOCKET.findall(call("ss", "--tcp", "--all", "--numeric", "--processes", "--info", "--oneline"))
    owned = [(*ends, machine_of[int(pid)], rest) for *ends, pid, rest in sockets if int(pid) in machine_of]
    listeners = {local: machine for state, local, _, machine, _ in owned if state == "LISTEN"}

    def target(peer: str) -> int | None:
        port = peer.rpartition(":")[2]
        return next((listeners[name] for name in (peer, f"*:{port}", f"0.0.0.0:{port}") if name in listeners), None)

    return {
        (local, peer): sum(map(int, _BYTES.findall(rest)))
        for state, local, peer, machine, rest in owned
        if state == "ESTAB" and target(peer) not in (None, machine)
    }


def costs_of(
    score: Score, before: Mapping[tuple[str, str], int], after: Mapping[tuple[str, str], int]
) -> dict[str, float]:
    """Per request: milliseconds by KINDS, and NETWORK. `before`, `after`: results of `bytes_between`."""
    totals = dict.fromkeys(KINDS, 0.0)
    for pid, seconds in score.cpu_each.items():
        totals[kind_of(pid)] += seconds * 1000
    totals[NETWORK] = sum(count - before.get(connection, 0) for connection, count in after.items()) / 1024
    return {name: total / max(1, score.operations) for name, total in totals.items()}
