"""Limits: request rates and quotas of accounts and buckets, how they are enforced and set; and the usage of buckets.

Rates are counted together by the workers of a gateway, and divided by the number of gateways. Quotas are checked
against usage that may be a second old, so concurrent writes may exceed them slightly.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from math import ceil
from typing import Final, NamedTuple, Protocol

from app.core.cluster import NO_LIMITS, ClusterState, Limits, SetLimits
from app.core.cluster.state import SCOPE_ACCOUNT, SCOPE_ALL, SCOPE_BUCKET, Scope
from app.core.errors import CommandRefused, Missing, S3Error
from app.core.limits import (
    QUOTA_USAGE_CACHED_MS,
    QUOTAS_REMEMBERED_MAX,
    RATE_BURST_SECONDS,
    RATE_LEVELS_MAX,
    RATE_RETRY_SECONDS_MAX,
)
from app.core.model import Bucket, BucketId, Usage
from app.core.policy.document import SERVICE
from app.core.s3.buckets import check_bucket_name
from app.ports.cluster import Cluster, SharedCounters
from app.ports.metadata import MetadataStore
from app.ports.sites import SiteStore
from app.services.context import CommandSubmitter, RequestContext
from app.services.object_counts import ObjectCounts


class BucketSummary(NamedTuple):
    """A bucket with its usage and limits.

    `owner`: the account's name, or its canonical id if the account was deleted.
    """

    bucket: Bucket
    owner: str
    usage: Usage
    limits: Limits


class BucketSummaries:
    """Buckets with their usage and limits. StoreError from the store passes through."""

    def __init__(self, store: MetadataStore, cluster: Cluster) -> None:
        self._store = store
        self._cluster = cluster
        self._counts = ObjectCounts(store)

    def count_objects(self, summaries: Sequence[BucketSummary]) -> list[int | None]:
        """The versions of each bucket that are not delete markers; see ObjectCounts.of."""
        return self._counts.of([(summary.bucket, summary.usage) for summary in summaries])

    def page(self, account: str, prefix: str, after: str, limit: int) -> list[BucketSummary]:
        """Buckets in order of name, beginning after the name `after`. `account`: name of their owner, "" for all."""
        owner = self._cluster.state().accounts[account].canonical_id if account else ""
        return [self._summarize(bucket) for bucket in self._store.buckets_scan(owner, prefix, after, limit)]

    def bucket(self, account: str, name: str) -> BucketSummary:
        """One bucket. Raises NoSuchBucket, also if `account` is not "" and does not own it."""
        try:
            bucket = self._store.bucket_get(name)
        except Missing:
            raise S3Error("NoSuchBucket", fields={"BucketName": name}) from None
        if account and bucket.owner != self._cluster.state().accounts[account].canonical_id:
            raise S3Error("NoSuchBucket", fields={"BucketName": name})
        return self._summarize(bucket)

    def _summarize(self, bucket: Bucket) -> BucketSummary:
        state = self._cluster.state()
        owner = state.by_canonical_id.get(bucket.owner, bucket.owner)
        limits = state.limits_of(Scope(SCOPE_BUCKET, bucket.name))
        return BucketSummary(bucket, owner, self._store.bucket_usage(bucket.bucket_id), limits)


# Request rates of accounts, of buckets and of the whole system.


OnRefusal = Callable[[str, str], object]
"""Called for each refusal with the scope (account, bucket or all) and the limit (requests, bytes or objects)."""
_ALL: Final = Scope(SCOPE_ALL).key


@dataclass(slots=True)
class _RateLevel:
    """A leaky bucket: what a scope has used and time has not drained yet. `seen_*`: the part of the shared counters
    that is included."""

    cell: int
    at_s: float
    seen_requests: int
    seen_bytes: int
    requests: float = 0.0
    bytes: float = 0.0


class RateCharge:
    """One admitted request, counted in every scope that has rates. `set_bytes` corrects its size."""

    __slots__ = ("_cells", "_counted_bytes", "_counters")

    def __init__(self, counters: SharedCounters, cells: list[int], size: int) -> None:
        self._counters = counters
        self._cells = cells
        self._counted_bytes = size
        for cell in cells:
            counters.add(cell, 1, size)

    def set_bytes(self, size: int) -> None:
        """Set the number of bytes transferred in both directions, in place of the earlier number."""
        if size != self._counted_bytes:
            for cell in self._cells:
                self._counters.add(cell, 0, size - self._counted_bytes)
            self._counted_bytes = size


class _ScopeLimits(NamedTuple):
    key: str
    limits: Limits


class RateLimiter:
    """Admits requests. One per worker. `now_s`: a monotonic clock."""

    def __init__(
        self,
        state: Callable[[], ClusterState],
        counters: SharedCounters,
        now_s: Callable[[], float],
        refused: OnRefusal,
    ) -> None:
        self._state = state
        self._counters = counters
        self._now_s = now_s
        self._refused = refused
        self._levels: dict[str, _RateLevel] = {}

    def admit(self, account_id: str, bucket: str, size: int) -> RateCharge | None:
        """Count a request with a body of `size` bytes. `account_id`: "" for an anonymous caller. `bucket`: "" for
        none.

        Returns None where no rate is set. Raises SlowDown with Retry-After, and does not count the request then.
        """
        state = self._state()
        if not state.limits:
            return None
        found = _rate_limits_of(state, account_id, bucket)
        if not found:
            return None
        now_s, gateways = self._now_s(), self._counters.gateway_count()
        cells = []
        for key, limits in found:
            level = self._level(key, limits, now_s, gateways)
            self._require(key, limits, level, gateways)
            cells.append(level.cell)
        return RateCharge(self._counters, cells, size)

    def _level(self, key: str, limits: Limits, now_s: float, gateways: int) -> _RateLevel:
        """The scope's level now."""
        level = self._levels.get(key)
        if level is None:
            if len(self._levels) >= RATE_LEVELS_MAX:
                self._levels.clear()  # each scope may burst once more
            cell = self._counters.cell(key)
            level = self._levels[key] = _RateLevel(cell, now_s, *self._counters.total(cell))
            return level
        requests, size = self._counters.total(level.cell)
        passed_s = now_s - level.at_s
        drained = max(0.0, level.requests - passed_s * limits.requests_per_s / gateways)
        level.requests = max(0.0, drained + requests - level.seen_requests)
        drained = max(0.0, level.bytes - passed_s * limits.bytes_per_s / gateways)
        level.bytes = max(0.0, drained + size - level.seen_bytes)
        level.at_s, level.seen_requests, level.seen_bytes = now_s, requests, size
        return level

    def _require(self, key: str, limits: Limits, level: _RateLevel, gateways: int) -> None:
        kind, _, name = key.partition("/")
        if limits.requests_per_s:
            rate = limits.requests_per_s / gateways
            over = level.requests + 1 - max(1.0, rate * RATE_BURST_SECONDS)
            if over > 0:
                raise self._refusal(kind, name, "requests", over / rate)
        if limits.bytes_per_s:
            rate = limits.bytes_per_s / gateways
            over = level.bytes - rate * RATE_BURST_SECONDS
            if over > 0:
                raise self._refusal(kind, name, "bytes", over / rate)

    def _refusal(self, kind: str, name: str, unit: str, wait_s: float) -> S3Error:
        self._refused(kind, unit)
        scope = f"{kind} {name}".strip() if kind != SCOPE_ALL else "the whole system"
        retry = str(max(1, min(RATE_RETRY_SECONDS_MAX, ceil(wait_s))))
        reason = f"the rate limit for {unit} of {scope} is reached"
        return S3Error("SlowDown", headers={"Retry-After": retry}, reason=reason)


