"""SQL of versions whose data is stored at a remote: hooks for every change, and transfers in both directions.

The caller begins and commits the transaction, and has locked the version's key. Manual: docs/internals/background.md.
"""

from app.adapters.metadata import background, references
from app.adapters.metadata.database import FOR_UPDATE, RELEASED_CONTENT, SqlSession
from app.adapters.metadata.totals import Tally
from app.core import limits
from app.core.errors import Conflict
from app.core.model import RefId, RemoteObject, Version
from app.core.read_holds import CONTENT_HOLDS
from app.core.s3.tiers import MOVE_QUEUE, NEEDED, OBJECT_QUEUE, TierTask
from app.ports.metadata import ReturnedContent, TierChange


def queue_move(db: SqlSession, version: Version) -> None:
    """Queue the move of a new version whose storage class is a tier's."""
    if version.attributes.tier is not None:
        queue = MOVE_QUEUE + version.attributes.storage_class
        background.tasks_put(db, queue, [TierTask.of(version).queued(version.modified_ms)])


def keep_object(db: SqlSession, place: RemoteObject, change: TierChange) -> None:
    """Keep an object at a remote, as a version refers to it from now on. Raises Conflict when it may be deleted, which
    another node can have begun meanwhile."""
    sent = change.sent
    if sent is not None and sent.due_ms > change.now_ms + limits.TIER_COMMIT_MS_MIN:
        kept = db.execute(
            "UPDATE task SET due_ms = ?, body = ? WHERE queue = ? AND task_id = ? AND due_ms = ?",
            (NEEDED, sent.body, OBJECT_QUEUE + change.storage_class, place.object_id, sent.due_ms),
        )
        if kept.rowcount == 1:
            return
    raise Conflict("the object at the remote may have been deleted")


def free_object(db: SqlSession, version: Version) -> None:
    """Let the object at the remote be deleted: the version that needed it is removed."""
    tier = version.attributes.tier
    if tier is None or tier.place is None:
        return
    statement, object_id = "UPDATE task SET due_ms = 0 WHERE queue = ? AND task_id = ?", tier.place.object_id
    if not db.execute(statement, (OBJECT_QUEUE + version.attributes.storage_class, object_id)).rowcount:
        db.execute(statement, (OBJECT_QUEUE + class_of_object(db, version), object_id))


def class_of_object(db: SqlSession, version: Version) -> str:
    """The tier that has the record of a version's remote object. The version's own class if none has."""
    tier, own = version.attributes.tier, version.attributes.storage_class
    if tier is None or tier.place is None or background.tasks_get(db, OBJECT_QUEUE + own, [tier.place.object_id]):
        return own
    queue = OBJECT_QUEUE
    while row := db.execute("SELECT queue FROM task WHERE queue > ? ORDER BY queue LIMIT 1", (queue,)).fetchone():
        queue = str(row[0])
        if not queue.startswith(OBJECT_QUEUE):
            break
        if background.tasks_get(db, queue, [tier.place.object_id]):
            return queue.removeprefix(OBJECT_QUEUE)
    return own


def release_bytes(db: SqlSession, version: Version) -> None:
    """Release the content of a version, or those of its parts. The rows of the parts stay."""
    if not version.part_count:
        references.content_release(db, version.ref_id)
        return
    db.execute(
        "INSERT INTO release_outbox (kind, ref_id, shard) "
        "SELECT ?, ref_id, 0 FROM part WHERE upload_id = ? ON CONFLICT DO NOTHING",
        (RELEASED_CONTENT, version.ref_id),
    )
    db.execute(  # a read that holds the upload now needs a hold on each part
        "REPLACE INTO task (queue, task_id, due_ms, body) SELECT t.queue, p.ref_id, 0, t.body "
        "FROM task t JOIN part p ON p.upload_id = t.task_id WHERE t.queue = ? AND t.task_id = ?",
        (CONTENT_HOLDS, version.ref_id),
    )


def is_content_held(db: SqlSession, ref_id: RefId) -> bool:
    """Whether a content is here and not released."""
    row = db.execute(
        "SELECT 1 FROM content c WHERE c.ref_id = ? AND c.page = 0 "
        "AND NOT EXISTS (SELECT 1 FROM release_outbox o WHERE o.ref_id = c.ref_id)",
        (ref_id,),
    ).fetchone()
    return row is not None


def is_all_held(db: SqlSession, version: Version) -> bool:
    """Whether the content of a version, or that of each of its parts, is here and not released."""
    if not version.part_count:
        return is_content_held(db, version.ref_id)
    row = db.execute(
        "SELECT 1 FROM part p WHERE p.upload_id = ? "
        "AND (NOT EXISTS (SELECT 1 FROM content c WHERE c.ref_id = p.ref_id AND c.page = 0) "
        "OR EXISTS (SELECT 1 FROM release_outbox o WHERE o.ref_id = p.ref_id)) LIMIT 1",
        (version.ref_id,),
    ).fetchone()
    return row is None


def insert_returned(db: SqlSession, returned: ReturnedContent) -> None:
    """Give a content that was rewritten the id of the one that left. See MetadataStore.content_return."""
    ref_id = returned.ref_id
    if db.execute(f"SELECT 1 FROM release_outbox WHERE ref_id = ?{FOR_UPDATE}", (ref_id,)).fetchone() is not None:
        raise Conflict("the previous local content is still being released")
    if db.execute("SELECT 1 FROM content WHERE ref_id = ? AND page = 0", (ref_id,)).fetchone() is not None:
        raise Conflict("the content is already stored locally")
    tally = Tally()
    written = references.commit_references(db, returned.content, returned.uploaded, returned.pinned, tally)
    tally.write(db, db.usage_slot)
    references.commit_content(db, written._replace(ref_id=ref_id), frozenset(), pinned=False)
    if written.chunks:
        references.queue_release(db, written.ref_id, RELEASED_CONTENT)
