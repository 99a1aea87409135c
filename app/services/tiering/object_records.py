"""The worker's changes to the records of remote objects (OBJECT_QUEUE).

A worker can stall for any time and continue beside its successor, so each change depends on the record as it is then:

    being sent (due at a deadline) --> needed by a version --> to be deleted (due, postponed, or held for a backup)
                      `----------------------------------------^

Only a version's transaction enters and leaves the middle state, and no record goes back.
"""

from contextlib import suppress

from app.core import limits
from app.core.backup_holds import HELD_MS
from app.core.errors import Conflict, Missing
from app.core.model import Task
from app.core.s3.tiers import OBJECT_QUEUE, SentObject
from app.ports.metadata import MetadataStore

_GIVEN_UP = "another process has given up the upload of the object"


class ObjectRecords:
    """The records of one tier. Changes are durable on return."""

    def __init__(self, store: MetadataStore, storage_class: str) -> None:
        self._store = store
        self._queue = OBJECT_QUEUE + storage_class

    def sending(self, sent: SentObject, previous: Task | None, now_ms: int) -> Task:
        """Record an object that is being sent, and postpone its deadline. `previous`: what the last call for this
        object returned. Raises Conflict when its deletion may have begun."""
        record = sent.queued(now_ms + limits.TIER_ATTEMPT_MS_MAX)
        if previous is None:
            self._store.tasks_add(self._queue, [record])
            return record

        def extend(queued: Task) -> Task:
            if queued != previous:
                raise Conflict(_GIVEN_UP)
            return record

        try:
            return self._store.task_amend(self._queue, record.task_id, extend)
        except Missing:
            raise Conflict(_GIVEN_UP) from None

    def give_up(self, sent: SentObject) -> None:
        """Let an object be deleted that an attempt has sent, or begun to send, unless a version has referred to it."""
        record = sent.queued(0)

        def make_due(queued: Task) -> Task:
            if queued.due_ms >= HELD_MS:
                return queued
            is_complete = bool(SentObject.read(queued).place.etag)  # only such objects are held for backups
            return Task(record.task_id, min(queued.due_ms, 0), queued.body if is_complete else record.body)

        try:
            self._store.task_amend(self._queue, record.task_id, make_due)
        except Missing:
            self._store.tasks_add(self._queue, [record])  # the object may have arrived after its deletion

    def claim(self, task: Task) -> bool:
        """Ensure that no version can begin to refer to a due object. False if its record has changed."""
        if task.due_ms <= 0:
            return True
        with suppress(Missing):
            claimed = task._replace(due_ms=0)
            return claimed == self._store.task_amend(self._queue, task.task_id, lambda q: claimed if q == task else q)
        return False