def _rate_limits_of(state: ClusterState, account_id: str, bucket: str) -> list[_ScopeLimits]:
    account = state.by_account_id.get(account_id, "")
    keys = (
        _ALL,
        Scope(SCOPE_ACCOUNT, account).key if account else "",
        Scope(SCOPE_BUCKET, bucket).key if bucket else "",
    )
    found = [_ScopeLimits(key, state.limits[key]) for key in keys if key in state.limits]
    return [scope for scope in found if scope.limits.requests_per_s or scope.limits.bytes_per_s]


# Quotas on the bytes and objects of buckets and accounts.


class UsageSource(Protocol):
    """The part of MetadataStore that quotas need."""

    def bucket_usage(self, bucket_id: BucketId, /) -> Usage:
        """The usage of one bucket."""

    def owner_usage(self, owner: str, /) -> Usage:
        """The usage of all buckets of an account."""

    def sites(self) -> SiteStore:
        """Knows the bytes that only the snapshots of a follower hold."""


class NoQuotas:
    """For the server's own work, which has no quota."""

    def check(self, call: RequestContext, bucket: Bucket, size: int, objects: int) -> None:
        """Never raises."""

    def reserve(self, call: RequestContext, bucket: Bucket, size: int, objects: int) -> None:
        """Never raises."""


NO_QUOTAS: Final = NoQuotas()


@dataclass(slots=True)
class _KnownUsage:
    """The usage of a scope at a time, and what this worker has added since."""

    at_ms: int
    usage: Usage
    bytes: int = 0
    objects: int = 0


