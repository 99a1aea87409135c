"""Collects the measurements of the database and the devices into one report of the used space."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final, NamedTuple

import gevent

from app.core import limits
from app.core.errors import StoreError
from app.core.s3.incomplete_uploads import UploadSpace
from app.core.space.alarms import SpaceAlarms, Workload
from app.core.space.measurements import (
    BACKLOG,
    DEVICE,
    GRACE_PERIOD,
    OLDER_GATEWAY,
    PAUSED,
    QUARANTINE,
    DeviceBlocks,
    LiveData,
    MetadataSpace,
    PendingSpace,
)
from app.core.space.report import SpaceReport, account
from app.ports.metadata import MetadataStore
from app.services.background.device_queues import DeviceBacklog, device_backlogs
from app.services.background.holds import held_data, read_holds
from app.services.background.pauses import read_pause
from app.services.background.quarantine import read_summary
from app.services.background.savings import SavingsMeter
from app.services.space.queues import QueueMeter

_STATUS_REST_FACTOR: Final = 5
_REST_SECONDS_MAX: Final = 300
_TIMED_OUT_SECONDS: Final = 0.2


class SpaceSources(NamedTuple):
    """What the database cannot report. The functions may raise StoreError."""

    devices: Callable[[], Mapping[str, DeviceBlocks | None]]  # by name; None if unreachable
    device_name: Callable[[int], str]
    metadata: Callable[[], Sequence[MetadataSpace]]
    is_rebalancing: Callable[[], bool]
    grace_ms: int
    now_ms: Callable[[], int]
    monotonic: Callable[[], float]
    uploads: Callable[[], UploadSpace] = UploadSpace


class SpaceMeter:
    """Reads counters and bounded samples, and writes nothing. `last`: None until the chunk totals are complete."""

    def __init__(self, store: MetadataStore, savings: SavingsMeter, queues: QueueMeter, sources: SpaceSources) -> None:
        self._store = store
        self._savings = savings
        self._queues = queues
        self._sources = sources
        self._measuring: Any = None
        self._postponed = (0, 0)  # held bytes, and blobs that wait for a device, as last measured
        self._took_s = 0.0
        self._ended_s = 0.0
        self._backlog_since_ms = 0  # when this process first saw the present backlog
        self.alarms = SpaceAlarms()
        self.last: SpaceReport | None = None
        self.uploads = UploadSpace()  # a part of the live data
        self.measured_ms = 0

    def run(self) -> None:
        """Measure, unless the last measurement ended less than COUNT_REST_FACTOR times its duration ago. Raises
        StoreError."""
        if self._has_rested(limits.COUNT_REST_FACTOR):
            self._measure()

    def current(self) -> SpaceReport | None:
        """A new report, unless that is expensive and the last one is recent. The status must be available while a store
        hangs or fails, so callers share one measurement, limit their wait, and then get the last report."""
        if not self._measuring and (self._took_s < limits.PROBE_SECONDS_MAX or self._has_rested(_STATUS_REST_FACTOR)):
            self._measuring = gevent.spawn(self._measure_quietly)
        if self._measuring:  # a greenlet is true until it has ended
            self._measuring.join(limits.PROBE_SECONDS_MAX)
        return self.last

    def _has_rested(self, factor: int) -> bool:
        return self._sources.monotonic() - self._ended_s >= min(factor * self._took_s, _REST_SECONDS_MAX)

    def _measure_quietly(self) -> None:
        with suppress(StoreError):  # `run` reports it
            self._measure()

    def _measure(self) -> None:
        sources = self._sources
        begun_s = sources.monotonic()
        self._savings.current()
        if self._savings.live is None:
            return
        now_ms = sources.now_ms()
        rows = self._queues.rows()
        # In the order in which data moves, so that nothing is missed. `account` corrects what is counted twice.
        live, unreleased = self._live_and_unreleased(rows.outbox)
        due, waiting = self._queues.blobs(now_ms, *self._postponed)
        held = self._held()
        backlogs = device_backlogs(self._store)
        devices = sources.devices()
        self._postponed = sum(part.bytes for part in held), max((backlog.blobs for backlog in backlogs), default=0)
        is_estimate = due.estimated or unreleased > 0
        backlog = PendingSpace(BACKLOG, due.stored_bytes + unreleased, due.first_ms, estimated=is_estimate)
        released_ms = min(now_ms, waiting.first_ms - sources.grace_ms)
        pending = [
            PendingSpace(GRACE_PERIOD, waiting.stored_bytes, released_ms, estimated=waiting.estimated),
            self._with_cause(backlog, held, now_ms),
            *(self._waiting_for(backlog, devices) for backlog in backlogs),
            *held,
            *self._quarantined(),
        ]
        self.uploads = sources.uploads()
        self.last = account(devices, live, pending, sources.metadata())
        self.measured_ms = now_ms
        workload = Workload(rows.outbox, due.blobs, rows.intents, sources.is_rebalancing(), self._backup_intervals())
        self.alarms.observe(self.last, workload, now_ms, begun_s)
        self._ended_s = sources.monotonic()
        self._took_s = self._ended_s - begun_s
        if self.last.unreachable:  # the wait for a device that hangs is no cost to rest from
            self._took_s = min(self._took_s, _TIMED_OUT_SECONDS)

    def _live_and_unreleased(self, objects: int) -> tuple[LiveData, int]:
        """The chunk totals include deleted objects until garbage collection releases them."""
        sample = self._savings.live
        assert sample is not None
        total = self._store.chunk_totals().chunk_bytes
        unreleased = min(total, self._queues.unreleased_bytes(objects))
        live = sample.scaled_to(total - unreleased)
        return live._replace(estimated=live.estimated or unreleased > 0), sample.scaled_to(unreleased).stored_bytes

    def _with_cause(self, backlog: PendingSpace, held: Sequence[PendingSpace], now_ms: int) -> PendingSpace:
        """A pause stops the whole queue, and an older gateway everything that was deleted after its read began.
        Unreleased objects, and blobs that a hold has let go, record no time."""
        self._backlog_since_ms = (self._backlog_since_ms or now_ms) if backlog.bytes else 0
        if (pause := read_pause(self._store)) is not None:
            return replace(backlog, reason=PAUSED, since_ms=pause.since_ms, holder=pause.reason)
        released_ms = backlog.since_ms - self._sources.grace_ms + limits.READ_TRACKER_LAG_MS
        for hold in held:
            if hold.reason == OLDER_GATEWAY and hold.since_ms <= released_ms:
                return replace(hold, bytes=backlog.bytes, estimated=backlog.estimated)
        return replace(backlog, since_ms=backlog.since_ms or self._backlog_since_ms)

    def _waiting_for(self, backlog: DeviceBacklog, devices: Mapping[str, DeviceBlocks | None]) -> PendingSpace:
        name = self._sources.device_name(backlog.device)
        is_reachable = devices.get(name) is not None
        return PendingSpace(DEVICE, backlog.stored_bytes, backlog.since_ms, name, estimated=True, counted=is_reachable)

    def _held(self) -> list[PendingSpace]:
        return [
            PendingSpace(hold.reason.value, hold.stored_bytes, hold.since_ms, hold.description)
            for hold in held_data(self._store).holds
        ]

    def _quarantined(self) -> Iterator[PendingSpace]:
        if stored_bytes := read_summary(self._store).stored_bytes:
            yield PendingSpace(QUARANTINE, stored_bytes, self._store.quarantine_oldest_ms())

    def _backup_intervals(self) -> dict[str, float]:
        """Slow backups are scheduled three durations apart."""
        return {hold.destination: max(hold.interval_s, 3 * hold.duration_ms / 1000) for hold in read_holds(self._store)}
