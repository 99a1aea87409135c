"""Queries the database of a backup in place, through a virtual file system of SQLite that fetches pages on demand."""

# ruff: noqa: N802 -- SQLite names the methods

from typing import Any

import apsw
from gevent.lock import Semaphore

from app.adapters.metadata.database import Values
from app.backup.stores.block_lookup import StoredFile
from app.core.errors import Corrupt


class RemoteRows:
    """stored_database.RowSource. A query yields to other greenlets while it waits for a page, so queries take turns."""

    def __init__(self, file: StoredFile) -> None:
        self._file = file
        self._turn = Semaphore()
        self._db: apsw.Connection | None = None

    def rows(self, statement: str, values: Values) -> list[Any]:
        with self._turn:
            try:
                self._db = self._db or self._connect()
                return self._db.execute(statement, values).fetchall()
            except (apsw.Error, UnicodeDecodeError) as error:
                raise Corrupt(f"the database of the backup cannot be read: {error}") from error

    def _connect(self) -> apsw.Connection:
        self._file.read(0, 1)  # most failures occur here, outside SQLite
        name, flags = f"backup-{id(self)}", apsw.SQLITE_OPEN_READONLY | apsw.SQLITE_OPEN_URI
        system = _FileSystem(name, self._file)
        try:
            db = apsw.Connection("file:/backup?immutable=1", flags, name)
        finally:
            system.unregister()  # the connection keeps it
        db.execute("PRAGMA temp_store=MEMORY")
        db.execute("PRAGMA trusted_schema=OFF")
        return db

    def close(self) -> None:
        """Free the cached pages. A later query connects again."""
        with self._turn:
            if self._db is not None:
                self._db.close()
                self._db = None


class _FileSystem(apsw.VFS):
    def __init__(self, name: str, file: StoredFile) -> None:
        super().__init__(name, base="")
        self._file = file

    def xOpen(self, name: Any, flags: Any) -> Any:
        return _File(self._file)

    def xFullPathname(self, name: str) -> str:
        return name


class _File:
    """The methods that SQLite calls on an immutable file. Exceptions reach the caller of the query."""

    def __init__(self, file: StoredFile) -> None:
        self._file = file

    def xRead(self, amount: int, offset: int) -> bytes:
        return self._file.read(offset, amount)

    def xFileSize(self) -> int:
        return self._file.size

    def xFileControl(self, operation: int, pointer: int) -> bool:
        return False

    def xSectorSize(self) -> int:
        return 0

    def xDeviceCharacteristics(self) -> int:
        return apsw.SQLITE_IOCAP_IMMUTABLE

    def xClose(self) -> None:
        """There is nothing to release."""