class Quotas:
    """Checks quotas. One per worker. Raises QuotaExceeded; StoreError from the store passes through."""

    def __init__(self, store: UsageSource, state: Callable[[], ClusterState], refused: OnRefusal) -> None:
        self._store = store
        self._state = state
        self._refused = refused
        self._known: dict[str, _KnownUsage] = {}

    def check(self, call: RequestContext, bucket: Bucket, size: int, objects: int) -> None:
        """Raises QuotaExceeded unless this many more bytes and objects are allowed, by the usage known here. A size
        of 0 is allowed even above the quota for bytes."""
        for _ in self._check_scopes(call, bucket, size, objects):
            pass

    def reserve(self, call: RequestContext, bucket: Bucket, size: int, objects: int) -> None:
        """As `check`, and count them from now on. A write that fails later remains counted until the usage is read
        again."""
        for known in list(self._check_scopes(call, bucket, size, objects)):
            known.bytes += size
            known.objects += objects

    def _check_scopes(self, call: RequestContext, bucket: Bucket, size: int, objects: int) -> Iterator[_KnownUsage]:
        """The usage of every scope with a quota. Raises for the first that is exceeded."""
        state = self._state()
        if not state.limits or call.caller.principal == SERVICE:
            return
        account = state.by_canonical_id.get(bucket.owner, "")
        for scope in (Scope(SCOPE_BUCKET, bucket.name), Scope(SCOPE_ACCOUNT, account)):
            limits = state.limits.get(scope.key)
            if limits is None or not (limits.bytes or limits.objects):
                continue
            known = self._read_usage(scope, bucket, call.now_ms)
            self._require(scope, limits, known, size, objects)
            yield known

    def _read_usage(self, scope: Scope, bucket: Bucket, now_ms: int) -> _KnownUsage:
        # By bucket id, since a bucket may be deleted and created again under the same name.
        key = f"{scope.key}/{bucket.bucket_id.hex()}" if scope.kind == SCOPE_BUCKET else scope.key
        known = self._known.get(key)
        if known is None or not 0 <= now_ms - known.at_ms < QUOTA_USAGE_CACHED_MS:
            if len(self._known) >= QUOTAS_REMEMBERED_MAX:
                self._known.clear()
            store = self._store
            of_bucket = scope.kind == SCOPE_BUCKET
            usage = store.bucket_usage(bucket.bucket_id) if of_bucket else store.owner_usage(bucket.owner)
            if usage.snapshot_bytes:
                protected = store.sites().protected_bytes(bucket.bucket_id if of_bucket else b"", bucket.owner)
                usage = usage._replace(snapshot_bytes=max(0, usage.snapshot_bytes - protected))
            known = self._known[key] = _KnownUsage(now_ms, usage)
        return known

    def _require(self, scope: Scope, limits: Limits, known: _KnownUsage, size: int, objects: int) -> None:
        held = known.usage.total_bytes + known.bytes
        if limits.bytes and size and held + size > limits.bytes:
            raise self._refusal(scope, "bytes", limits.bytes, _snapshots_hint(known.usage))
        if limits.objects and objects and known.usage.objects + known.objects + objects > limits.objects:
            raise self._refusal(scope, "objects", limits.objects)

    def _refusal(self, scope: Scope, unit: str, limit: int, hint: str = "") -> S3Error:
        self._refused(scope.kind, unit)
        return S3Error(
            "QuotaExceeded", f"The quota of the {scope.kind} is {limit} {unit}: this request would exceed it.{hint}"
        )


def _snapshots_hint(usage: Usage) -> str:
    """No listing shows these bytes, and deleting objects does not release them."""
    if not usage.snapshot_bytes:
        return ""
    return (
        f" Snapshots hold {usage.snapshot_bytes} bytes. Raise the quota (zapfs admin limit set), or delete snapshots "
        "that are no longer needed."
    )


# Limits as administrators set them.


class LimitSettings:
    """Every change is durable on return and effective in every worker within a second. Raises Unavailable, Full."""

    def __init__(self, commands: CommandSubmitter) -> None:
        self._commands = commands

    def all(self) -> list[tuple[Scope, Limits]]:
        """Every scope with limits, in order of kind and name."""
        return [
            (Scope(*key.split("/", 1)), limits) for key, limits in sorted(self._commands.cluster.state().limits.items())
        ]

    def get(self, scope: Scope) -> Limits:
        """The scope's limits, NO_LIMITS for none."""
        return self._commands.cluster.state().limits_of(scope)

    def put(self, scope: Scope, limits: Limits) -> None:
        """Replace the scope's limits. A bucket's may be set before it is created.

        Raises CommandRefused: InvalidInput without any limit, NoSuchEntity for an unknown account, LimitExceeded.
        Raises S3Error InvalidBucketName.
        """
        if limits == NO_LIMITS:
            raise CommandRefused("InvalidInput", "At least one limit must be greater than 0.")
        if scope.kind == SCOPE_BUCKET:
            check_bucket_name(scope.name, reserved_on_aws=True)
        self._commands.submit(lambda command_id: SetLimits(command_id, scope, limits))

    def delete(self, scope: Scope) -> None:
        """Remove the scope's limits, if it has any."""
        if self.get(scope) != NO_LIMITS:
            self._commands.submit(lambda command_id: SetLimits(command_id, scope, NO_LIMITS))
