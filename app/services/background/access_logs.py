"""Server access logs: lines are collected in memory, and written periodically as objects of the target buckets.

As on S3, delivery is best effort. A worker that is killed loses the lines since its last write, and lines beyond
ACCESS_LOG_BYTES_MAX are dropped and counted.
https://docs.aws.amazon.com/AmazonS3/latest/userguide/ServerLogs.html
"""

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Final, NamedTuple

from app.core import limits
from app.core.checksums import NOTHING_DECLARED
from app.core.errors import Missing, S3Error, StoreError, describe_error
from app.core.model import Bucket
from app.core.policy.action_keys import NO_KEYS, ActionKeys
from app.core.policy.document import BUCKET_POLICY, PolicyRequest, Principal, parse_policy
from app.core.policy.evaluation import Effect, decide
from app.core.policy.s3_context import ResourceFacts, S3Context
from app.core.s3 import access_log, acl
from app.core.s3.access_log import AccessLogEntry, LogRule
from app.core.s3.acl import FULL_CONTROL, AclRequest, RequestedGrant, acl_text_of
from app.core.s3.buckets import canonical_region
from app.core.s3.headers import NO_WRITE_OPTIONS, WriteOptions
from app.core.snapshot_rules import ALIAS_SUFFIX
from app.ports.metadata import MetadataStore
from app.services.auth.authentication import AccountDirectory
from app.services.context import (
    Caller,
    ClockAndIds,
    ObjectRef,
    RequestContext,
    RequestFacts,
    RequestTrace,
    UploadBody,
)
from app.services.limits import Quotas
from app.services.s3.objects import Objects

CONFIG_KIND = "logging"
DAY_MS = 86_400_000
_LINE_BYTES: Final = 512  # a typical line, and so the smallest log object


class LogBatchKey(NamedTuple):
    """Lines with the same key go into one object: the source bucket, its owner and logging configuration at the time
    of the request, and the day of the request."""

    source: str
    owner: str
    document: bytes
    day: int


class BytesBody:
    """An upload body from bytes in memory."""

    def __init__(self, data: bytes) -> None:
        self.length = len(data)
        self._data = memoryview(data)

    def receive(self, view: memoryview) -> int:
        """See app.core.model.Body.receive."""
        step = min(len(view), len(self._data))
        view[:step] = self._data[:step]
        self._data = self._data[step:]
        return step


