"""Builds disk repair, disk monitoring and the admin API for disks in the manager process of `zapfs server`."""

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial
from importlib.metadata import version
from time import monotonic
from typing import Any, NamedTuple

import gevent

from app.adapters.standby.files import ROOT
from app.adapters.storage.only_device import OnlyDevice
from app.api.admin import buckets
from app.api.admin.cluster import cluster_endpoints
from app.api.admin.disks import ChangedDisks, disk_endpoints
from app.config.settings import Settings
from app.core import limits
from app.core.cluster import ClusterState
from app.core.cluster.state import FORMATS
from app.core.errors import StoreError, result_or_error
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.health.verdict import DEVICES, Verdict
from app.core.placement.cluster_map import (
    SCRUB,
    HealingProgress,
    NodeHealth,
    NodeRelease,
    NodeReport,
    Placement,
)
from app.core.placement.database_report import ShardReport
from app.core.placement.local_disks import NODE_ID
from app.core.placement.savings import Savings, status_field
from app.core.space.report import SpaceReport
from app.operations.clock import CLOCK_AND_IDS, now_ms
from app.operations.node import server_places
from app.operations.node.data_dir import DataDir
from app.operations.storage import local_devices, stores
from app.operations.storage.database_status import metadata_copies
from app.operations.storage.degraded_writes import DegradedWrites
from app.operations.storage.local_devices import index_conditions
from app.operations.storage.server_disks import ServerDisks
from app.ports.metadata import MetadataStore
from app.ports.storage import DEVICE_DOWN, DEVICE_UP, ChunkStore
from app.runtime import disk_space
from app.runtime.tasks import Throttle
from app.runtime.telemetry.metrics import Readings
from app.runtime.telemetry.tolerated import warn_on_error
from app.services.background.former_disk_move import FormerDiskEmptier
from app.services.background.quarantine import is_garbage
from app.services.background.rewriting import ChunkRewriter
from app.services.census.suspects import Suspect, queue_suspects
from app.services.cluster import census_exchange
from app.services.cluster.admin import ClusterStatus, safety_gauges
from app.services.cluster.availability import (
    Availability,
    device_details,
)
from app.services.cluster.census_exchange import DeviceEvidence
from app.services.cluster.changes import ClusterChanges
from app.services.cluster.conditions import space_conditions
from app.services.cluster.disk_status import (
    DiskStatus,
    server_status,
    single_disk_conditions,
    single_disk_summary,
    single_drive,
)
from app.services.cluster.disks import DiskChanges, DiskWatch
from app.services.cluster.metadata_status import metadata_of_server
from app.services.cluster.rehearsal import Rehearsal
from app.services.context import CommandSubmitter
from app.services.healing.redundancy import BucketRedundancyChecker, ClusterDeps, ClusterView
from app.services.healing.scrub import Scrubber, ScrubSettings
from app.services.healing.scrub_targets import SingleDevice
from app.services.placement.former_disk import GrownChunkStore
from app.services.storage.storage_classes import BucketProfiles, ProfileSelector
from roles.node.components import Component
from roles.node.process import WorkerProcess
from roles.storage import conversion, redundancy_file
from roles.storage.census import NodeCensus
from roles.storage.node_devices import CLOCKS, NodeDevices, ProgressFile, run_without_pause, scrub_time, work_gauges
from roles.storage.server_storage import ServerStorage

_WATCH_SECONDS = 1.0
_REMOVAL_SECONDS = 5.0
_SETTLE_SECONDS = 2 * limits.DEVICE_CHECK_SECONDS + limits.CLUSTER_POLL_SECONDS
_EMPTY_SECONDS = 10.0
_RESERVE_SECONDS = 5.0


