"""Compares buckets with the primary's, version by version: the first copy, the recovery from a gap, and the audit.

A comparison copies nothing. It has the primary queue the differences, so they take the path of every other change. Its
position is a task here, so it resumes after an interruption.
"""

from collections.abc import Callable
from time import monotonic
from typing import Final

from app.core.model import BucketId, Task
from app.core.site_changes import UNKNOWN_MS
from app.ports.metadata import EVERY_ROW, MetadataStore
from app.ports.sites import Place
from app.runtime.tasks import take_turn
from app.sites import messages
from app.sites.bucket_copies import BucketCopies
from app.sites.copier import KEY_ERRORS, KeyFailures
from app.sites.primary_objects import MeteredLink
from app.sites.primary_reads import VERSIONS_PAGE

AUDIT: Final = 2**60
"""The time of a comparison that is expected to find nothing. It sorts last, and holds no progress back."""
AUDIT_CHANGE_MS: Final = UNKNOWN_MS + 1
"""The time of the changes that an audit queues."""
_QUEUE: Final = "site comparisons"
"""Id: the bucket's, or _ALL. Time: no difference is older. Body: the key and number of the last compared version."""
_ALL: Final = b"all"
_START: Final = messages.pack((b"", None))
_STEP_SECONDS: Final = 1.0  # between two passes over the queue
_STEP_BUCKETS: Final = 100
_STEP_DIFFERENCES: Final = 2_000
_SEQS_PER_CHANGE: Final = 16  # each may have 16 KiB of inline data
Position = tuple[bytes, int]
"""A key, and the negative number of a version: the order of a scan."""


def request_comparison(store: MetadataStore, since_ms: int, bucket_id: BucketId = _ALL) -> None:
    """Begin again at the first version. An audit leaves a running comparison alone. Raises StoreError."""
    if since_ms == AUDIT:
        store.tasks_add(_QUEUE, [Task(bucket_id, since_ms, _START)])
        return
    earlier = [task.due_ms for task in store.tasks_get(_QUEUE, [bucket_id])]
    store.tasks_put(_QUEUE, [Task(bucket_id, min([since_ms, *earlier]), _START)])


def oldest_comparison_ms(store: MetadataStore) -> int | None:
    """The earliest time of the unfinished comparisons; None without any. Raises StoreError."""
    return next((task.due_ms for task in store.tasks_due(_QUEUE, EVERY_ROW, 1)), None)


class Comparisons:
    """Runs the requested comparisons.

    `suspect(place, bucket name)`: gets each key that an audit has found to differ, which may still be queued.
    `failing`: the buckets whose comparison failed, or waited for its next attempt, in the last step.
    """

    def __init__(
        self,
        store: MetadataStore,
        link: MeteredLink,
        buckets: BucketCopies,
        failures: KeyFailures,
        suspect: Callable[[Place, str], object],
    ) -> None:
        self._store = store
        self._link = link
        self._buckets = buckets
        self._failures = failures
        self._suspect = suspect
        self.failing: set[Place] = set()

    def step(self, began: Callable[[], object]) -> int:
        """Compare for about a second. Returns the keys that were queued. `began` is called when a comparison of all
        buckets begins. Raises StoreError."""
        deadline_s = monotonic() + _STEP_SECONDS
        queued = 0
        self.failing = set()
        for first in self._store.tasks_due(_QUEUE, EVERY_ROW, _STEP_BUCKETS):
            if first.task_id == _ALL:
                began()
                self._list_buckets(first)
                return queued
            task: Task | None = first
            while task is not None and not self._failures.is_waiting((task.task_id, b"")):
                if monotonic() > deadline_s or queued >= _STEP_DIFFERENCES:
                    return queued
                try:
                    task, count = self._compare_page(task)
                except KEY_ERRORS as error:
                    self._failures.fail((first.task_id, b""), self._name_of(first.task_id), error)
                    break
                queued += count
            if task is not None:
                self.failing.add((first.task_id, b""))
        return queued

    def _name_of(self, bucket_id: BucketId) -> str:
        bucket = self._store.sites().bucket(bucket_id)
        return bucket_id.hex() if bucket is None else bucket.name

    def _list_buckets(self, task: Task) -> None:
        """Those of both sites."""
        listings: tuple[Callable[[BucketId], list[BucketId]], ...] = (
            lambda after: list(self._link.call("buckets", after)),
            lambda after: [each for each, _, _ in self._store.buckets_objects(after, VERSIONS_PAGE)],
        )
        put = self._store.tasks_add if task.due_ms == AUDIT else self._store.tasks_put
        for page_after in listings:
            page = page_after(b"")
            while page:
                put(_QUEUE, [Task(bucket_id, task.due_ms, _START) for bucket_id in page])
                page = page_after(page[-1])
        self._store.tasks_done(_QUEUE, [_ALL])

    def _compare_page(self, task: Task) -> tuple[Task | None, int]:
        """The task with its next position, None at the end; and the number of differing keys."""
        bucket_id = task.task_id
        key, seq = messages.unpack(task.body)
        settings, listed = self._link.call("versions", bucket_id, key, seq)
        _, bucket = self._buckets.follow(bucket_id, messages.settings_of(settings))
        end = None
        differing: dict[bytes, list[int]] = {}
        if bucket is not None:
            own = self._store.versions_scan(bucket_id, key, seq, None, VERSIONS_PAGE)
            take_turn(len(own))
            theirs = {(name, -number): digest for name, number, digest in listed}
            ours = {(version.key, -version.seq): messages.fingerprint(version) for version in own}
            end, differing = _differences(theirs, ours)
        if bucket is not None and differing:
            self._requeue(task, bucket.name, differing)
        self._failures.succeed((bucket_id, b""))
        if end is None:
            self._store.tasks_finish(_QUEUE, [task])
            return None, len(differing)
        following = task._replace(body=messages.pack((end[0], -end[1])))
        self._store.tasks_update(_QUEUE, [following])
        return following, len(differing)

    def _requeue(self, task: Task, bucket: str, differing: dict[bytes, list[int]]) -> None:
        changes = [
            (key, seqs[start : start + _SEQS_PER_CHANGE])
            for key, seqs in differing.items()
            for start in range(0, len(seqs), _SEQS_PER_CHANGE)
        ]
        self._link.call("requeue", task.task_id, AUDIT_CHANGE_MS if task.due_ms == AUDIT else task.due_ms, changes)
        for key in differing if task.due_ms == AUDIT else ():
            self._suspect((task.task_id, key), bucket)


def _differences(
    theirs: dict[Position, bytes], ours: dict[Position, bytes]
) -> tuple[Position | None, dict[bytes, list[int]]]:
    """The last position that both pages cover, None for the end; and the numbers that differ up to it, by key."""
    end = min((max(page) for page in (theirs, ours) if len(page) >= VERSIONS_PAGE), default=None)
    differing: dict[bytes, list[int]] = {}
    for position in sorted(theirs.keys() | ours.keys()):
        if (end is None or position <= end) and theirs.get(position) != ours.get(position):
            differing.setdefault(position[0], []).append(-position[1])
    return end, differing
