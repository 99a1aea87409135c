"""The stored state of a bucket's lifecycle passes: the position, the counts and the schedule."""

import json
from base64 import b64decode, b64encode
from collections.abc import Mapping
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any, Final

from app.core.errors import Missing
from app.core.model import Bucket
from app.core.s3.lifecycle import DAY_MS
from app.core.s3.versions import ScanPosition
from app.core.trusted_date import is_pending
from app.ports.metadata import MetadataStore

CONFIG_KIND: Final = "lifecycle"
NOTE_PREFIX: Final = "lifecycle/"
PHASE_VERSIONS: Final = "versions"
PHASE_UPLOADS: Final = "uploads"
START: Final = ScanPosition()
RuleCounts = dict[str, dict[str, int]]


def note_name(bucket: Bucket) -> str:
    """The name under which the bucket's LifecyclePass is stored."""
    return NOTE_PREFIX + bucket.bucket_id.hex()


@dataclass(slots=True)
class LifecyclePass:
    """The stored state of the passes over one bucket. Times are in milliseconds since the epoch.

    `digest`: of the rules. `phase`: "" when no pass is running. `place`, `upload_place`: the position in it.
    `next_ms`: when the next pass begins. `due_ms`: when the next action becomes due that is not yet, 0 = never;
    `last_due_ms`: the same of the last completed pass. `rules`: counts by rule id (matched, acted, kept, failed) of
    the running pass; `last`: of the last completed one.
    """

    digest: str = ""
    phase: str = ""
    place: ScanPosition = START
    upload_place: tuple[bytes, bytes] = (b"", b"")
    started_ms: int = 0
    ended_ms: int = 0
    next_ms: int = 0
    due_ms: int = 0
    last_due_ms: int = 0
    rules: RuleCounts = field(default_factory=dict)
    last: RuleCounts = field(default_factory=dict)

    @property
    def under_way(self) -> bool:
        return bool(self.phase)

    def begin(self, document: bytes, now_ms: int) -> bool:
        """Begin a pass when one is due, or when the rules have changed; returns whether it began."""
        digest = sha256(document).hexdigest()[:32]
        if digest == self.digest and is_pending(self.next_ms, now_ms, 2 * DAY_MS):
            return False
        self.digest, self.phase, self.place, self.upload_place = digest, PHASE_VERSIONS, START, (b"", b"")
        self.started_ms, self.rules, self.due_ms = now_ms, {}, 0
        return True

    def resume(self, bucket: Bucket, now_ms: int) -> bool:
        """Whether a pass is running, or has now begun. Nothing is stored."""
        return self.under_way or self.begin(bucket.configs[CONFIG_KIND], now_ms)

    def next_phase(self, now_ms: int, next_ms: int) -> None:
        """Continue from versions to uploads, or end the pass after uploads. After failures the next pass begins at
        once."""
        if self.phase == PHASE_VERSIONS:
            self.phase = PHASE_UPLOADS
            return
        self.phase, self.ended_ms, self.last, self.last_due_ms = "", now_ms, self.rules, self.due_ms
        failed = any(counts.get("failed") for counts in self.rules.values())
        self.next_ms = 0 if failed else next_ms

    def count(self, rule_id: str, outcome: str) -> None:
        """Count a `matched`, `acted`, `kept` or `failed` of a rule."""
        counts = self.rules.setdefault(rule_id, {})
        counts[outcome] = counts.get(outcome, 0) + 1

    def note_due(self, due_ms: int | None) -> None:
        """Note when an action becomes due that is not yet; the earliest is kept."""
        if due_ms is not None and (not self.due_ms or due_ms < self.due_ms):
            self.due_ms = due_ms

    def as_json(self) -> Mapping[str, Any]:
        """The state as shown by the admin API."""
        return {
            "running": self.under_way,
            "last_started_ms": self.started_ms,
            "last_ended_ms": self.ended_ms,
            "next_pass_ms": self.next_ms,
            "next_due_ms": self.last_due_ms,
            "rules": self.rules if self.under_way else self.last,
        }

    @classmethod
    def read(cls, store: MetadataStore, bucket: Bucket) -> "LifecyclePass":
        """The stored state of a bucket, or a new one."""
        try:
            plain = json.loads(store.note_get(note_name(bucket)))
            key, seq, made_ms, newer = plain.pop("place")
            upload_key, upload_id = plain.pop("upload_place")
            place = ScanPosition(b64decode(key), seq, made_ms, newer)
            return cls(**plain, place=place, upload_place=(b64decode(upload_key), b64decode(upload_id)))
        except (Missing, ValueError, KeyError, TypeError):
            return cls()

    def write(self, store: MetadataStore, bucket: Bucket) -> None:
        """Store the state; durable on return."""
        plain = {name: getattr(self, name) for name in self.__slots__}
        plain["place"] = [b64encode(self.place.key).decode(), *self.place[1:]]
        plain["upload_place"] = [b64encode(part).decode() for part in self.upload_place]
        store.note_put(note_name(bucket), json.dumps(plain).encode())
