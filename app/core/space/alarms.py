"""Decides from successive space reports whether space fails to come back. Manual: docs/reference/health.md."""

from collections import deque
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from app.core.foreign_text import inert
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.limits import GIB, MIB
from app.core.model import iso_time
from app.core.sizes import rounded_size
from app.core.space.measurements import (
    BACKLOG,
    DEVICE,
    OLDER_GATEWAY,
    READ,
    RETAINED_BACKUP,
    RUNNING_BACKUP,
    PendingSpace,
)
from app.core.space.report import SpaceReport

_HOUR_S: Final = 3_600
_BYTES_MIN: Final = 256 * MIB  # less raises no condition
_PENDING_PERCENT_MIN: Final = 1  # of the space that ZapFS uses
_UNEXPLAINED_PERCENT_MIN: Final = 10  # well above the error of the samples
_UNEXPLAINED_S: Final = 900
_UPLOAD_BYTES_MAX: Final = 5 * GIB  # of one request, whose chunks the database may not list yet
_BACKLOG_S: Final = _HOUR_S
_BACKLOG_STEP_S: Final = 300  # between two remembered lengths
_HOLD_S: Final = {
    READ: 6 * _HOUR_S,
    OLDER_GATEWAY: _HOUR_S,
    RUNNING_BACKUP: 24 * _HOUR_S,
    RETAINED_BACKUP: 24 * _HOUR_S,
}
_HOLDERS: Final = {
    READ: ("a download or copy", "wait for it to finish, or end it by stopping the client or restarting that node"),
    OLDER_GATEWAY: ("a read on a gateway of an earlier release", "upgrade or restart that gateway"),
    RUNNING_BACKUP: ("a running backup", "check its progress with `zapfs backup status`"),
    RETAINED_BACKUP: ("the newest backup", "run `zapfs backup status`, and create a new backup at that destination"),
}


class Workload(NamedTuple):
    """The exact counts and the settings against which a report is judged."""

    unreleased_objects: int = 0
    due_blobs: int = 0
    uploads: int = 0  # in progress
    is_rebalancing: bool = False  # fragments exist at both their old and their new homes
    backup_intervals_s: Mapping[str, float] = {}  # by destination


