"""Compares a SQLite database that is about to be restored with the one that it replaces. Neither is changed."""

import sqlite3
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from app.adapters.metadata.database import BUCKET_COLUMNS, VALUE_COLUMNS, Row, bucket_of, version_of
from app.backup.stores.snapshot import has_held_versions, read_only_uri
from app.core.model import Bucket, BucketId, Version

_NAMES: Final = ("bucket_id", "key", *VALUE_COLUMNS.split(", "))
_PAIR: Final = ", ".join(f"{side}.{name}" for side in ("present", "restored") for name in _NAMES)
_SAME_KEY: Final = "restored.bucket_id = present.bucket_id AND restored.key = present.key"


class ComparedDatabases:
    """Versions are returned without their `seq`. Methods raise sqlite3.Error, and ValueError or TypeError for a
    damaged row."""

    def __init__(self, restored: Path) -> None:
        self._db = sqlite3.connect(f"{read_only_uri(restored)}&immutable=1", uri=True)

    def close(self) -> None:
        self._db.close()

    def restored_buckets(self) -> dict[BucketId, Bucket]:
        return self._buckets("main")

    def restored_versions(self, attribute: str) -> Iterator[Version]:
        """At least the versions that have an "acl" or an "encryption"."""
        query = f"SELECT {', '.join(_NAMES)} FROM main.obj_version WHERE instr(attributes, ?)"
        return map(_version, self._db.execute(query, (f'"{attribute}":',)))

    def open_replaced(self, path: Path) -> dict[BucketId, Bucket]:
        """Open the database that the remaining methods compare with. Returns its buckets."""
        self._db.execute("ATTACH ? AS replaced", (read_only_uri(path),))
        return self._buckets("replaced")

    def changed_versions(self) -> Iterator[tuple[Version, Version | None]]:
        """Each present version with attributes that the restore changes or removes, and its restored form."""
        for row in self._db.execute(
            f"SELECT {_PAIR} FROM replaced.obj_version present LEFT JOIN main.obj_version restored ON {_SAME_KEY} "
            "AND restored.seq_down = present.seq_down AND restored.ref_id = present.ref_id "
            "WHERE restored.attributes IS NOT present.attributes"
        ):
            yield _version(row), None if row[len(_NAMES)] is None else _version(row[len(_NAMES) :])

    def replaced_objects(self) -> Iterator[tuple[Version, Version]]:
        """Each current object that the restore replaces with other data, and its replacement."""
        for row in self._db.execute(
            f"SELECT {_PAIR} FROM replaced.obj_head present CROSS JOIN main.obj_head restored ON {_SAME_KEY} "
            "WHERE restored.ref_id != present.ref_id"
        ):
            yield _version(row), _version(row[len(_NAMES) :])

    def unlocked_snapshots(self, now_ms: int) -> Iterator[tuple[str, str]]:
        """The bucket and name of each locked snapshot that the restore removes, or whose lock it shortens."""
        query = (
            "SELECT b.name, s.name FROM replaced.snapshot s JOIN replaced.bucket b ON b.bucket_id = s.bucket_id "
            "WHERE s.locked_until_ms > ?"
        )
        if has_held_versions(self._db):
            query += (
                " AND NOT EXISTS (SELECT 1 FROM main.snapshot r "
                "WHERE r.snapshot_id = s.snapshot_id AND r.locked_until_ms >= s.locked_until_ms)"
            )
        if has_held_versions(self._db, "replaced"):
            yield from self._db.execute(query, (now_ms,))

    def _buckets(self, schema: str) -> dict[BucketId, Bucket]:
        configs = f"SELECT kind, document FROM {schema}.bucket_config WHERE bucket_id = ? AND name = ''"
        rows = self._db.execute(f"SELECT {BUCKET_COLUMNS} FROM {schema}.bucket ORDER BY name").fetchall()
        return {row[0]: bucket_of(row, dict(self._db.execute(configs, (row[0],)))) for row in rows}


def _version(row: Row) -> Version:
    return version_of(row[0], row[1], 0, row[2 : len(_NAMES)])