class StatusSources(NamedTuple):
    """The parts of `zapfs admin status` that do not come from the disks."""

    verdict: Callable[[], Verdict]
    savings: Callable[[], Savings | None]
    space: Callable[[], SpaceReport | None]
    census: NodeCensus
    shards: Callable[[], Sequence[ShardReport]]

    def added_to(self, summary: Callable[[], Mapping[str, Any]]) -> Callable[[], Mapping[str, Any]]:
        """Extend a summary of the disks to the whole status."""

        def status() -> Mapping[str, Any]:
            measuring = gevent.spawn(self.space)  # both wait for a store that hangs
            savings = status_field(self.savings())
            report = measuring.get()
            space = None if report is None else asdict(report.summary)
            found = server_status(self.verdict(), {"savings": savings, "space": space, **summary()})
            if shards := self.shards():
                found["metadata"] = {**found["metadata"], "shards": list(map(asdict, shards))}
            return found

        return status


def start(
    running: WorkerProcess,
    commands: CommandSubmitter,
    store: MetadataStore,
    storage: ServerStorage,
    sources: StatusSources,
) -> tuple[Component, Callable[[], Availability]]:
    """Start the work on the disks. Also returns the source of their details for MinIO's APIs."""
    running.run_every("log reserve", _RESERVE_SECONDS, partial(_reserve_log, running.config.settings)).run_now()
    if storage.disks is None:
        assert storage.only is not None
        return _only_disk(running, store, storage.only, sources)
    cluster, disks, compression = commands.cluster, storage.disks, running.config.settings.compression

    def placement() -> Placement:
        return cluster.state().placement

    degraded = DegradedWrites(store, monotonic)
    own = _OwnNode(
        NodeDevices(running, NODE_ID, disks.opened, placement), disks.is_up, sources.census, degraded, cluster.state
    )
    running.run_every("report", limits.HEARTBEAT_SECONDS, own.refresh).run_now()
    _start_healing(running, commands, store, disks, own)
    sources.census.start(lambda: census_exchange.evidence_of(placement(), own.reported()))
    disks.after_change = server_places.copied_files(running.config.settings, ROOT)
    disks.is_serving = True
    copies = partial(metadata_copies, running.config.settings)
    changes = DiskChanges(commands, disks, partial(_wait_for_workers, own), copies, compression, own.health)
    _watch(running, commands, disks, changes.finish_removals, own)
    status = ClusterStatus(cluster, own, now_ms, history=redundancy_file.open_history(running), copies=copies)
    status.is_converting = _empty_former_disk(running, placement, store, storage.chunks)
    status.verdict = sources.verdict
    status.disk_paths = disks.known
    shown = DiskStatus(status, disks)
    running.run_every("redundancy", limits.HEARTBEAT_SECONDS, status.observe)
    _record_degraded_writes(running, degraded, lambda: degraded.observe(placement(), disks.is_up, status.is_healed))
    conversion.start(running, commands, store, storage.chunks, partial(_view, own, placement))
    rehearsal = Rehearsal(commands, own, wide=False, compression=compression)
    rehearse = partial(rehearsal.disks, disks, copies=copies)
    endpoints = [
        *disk_endpoints(sources.added_to(shown.summary), ChangedDisks(changes, rehearse, disks.candidates)),
        *cluster_endpoints(status, ClusterChanges(commands, own, wide=False, compression=compression), rehearsal),
        *buckets.bucket_profile_endpoints(BucketProfiles(store, placement)),
        *buckets.redundancy_endpoints(BucketRedundancyChecker(store, disks.device, partial(_view, own, placement))),
    ]
    gauges = partial(_gauges, own, status, shown)
    component = Component(DEVICES, endpoints, gauges, lambda: [*shown.conditions(), *own.conditions()])
    return component, lambda: device_details(placement(), own.health())


def _start_healing(
    running: WorkerProcess, commands: CommandSubmitter, store: MetadataStore, disks: ServerDisks, own: "_OwnNode"
) -> None:
    cluster = commands.cluster
    own.devices.start_healing(
        ClusterDeps(
            placement=lambda: cluster.state().placement,
            own=own.devices.numbers,
            health=own.reported,
            is_placement_confirmed=lambda: True,
            submit=cluster.submit,
            repair_queue=local_devices.repair_queue(running.config.settings),
        ),
        disks.device,
        partial(is_garbage, store),
    )


def _record_degraded_writes(running: WorkerProcess, degraded: DegradedWrites, observe: Callable[[], None]) -> None:
    def step() -> None:
        observe()
        degraded.save()

    running.run_every("degraded writes", _WATCH_SECONDS, step).run_now()


