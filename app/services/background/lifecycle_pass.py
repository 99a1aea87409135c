"""The stored state of a bucket's lifecycle passes: the position, the counts and the schedule."""

import json
from base64 import b64decode, b64encode
from collections.abc import Container, Mapping
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any, Final, NamedTuple

from app.core import limits
from app.core.errors import Missing
from app.core.model import Bucket
from app.core.s3.lifecycle import DAY_MS
from app.core.s3.versions import ScanPosition
from app.core.trusted_date import is_pending
from app.ports.metadata import MetadataStore

CONFIG_KIND: Final = "lifecycle"
NOTE_PREFIX: Final = "lifecycle/"
FAILURE_NOTE_PREFIX: Final = "lifecycle-failure/"
RETRY_MS_FIRST: Final = 60_000  # after the first pass with a failed action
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

    0.5.0 discards a note with any other field, and begins the pass again.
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
        """Continue from versions to uploads, or end the pass after uploads."""
        if self.phase == PHASE_VERSIONS:
            self.phase = PHASE_UPLOADS
            return
        self.phase, self.ended_ms, self.last, self.last_due_ms = "", now_ms, self.rules, self.due_ms
        self.next_ms = next_ms

    @property
    def has_failures(self) -> bool:
        """Whether an action has failed in the running pass or, without one, in the last."""
        return _has_failures(self.rules)

    def retry_ms(self, failed_passes: int, now_ms: int) -> int:
        """When to repeat a pass that ends now with failures. The delay is at least as long as the pass took, and
        doubles with each consecutive one."""
        return now_ms + (max(RETRY_MS_FIRST, now_ms - self.started_ms) << min(failed_passes - 1, 20))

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


def _has_failures(rules: RuleCounts) -> bool:
    return any(counts.get("failed") for counts in rules.values())


class LifecycleFailure(NamedTuple):
    """The latest action that failed in a bucket. It has a note of its own, which 0.5.0 ignores."""

    key: str = ""
    error: str = ""
    time_ms: int = 0
    pass_ms: int = 0  # when its pass began
    passes: int = 1  # consecutive ones with failures, including that one

    @classmethod
    def read(cls, store: MetadataStore, bucket: Bucket) -> "LifecycleFailure":
        """Without a key if none is recorded."""
        try:
            return cls(**json.loads(store.note_get(FAILURE_NOTE_PREFIX + bucket.bucket_id.hex())))
        except (Missing, ValueError, TypeError):
            return cls()

    def record(self, store: MetadataStore, bucket: Bucket, state: LifecyclePass) -> None:
        """Store it as a failure of the running pass; durable on return."""
        earlier = self.read(store, bucket)
        passes = earlier.passes
        if earlier.pass_ms != state.started_ms:
            passes = passes + 1 if _has_failures(state.last) else 1
        document = self._replace(pass_ms=state.started_ms, passes=passes)._asdict()
        store.note_put(FAILURE_NOTE_PREFIX + bucket.bucket_id.hex(), json.dumps(document).encode())


def status_of(store: MetadataStore, bucket: Bucket) -> Mapping[str, Any]:
    """The state of the bucket's passes, as JSON values. `last_failure`: None unless the running or the last pass had
    one."""
    state = LifecyclePass.read(store, bucket)
    failure = LifecycleFailure.read(store, bucket)
    shown = {"key": failure.key, "error": failure.error, "time_ms": failure.time_ms, "failed_passes": failure.passes}
    is_current = failure.key and (state.has_failures or _has_failures(state.last))
    return {**state.as_json(), "last_failure": shown if is_current else None}


def forget_other_buckets(store: MetadataStore, bucket_ids: Container[str]) -> None:
    """Delete the notes of all buckets whose ids, in hexadecimal, are not among these."""
    for prefix in (NOTE_PREFIX, FAILURE_NOTE_PREFIX):
        after = ""
        while page := store.notes_scan(prefix, after, limits.BUCKETS_PAGE):
            for name, _ in page:
                if name.removeprefix(prefix) not in bucket_ids:
                    store.note_put(name, None)
            after = page[-1][0]


def has_lifecycle_rules(store: MetadataStore) -> bool:
    """Whether any bucket has some. Raises StoreError."""
    return bool(store.buckets_configured(CONFIG_KIND, "", 1))
