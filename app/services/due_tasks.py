"""Finds the due tasks of queues in which nothing is meant to wait for long."""

from typing import Final

from app.core.model import Task
from app.ports.metadata import MetadataStore

_SEARCH_MS: Final = 600_000  # between two searches of an idle queue
_WAIT_MS_MAX: Final = 3_600_000  # longer than any delay between two attempts
_ALL_DATES_MS: Final = 2**60
_SEARCHED_MIN: Final = 100  # tasks; those that wait for their next attempt come first


class DueTasks:
    """A task with a date far in the future was queued while the clock was ahead, so it counts as due too."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._searched_ms: dict[str, int] = {}

    def of(self, queue: str, now_ms: int, limit: int) -> list[Task]:
        """As MetadataStore.tasks_due with `is_hint`. Raises StoreError."""
        due = self._store.tasks_due(queue, now_ms, limit, is_hint=True)
        if due or abs(now_ms - self._searched_ms.setdefault(queue, now_ms)) < _SEARCH_MS:
            return due
        waiting = self._store.tasks_due(queue, _ALL_DATES_MS, max(limit, _SEARCHED_MIN), is_hint=True)
        misdated = [task for task in waiting if task.due_ms > now_ms + _WAIT_MS_MAX]
        if not misdated:
            self._searched_ms[queue] = now_ms
        return misdated[:limit]
