"""SQL of multipart uploads and their parts. The rules of objects.py apply."""

from collections.abc import Sequence
from typing import Final

from app.adapters.metadata import background, buckets, references
from app.adapters.metadata.database import (
    FOR_SHARE,
    FOR_UPDATE,
    PART_COLUMNS,
    RELEASED_CONTENT,
    RELEASED_PARTS,
    UPLOAD_COLUMNS,
    SqlSession,
    part_checksum_text,
    part_of,
    upload_of,
    upload_row,
)
from app.adapters.metadata.row_sets import execute_for, padded
from app.adapters.metadata.version_stacks import VersionInsert, insert_announced, plan_copy, plan_insert, read_stack
from app.core.errors import Conflict, Missing
from app.core.model import (
    BucketId,
    Part,
    RefId,
    Task,
    Upload,
    Version,
)
from app.core.s3.incomplete_uploads import ACTIVE_UPLOADS, IncompleteUpload
from app.ports.metadata import (
    Completion,
    PartCommit,
)

_PARTS_AT_ONCE: Final = 256  # three values each; SQLite before 3.32 accepts 999
_SUMMARY: Final = "SELECT count(*), coalesce(sum(size), 0), coalesce(max(modified_ms), 0) FROM part WHERE upload_id = ?"


def create_upload(db: SqlSession, upload: Upload) -> None:
    """Insert an upload. Raises Missing without the bucket."""
    buckets.require(db, upload.bucket_id, FOR_SHARE)
    db.execute(f"INSERT INTO upload ({UPLOAD_COLUMNS}) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)", upload_row(upload))


def get_upload(db: SqlSession, upload_id: RefId) -> Upload:
    """An upload in progress. Raises Missing, also when it was completed or aborted."""
    row = db.execute(f"SELECT {UPLOAD_COLUMNS} FROM upload WHERE upload_id = ?", (upload_id,)).fetchone()
    if row is None:
        raise Missing("the upload does not exist")
    return upload_of(row)


def scan_uploads(
    db: SqlSession, bucket_id: BucketId, start: bytes, after_upload: RefId, stop: bytes | None, limit: int
) -> list[Upload]:
    """Uploads by key and upload id, after (`start`, `after_upload`) and below key `stop`."""
    until, bounds = ("", ()) if stop is None else (" AND key < ?", (stop,))
    rows = db.execute(
        f"SELECT {UPLOAD_COLUMNS} FROM upload WHERE bucket_id = ? AND (key, upload_id) > (?, ?){until} "
        "ORDER BY key, upload_id LIMIT ?",
        (bucket_id, start, after_upload, *bounds, limit),
    ).fetchall()
    return [upload_of(row) for row in rows]


def part_commit(db: SqlSession, commit: PartCommit) -> None:
    """Write a part and release the one with the same number. Raises Missing without the upload."""
    part = commit.part
    bucket_id, _ = _lock_upload(db, part.upload_id)
    references.commit_content(db, commit.content, commit.uploaded, commit.pinned)
    replaced = db.execute(
        "SELECT ref_id, size FROM part WHERE upload_id = ? AND number = ?", (part.upload_id, part.number)
    ).fetchone()
    db.execute(
        f"REPLACE INTO part (upload_id, shard, {PART_COLUMNS}) VALUES (?, 0, ?, ?, ?, ?, ?, ?, NULL)",
        (
            part.upload_id,
            part.number,
            part.ref_id,
            part.size,
            part.etag,
            part.modified_ms,
            part_checksum_text(part),
        ),
    )
    buckets.add_part_usage(db, bucket_id, part.size - (0 if replaced is None else replaced[1]))
    if replaced is not None:
        references.content_release(db, replaced[0])


def parts_scan(db: SqlSession, upload_id: RefId, after_number: int, limit: int) -> list[Part]:
    """Parts by number: numbers greater than `after_number`."""
    rows = db.execute(
        f"SELECT {PART_COLUMNS} FROM part WHERE upload_id = ? AND number > ? ORDER BY number LIMIT ?",
        (upload_id, after_number, limit),
    ).fetchall()
    return [part_of(upload_id, row) for row in rows]


def part_at(db: SqlSession, upload_id: RefId, offset: int) -> Part:
    """The part of a completed version that has the byte at `offset`. Raises Missing."""
    row = db.execute(
        f"SELECT {PART_COLUMNS} FROM part WHERE upload_id = ? AND start <= ? ORDER BY start DESC, number DESC LIMIT 1",
        (upload_id, offset),
    ).fetchone()
    if row is not None:
        part = part_of(upload_id, row)
        if offset < part.start + part.size:
            return part
    raise Missing(f"no part has the byte at offset {offset}")