class AccessLogWriter:
    """The access logs of one worker process. `dropped` is called with the reason when lines are lost."""

    def __init__(
        self,
        store: MetadataStore,
        objects: Objects,
        directory: AccountDirectory,
        sources: ClockAndIds,
        region: str,
        dropped: Callable[[str], object],
    ) -> None:
        self._store = store
        self._objects = objects
        self._directory = directory
        self._sources = sources
        self._region = region
        self._dropped = dropped
        self._lines: dict[LogBatchKey, list[bytes]] = {}
        self._bytes = 0
        self._lost = 0

    def logged_bucket(self, bucket_name: str, seen: Bucket | None = None) -> Bucket | None:
        """The bucket, when its requests are logged; else None. Called for every request, so the bucket is the one that
        the request has `seen`, or comes from a cache and may be a second old."""
        bucket = seen
        if bucket is None or (bucket.name != bucket_name and not bucket_name.endswith(ALIAS_SUFFIX)):
            try:
                bucket = self._store.bucket_get_cached(bucket_name)
            except StoreError:
                return None
        return bucket if CONFIG_KIND in bucket.configs else None

    def add(self, bucket: Bucket, entry: AccessLogEntry) -> None:
        """Add the line of a completed request."""
        line = access_log.format_line(entry)
        if self._bytes + len(line) > limits.ACCESS_LOG_BYTES_MAX:
            self._lost += 1
            return
        self._bytes += len(line)
        self._lines.setdefault(
            LogBatchKey(bucket.name, bucket.owner, bucket.configs[CONFIG_KIND], entry.time_ms // DAY_MS), []
        ).append(line)

    def flush(self) -> int:
        """Write all collected lines; returns the number of objects written."""
        batches, self._lines, self._bytes = self._lines, {}, 0
        if self._lost:
            self._dropped(f"{self._lost} access log entries were dropped because the buffer was full")
            self._lost = 0
        return sum(self._deliver(batch, b"".join(lines)) for batch, lines in batches.items())

    def _deliver(self, batch: LogBatchKey, data: bytes) -> bool:
        try:
            rule = access_log.parse_log_rule(batch.document)
            source, target = self._store.bucket_get(batch.source), self._store.bucket_get(rule.bucket)
            if source.owner != batch.owner:
                self._dropped(f"the log of {batch.source}: the bucket was deleted, and another account has its name")
                return False
            now_ms = self._sources.now_ms()
            account = self._directory.account_id(source.owner)
            origin = (account, source.region or self._region, source.name)
            named_ms = batch.day * DAY_MS if rule.by_event else now_ms
            key = access_log.log_object_key(rule, origin, named_ms, self._sources.new_id()[-8:].hex().upper())
            if not may_deliver(self._directory, source, target, key.decode(), now_ms):
                self._dropped(
                    f"{target.name} does not accept the access log of {source.name}: its policy must allow "
                    "s3:PutObject for logging.s3.amazonaws.com"
                )
                return False
            caller = Caller(account, target.owner, "", "", root=True, principal=_DELIVERY)
            call = self._sources.call(caller)
            options = _write_options(rule, target)
            body = UploadBody(BytesBody(data), NOTHING_DECLARED)
            self._objects.put(call, ObjectRef(target.name, key), options, body, same_bucket(call, target))
        except Exception as error:  # noqa: BLE001 -- the logs of other buckets are still written
            self._dropped(f"the log of {batch.source}: {describe_error(error)}")
            return False
        return True


def same_bucket(call: RequestContext, target: Bucket) -> Callable[[object], None]:
    """A write condition that fails if another bucket has taken the name of `target` since it was checked."""

    def check(_current: object) -> None:
        if call.stages.bucket is None or call.stages.bucket.bucket_id != target.bucket_id:
            raise S3Error("AccessDenied", reason="the target bucket was deleted and created again")

    return check


def _write_options(rule: LogRule, target: Bucket) -> WriteOptions:
    """The ACL of a log object: the target grants of the logging configuration, if there are any."""
    if not rule.granted:
        return NO_WRITE_OPTIONS
    return NO_WRITE_OPTIONS._replace(
        acl=AclRequest(asked=(RequestedGrant("id", target.owner, FULL_CONTROL), *rule.granted))
    )


_DELIVERY: Final = Principal("service", "", "", name="logging.s3.amazonaws.com")
_WRITES: Final = (acl.WRITE, acl.FULL_CONTROL)


def may_deliver(directory: AccountDirectory, source: Bucket, target: Bucket, key: str, now_ms: int) -> bool:
    """Whether S3's log delivery may write the log of `source` into `target` as `key`: both have the same owner and
    region, the ACL or the policy of `target` allows it, and the policy does not deny it."""
    if source.owner != target.owner or canonical_region(source.region) != canonical_region(target.region):
        return False
    effect = ServiceWrite(_DELIVERY, source, target, key, now_ms).effect(directory)
    if effect is not Effect.IMPLICIT_DENY:
        return effect is Effect.ALLOW
    granted = acl.decode(acl_text_of(target), target.owner)
    return any(grant.grantee == acl.LOG_DELIVERY and grant.permission in _WRITES for grant in granted)


class ServiceWrite(NamedTuple):
    """A service writes `key` into `target` on behalf of `source`."""

    service: Principal
    source: Bucket
    target: Bucket
    key: str
    now_ms: int
    keys: ActionKeys = NO_KEYS

    def effect(self, directory: AccountDirectory, *, by_name: bool = False) -> Effect:
        """What the policy of the target says. `by_name`: only in statements that list their principals."""
        if "policy" not in self.target.configs:
            return Effect.IMPLICIT_DENY
        try:
            policy = parse_policy(self.target.configs["policy"].decode("utf-8", "surrogateescape"), BUCKET_POLICY)
        except S3Error:
            return Effect.EXPLICIT_DENY
        if by_name:
            naming = (each for each in policy.statements if each.audience and not each.audience.everybody)
            policy = replace(policy, statements=tuple(each for each in naming if not each.negation.principal))
        account = directory.account_id(self.source.owner)
        more = {**self.keys, "aws:sourcearn": (f"arn:aws:s3:::{self.source.name}",), "aws:sourceaccount": (account,)}
        facts = RequestFacts(secure=True)
        context = S3Context(facts, self.service, self.now_ms, ResourceFacts(account, more=more))
        arn = f"arn:aws:s3:::{self.target.name}/{self.key}"
        return decide(PolicyRequest(self.service, "s3:PutObject", arn, account, context), policy).effect


def log_stop_reasons(
    store: MetadataStore, directory: AccountDirectory, region: str, now_ms: Callable[[], int], source: Bucket
) -> Iterator[str]:
    """Why the access log of a bucket cannot be delivered now. Raises StoreError."""
    rule, account = access_log.parse_log_rule(source.configs[CONFIG_KIND]), directory.account_id(source.owner)
    key = access_log.log_object_key(rule, (account, source.region or region, source.name), now_ms(), "0" * 16)
    call = RequestContext(Caller(account, source.owner, "", "", principal=_DELIVERY), "", now_ms(), RequestTrace())
    try:
        target = store.bucket_get(rule.bucket)
        if not may_deliver(directory, source, target, key.decode(), call.now_ms):
            yield f"{target.name} does not allow s3:PutObject for {_DELIVERY.name}"
        Quotas(store, directory.state, lambda *_: None).check(call, target, _LINE_BYTES, 1)
    except Missing:
        yield f"the target bucket {rule.bucket} does not exist"
    except S3Error as error:
        yield f"{rule.bucket}: {error.message}"
