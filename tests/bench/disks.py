"""What redundancy over the disks of one machine costs: the same shots at a server with one disk and with several.

The disks are directories of one real disk, so a ratio shows what the work costs, never what several disks would do.
"""

from pathlib import Path

from tests.bench.cluster import SHOTS, SMALL, Row, Target, measured
from tests.support.server import Server
from tests.support.wire.signer import Credentials

WORKERS = 2
DISKS = {"one disk": 0, "2 copies": 2, "2+2": 4}
SAID = (
    "`zapfs server` with two workers: objects in the data directory, on two disks, and on four. All of them are "
    "directories on one disk. Objects of 4 KiB lie in the database."
)


def rows(root: Path, seconds: float, keys: Credentials) -> list[Row]:
    """Every row."""
    found: list[Row] = []
    for name, count in DISKS.items():
        home = root / str(count)
        home.mkdir()
        disks = ",".join(str(home / f"disk-{number}") for number in range(count))
        server = Server(
            home / "data",
            workers=WORKERS,
            credentials=keys,
            arguments=["--devices", disks] if disks else [],
            environment={"ZAPFS_LOG_LEVEL": "warning"},
        )
        with server:
            found += measured(name, Target(server.s3_port, keys, server.pids()), seconds, (SMALL, *SHOTS), found)
    return found
