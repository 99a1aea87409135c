"""Protects multipart uploads from expiry while this process receives one of their parts or completes them.

A request leaves no trace in the database before it commits, so the process writes a mark, and expiry skips marked
uploads. To cost nothing for most uploads, the mark is written only when it may be needed: at the start of a request if
the upload is older than one interval, and otherwise by the next `run`. With an interval of a quarter of the expiry, a
request is thus marked when its upload is at most half as old as the expiry. A mark stays valid for longer than a
request can last, so a process that stalls does not lose it.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from app.core.errors import Missing
from app.core.model import RefId, Task, Upload
from app.core.s3.incomplete_uploads import ACTIVE_UPLOADS, MARK_RENEWAL_SECONDS
from app.ports.metadata import MetadataStore
from app.services.context import ClockAndIds


@dataclass(slots=True)
class _Activity:
    """The requests of one upload in this process."""

    mark_id: bytes
    requests: int = 0  # in progress
    was_used: bool = True  # since the last run
    marked_ms: int = 0  # 0 without a mark


class ActiveUploads:
    """One per worker process, which calls `run` every `interval_s`."""

    def __init__(self, store: MetadataStore, sources: ClockAndIds, interval_s: float) -> None:
        self._store = store
        self._sources = sources
        self._interval_ms = interval_s * 1000
        self._activities: dict[RefId, _Activity] = {}

    @contextmanager
    def using(self, upload: Upload) -> Iterator[None]:
        """Keep an upload during a request. Raises StoreError."""
        upload_id = upload.upload_id
        if upload_id not in self._activities:
            self._activities[upload_id] = _Activity(upload_id + self._sources.new_id())
        activity = self._activities[upload_id]
        activity.requests += 1
        try:
            if abs(self._sources.date().now_ms - upload.initiated_ms) >= self._interval_ms:
                self._mark(upload_id, activity)
            yield
        finally:
            activity.requests -= 1
            activity.was_used = True
            if not activity.requests and not activity.marked_ms:
                self._activities.pop(upload_id, None)

    def run(self) -> None:
        """Mark the uploads with requests in progress, and remove the marks of those that had none since the last run.
        Raises StoreError."""
        for upload_id, activity in list(self._activities.items()):
            if activity.requests:
                activity.requests += 1  # keeps the entry while its mark is written
                try:
                    self._mark(upload_id, activity)
                finally:
                    activity.requests -= 1
        unused = [each for each, activity in self._activities.items() if not (activity.requests or activity.was_used)]
        for activity in self._activities.values():
            activity.was_used = False
        self._remove_marks(unused)

    def close(self) -> None:
        """Remove all marks, after the last request. Raises StoreError."""
        self._remove_marks(list(self._activities))

    def _mark(self, upload_id: RefId, activity: _Activity) -> None:
        now_ms = self._sources.date().now_ms
        if abs(now_ms - activity.marked_ms) >= MARK_RENEWAL_SECONDS * 1000:
            with suppress(Missing):  # the request finds that out when it commits
                self._store.upload_mark(upload_id, Task(activity.mark_id, now_ms, b""))
                activity.marked_ms = now_ms

    def _remove_marks(self, upload_ids: list[RefId]) -> None:
        """A mark that stays because of an error ends with its lifetime."""
        activities = [self._activities.pop(upload_id) for upload_id in upload_ids]
        if mark_ids := [activity.mark_id for activity in activities if activity.marked_ms]:
            self._store.tasks_done(ACTIVE_UPLOADS, mark_ids)
