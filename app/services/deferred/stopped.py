"""Finds the rules that lack a permission or room in a quota, and reports them as a health condition."""

import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from app.core.cluster import ClusterState
from app.core.errors import Corrupt
from app.core.foreign_text import inert
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.model import Bucket
from app.ports.metadata import MetadataStore
from app.services.lookups import IdleGate, configured_buckets

CHECK_SECONDS: Final = 60
_REST_MS: Final = 600_000  # permissions also end with time
_SHOWN_MAX: Final = 3  # buckets in the message of one condition

StopReasons = Callable[[Bucket], Iterable[str]]
"""For each of a bucket's rules of one kind, why it is stopped, or ""."""


class StoppedRules:
    """Publishes the condition. `checks`: by kind of bucket configuration."""

    def __init__(
        self,
        store: MetadataStore,
        state: Callable[[], ClusterState],
        now_ms: Callable[[], int],
        checks: Mapping[str, StopReasons],
    ) -> None:
        self._store = store
        self._state = state
        self._now_ms = now_ms
        self._checks = checks
        self._gate = IdleGate(store)
        self._version = -1
        self._has_rules = False
        self.conditions: list[Condition] = []

    def run(self) -> None:
        """Update `conditions`, unless nothing has changed. Raises StoreError."""
        version, now_ms = self._state().version, self._now_ms()
        if self._gate.is_idle(now_ms) and version == self._version and not self.conditions:
            return
        self._has_rules = False
        found = {kind: list(self._stopped(kind)) for kind in self._checks}
        self.conditions = [
            codes.RULE_STOPPED(
                f"buckets with stopped {kind} rules: {len(lines)}; {'; '.join(lines[:_SHOWN_MAX])}", subject=kind
            )
            for kind, lines in found.items()
            if lines
        ]
        self._version = version
        self._gate.rest(now_ms + _REST_MS if self._has_rules else math.inf)

    def _stopped(self, kind: str) -> Iterator[str]:
        for bucket in configured_buckets(self._store, kind):
            self._has_rules = True
            try:
                reason = next(filter(None, self._checks[kind](bucket)), "")
            except Corrupt:
                reason = "the configuration cannot be parsed"
            if reason:
                yield f"{bucket.name}: {inert(reason.rstrip('.'))}"
