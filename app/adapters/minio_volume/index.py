"""A sorted list of the versions on a MinIO drive. Listing its directories in order would need memory and time in
proportion to their size, for every page. The file is written once, and can be rebuilt."""

import json
import os
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing
from itertools import groupby
from pathlib import Path
from typing import Final

from app.adapters.minio_volume.metadata import StoredVersion
from app.core.s3.migration import SourceMarker, SourcePage, SourceVersion

_SCHEMA: Final = """
PRAGMA journal_mode=OFF;
PRAGMA synchronous=OFF;
CREATE TABLE volume (activity, buckets);
CREATE TABLE versions (
    bucket, key, position, version, modified_ms, size, etag, marker, PRIMARY KEY (bucket, key, position)
) WITHOUT ROWID;
"""


class IndexWriter:
    """Raises sqlite3.Error and OSError."""

    def __init__(self, path: Path) -> None:
        path.unlink(missing_ok=True)
        self._path = path
        self._db = sqlite3.connect(path)
        self._db.executescript(_SCHEMA)

    def add(self, bucket: str, key: bytes, versions: Sequence[StoredVersion]) -> None:
        """Add the versions of a key, newest first."""
        rows = (
            (bucket, key, at, one.version, one.modified_ms, one.size, one.headers.get("etag", "").lower(), one.marker)
            for at, one in enumerate(versions)
        )
        self._db.executemany("INSERT INTO versions VALUES (?, ?, ?, ?, ?, ?, ?, ?)", rows)

    def complete(self, activity: str, buckets: Sequence[str]) -> None:
        """Make the file durable. `activity`: of the drive, before it was read."""
        self._db.execute("INSERT INTO volume VALUES (?, ?)", (activity, json.dumps(buckets)))
        self._db.commit()
        with self._path.open("rb") as file:
            os.fsync(file.fileno())

    def close(self) -> None:
        """Idempotent."""
        self._db.close()


class VolumeIndex:
    """Raises sqlite3.Error."""

    def __init__(self, path: Path) -> None:
        self._db = sqlite3.connect(_read_only(path), uri=True)
        activity, buckets = self._db.execute("SELECT activity, buckets FROM volume").fetchone()
        self.activity: str = activity
        self.buckets = frozenset[str](json.loads(buckets))

    def has(self, bucket: str, key: bytes) -> bool:
        """Whether the key has any version."""
        return bool(self._db.execute("SELECT 1 FROM versions WHERE bucket = ? AND key = ?", (bucket, key)).fetchone())

    def objects(self, bucket: str) -> Iterator[tuple[str, list[tuple[str, int]]]]:
        """Each key, with the ID and the time of its versions, newest first."""
        query = "SELECT key, version, modified_ms FROM versions WHERE bucket = ? ORDER BY key, position"
        for key, rows in groupby(self._db.execute(query, (bucket,)), lambda row: row[0]):
            yield key.decode(), [row[1:] for row in rows]

    def page(self, bucket: str, after: SourceMarker, limit: int, prefix: bytes, *, versioned: bool) -> SourcePage:
        """Versions or, unless `versioned`, current objects. The markers have a position instead of a version ID."""
        key = after.key.encode()
        start = max((prefix, 0), (key, int(after.version) + 1) if after.version else (key + b"\0", 0))
        rows = self._db.execute(
            "SELECT key, position, version, modified_ms, size, etag, marker FROM versions "
            "WHERE bucket = ? AND (key, position) >= (?, ?) AND key < ? AND (? OR (position = 0 AND NOT marker)) "
            "ORDER BY key, position LIMIT ?",
            (bucket, *start, prefix + b"\xff", versioned, limit + 1),
        ).fetchall()
        versions = [
            SourceVersion(key, version if versioned else "", time, size, etag, marker=bool(marker), latest=not position)
            for key, position, version, time, size, etag, marker in rows[:limit]
        ]
        return SourcePage(versions, SourceMarker(rows[-2][0].decode(), str(rows[-2][1])) if rows[limit:] else None)

    def close(self) -> None:
        """Idempotent."""
        self._db.close()


def changed_keys(earlier: Path, later: Path) -> Iterator[str]:
    """The keys whose versions differ between two indexes, as BUCKET/KEY, in order. Raises sqlite3.Error."""
    same = " AND ".join(f"a.{name} = b.{name}" for name in ("bucket", "key", "position", "version", "etag", "marker"))
    queries = (
        f"SELECT bucket, key FROM {first}.versions a "  # noqa: S608 -- constants
        f"WHERE NOT EXISTS (SELECT 1 FROM {second}.versions b WHERE {same})"
        for first, second in (("main", "later"), ("later", "main"))
    )
    with closing(sqlite3.connect(_read_only(earlier), uri=True)) as db:
        db.execute("ATTACH ? AS later", (_read_only(later),))
        for bucket, key in db.execute(f"{' UNION '.join(queries)} ORDER BY 1, 2"):
            yield f"{bucket}/{key.decode()}"


def _read_only(path: Path) -> str:
    return f"{path.absolute().as_uri()}?mode=ro&immutable=1"


def is_current(path: Path, activity: str) -> bool:
    """Whether an index is readable, and MinIO has not used the drive since it was written."""
    try:
        with closing(VolumeIndex(path)) as index:
            return index.activity == activity
    except (sqlite3.Error, ValueError, TypeError):
        return False