def _gauges(own: "_OwnNode", status: ClusterStatus, shown: DiskStatus) -> Readings:
    text = "1 while every change of the database is durable on a second disk too."
    of_copy = {"zapfs_database_copied": (text, float(status.metadata().losses_survived > 0))}
    return {**own.devices.gauges(), **status.gauges(), **shown.gauges(), **of_copy}


def _reserve_log(settings: Settings) -> None:
    """Keep space allocated behind the end of SQLite's log. A deletion is a write too, and must work after another
    program has filled the file system. SQLite holds no locks on this file, so closing it here releases none."""
    with (
        warn_on_error("no space reserved for the database log", OSError),
        suppress(FileNotFoundError),
        open(f"{DataDir(settings.data_dir).database}-wal", "r+b") as log,
    ):
        if disk_space.free_bytes(log.fileno()) >= 2 * limits.WAL_RESERVE_BYTES:
            disk_space.reserve(log.fileno(), os.fstat(log.fileno()).st_size, limits.WAL_RESERVE_BYTES)


def _view(own: "_OwnNode", placement: Callable[[], Placement]) -> ClusterView:
    return ClusterView(placement(), own.devices.numbers(), own.health())


def _wait_for_workers(own: "_OwnNode") -> None:
    """Until every worker has opened a disk that is new. An earlier report may have that disk as down."""
    gevent.sleep(_SETTLE_SECONDS)
    own.refresh()


class _OwnNode:
    """app.ports.cluster.HeartbeatClient for the only node there is, which needs no heartbeats."""

    def __init__(
        self,
        devices: NodeDevices,
        is_up: Callable[[int], bool],
        census: NodeCensus,
        degraded: DegradedWrites,
        state: Callable[[], ClusterState],
    ) -> None:
        self._state = state
        self._reported_s = monotonic()
        self._degraded = degraded
        self.devices = devices
        self._is_up = is_up
        self._census = census
        self._health = NodeHealth(NODE_ID, True, now_ms(), None, NodeRelease(version("zapfs"), FORMATS))

    def refresh(self) -> None:
        """Take a new report. Called as often as a node of a cluster sends one."""
        self._health = replace(self._health, report=self.devices.report(""), seen_ms=now_ms())
        self._reported_s = monotonic()

    def conditions(self) -> Iterator[Condition]:
        """Those of the devices, and whether their report is out of date."""
        yield from self.devices.conditions()
        if (age_s := monotonic() - self._reported_s) > limits.CENSUS_AGE_SECONDS_MAX:
            yield codes.CHECK_FAILED(f"the last report of the disks is {age_s:.0f} s old", subject=DEVICES)

    def health(self) -> Mapping[str, NodeHealth]:
        """See HeartbeatClient."""
        own = self.reported()[NODE_ID]
        own = replace(own, report=own.report and replace(own.report, census=self._census.report()))
        return census_exchange.without_settled_losses(self._state(), {NODE_ID: own})

    def reported(self) -> Mapping[str, NodeHealth]:
        """The health without the census. A disk that has failed since the last report is down at once."""
        own = replace(self._health, degraded_writes=self._degraded.holders)
        if own.report is None:
            return {NODE_ID: own}
        devices = tuple(
            replace(one, status=DEVICE_DOWN) if one.status == DEVICE_UP and not self._is_up(one.number) else one
            for one in own.report.devices
        )
        return {NODE_ID: replace(own, report=replace(own.report, devices=devices))}

    def send_heartbeat(self, report: NodeReport) -> None:
        """See HeartbeatClient. No caller waits for one."""


def _watch(
    running: WorkerProcess,
    commands: CommandSubmitter,
    disks: ServerDisks,
    finish_removals: Callable[[NodeReport], list[str]],
    own: _OwnNode,
) -> None:
    watch = DiskWatch(commands, disks, monotonic, running.config.settings.node_out_after_s, own.health)

    def log(lines: list[str]) -> None:
        for line in lines:
            running.log.write("warning", "disks changed", reason=line)

    running.run_every("disk moves", _WATCH_SECONDS, disks.record_moves)
    running.run_every("disk watch", _WATCH_SECONDS, lambda: log(watch.step()))
    running.run_every("disk removals", _REMOVAL_SECONDS, lambda: log(finish_removals(own.devices.report(""))))


