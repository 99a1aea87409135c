"""Two of five disks fail under load: `python -m tests.chaos.disk_pairs [--pair system,a] [--gap SECONDS] [--jobs N]`.

The server has a system disk and four devices (2+2), each an ext4 file system on a loop device, which needs root. A disk
fails as a real one does: open files return I/O errors, and then its mount is gone. After at most one restart, every
acknowledged write must be readable and new writes must succeed, also after garbage collection and `kill -9`.
"""

import argparse
import fcntl
import itertools
import os
import random
import shutil
import struct
import sys
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.chaos.accidents.client import CHUNKED, INLINE, Client
from tests.chaos.accidents.layouts import DISKS, SingleServer
from tests.chaos.accidents.sandbox import call, run_in_sandbox
from tests.chaos.accidents.scenario import collect_garbage
from tests.support.server import ROOT

PAIRS = tuple(itertools.combinations(DISKS, 2))
_DISK_BYTES = 4 << 30  # sparse
_SHUTDOWN, _WITHOUT_FLUSH = 0x8004587D, 2  # EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH
_LOAD_SECONDS = 2.0
_FAILOVER_SECONDS = 4.0


class ServerOnLoopDevices(SingleServer):
    """A server whose disks can fail."""

    def mount(self, path: Path) -> None:
        path.mkdir(parents=True)
        image = path.with_suffix(".img")
        with image.open("wb") as file:
            file.truncate(_DISK_BYTES)
        call("mkfs.ext4", "-q", "-E", "lazy_itable_init=1,lazy_journal_init=1", image)
        call("mount", "-o", "loop,noinit_itable", image, path)
        image.unlink()

    def fail(self, disk: str) -> None:
        """From now on every access to the disk fails."""
        fd = os.open(self.disks / disk, os.O_RDONLY)
        try:
            fcntl.ioctl(fd, _SHUTDOWN, struct.pack("I", _WITHOUT_FLUSH))
        finally:
            os.close(fd)


def lose_disks(directory: Path, lost: list[str], gap_s: float, disks: Sequence[str] = DISKS) -> str:
    """In a sandbox. Returns a line about what happened; raises AssertionError."""
    server = ServerOnLoopDevices(directory, ROOT, disks)
    client = Client(server, random.Random(f"disk pairs/{lost}"))
    server.install()
    client.write_first_half()
    client.write_second_half()
    with client.load(keys=100):
        time.sleep(_LOAD_SECONDS)
        for disk in lost:
            server.note(f"{disk} fails")
            server.fail(disk)
            time.sleep(_FAILOVER_SECONDS if disk == lost[-1] else gap_s)
    server.start()  # if it has ended, as systemd would
    needs_restart = bool(client.read_everything())
    if needs_restart:
        server.stop("server")
        server.start()
    _check(server, client, "with the failed disks")
    for disk in lost:
        call("umount", "--lazy", server.disks / disk)
    assert collect_garbage(server)["ran"], "garbage collection did not run"
    server.kill("server")
    server.start()
    _check(server, client, "after kill -9, with those disks unmounted")
    starts = "served after a restart" if needs_restart else "served without an operator"
    return f"{starts}; {client.model.acknowledged} acknowledged changes, none lost"


def _check(server: SingleServer, client: Client, when: str) -> None:
    server.note(when)
    errors = client.read_everything()
    assert not client.findings, f"{when}: {client.findings[:5]}"
    assert not errors, f"{when}: {list(errors.items())[:5]}. {server.last_words()}"
    assert client.put("later-inline", INLINE), f"{when}: a small write failed"
    assert client.put("later-chunked", CHUNKED), f"{when}: a large write failed"


def _run(pair: tuple[str, ...], gap_s: float) -> bool:
    directory = Path(tempfile.mkdtemp(prefix="zapfs-disk-pair-"))
    try:
        print(f"{' and '.join(pair)}: {run_in_sandbox(lose_disks, directory, pair, gap_s)}", flush=True)
    except AssertionError as error:
        print(f"{' and '.join(pair)}: FAILED, see {directory}\n{error}", flush=True)
        return False
    shutil.rmtree(directory)
    return True


def main() -> int:
    """Run the pairs; 1 if one failed."""
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.disk_pairs", description=__doc__)
    ordered = [",".join(pair) for pair in itertools.permutations(DISKS, 2)]
    parser.add_argument("--pair", action="append", choices=ordered, metavar="DISK,DISK", help="default: all ten")
    parser.add_argument("--gap", type=float, default=0.0, metavar="SECONDS", help="between the two failures")
    parser.add_argument("--jobs", type=int, default=1, help="pairs that run at the same time")
    options = parser.parse_args()
    pairs = [tuple(pair.split(",")) for pair in options.pair] if options.pair else PAIRS
    with ThreadPoolExecutor(options.jobs) as pool:
        passed = sum(pool.map(_run, pairs, itertools.repeat(options.gap)))
    print(f"{passed} of {len(pairs)} pairs passed")
    return int(passed < len(pairs))


if __name__ == "__main__":
    sys.exit(main())