def complete_upload(db: SqlSession, completion: Completion) -> Version:
    """Make a version of the chosen parts; delete the upload and its other parts.

    Raises Missing without the upload, Conflict when a chosen part has changed.
    """
    version, upload_id = completion.version, completion.version.ref_id
    db.lock_keys(version.bucket_id, version.key)
    _, key_deleted = _lock_upload(db, upload_id)
    insert = _plan_completion(db, completion, key_deleted)
    stored = {
        number: (ref_id, etag)
        for number, ref_id, etag in db.execute(
            "SELECT number, ref_id, etag FROM part WHERE upload_id = ?", (upload_id,)
        )
    }
    for part in completion.parts:
        if stored.pop(part.number, None) != (part.ref_id, part.etag):
            raise Conflict(f"part {part.number} was replaced or removed concurrently")
    _set_starts(db, upload_id, completion.parts)
    buckets.remove_upload_usage(db, version.bucket_id, upload_id)
    _release_unchosen(db, upload_id, stored)
    db.execute("DELETE FROM upload WHERE upload_id = ?", (upload_id,))
    return insert_announced(db, insert, completion.announce)


def _plan_completion(db: SqlSession, completion: Completion, key_deleted: bool) -> VersionInsert:
    version = completion.version._replace(part_count=len(completion.parts))
    if completion.site_mark:
        return plan_copy(db, version, completion.site_mark, completion.replaced_check)
    stack = read_stack(db, version.bucket_id, version.key)
    if completion.check is not None:
        completion.check(stack.head)
    if completion.deleted_check is not None and key_deleted:
        completion.deleted_check(stack.head)
    return plan_insert(db, stack, version, completion.replaced_check, completion.placed)


def abort_upload(db: SqlSession, upload_id: RefId) -> None:
    """Delete an upload, and queue its parts for release. Raises Missing, also when it was completed."""
    bucket_id, _ = _lock_upload(db, upload_id)
    buckets.remove_upload_usage(db, bucket_id, upload_id)
    db.execute("DELETE FROM upload WHERE upload_id = ?", (upload_id,))
    references.queue_release(db, upload_id, RELEASED_PARTS)


def walk_uploads(db: SqlSession, after: RefId, limit: int) -> list[IncompleteUpload]:
    """See MetadataStore.uploads_walk."""
    rows = db.execute(
        "SELECT upload_id, bucket_id, key, initiator, initiated_ms FROM upload WHERE upload_id > ? "
        "ORDER BY upload_id LIMIT ?",
        (after, limit),
    ).fetchall()
    results = [db.execute(_SUMMARY, (row[0],)) for row in rows]
    summaries = [map(int, result.fetchall()[0]) for result in results]
    return [IncompleteUpload._make((*row, *summary)) for row, summary in zip(rows, summaries, strict=True)]


def mark_upload(db: SqlSession, upload_id: RefId, mark: Task) -> None:
    """See MetadataStore.upload_mark."""
    _lock_upload(db, upload_id)
    background.tasks_put(db, ACTIVE_UPLOADS, [mark])


def expire_upload(db: SqlSession, upload: IncompleteUpload) -> bool:
    """See MetadataStore.upload_expire."""
    upload_id = upload.upload_id
    _lock_upload(db, upload_id)
    if any(mark.task_id.startswith(upload_id) for mark in background.tasks_scan(db, ACTIVE_UPLOADS, upload_id, 1)):
        return False
    summary = tuple(map(int, db.execute(_SUMMARY, (upload_id,)).fetchall()[0]))
    if summary != (upload.parts, upload.bytes, upload.last_part_ms):
        return False
    abort_upload(db, upload_id)
    return True


def _lock_upload(db: SqlSession, upload_id: RefId) -> tuple[BucketId, bool]:
    """Lock an upload and its parts. Its bucket, and whether an object of its key was deleted since it began.

    Raises Missing.
    """
    row = db.execute(
        f"SELECT bucket_id, key_deleted FROM upload WHERE upload_id = ?{FOR_UPDATE}", (upload_id,)
    ).fetchone()
    if row is None:
        raise Missing("the upload does not exist")
    return bytes(row[0]), bool(row[1])


def _set_starts(db: SqlSession, upload_id: RefId, parts: Sequence[Part]) -> None:
    """With a statement for each of 10,000 parts, the transaction would reach the time limit of Vitess."""
    for first in range(0, len(parts), _PARTS_AT_ONCE):
        some = padded(parts[first : first + _PARTS_AT_ONCE])
        cases = [value for part in some for value in (part.number, part.start)]
        db.execute(
            f"UPDATE part SET start = CASE number {'WHEN ? THEN ? ' * len(some)}END "
            f"WHERE upload_id = ? AND number IN ({', '.join('?' * len(some))})",
            (*cases, upload_id, *(part.number for part in some)),
        )


def _release_unchosen(db: SqlSession, upload_id: RefId, unchosen: dict[int, tuple[RefId, str]]) -> None:
    """Delete the parts that a completion did not choose, and queue their contents for release."""
    statement = (
        "INSERT INTO release_outbox (kind, ref_id, shard) SELECT ?, ref_id, 0 "
        "FROM part INDEXED BY sqlite_autoindex_part_1 WHERE upload_id = ? AND number IN ({keys}) ON CONFLICT DO NOTHING"
    )
    execute_for(db, statement, unchosen, RELEASED_CONTENT, upload_id)
    db.executemany("DELETE FROM part WHERE upload_id = ? AND number = ?", [(upload_id, number) for number in unchosen])
