"""The database of a backup as a read-only MetadataStore."""

import sqlite3
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Concatenate, NoReturn, ParamSpec, Protocol, TypeVar, cast

from app.adapters.metadata.database import SqlSession, Values
from app.adapters.metadata.store import SqlStore
from app.backup.stores.snapshot import read_only_uri, translating_sqlite_errors
from app.core.errors import Conflict
from app.core.model import Bucket

P = ParamSpec("P")
T = TypeVar("T")


class RowSource(Protocol):
    """A database that never changes."""

    def rows(self, statement: str, values: Values) -> list[Any]:
        """The whole result of a query. Raises StoreError."""

    def close(self) -> None: ...


def read_only_store(source: RowSource) -> SqlStore:
    """Changes raise Conflict. Closing the store closes `source`."""
    return SqlStore(_ReadOnlyDatabase(source), _UncachedBuckets())


class LocalRows:
    """A RowSource on a local file."""

    def __init__(self, path: Path) -> None:
        self._db = sqlite3.connect(f"{read_only_uri(path)}&immutable=1", uri=True)

    def rows(self, statement: str, values: Values) -> list[Any]:
        with translating_sqlite_errors("the database of the backup"):
            return self._db.execute(statement, values).fetchall()

    def close(self) -> None:
        self._db.close()


class _Rows:
    """The reading part of database.Result."""

    def __init__(self, rows: list[Any]) -> None:
        self._rows = iter(rows)

    def fetchone(self) -> Any:
        return next(self._rows, None)

    def fetchall(self) -> list[Any]:
        return list(self._rows)

    def __iter__(self) -> Iterator[Any]:
        return self._rows


class _ReadOnlyDatabase:
    """database.Database, and the session of its queries."""

    def __init__(self, source: RowSource) -> None:
        self._source = source

    def execute(self, statement: str, values: Values = ()) -> _Rows:
        return _Rows(self._source.rows(statement, values))

    def read(self, query: Callable[Concatenate[SqlSession, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        return query(cast("SqlSession", self), *args, **kwargs)

    def change(self, *_: Any, **__: Any) -> NoReturn:
        raise Conflict("the database of a backup is read-only")

    read_aside = read
    change_aside = shrink_step = change

    def change_stamp(self) -> int:
        return 0

    def close(self) -> None:
        self._source.close()


class _UncachedBuckets:
    """database.BucketResolver."""

    def get(self, name: str, read_bucket: Callable[[str], Bucket]) -> Bucket:
        return read_bucket(name)

    get_cached = get

    def invalidate(self) -> None:
        """Nothing is cached."""
