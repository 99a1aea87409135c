"""Operations on a very deep stack of versions, whose work must not grow with its depth."""

import sqlite3
from collections.abc import Callable
from dataclasses import replace

from app.adapters.metadata import buckets, objects, version_reads
from app.core.model import NULL_VERSION, NULL_VERSION_REF, Version, Versioning, VersionRef
from app.ports.metadata import DeleteCurrent, DeleteVersion
from tests.support.metadata_values import BUCKET, inline, marker, new_id

K = b"deep"


def seq_id(seq: int) -> bytes:
    return seq.to_bytes(16, "big")


DEPTH = 100_000


def middle() -> VersionRef:
    return VersionRef(DEPTH // 2, seq_id(DEPTH // 2))


def put(db: sqlite3.Connection) -> Version:
    ask = inline(K)
    return objects.commit(db, ask._replace(version=ask.version._replace(version_id=new_id())))


def remove(db: sqlite3.Connection, place: VersionRef) -> None:
    assert objects.delete_version(db, BUCKET, DeleteVersion(K, place)) is not None


def delete_and_uncover(db: sqlite3.Connection) -> None:
    made = objects.delete_current(db, DeleteCurrent(marker(K))).marker
    assert made is not None
    remove(db, VersionRef(made.seq, made.version_id))


def suspended_put(db: sqlite3.Connection) -> None:
    buckets.amend(db, BUCKET, lambda one: replace(one, versioning=Versioning.SUSPENDED))
    assert put(db).version_id == NULL_VERSION


OPERATIONS: dict[str, Callable[[sqlite3.Connection], object]] = {
    "read the current version": lambda db: version_reads.current_with_content(db, BUCKET, K),
    "read the newest row": lambda db: version_reads.newest(db, BUCKET, K),
    "read a version in the middle": lambda db: version_reads.version_at_with_content(db, BUCKET, K, middle()),
    "read the null version": lambda db: version_reads.version_at(db, BUCKET, K, NULL_VERSION_REF),
    "list ten in the middle": lambda db: version_reads.scan_versions(db, BUCKET, K, DEPTH // 2, None, 10),
    "list past the key": lambda db: version_reads.scan_versions(db, BUCKET, K, 0, None, 10),
    "list current versions": lambda db: version_reads.scan_current(db, BUCKET, b"", True, None, 10),
    "walk on from the middle": lambda db: version_reads.walk_versions(db, (BUCKET, K, DEPTH // 2), 10),
    "commit on top": put,
    "commit over the null version": suspended_put,
    "remove the top": lambda db: remove(db, VersionRef(DEPTH, seq_id(DEPTH))),
    "remove from the middle": lambda db: remove(db, middle()),
    "remove the null version": lambda db: remove(db, NULL_VERSION_REF),
    "put a marker and remove it": delete_and_uncover,
    "amend in the middle": lambda db: objects.version_amend(db, BUCKET, K, middle(), lambda one: one.attributes),
}
