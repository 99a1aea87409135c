"""Group commit on MySQL: gathers the concurrent object writes of a process into shared transactions.

A batch consists of the requests that arrived while the previous one ran. Its first request runs it.
Manual: docs/internals/metadata.md, section "Group commit".
"""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

import gevent
import pymysql
from gevent.event import Event

from app.adapters.metadata import objects, uploads
from app.adapters.metadata.database import SeveralChanges, SqlSession
from app.adapters.metadata.mysql_batch import BatchMember, run_in_step
from app.adapters.metadata.mysql_merging import NotBatchable
from app.adapters.metadata.mysql_pool import CallsInProgress
from app.core import limits
from app.core.errors import Conflict, OutcomeUnknown
from app.ports.metadata import Commit, PartCommit
from app.runtime.greenlets import wait_uninterrupted

Work = Callable[[SqlSession], Any]
Run = Callable[[Work], Any]
"""Database.change or Database.read."""


class Footprint(NamedTuple):
    """Operations of the same `group` may share a batch unless their `claims` overlap. `size`: inline bytes."""

    group: bytes
    claims: frozenset[bytes | int] = frozenset()
    size: int = 0


def _with_content(group: bytes, claim: bytes | int, commit: Commit | PartCommit) -> Footprint | None:
    """A large content commits alone: it gains little, and would hold the others' locks for many round trips."""
    if commit.pinned or len(commit.content.chunks) > 1:
        return None
    return Footprint(group, commit.uploaded | {claim}, len(commit.content.inline or b""))


FOOTPRINTS: Final[dict[Callable[..., Any], Callable[..., Footprint | None]]] = {
    objects.commit: lambda put: None if put.moved_from else _with_content(put.version.bucket_id, put.version.key, put),
    uploads.part_commit: lambda put: _with_content(put.part.upload_id, put.part.number, put),
    objects.delete_current: lambda delete: Footprint(delete.marker.bucket_id, frozenset([delete.marker.key])),
    objects.delete_version: lambda bucket_id, delete: Footprint(bucket_id, frozenset([delete.key])),
}


class _AllRefused(Exception):
    """Rolls back a batch that changed nothing."""


class _Batch:
    """Once it has ended, it has `members` with outcomes or an `error`. With neither, it has changed nothing."""

    def __init__(self) -> None:
        self.operations: list[Work] = []
        self.claims: set[bytes | int] = set()
        self.size = 0
        self.ended = Event()
        self.members: list[BatchMember] = []
        self.error: Exception | None = None
        self._was_tried = False

    def is_full(self) -> bool:
        return len(self.operations) >= limits.SQL_BATCH_MAX or self.size >= limits.SQL_BATCH_BYTES

    def add(self, work: Work, footprint: Footprint) -> int:
        self.operations.append(work)
        self.claims |= footprint.claims
        self.size += footprint.size
        return len(self.operations) - 1

    def run(self, run: Run) -> None:
        try:
            run(self._transaction)
        except _AllRefused:
            return
        except (NotBatchable, Conflict, pymysql.DataError):  # rolled back, and perhaps caused by a single operation
            self.members = []
        except Exception as error:  # noqa: BLE001 - raised again in every request of the batch
            self.error = error
        except BaseException:
            if self.members:
                self.error = OutcomeUnknown("the outcome of the commit is unknown: the transaction was interrupted")
            raise

    def outcome(self, run: Run, position: int) -> Any:
        if self.error is not None:
            raise self.error
        if not self.members:
            return run(self.operations[position])
        member = self.members[position]
        if member.refusal is not None:
            raise member.refusal
        return member.result

    def _transaction(self, db: SqlSession) -> SeveralChanges:
        if self._was_tried:  # one key that stays locked must not use up the retries of the others
            raise NotBatchable("the transaction was rolled back")
        self._was_tried = True
        self.members = run_in_step(db, self.operations)
        if changes := sum(member.refusal is None for member in self.members):
            return SeveralChanges(changes)
        raise _AllRefused


class BatchFormer:
    """Forms and runs batches."""

    def __init__(self) -> None:
        self._forming: dict[bytes, _Batch] = {}
        self._running: dict[bytes, list[_Batch]] = {}
        self._calls = CallsInProgress()
        self._was_concurrent = False

    def close(self) -> None:
        """Finish the submitted operations. Later ones raise Unavailable."""
        self._calls.close()

    def submit(self, run: Run, work: Work, footprint: Footprint | None) -> Any:
        """Equivalent to `run(work)`."""
        with self._calls:
            return run(work) if footprint is None else self._join(run, work, footprint)

    def _join(self, run: Run, work: Work, footprint: Footprint) -> Any:
        batch = self._forming.get(footprint.group)
        if batch is None or batch.is_full():
            return self._lead(run, work, footprint)
        if not batch.claims.isdisjoint(footprint.claims):
            return run(work)
        position = batch.add(work, footprint)
        wait_uninterrupted(batch.ended)
        return batch.outcome(run, position)

    def _lead(self, run: Run, work: Work, footprint: Footprint) -> Any:
        batch, group = _Batch(), footprint.group
        batch.add(work, footprint)
        running: list[_Batch] = []
        try:
            self._gather(batch, group)
            running = self._running.setdefault(group, [])
            running.append(batch)
            if len(batch.operations) == 1:  # there is nothing to merge
                return run(work)
            batch.run(run)
        finally:
            if running == [batch]:
                del self._running[group]
            elif running:
                running.remove(batch)
            batch.ended.set()
        return batch.outcome(run, 0)

    def _gather(self, batch: _Batch, group: bytes) -> None:
        """Let other requests join: those that are ready to run or, under load, all until the latest batch ends and
        the process has nothing else to do."""
        self._forming[group] = batch
        running = self._running.get(group, [])
        try:
            if sum(len(each.operations) for each in running) >= limits.SQL_BATCH_SIBLINGS:
                running[-1].ended.wait(limits.SQL_BATCH_TURN_SECONDS_MAX)
            if running or self._was_concurrent:
                with gevent.Timeout(limits.SQL_BATCH_BUSY_SECONDS_MAX, False):
                    gevent.idle()
            gevent.sleep(0)  # the event loop also counts as idle when it interrupts a long run of ready greenlets
            self._was_concurrent = bool(running) or len(batch.operations) > 1
        finally:
            if self._forming.get(group) is batch:
                del self._forming[group]
