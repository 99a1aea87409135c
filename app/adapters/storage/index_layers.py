"""The storage of a device index: ordered tables in two LMDB environments.

- Changes go to the small environment `recent`, which is never synced while in use. A commit therefore does not wait for
  the disk. A killed process loses nothing while another has it open. An unclean close invalidates only this one.
- `save` copies them to the environment `saved` in one synced transaction. After a crash, `saved` is an exact
  earlier state of all tables.
- `recent` holds final values, not increments, so a `save` that was interrupted can be repeated.

All processes share both environments. Methods raise the errors of the driver. Those that write may block.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

import lmdb

from app.adapters.storage import index_maps
from app.adapters.storage.index_walk import DELETED, RECENT_FILE, SAVED_FILE, TABLES, is_address_space_limited
from app.core.errors import Unavailable
from app.core.limits import INDEX_READERS_MAX, MIB
from app.ports.storage import DiskError

FILES: Final = (SAVED_FILE, RECENT_FILE)
LOCK_FILES: Final = ("lock.mdb", RECENT_FILE + "-lock")
SPARE_BYTES: Final = MIB  # allocated for the next RECENT_FILE; for about 5,000 changes

Rows = Iterator[tuple[bytes, bytes]]


class InvalidIndex(Unavailable):
    """The contents of the index are damaged. No other error of the index justifies a rebuild."""


class SavedTables:
    """The durable state in one transaction. An absent key has the value DELETED."""

    __slots__ = ("_databases", "_txn")

    def __init__(self, txn: Any, databases: dict[bytes, Any]) -> None:
        self._txn = txn
        self._databases = databases

    def get(self, table: bytes, key: bytes) -> bytes:
        value: bytes = self._txn.get(key, DELETED, self._databases[table])
        return value

    def put(self, table: bytes, key: bytes, value: bytes) -> None:
        if value:
            self._txn.put(key, value, db=self._databases[table])
        else:
            self._txn.delete(key, db=self._databases[table])

    def append(self, table: bytes, rows: list[tuple[bytes, bytes]]) -> None:
        """Add sorted rows whose keys are greater than all others."""
        _, added = self._txn.cursor(self._databases[table]).putmulti(rows, append=True)
        if added != len(rows):
            raise ValueError("the rows are out of order")

    def last_key(self, table: bytes) -> bytes:
        """The greatest key; b"" for an empty table."""
        cursor = self._txn.cursor(self._databases[table])
        return bytes(cursor.key()) if cursor.last() else b""

    def scan(self, table: bytes, start: bytes = b"") -> Rows:
        """The rows from `start` on, in order of keys."""
        cursor = self._txn.cursor(self._databases[table])
        return iter(cursor if cursor.set_range(start) else ())


class CurrentTables:
    """The saved state with the recent changes applied, in one transaction."""

    __slots__ = ("_txn", "saved")

    def __init__(self, txn: Any, saved: SavedTables) -> None:
        self._txn = txn
        self.saved = saved

    def get(self, table: bytes, key: bytes) -> bytes:
        value: bytes | None = self._txn.get(table + key)
        return self.saved.get(table, key) if value is None else value

    def put(self, table: bytes, key: bytes, value: bytes) -> None:
        self._txn.put(table + key, value)

    def changes(self, table: bytes, start: bytes = b"") -> Rows:
        """The unsaved rows from `start` on, including deleted ones."""
        cursor = self._txn.cursor()
        for key, value in cursor if cursor.set_range(table + start) else ():
            if key[:1] != table:
                return
            yield key[1:], value

    def scan(self, table: bytes, start: bytes = b"") -> Rows:
        """The rows from `start` on, in order of keys."""
        saved = self.saved.scan(table, start)
        row = next(saved, None)
        for key, value in self.changes(table, start):
            while row is not None and row[0] <= key:
                if row[0] != key:
                    yield row
                row = next(saved, None)
            if value:
                yield key, value
        while row is not None:
            yield row
            row = next(saved, None)


class IndexLayers:
    """Both environments. Readers begin with `recent`, because a change leaves it only after it is in `saved`."""

    def __init__(self, path: Path) -> None:
        """Open or create the files. Raises InvalidIndex for a truncated one, DiskError, OSError."""
        self._path = path
        with ExitStack() as opened:
            self._saved = opened.enter_context(_open(path / SAVED_FILE, max_dbs=len(TABLES)))
            self._recent = opened.enter_context(_open(path / RECENT_FILE, subdir=False, sync=False, metasync=False))
            for env, name in zip((self._saved, self._recent), FILES, strict=True):
                # Reading a page beyond the end of the file would kill the process (SIGBUS).
                if _used_bytes(env) > (path / name).stat().st_size:
                    raise InvalidIndex("the chunk index is truncated")
            self.free_dead_readers()
            with self._saved.begin(write=True) as txn:
                self._databases = {table: self._saved.open_db(name, txn) for table, name in TABLES.items()}
            opened.pop_all()

    def get(self, table: bytes, key: bytes) -> bytes:
        """One value, faster than through `current`."""
        with self._recent.begin() as txn:
            value: bytes = txn.get(table + key)
        if value is None:
            with self._saved.begin(self._databases[table]) as txn:
                value = txn.get(key, DELETED)
        return value

    @contextmanager
    def current(self, *, write: bool = False) -> Iterator[CurrentTables]:
        """A transaction whose commit is not durable."""
        with self._recent.begin(write=write) as recent, self._saved.begin() as saved:
            yield CurrentTables(recent, SavedTables(saved, self._databases))

    @contextmanager
    def durable(self) -> Iterator[SavedTables]:
        """A synced write transaction, for keys that have no unsaved changes."""
        with self._saved.begin(write=True) as txn:
            yield SavedTables(txn, self._databases)

    def save(self, before: Callable[[SavedTables, list[tuple[bytes, bytes, bytes]]], None]) -> None:
        """Make all earlier commits durable, without blocking other writers meanwhile. Only one process at a time may
        save. `before` gets the transaction and the changes, as table, key and value."""
        self.free_dead_readers()
        with self._recent.begin() as recent:
            changes = [(key[:1], key[1:], value) for key, value in recent.cursor()]
            version = recent.id()
        with self.durable() as saved:
            before(saved, changes)
            for change in changes:
                saved.put(*change)
        done = {(table + key, value) for table, key, value in changes}
        with self._recent.begin(write=True) as recent:
            newer = [] if recent.id() == version + 1 else [row for row in recent.cursor() if row not in done]
            recent.drop(self._recent.open_db(), delete=False)
            recent.cursor().putmulti(newer)

    def unsaved(self) -> int:
        """The number of keys that a power failure would revert."""
        return int(self._recent.stat()["entries"])

    def versions(self) -> tuple[int, int]:
        """The number of the last commit to each of FILES, by any process. They never decrease."""
        return self._saved.info()["last_txnid"], self._recent.info()["last_txnid"]

    def used_bytes(self) -> int:
        """The size of both files, without a system call."""
        return _used_bytes(self._saved) + _used_bytes(self._recent)

    def is_outgrown(self) -> bool:
        """Whether a file is close to the end of its map in this process."""
        return any(map(_is_outgrown, (self._saved, self._recent)))

    def grow(self) -> None:
        """Enlarge the map of the saved state if necessary. No other thread may use the index. Raises OSError."""
        if _is_outgrown(self._saved):
            self._saved.set_mapsize(index_maps.map_bytes(self._path / SAVED_FILE))

    def free_dead_readers(self) -> None:
        """Free the reader slots of killed processes, which would keep old pages from being reused."""
        self._saved.reader_check()
        self._recent.reader_check()

    def sync(self) -> None:
        """Flush both files. `recent` is then valid after a reboot, unless it is changed again."""
        self._saved.sync(True)
        self._recent.sync(True)

    def close(self) -> None:
        """Close the environments. No transaction may be open."""
        self._recent.close()
        self._saved.close()


def _open(file: Path, **options: object) -> Any:
    """Lookups are random, so readahead would read megabytes for each. Raises DiskError without address space, so that
    the index is not taken for damaged."""
    shared: dict[str, Any] = {"max_readers": INDEX_READERS_MAX, "max_spare_txns": 8, "readahead": False, **options}
    map_bytes = index_maps.map_bytes(file)
    try:
        return lmdb.open(str(file.parent if options.get("subdir", True) else file), map_size=map_bytes, **shared)
    except lmdb.MemoryError as error:
        if not is_address_space_limited() and index_maps.can_map(map_bytes):
            raise  # a damaged file claims to be larger
        raise DiskError(
            f"the chunk index needs {map_bytes // MIB} MiB of address space, which this process does not have; raise "
            "its limit (ulimit -v, LimitAS), or use fewer devices"
        ) from error


def _used_bytes(env: Any) -> int:
    return int((env.info()["last_pgno"] + 1) * env.stat()["psize"])


def _is_outgrown(env: Any) -> bool:
    return index_maps.is_outgrown(_used_bytes(env), env.info()["map_size"])
