"""Real writeback errors under a server's database: `python -m tests.chaos.writeback [--runs N] [--release DIRECTORY]`.

The data directory is on a thin volume: ext4 in a loop image on tmpfs, which needs root. Some blocks of the image are
unallocated while the tmpfs is full, so write() succeeds and the kernel fails to write the pages later.
The server of this release has eight workers, which send their writes to the committer.
"""

import argparse
import os
import random
import re
import sqlite3
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

from app.adapters.standby.wal_frames import PAGE_BYTES, log_bytes
from app.adapters.standby.wal_index import read_index
from app.core.limits import MIB, WAL_CHECKPOINT_COMMITS
from tests.chaos.accidents.client import BUCKET, INLINE, Client
from tests.chaos.accidents.layouts import DISKS, SingleServer
from tests.chaos.accidents.sandbox import call, run_in_sandbox
from tests.support.committer import shared_writes, wait_for_committer
from tests.support.server import ROOT
from tests.support.waiting import wait_until

_DISK_BYTES = 768 * MIB
_OBJECT_BYTES = 12_000  # stored in the database
_CONNECTIONS = 8


class ServerOnThinVolume(SingleServer):
    """A server whose first disk can lose writes to chosen blocks."""

    def __init__(self, directory: Path, release: Path, disks: int) -> None:
        self._pool = directory / "pool"
        self._image = self._pool / "image"
        super().__init__(directory, release, DISKS[:disks], shares=release == ROOT)
        self.file = self.disks / DISKS[0] / "zapfs/metadata/zapfs.db"

    def mount(self, path: Path) -> None:
        if path.name != DISKS[0]:
            super().mount(path)
            return
        path.mkdir(parents=True)
        self._pool.mkdir()
        call("mount", "-t", "tmpfs", "-o", f"size={_DISK_BYTES + MIB},huge=never", "tmpfs", self._pool)
        call("truncate", "-s", str(_DISK_BYTES), self._image)
        call("mkfs.ext4", "-q", "-b", str(PAGE_BYTES), "-E", "lazy_itable_init=1,lazy_journal_init=1", self._image)
        call("fallocate", "-l", str(_DISK_BYTES), self._image)
        call("mount", "-o", "loop,noinit_itable", self._image, path)

    def remount(self) -> None:
        """Discard the page cache."""
        call("umount", self.disks / DISKS[0])
        call("mount", "-o", "loop,noinit_itable", self._image, self.disks / DISKS[0])

    def discard(self, path: Path, blocks: range) -> None:
        """Deallocate blocks of a file below the file system. They read as zeros."""
        listed = subprocess.run(["filefrag", "-v", path], capture_output=True, text=True, check=True).stdout
        for extent in re.findall(r"^ *\d+: *(\d+)\.\. *(\d+): *(\d+)\.\.", listed, re.MULTILINE):
            first, last, physical = map(int, extent)
            if common := range(max(first, blocks.start), min(last + 1, blocks.stop)):
                offset = (physical + common.start - first) * PAGE_BYTES
                call("fallocate", "-p", "-o", str(offset), "-l", str(len(common) * PAGE_BYTES), self._image)

    @contextmanager
    def failing(self, path: Path, after: int) -> Iterator[None]:
        """Let the writeback of some unused blocks fail, shortly after this offset of a file."""
        blocks = range(after // PAGE_BYTES + 64, after // PAGE_BYTES + 96)
        call("fallocate", "-n", "-o", str(blocks.start * PAGE_BYTES), "-l", str(len(blocks) * PAGE_BYTES), path)
        self.discard(path, blocks)
        with suppress(OSError):
            (self._pool / "filler").write_bytes(bytes(16 * MIB))
        assert not os.statvfs(self._pool).f_bavail
        yield
        subprocess.run(["sync", "-f", self.disks / DISKS[0]], capture_output=True, check=False)
        (self._pool / "filler").unlink()

    def log(self) -> str:
        """The output of the server, without the lines on single requests."""
        lines = (self.logs / "server.log").read_text().splitlines()
        return "\n".join(line for line in lines if '"event":"request"' not in line)

    def starts(self) -> int:
        """How often the server has become ready."""
        return self.log().count(" is ready")


def _write_objects(client: Client) -> None:
    for number in range(60):
        client.put(f"large-{number}", _OBJECT_BYTES)


def _commit_until(server: ServerOnThinVolume, condition: Callable[[], object], size: int = 1) -> None:
    """Commit outside the ledger and concurrently, to reach a checkpoint quickly."""

    def commit(number: int) -> None:
        with suppress(Exception):  # the server may be restarting
            server.s3().call("PUT", f"/filler/{number}", body=os.urandom(size))

    with ThreadPoolExecutor(_CONNECTIONS) as pool:
        for _ in range(0, 5 * WAL_CHECKPOINT_COMMITS, 8 * _CONNECTIONS):
            if condition():
                return
            list(pool.map(commit, range(8 * _CONNECTIONS)))


def _partial_checkpoint(server: ServerOnThinVolume, client: Client) -> None:
    """A reader keeps the checkpoint from reaching the end of the log, so SQLite does not sync the failing pages."""
    size = server.file.stat().st_size
    with server.failing(server.file, size):
        _write_objects(client)
        reader = sqlite3.connect(f"file:{server.file}?mode=ro", uri=True, isolation_level=None)
        reader.execute("BEGIN")
        reader.execute("SELECT count(*) FROM note").fetchall()
        _commit_until(server, lambda: server.file.stat().st_size > size + 128 * PAGE_BYTES)
    reader.close()
    _commit_until(server, lambda: server.starts() > 1, _OBJECT_BYTES)  # a long log forces a complete checkpoint


def _commit(server: ServerOnThinVolume, client: Client) -> None:
    with server.failing(Path(f"{server.file}-wal"), log_bytes(read_index(server.file).frames)):
        assert not all(client.put(f"large-{number}", _OBJECT_BYTES) for number in range(60))
    wait_until(lambda: server.starts() > 1 or server.last_words(), describe=server.log)


def _stop_and_start(server: ServerOnThinVolume, client: Client) -> None:
    """The checkpoints of a stop and of the next start fail. SQLite reports neither."""
    with server.failing(server.file, server.file.stat().st_size):
        _write_objects(client)
        server.stop("server")
        server.install()


def _lost_write(server: ServerOnThinVolume, client: Client) -> None:
    """The disk loses pages without an error, and the cache still has them."""
    _write_objects(client)
    server.stop("server")
    server.install()
    wait_until(lambda: server.starts() > 1)
    with server.file.open("rb") as file:
        pages = len(file.read()) // PAGE_BYTES
    server.discard(server.file, range(pages - 40, pages - 20))
    wait_until(lambda: server.starts() > 2, describe=server.log)


CASES = {
    "checkpoint": (_partial_checkpoint, 1, "recovers the database from its log"),
    "checkpoint-with-standby": (_partial_checkpoint, len(DISKS), "failing over to a standby"),
    "commit": (_commit, 1, "recovers the database from its log"),
    "stop-and-start": (_stop_and_start, 1, "could not be copied into"),
    "lost-write": (_lost_write, 1, "failed the checksum test"),
}
"""The accident, the number of disks, and the message that the server must print."""


def survive(directory: Path, case: str, release: str = str(ROOT)) -> None:
    """In a sandbox: cause the accident, and verify the ledger before and after a remount. Raises AssertionError."""
    accident, disks, message = CASES[case]
    server = ServerOnThinVolume(directory, Path(release), disks)
    client = Client(server, random.Random(case))
    server.install()
    for bucket in (BUCKET, "filler"):
        assert server.s3().call("PUT", f"/{bucket}").status == 200
    if Path(release) == ROOT:
        wait_for_committer(server.file.parents[1])
        assert client.put("shared", INLINE)
        wait_until(lambda: shared_writes(server.admin_url), describe=server.log)
    accident(server, client)
    _verify(server, client)
    server.stop("server")
    server.remount()
    _verify(server, client)
    assert message in server.log(), server.log()


def _verify(server: ServerOnThinVolume, client: Client) -> None:
    server.install()
    assert client.put("later", INLINE), server.log()
    errors = client.read_everything()
    assert (errors, client.findings) == ({}, []), f"{errors} {client.findings[:5]}\n{server.log()}"


def main() -> int:
    """Run the cases; returns 1 if one failed."""
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.writeback", description=__doc__)
    parser.add_argument("--case", action="append", choices=CASES, help="default: all")
    parser.add_argument("--runs", type=int, default=1)
    parser.add_argument("--release", default=str(ROOT), metavar="DIRECTORY")
    options, failures = parser.parse_args(), 0
    for case in (options.case or list(CASES)) * options.runs:
        with tempfile.TemporaryDirectory(prefix="zapfs-writeback-") as directory:
            try:
                run_in_sandbox(survive, Path(directory), case, options.release)
                print(f"{case}: passed", flush=True)
            except AssertionError as error:
                failures += 1
                print(f"{case}: FAILED\n{error}", flush=True)
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())