class SpaceAlarms:
    """Remembers for how long each amount has been large, so a restart delays the conditions."""

    def __init__(self) -> None:
        self.conditions: list[Condition] = []
        self._backlogs: deque[tuple[float, Workload]] = deque(maxlen=_BACKLOG_S // _BACKLOG_STEP_S + 1)
        self._unexplained_s: dict[str, float] = {}  # device, or "" for unknown fragments -> since when

    def observe(self, report: SpaceReport, workload: Workload, now_ms: int, monotonic_s: float) -> None:
        """Update `conditions`."""
        summary = report.summary
        own = summary.live_bytes + summary.overhead_bytes + summary.pending_bytes + summary.unexplained_bytes
        least = max(_BYTES_MIN, own * _PENDING_PERCENT_MIN // 100)
        backlog = sum(part.bytes for part in report.pending if part.reason == BACKLOG)
        self.conditions = [
            *self._growing_backlog(backlog if backlog >= least else 0, workload, monotonic_s),
            *_device_backlogs(report, now_ms),
            *_old_holds(report, workload, least, now_ms),
            *self._unexplained(report, workload, own, monotonic_s),
        ]

    def _growing_backlog(self, size: int, workload: Workload, now_s: float) -> Iterator[Condition]:
        """Rows are compared, because the error of the estimated bytes could hide a slow decline."""
        if not size:
            self._backlogs.clear()
            return
        if not self._backlogs or now_s - self._backlogs[-1][0] >= _BACKLOG_STEP_S:
            self._backlogs.append((now_s, workload))
        begun_s, first = self._backlogs[0]
        middle = self._backlogs[len(self._backlogs) // 2][1]
        if now_s - begun_s >= _BACKLOG_S and not _has_shrunk(first, workload) and not _has_shrunk(middle, workload):
            yield codes.DELETION_BACKLOG(
                f"about {rounded_size(size)} of deleted data is overdue for deletion, and the backlog has not shrunk "
                "for an hour"
            )

    def _unexplained(self, report: SpaceReport, workload: Workload, own: int, now_s: float) -> Iterator[Condition]:
        large = {
            name: size
            for name, size in report.unexplained_blocks.items()
            if size >= max(_BYTES_MIN, report.device_bytes[name] * _UNEXPLAINED_PERCENT_MIN // 100)
        }
        fragments = report.summary.unexplained_bytes - sum(report.unexplained_blocks.values())
        doubtful = sum(part.bytes for part in report.pending if part.estimated) + workload.uploads * _UPLOAD_BYTES_MAX
        if not workload.is_rebalancing and fragments - doubtful >= max(
            _BYTES_MIN, own * _UNEXPLAINED_PERCENT_MIN // 100
        ):
            large[""] = fragments
        self._unexplained_s = {name: self._unexplained_s.get(name, now_s) for name in large}
        for name, size in large.items():
            if now_s - self._unexplained_s[name] >= _UNEXPLAINED_S:
                yield _unexplained_blocks(name, size) if name else _unknown_fragments(size)


def _has_shrunk(before: Workload, now: Workload) -> bool:
    """The release of one large object queues many blobs, so a clear decline of the objects alone is progress too."""
    return (
        now.unreleased_objects + now.due_blobs < before.unreleased_objects + before.due_blobs
        or now.unreleased_objects + 1_000 < before.unreleased_objects
    )


def _device_backlogs(report: SpaceReport, now_ms: int) -> Iterator[Condition]:
    for part in report.pending:
        least = max(_BYTES_MIN, report.device_bytes.get(part.holder, 0) * _PENDING_PERCENT_MIN // 100)
        if part.reason == DEVICE and part.bytes >= least and _age_s(part, now_ms) >= _BACKLOG_S:
            state = "slow" if part.counted else "unreachable"
            yield codes.DELETION_BACKLOG(
                f"{rounded_size(part.bytes)} of deleted data has waited for the {state} device {part.holder} since "
                f"{iso_time(part.since_ms)}",
                subject=part.holder,
                remedy="check that device and its host; if it has failed, replace or remove it",
            )


def _old_holds(report: SpaceReport, workload: Workload, least: int, now_ms: int) -> Iterator[Condition]:
    """One condition for each kind of holder, which names the oldest."""
    for reason, (holder, remedy) in _HOLDERS.items():
        old = [
            part
            for part in report.pending
            if part.reason == reason
            and _age_s(part, now_ms) >= max(_HOLD_S[reason], 2 * workload.backup_intervals_s.get(part.holder, 0))
        ]
        if (size := sum(part.bytes for part in old)) >= least:
            oldest = min(old, key=lambda part: part.since_ms)
            named = f"{holder} ({inert(oldest.holder)})" if oldest.holder else holder
            yield codes.OLD_HOLD(
                f"{named} has held {rounded_size(size)} of deleted data since {iso_time(oldest.since_ms)}",
                subject=reason,
                remedy=remedy,
            )


def _age_s(part: PendingSpace, now_ms: int) -> float:
    return (now_ms - part.since_ms) / 1000 if part.since_ms else 0


def _unexplained_blocks(device: str, size: int) -> Condition:
    return codes.SPACE_UNEXPLAINED(
        f"the segment files of device {device} occupy {rounded_size(size)} more than their contents need",
        subject=device,
        remedy="move any foreign files out of its `segments` directory, and check the file system; see "
        "docs/reference/garbage-collection.md",
    )


def _unknown_fragments(size: int) -> Condition:
    return codes.SPACE_UNEXPLAINED(
        f"the devices store about {rounded_size(size)} that the database does not list",
        remedy="run `zapfs admin gc run` to look for orphaned blobs, and `zapfs fsck` if the space stays unexplained",
    )
