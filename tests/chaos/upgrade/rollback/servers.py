"""Servers with four disks. Each disk is a file system of its own, because only then does it get a standby."""

import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from tests.support.backup.backups import SMALL_RESERVE, zapfs
from tests.support.server import Server
from tests.support.wire.signer import Credentials


@contextmanager
def server_with_disks(directory: Path, program: Sequence[str], root: Credentials) -> Iterator[Server]:
    """It is not started yet. The directory is removed at the end, unless the block fails."""
    mounts = [directory / f"disk{number}" for number in range(4)]
    with ExitStack() as stack:
        for mount in mounts:
            mount.mkdir(parents=True)
            subprocess.run(["mount", "-t", "tmpfs", "-o", "size=2g", "disk", mount], check=True)
            stack.callback(subprocess.run, ["umount", "--lazy", mount], check=True)
        environment = {
            "ZAPFS_DEVICES": ",".join(str(mount / "zapfs") for mount in mounts),
            "ZAPFS_SSE_C_OVER_HTTP": "true",
        }
        server = Server(directory / "data", 1, False, root, SMALL_RESERVE, environment, program)
        yield stack.enter_context(closing(server))
    shutil.rmtree(directory)


def devices_of(server: Server) -> list[Path]:
    return list(map(Path, server.environment["ZAPFS_DEVICES"].split(",")))


@contextmanager
def restored_server(program: Sequence[str], root: Credentials, recovery_file: Path) -> Iterator[Server]:
    """A running server, into which `program` has restored the newest backup."""
    with server_with_disks(recovery_file.with_name("restored"), program, root) as copy:
        zapfs(copy, "backup", "restore", "--recovery-file", recovery_file)
        yield copy.start()
