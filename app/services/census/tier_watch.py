"""Checks that tiers respond, and verifies the objects that reads could not get from them.

A lost object is recorded in TIER_LOSSES and handed to the census, which lists its version and never contacts a remote.
"""

import json
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from app.core.cluster.remotes import Tier
from app.core.errors import Corrupt, Missing, Unavailable
from app.core.foreign_text import inert
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.model import RemoteObject, Task
from app.core.s3.tiers import ERROR_NOTE, MOVE_QUEUE, NEEDED, OBJECT_QUEUE, RESTORE_QUEUE, SentObject, TierTask
from app.ports.metadata import MetadataStore
from app.ports.remotes import RemoteRefusal, Remotes
from app.services.census.suspects import TIER_LOSSES, TIER_SUSPECTS, Suspect, VersionAddress, queue_suspects
from app.services.lookups import read_note
from app.services.storage.remote_ranges import call_at

CHECK_SECONDS: Final = 5.0
_PROBE_MS: Final = 300_000  # between two requests to a tier that responds, and between two reviews of losses
_PAGE: Final = 32  # objects or tasks for each run
_ATTEMPTS: Final = 3  # failed attempts of one transfer, about 30 s, before the tier is reported


class TierWatch:
    """Runs on every node with the database, because each must reach the tiers. `run` raises StoreError."""

    def __init__(
        self, store: MetadataStore, tiers: Callable[[], Mapping[str, Tier]], remotes: Remotes, now_ms: Callable[[], int]
    ) -> None:
        self._store = store
        self._tiers = tiers
        self._remotes = remotes
        self._now_ms = now_ms
        self._probed_ms = 0
        self._errors: dict[str, str] = {}  # by storage class: why the last request failed
        self._positions = {TIER_SUSPECTS: b"", TIER_LOSSES: b""}
        self.conditions: list[Condition] = []

    def run(self) -> None:
        """Update `conditions`. A remote is reported once it has failed in two consecutive runs."""
        tiers = self._tiers()
        failed_before = self._errors
        self._errors = {}
        is_due = abs(self._now_ms() - self._probed_ms) >= _PROBE_MS
        if tiers:
            self._verify_page(TIER_SUSPECTS)
        if tiers and is_due:
            self._verify_page(TIER_LOSSES)
            self._probed_ms = self._now_ms()
        found = []
        for name in sorted(tiers):
            if name not in self._errors and (is_due or name in failed_before):
                self._probe(name)
            if name in self._errors and name in failed_before:
                message = f"tier {name} cannot be read: {inert(self._errors[name])}"
                found.append(codes.TIER_FAILING(message, subject=name))
            elif error := self._transfer_error(name):
                found.append(codes.TIER_FAILING(f"transfers of tier {name} keep failing: {inert(error)}", subject=name))
        self.conditions = found

    def _probe(self, storage_class: str) -> None:
        page = self._store.tasks_scan(OBJECT_QUEUE + storage_class, b"", _PAGE)
        known = {task.task_id for task in self._store.tasks_get(TIER_LOSSES, [task.task_id for task in page])}
        if task := next((task for task in page if task.due_ms == NEEDED and task.task_id not in known), None):
            sent = SentObject.read(task)
            if self._is_intact(storage_class, sent.place) is False:
                self._errors[storage_class] = f"the object of {sent.source!r} is missing or changed; run `zapfs fsck`"

    def _transfer_error(self, storage_class: str) -> str:
        """The last error, while one transfer keeps failing, or others wait behind recent failures."""
        error_ms, error = read_note(self._store, ERROR_NOTE + storage_class, json.loads, (0, ""))
        if not error:
            return ""
        before_ms = self._now_ms() - _PROBE_MS
        for queue in (MOVE_QUEUE + storage_class, RESTORE_QUEUE + storage_class):
            if error_ms > before_ms and self._store.tasks_due(queue, before_ms, 1):
                return str(error)
            for task in self._store.tasks_scan(queue, b"", _PAGE):
                with suppress(Corrupt):  # the worker reports a damaged task
                    if TierTask.read(task).attempts >= _ATTEMPTS:
                        return str(error)
        return ""

    def _verify_page(self, queue: str) -> None:
        page = self._store.tasks_scan(queue, self._positions[queue], _PAGE)
        self._positions[queue] = page[-1].task_id if len(page) == _PAGE else b""
        for task in page:
            is_lost = self._is_lost(task)
            if is_lost and queue == TIER_SUSPECTS:
                self._store.tasks_put(TIER_LOSSES, [task])
                queue_suspects(self._store, [Suspect(version=VersionAddress.from_json(json.loads(task.body)))])
            if is_lost is False or (is_lost and queue == TIER_SUSPECTS):
                self._store.tasks_done(queue, [task.task_id])

    def _is_lost(self, task: Task) -> bool | None:
        """None if the remote does not say."""
        holder = VersionAddress.from_json(json.loads(task.body)).find(self._store)
        if holder is None or (tier := holder.version.attributes.tier) is None:
            return False
        if tier.place is None or tier.place.object_id != task.task_id:
            return False
        storage_class = holder.version.attributes.storage_class
        is_intact = None if storage_class in self._errors else self._is_intact(storage_class, tier.place)
        return None if is_intact is None else not is_intact

    def _is_intact(self, storage_class: str, place: RemoteObject) -> bool | None:
        """None, and an entry in `_errors`, if the remote does not say."""
        try:
            return bool(call_at(self._remotes.get(place.remote), "head_object", place)["ETag"] == place.etag)
        except (RemoteRefusal, Missing, Unavailable) as error:
            if isinstance(error, RemoteRefusal) and error.is_missing:
                return False
            self._errors[storage_class] = str(error)
            return None
