"""Endpoints of bucket snapshots and their schedules. Nodes with the metadata database serve them.

An account acts on its own buckets, the operator's root user on all. Bucket policies have no effect on these endpoints.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from app.api.admin.buckets import account_filter
from app.api.admin.endpoints import (
    SYSTEM_FIELDS,
    AdminRequest,
    Endpoint,
    ExtraPermission,
    Shape,
    build_endpoints,
)
from app.core.durations import duration_text, parse_duration
from app.core.errors import CommandRefused
from app.core.health.verdict import joined
from app.core.limits import LIST_KEYS_MAX
from app.core.model import Bucket, Version, iso_time, iso_time_or_empty
from app.core.snapshot_model import DiffEntry, Snapshot
from app.core.snapshot_rules import ALIAS_SUFFIX, Schedule, alias_of, snapshot_arn
from app.services.auth.authorization import AuthorizationRequest, require_allowed
from app.services.limits import BucketSummaries
from app.services.snapshots.admin import Snapshots
from app.services.snapshots.diff import SnapshotDiff
from app.services.snapshots.schedules import Schedules, schedules_of
from app.services.snapshots.worker import SnapshotWorker

_SNAPSHOTS: Final = "/buckets/{bucket}/snapshots"
_SNAPSHOT: Final = _SNAPSHOTS + "/{snapshot}"
_SCHEDULES: Final = "/buckets/{bucket}/snapshot-schedules"
_SCHEDULE: Final = _SCHEDULES + "/{every}"


class NewSnapshotShape(Shape):
    """A new snapshot. `keep`: it is deleted after this time, such as "12h" or "30d". `lock`: it cannot be deleted for
    this time, which also needs admin:LockSnapshot."""

    name: str
    keep: str | None = None
    lock: str | None = None


class SnapshotShape(Shape):
    """A snapshot. `alias`, `id_alias`: bucket names under which S3 clients read it. `expires`: when it is deleted.
    `locked_until`: it cannot be deleted before; both are "" for none. `origin`: manual, schedule, restore or
    follower."""

    name: str
    alias: str
    id_alias: str
    created: str
    expires: str
    locked_until: str
    origin: str


class SnapshotsShape(Shape):
    """The snapshots of a bucket, oldest first. `held_bytes`: the size of the data that only they hold."""

    snapshots: list[SnapshotShape]
    held_bytes: int


class SnapshotLockShape(Shape):
    """A request to lock a snapshot.

    `duration`: of the lock from now on, such as "30d". It must not end before the present lock.
    """

    duration: str


class ComparedObjectShape(Shape):
    """An object on one side of a comparison."""

    size: int
    etag: str
    modified: str


class SnapshotChangeShape(Shape):
    """A key that differs. `change`: added, deleted, modified, or attributes for the same data with other headers,
    metadata, tags, ACL, lock or encryption. `old`, `new`: null where the key has no object."""

    key: str
    change: str
    old: ComparedObjectShape | None
    new: ComparedObjectShape | None


class SnapshotDiffShape(Shape):
    """A page of differences, by key. `next`: the value of `after` for the next page, "" on the last one. An empty page
    can have a successor."""

    changes: list[SnapshotChangeShape]
    next: str


class NewScheduleShape(Shape):
    """A request to set a snapshot schedule.

    `keep`: each snapshot is deleted after this time, such as "2d". `locked`: it cannot be deleted earlier, which
    also needs admin:LockSnapshot.
    """

    keep: str
    locked: bool = False


class SnapshotScheduleShape(Shape):
    """A schedule. `every`: its interval, counted in UTC."""

    every: str
    keep: str
    locked: bool


class SnapshotSchedulesShape(Shape):
    """The schedules of a bucket, by interval."""

    schedules: list[SnapshotScheduleShape]


class LatestSnapshotShape(Shape):
    """The newest snapshot of all buckets."""

    bucket: str
    name: str
    created: str


class SnapshotStatusShape(Shape):
    """The status of snapshots and their schedules.

    `latest`: null without any snapshot. `overdue`: schedules whose snapshot is over 10 minutes late. `warning`: the
    first of their buckets and the cause, otherwise "".
    """

    latest: LatestSnapshotShape | None
    schedules: int
    overdue: int
    warning: str


def _bucket(buckets: BucketSummaries, request: AdminRequest) -> Bucket:
    return buckets.bucket(account_filter(request), request.path_parameters["bucket"]).bucket


def duration_ms(field: str, text: str | None) -> int:
    """A duration in a request, 0 for None. Raises InvalidInput."""
    try:
        return 0 if text is None else parse_duration(text)
    except ValueError as error:
        raise CommandRefused("InvalidInput", f"{field} {error}.") from None


def _resource(_: str, path_parameters: Mapping[str, str], body: Any) -> str:
    """That of one snapshot, or with the name `*` of all, so that one pattern in a policy covers every endpoint."""
    name = body.name if isinstance(body, NewSnapshotShape) else path_parameters.get("snapshot", "*")
    return snapshot_arn(path_parameters["bucket"], name)


def _lock_permission(account_id: str, path_parameters: Mapping[str, str], body: Any) -> list[ExtraPermission]:
    locks = getattr(body, "lock", None) is not None or getattr(body, "locked", False)
    return [ExtraPermission(_resource(account_id, path_parameters, body), "LockSnapshot")] if locks else []


_COMMON: Final[Mapping[str, Any]] = {"resource": _resource, "extra_permissions": _lock_permission}


def snapshot_endpoints(snapshots: Snapshots, buckets: BucketSummaries) -> list[Endpoint]:
    """Create, list, lock and delete."""

    def create(request: AdminRequest) -> SnapshotShape:
        keep_ms, lock_ms = duration_ms("keep", request.body.keep), duration_ms("lock", request.body.lock)
        return _snapshot_shape(snapshots.create(_bucket(buckets, request), request.body.name, keep_ms, lock_ms))

    def list_all(request: AdminRequest) -> SnapshotsShape:
        summary = buckets.bucket(account_filter(request), request.path_parameters["bucket"])
        found = [_snapshot_shape(each) for each in snapshots.of_bucket(summary.bucket)]
        return SnapshotsShape(snapshots=found, held_bytes=summary.usage.snapshot_bytes)

    def lock(request: AdminRequest) -> SnapshotShape:
        lock_ms = duration_ms("duration", request.body.duration)
        return _snapshot_shape(snapshots.lock(_bucket(buckets, request), request.path_parameters["snapshot"], lock_ms))

    def delete(request: AdminRequest) -> None:
        snapshots.delete(_bucket(buckets, request), request.path_parameters["snapshot"])

    return build_endpoints(
        _COMMON,
        ("POST", _SNAPSHOTS, "CreateSnapshot", "Take a snapshot of a bucket.", create, NewSnapshotShape, SnapshotShape),
        ("GET", _SNAPSHOTS, "ListSnapshots", "List the snapshots of a bucket.", list_all, None, SnapshotsShape),
        ("PUT", _SNAPSHOT + "/lock", "LockSnapshot", "Set or extend a lock.", lock, SnapshotLockShape, SnapshotShape),
        ("DELETE", _SNAPSHOT, "DeleteSnapshot", "Delete a snapshot that is not locked.", delete, None, None),
    )


def _snapshot_shape(snapshot: Snapshot) -> SnapshotShape:
    return SnapshotShape(
        name=snapshot.name,
        alias=alias_of(snapshot),
        id_alias=snapshot.snapshot_id.hex() + ALIAS_SUFFIX,
        created=iso_time(snapshot.created_ms),
        expires=iso_time_or_empty(snapshot.expires_ms and max(snapshot.expires_ms, snapshot.locked_until_ms)),
        locked_until=iso_time_or_empty(snapshot.locked_until_ms),
        origin=snapshot.origin,
    )


class Cursors(NamedTuple):
    """Encrypts the position of a page, which can be a key that the caller may not list. `open`: None for any text
    that `seal` did not return."""

    seal: Callable[[bytes], str]
    open: Callable[[str], bytes | None]


def diff_endpoint(snapshots: Snapshots, diff: SnapshotDiff, buckets: BucketSummaries, cursors: Cursors) -> Endpoint:
    """The permission is needed for both snapshots."""

    def get(request: AdminRequest) -> SnapshotDiffShape:
        call, query, bucket = request.call, request.query, _bucket(buckets, request)
        other, limit = query.get("other", ""), query.get("limit", str(LIST_KEYS_MAX))
        if not (limit.isascii() and limit.isdigit() and len(limit) < 5 and 1 <= int(limit) <= LIST_KEYS_MAX):
            raise CommandRefused("InvalidInput", f"limit must be 1..{LIST_KEYS_MAX}.")
        start = cursors.open(query["after"]) if query.get("after") else b""
        if start is None:
            raise CommandRefused("InvalidInput", "after must be the value of next in the previous page.")
        if other:
            resource = snapshot_arn(bucket.name, other)
            require_allowed(call, AuthorizationRequest("admin:DiffSnapshots", resource, call.caller.account_id))
        old = snapshots.find(bucket, request.path_parameters["snapshot"])
        between = old, snapshots.find(bucket, other) if other else None
        page = diff.page(call, bucket, between, query.get("prefix", "").encode(), start, int(limit))
        following = "" if page.next_start is None else cursors.seal(page.next_start)
        return SnapshotDiffShape(changes=[_change_shape(entry) for entry in page.entries], next=following)

    query = {
        "other": "the name of the snapshot to compare with; without it, the live bucket",
        "prefix": "only keys that start with this prefix",
        "limit": f"keys per page, 1..{LIST_KEYS_MAX}",
        "after": "`next` from the previous page",
    }
    summary = "List the keys that changed since a snapshot, of those that the caller may list."
    path = _SNAPSHOT + "/diff"
    return Endpoint("GET", path, "DiffSnapshots", summary, get, response=SnapshotDiffShape, query=query, **_COMMON)


def _change_shape(entry: DiffEntry) -> SnapshotChangeShape:
    def side(version: Version | None) -> ComparedObjectShape | None:
        if version is None:
            return None
        return ComparedObjectShape(size=version.size, etag=version.etag, modified=iso_time(version.modified_ms))

    key = entry.key.decode("utf-8", "replace")
    return SnapshotChangeShape(key=key, change=entry.change, old=side(entry.old), new=side(entry.new))


def schedule_endpoints(schedules: Schedules, buckets: BucketSummaries, changed: Callable[[], object]) -> list[Endpoint]:
    """Build the endpoints for snapshot schedules. `changed`: called after a schedule was set."""

    def get(request: AdminRequest) -> SnapshotSchedulesShape:
        return SnapshotSchedulesShape(schedules=[*map(_schedule_shape, schedules_of(_bucket(buckets, request)))])

    def put(request: AdminRequest) -> SnapshotScheduleShape:
        every_ms = duration_ms("every", request.path_parameters["every"])
        schedule = Schedule(every_ms, duration_ms("keep", request.body.keep), request.body.locked, request.call.now_ms)
        schedules.put(_bucket(buckets, request), schedule)
        changed()
        return _schedule_shape(schedule)

    def delete(request: AdminRequest) -> None:
        schedules.delete(_bucket(buckets, request), duration_ms("every", request.path_parameters["every"]))

    put_summary = 'Create or replace the schedule with the interval `every`, such as "1h".'
    return build_endpoints(
        _COMMON,
        ("GET", _SCHEDULES, "GetSnapshotSchedules", "List a bucket's schedules.", get, None, SnapshotSchedulesShape),
        ("PUT", _SCHEDULE, "PutSnapshotSchedule", put_summary, put, NewScheduleShape, SnapshotScheduleShape),
        ("DELETE", _SCHEDULE, "DeleteSnapshotSchedule", "Stop a schedule. Its snapshots remain.", delete, None, None),
    )


def _schedule_shape(schedule: Schedule) -> SnapshotScheduleShape:
    every, keep = duration_text(schedule.every_ms), duration_text(schedule.keep_ms)
    return SnapshotScheduleShape(every=every, keep=keep, locked=schedule.locked)


def status_endpoints(latest: Callable[[], Snapshot | None], worker: SnapshotWorker) -> list[Endpoint]:
    """The schedules are counted as of the worker's last step."""

    def get(_: AdminRequest) -> SnapshotStatusShape:
        last, newest = latest(), None
        if last is not None:
            newest = LatestSnapshotShape(bucket=last.bucket, name=last.name, created=iso_time(last.created_ms))
        return SnapshotStatusShape(
            latest=newest,
            schedules=worker.schedule_count,
            overdue=worker.overdue_count(),
            warning=joined(worker.conditions()),
        )

    summary = "Get the newest snapshot of all buckets, and the number of overdue schedules."
    return build_endpoints(
        SYSTEM_FIELDS, ("GET", "/snapshots", "GetSnapshotStatus", summary, get, None, SnapshotStatusShape)
    )


def older_gateway_endpoints(forget: Callable[[str], None]) -> list[Endpoint]:
    """Build the endpoint that forgets a gateway of an older release. `forget`: see app/services/snapshots/gate.py."""

    def delete(request: AdminRequest) -> None:
        forget(request.path_parameters["node_id"])

    summary = "Declare that a gateway of a release without snapshots is permanently stopped."
    return build_endpoints(
        SYSTEM_FIELDS, ("DELETE", "/older-gateways/{node_id}", "ForgetOlderGateway", summary, delete, None, None)
    )
