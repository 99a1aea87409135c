"""What is stored on a running cluster's devices and what its rows refer to, read behind its back.

Knows the devices' indices and two columns of the database. Must not change either.
"""

import sqlite3
import sys
from collections import Counter
from collections.abc import Mapping
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path

from app.adapters.metadata import mysql
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.index import Index
from app.cli.serve.role_plan import FILE_HOST, GATEWAY
from app.core.errors import Corrupt, Missing
from app.core.placement.cluster_map import blob_id_of
from tests.chaos.cluster.under_test import ClusterUnderTest
from tests.support.storage.chunk_stores import opened


@dataclass(frozen=True, slots=True)
class Stored:
    """The blobs on the devices and in the database.

    `fragments`: blob -> how many fragments of it are stored on devices. `live`: blobs of chunks. `waiting`: freed blobs
    that have not been removed yet, and when they may be, by the clock of who freed them.
    """

    fragments: Counter[bytes]
    live: frozenset[bytes]
    waiting: Mapping[bytes, int]

    def missing(self) -> set[bytes]:
        """Blobs that rows refer to and no device has."""
        return set(self.live) - set(self.fragments)

    def unknown(self) -> set[bytes]:
        """Blobs that no row knows: of attempts that were cut off, until the orphan sweep is old enough to take them."""
        return set(self.fragments) - self.live - self.waiting.keys()


def stored(cluster: ClusterUnderTest) -> Stored:
    """As it is now; rows are read first, so that what is written meanwhile shows as unknown, never as missing."""
    live, waiting = rows(cluster)
    fragments: Counter[bytes] = Counter()
    for name in cluster.names(FILE_HOST):
        for device in cluster.devices(name):
            fragments.update(blob_id_of(each) for each in on_device(device))
    return Stored(fragments, live, waiting)


def sound(device: Path) -> set[bytes]:
    """Ids of the fragments of a stopped cluster's device of which every byte is right."""
    found = set()
    with opened(DeviceFiles(device)) as store:
        for name in list(store.names()):
            with suppress(Corrupt, Missing):
                store.verify(name.blob_id)
                found.add(name.blob_id)
    return found


def on_device(device: Path) -> list[bytes]:
    """Ids of the fragments a device has."""
    with closing(Index(DeviceFiles(device))) as index:
        return [name.blob_id for name in index.names_within(b"", None, b"", sys.maxsize)]


def rows(cluster: ClusterUnderTest) -> tuple[frozenset[bytes], Mapping[bytes, int]]:
    """Blobs of chunks, and blobs that wait for their removal with the milliseconds of it."""
    live = "SELECT blob_id FROM chunk WHERE blob_id IS NOT NULL"
    waiting = "SELECT blob_id, not_before_ms FROM blob_gc"
    gateway = cluster.member(cluster.names(GATEWAY)[0])
    url = gateway.settings.get("metadata_url")
    if url is None:
        path = Path(gateway.settings["data_dir"]) / "metadata" / "zapfs.db"
        file = sqlite3.connect(f"file:{path}?mode=ro", uri=True)
        try:
            return frozenset(row[0] for row in file.execute(live)), dict(file.execute(waiting))
        finally:
            file.close()
    address = mysql.parse_mysql_url(url)
    living: set[bytes] = set()
    due_ms: dict[bytes, int] = {}
    for shard in mysql.list_shards(address):
        with mysql.cursor(address.of_shard(shard)) as cursor:
            if cursor.connection.is_vitess:
                cursor.execute("SET workload = OLAP")  # no limit on the number of rows
            cursor.execute(live)
            living |= {bytes(row[0]) for row in cursor.fetchall()}
            cursor.execute(waiting)
            due_ms |= {bytes(row[0]): row[1] for row in cursor.fetchall()}
    return frozenset(living), due_ms
