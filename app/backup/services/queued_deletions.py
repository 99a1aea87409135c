"""The deletions at tiers and replication targets that an isolated copy has queued. Functions raise StoreError."""

from collections.abc import Iterable, Iterator
from typing import Final

from app.core.errors import Corrupt, Missing
from app.core.harm import DELETED, Harm
from app.core.model import Task
from app.core.s3.replication import Errand, queue_name
from app.core.s3.tiers import NEEDED, OBJECT_QUEUE, stored_objects
from app.ports.metadata import MetadataStore
from app.services.replication.config import Route
from app.services.replication.routes import routes

TASKS_EXAMINED_MAX: Final = 10_000  # of each queue
_AT_TIERS: Final = "objects that would be deleted from tiers"
_AT_TARGETS: Final = "objects that would get a delete marker at a replication target"


def tier_deletions(store: MetadataStore, storage_classes: Iterable[str], inherited: int) -> list[Harm]:
    """They are allowed if there are no more than the `inherited` ones, which the original had queued itself."""
    harms = []
    is_complete = True
    for storage_class in storage_classes:
        tasks = store.tasks_due(OBJECT_QUEUE + storage_class, NEEDED - 1, inherited + TASKS_EXAMINED_MAX)
        is_complete &= len(tasks) < inherited + TASKS_EXAMINED_MAX
        harms += [Harm(DELETED, _AT_TIERS, examples=(sent.source,)) for sent in stored_objects(tasks)]
    if not is_complete:
        harms.append(Harm(DELETED, _AT_TIERS, 0, complete=False))
    is_inherited = is_complete and len(harms) <= inherited
    return [harm._replace(allowed=is_inherited) for harm in harms]


def replica_deletions(store: MetadataStore, restored_ms: int) -> Iterator[Harm]:
    """Those that were queued before `restored_ms` are the original's, and are allowed."""
    for route in routes(store):
        if not route.destination.remote:
            continue
        tasks = store.tasks_scan(queue_name(route.bucket_id, route.destination), b"", TASKS_EXAMINED_MAX)
        for task in tasks:
            yield from _marker_of(store, route, task, restored_ms)
        if len(tasks) == TASKS_EXAMINED_MAX:
            yield Harm(DELETED, _AT_TARGETS, 0, complete=False)


def _marker_of(store: MetadataStore, route: Route, task: Task, restored_ms: int) -> Iterator[Harm]:
    try:
        errand = Errand.of(task)
        version = store.version(route.bucket_id, errand.key, errand.place)
    except (Missing, Corrupt):  # replication cannot send it either
        return
    if version.delete_marker:
        name = f"{route.bucket}/{errand.key.decode(errors='replace')}"
        yield Harm(DELETED, _AT_TARGETS, examples=(name,), allowed=errand.at_ms < restored_ms)
