"""Starts the census in the agent of a server or gateway."""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from time import monotonic
from typing import Final, NamedTuple

import gevent
from gevent.event import Event

from app.api.admin.losses import loss_endpoints
from app.core import limits
from app.core.health.census_report import CensusReport
from app.core.health.conditions import Condition
from app.operations.clock import CLOCK_AND_IDS, now_ms
from app.operations.storage import last_check
from app.ports.cluster import Cluster
from app.ports.metadata import MetadataStore
from app.ports.storage import ChunkStore
from app.runtime.telemetry.metrics import Readings
from app.services.census.admin import Losses
from app.services.census.chunk_probe import ChunkProbe
from app.services.census.object_probe import ObjectProbe
from app.services.census.recorder import LossRecorder
from app.services.census.register import LossRegister
from app.services.census.suspects import queue_findings
from app.services.census.worker import Census, CensusDeps
from app.services.cluster.census_exchange import DeviceEvidence, as_of
from app.services.healing.scrub import DAY_MS
from app.services.storage.encryption import ObjectEncryption
from app.services.storage.reader import ObjectReader
from roles.node.components import Component
from roles.node.process import WorkerProcess
from roles.storage.node_devices import scrub_time

_REST_FACTOR: Final = 3  # a scheduled pass works for a quarter of the time, and an urgent one for half of it
_NO_EVIDENCE: Final = "the devices are not checked while the managers have no leader; `zapfs fsck` reads every object"


class CensusStores(NamedTuple):
    """The stores that the census compares."""

    store: MetadataStore
    chunks: ChunkStore
    cluster: Cluster
    sealing: ObjectEncryption


class NodeCensus:
    """Its reports are unconfirmed until `start` has provided the evidence of the devices."""

    def __init__(self, running: WorkerProcess, deps: CensusStores, is_responsible: Callable[[], bool]) -> None:
        settings, store, state = running.config.settings, deps.store, deps.cluster.state
        self._running = running
        self._deps = deps
        self._has_result = Event()
        register = LossRegister(store)
        objects = ObjectProbe(register, ObjectReader(store, deps.chunks, CLOCK_AND_IDS), deps.sealing, state)
        self._census = Census(
            LossRecorder(store, register, ChunkProbe(deps.chunks), objects, now_ms, self._warn),
            CensusDeps(state, is_responsible, scrub_time(settings), monotonic, settings.scrub_days * DAY_MS // 2),
        )

    def start(self, devices: Callable[[], DeviceEvidence]) -> None:
        """Start the periodic task."""
        data_dir = self._running.config.settings.data_dir

        def step() -> None:
            began_s = monotonic()
            try:
                if last_check.hand_over(data_dir, partial(queue_findings, self._deps.store)):
                    self._census.read_again()
                has_more = self._census.step(devices())
            finally:
                self._has_result.set()
            if has_more:
                rest_s = (monotonic() - began_s) * (1 if self._census.is_urgent else _REST_FACTOR)
                gevent.sleep(min(rest_s, limits.CENSUS_SECONDS))
                periodic.run_now()

        periodic = self._running.run_every("census", limits.HEARTBEAT_SECONDS, step)
        periodic.run_now()

    def report(self) -> CensusReport:
        """The current result; never blocks."""
        return as_of(self._deps.cluster.state(), self._census.report())

    def components(self, has_evidence: Callable[[], bool] = lambda: True) -> list[Component]:
        """The census, and the findings of `zapfs fsck` that it cannot verify. `has_evidence()`: whether the reports of
        the devices arrive."""
        data_dir = self._running.config.settings.data_dir

        def acknowledged(is_everything: bool) -> None:
            if is_everything:
                last_check.acknowledge(data_dir)
            self._census.recount()

        def report() -> CensusReport:
            return self.report() if has_evidence() else replace(self.report(), unconfirmed=_NO_EVIDENCE)

        endpoints = loss_endpoints(Losses(self._deps.store), report, acknowledged)
        return [
            Component("objects", endpoints, self._gauges, self._conditions),
            Component("fsck", conditions=partial(last_check.conditions, data_dir)),
        ]

    def _conditions(self) -> list[Condition]:
        self._has_result.wait(limits.PROBE_SECONDS_MAX / 2)
        return list(self.report().conditions())

    def _gauges(self) -> Readings:
        report = self.report()
        return {
            "zapfs_objects_unreadable": ("Unreadable object versions that are not acknowledged.", report.unreadable),
            "zapfs_census_timestamp_seconds": (
                "End of the last check that all objects have their data and keys; 0 without one.",
                report.checked_ms / 1000,
            ),
        }

    def _warn(self, count: int, cause: str) -> None:
        self._running.log.write("warning", "objects unreadable", count=count, reason=cause)
