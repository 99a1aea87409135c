"""`python -m tests.chaos.database.large [--gigabytes 5]`: power cuts and full copies of a large database under load.

All members lose power, and again during the first copy. Then they copy to the end. The database is ten times its buffer
pool. The directory of a failed run is kept.
"""

import argparse
import shutil
import sys
import tempfile
import threading
import time
from collections.abc import Sequence
from functools import partial
from itertools import pairwise
from pathlib import Path

from app.adapters.galera.directory import MemberDirectory
from app.cli.serve.role_plan import MANAGER
from app.core.health.codes import DATABASE_ON_ONE_DISK
from app.core.limits import GIB, MIB
from tests.chaos.database.clients import LedgerClient
from tests.chaos.database.cluster import DatabaseCluster
from tests.chaos.database.copies import Transfer
from tests.chaos.database.hosts import Host, run_inside
from tests.chaos.database.run import Run

_DISK_FACTOR = 3  # the database, a copy that is set aside, and ample free space
_ROWS = 500  # of 7 KiB in one transaction
_CALM_SECONDS = 20.0
_STATUS_SECONDS = 3.0
_PROGRESS = "% of the database"

say = partial(print, flush=True)


def main() -> int:
    """Returns 1 if a check failed, or if the status did not show the copies."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--gigabytes", type=float, default=5.0, help="the size of the database")
    parser.add_argument("--link-rate", default="1gbit", help="of the first copy, in the notation of tc")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    size = int(options.gigabytes * 1e9)
    disk_bytes = _DISK_FACTOR * size + 2 * GIB
    if options.inside is None:
        if shutil.disk_usage(tempfile.gettempdir()).free < 3 * disk_bytes:
            parser.error(f"{tempfile.gettempdir()} needs {3 * disk_bytes // GIB} GiB of free space; set TMPDIR")
        run_inside("tests.chaos.database.large")
    memory = f"{max(size // 10 // MIB, 64)}MiB"
    say(f"in {options.inside}, with database_memory = {memory}")
    database = DatabaseCluster(options.inside, 400 + size / 1e6, disk_bytes, memory)
    with database.cluster:
        _fill(database, size)
        is_shown = _trial(database, options.link_rate)
    shutil.rmtree(options.inside, ignore_errors=True)  # except for the mount points
    return int(not is_shown)


def _table_bytes(host: Host) -> int:
    return MemberDirectory(host.disk.mount, host.disk.mount / "mysql").table_bytes()


def _fill(database: DatabaseCluster, size: int) -> None:
    """With incompressible rows, which are replicated as any others."""
    began, writer = time.monotonic(), database.writer()
    content = ", ".join(["RANDOM_BYTES(1024)"] * 7)
    with writer.connect() as connection:
        cursor = connection.cursor()
        cursor.execute("CREATE TABLE filler (id BIGINT PRIMARY KEY, content VARBINARY(7168)) ENGINE = InnoDB")
        for first in range(0, size // 8192, _ROWS):  # two rows fill a page
            cursor.execute(f"INSERT INTO filler SELECT seq + {first}, CONCAT({content}) FROM seq_1_to_{_ROWS}")
    database.wait_synced()
    say(f"filled to {_table_bytes(writer) / 1e6:.0f} MB in {time.monotonic() - began:.0f} s")


def _trial(database: DatabaseCluster, link_rate: str) -> bool:
    """Returns whether the status showed everything."""
    run, status = Run(database, 1, say, is_paced=False), StatusWatch(database)
    run.power_cuts.copy_link, run.power_cuts.cut_percent = link_rate, 30
    with run.under_load():
        database.wait_majority_rule()
        began = time.monotonic()
        time.sleep(_CALM_SECONDS)
        say(f"before the cut: {_describe_load(run.ledgers, began, time.monotonic())}")
        with status:
            run.inject("cut-during-copy")
    for number, transfer in enumerate(run.copies.transfers):
        say(_describe_copy(run, transfer, is_cut=number == 0))
    assert len({database.query(host, "CHECKSUM TABLE filler") for host in database.hosts}) == 1, "the copies differ"
    for (command, text), line in status.seen.items():
        say(f"zapfs {command}: {line or f'never showed {text!r}'}")
    say(f"{sum(len(ledger.acknowledged) for ledger in run.ledgers)} acknowledged writes, nothing lost")
    return all(status.seen.values())


def _describe_copy(run: Run, transfer: Transfer, *, is_cut: bool) -> str:
    """The time includes the preparation of the received files."""
    seconds = transfer.ended - transfer.began
    rate = "until the second cut" if is_cut else f"at {_table_bytes(transfer.host) / 1e6 / seconds:.0f} MB/s"
    load = _describe_load(run.ledgers, transfer.began, transfer.ended)
    return f"copy to {transfer.host.name}: {seconds:.0f} s {rate}; {load}"


def _describe_load(ledgers: Sequence[LedgerClient], began: float, ended: float) -> str:
    ends = sorted(end for ledger in ledgers for _, end in list(ledger.acknowledged.values()) if began <= end <= ended)
    pause, start = max((later - earlier, earlier - began) for earlier, later in pairwise([began, *ends, ended]))
    rate = len(ends) / (ended - began)
    return f"{rate:.0f} PUT/s of {len(ledgers)} clients, longest pause {pause:.1f} s from second {start:.0f}"


class StatusWatch:
    """Runs an operator's commands. `seen`: for a command and a text, the first line of its output with that text."""

    def __init__(self, database: DatabaseCluster) -> None:
        cluster = database.cluster
        manager = cluster.member(cluster.names(MANAGER)[0]).config
        self._configs = {"database": cluster.cluster.plan.databases[0].config, "admin": manager}
        self._cluster = cluster
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._watch, daemon=True)
        self.seen = {
            ("database members", _PROGRESS): "",
            ("database members", "only on its disk"): "",
            ("admin cluster status", _PROGRESS): "",
            ("admin check", DATABASE_ON_ONE_DISK.code): "",
        }

    def __enter__(self) -> None:
        self._thread.start()

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    def _watch(self) -> None:
        """The commands take processor time, so each runs only until it has shown its texts."""
        while not self._stop.wait(_STATUS_SECONDS):
            for command in {command for (command, _), line in self.seen.items() if not line}:
                words = command.split()
                lines = self._cluster.zapfs(*words, "--config", str(self._configs[words[0]])).stdout.splitlines()
                for key in [key for key, line in self.seen.items() if key[0] == command and not line]:
                    self.seen[key] = next((" ".join(line.split()) for line in lines if key[1] in line), "")


if __name__ == "__main__":
    sys.exit(main())