def _empty_former_disk(
    running: WorkerProcess, placement: Callable[[], Placement], store: MetadataStore, chunks: ChunkStore
) -> Callable[[], bool]:
    """Move the chunks from before there were disks, at the rate of repair. Returns whether some may be left."""
    if not isinstance(chunks, GrownChunkStore):
        return bool
    settings, profiles = running.config.settings, ProfileSelector(placement)
    grace_ms = settings.gc_grace_s * 1000
    rewriter = ChunkRewriter(store, chunks, profiles, running.offload, CLOCK_AND_IDS, grace_ms)
    throttle = Throttle(lambda: settings.heal_bytes_per_s or conversion.REWRITE_BYTES_PER_S, monotonic, gevent.sleep)
    emptier = FormerDiskEmptier(store, chunks.former, stores.server_device_id(settings), rewriter, placement, throttle)
    running.run_every_until_idle("former disk", _EMPTY_SECONDS, emptier.step).run_now()
    return lambda: not emptier.is_done


def _start_scrub(running: WorkerProcess, device: SingleDevice) -> Scrubber:
    settings, is_scrub_time = running.config.settings, scrub_time(running.config.settings)
    scrubber = Scrubber(
        lambda: {"device-0": device},
        ProgressFile(settings.data_dir / "scrub"),
        CLOCKS,
        lambda: ScrubSettings(settings.scrub_days, settings.heal_bytes_per_s, may_run=is_scrub_time()),
    )
    run_without_pause(running, SCRUB, lambda: limits.HEAL_PAGES_MAX if scrubber.step() else 0)
    return scrubber


def _evidence_of_disk(device: OnlyDevice) -> DeviceEvidence:
    stats = result_or_error(device.stats)
    return (
        DeviceEvidence(False, None)
        if isinstance(stats, StoreError)
        else DeviceEvidence(True, (stats.blobs, stats.bytes_live))
    )


def _only_disk(
    running: WorkerProcess, store: MetadataStore, device: OnlyDevice, sources: StatusSources
) -> tuple[Component, Callable[[], Availability]]:
    settings = running.config.settings
    reserve_bytes = settings.disk_reserve_bytes
    scrubber = _start_scrub(running, SingleDevice(device, lambda chunk_id: queue_suspects(store, [Suspect(chunk_id)])))
    sources.census.start(partial(_evidence_of_disk, device))

    def summary() -> Mapping[str, Any]:
        path = settings.data_dir.absolute()
        space = os.statvfs(path)
        sizes = {"bytes_total": space.f_blocks * space.f_frsize, "bytes_free": space.f_bavail * space.f_frsize}
        row = {"path": str(path), "why": device.problem, **sizes}
        return single_disk_summary(row, metadata_of_server(metadata_copies(settings)), sources.census.report())

    def gauges() -> Readings:
        report = summary()
        scrub = work_gauges(HealingProgress(SCRUB, scrubber.counters.done, scrubber.waiting()))
        return {**safety_gauges(report["redundancy"], report["metadata"]), **scrub}

    def conditions() -> Iterator[Condition]:
        yield from single_disk_conditions(summary(), metadata_of_server(metadata_copies(settings)), reserve_bytes)
        yield from scrubber.conditions("")
        yield from index_conditions(settings)
        if scrubber.damaged():
            yield codes.CHECK_FAILED("the scrub found damage that could not be recorded yet", subject="scrub")
        if not isinstance(stats := result_or_error(device.stats), StoreError):
            name = str(settings.data_dir.absolute())
            yield from space_conditions(name, stats.bytes_allocated + stats.bytes_free, stats.bytes_free)

    component = Component(DEVICES, disk_endpoints(sources.added_to(summary), None), gauges, conditions)
    return component, lambda: Availability(drives=(single_drive(summary(), reserve_bytes),))
