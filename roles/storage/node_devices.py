"""Builds healing, maintenance and status reporting for the devices of one node."""

from collections.abc import Callable, Mapping
from pathlib import Path
from random import getrandbits
from time import localtime, monotonic
from typing import Final

import gevent

from app.adapters.storage import codecs, system_calls
from app.adapters.storage.device import IsolatedDevice
from app.config.settings import Settings
from app.core import limits
from app.core.daily_window import parse_window
from app.core.errors import StoreError
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.placement.cluster_map import DRAINING, DeviceReport, HealingProgress, NodeReport, Placement
from app.core.placement.shared_disks import with_disks
from app.operations.clock import CLOCK_AND_IDS, now_ms
from app.operations.storage.local_devices import index_conditions
from app.ports.storage import DEVICE_FAILING, DEVICE_UP, BlobName, DeviceStore
from app.runtime import physical_disks
from app.runtime.durable_files import write_shared
from app.runtime.telemetry import metrics
from app.services.healing.redundancy import ClusterDeps, DataDeps, TimeDeps
from app.services.healing.scheduler import HealingDefaults, HealingScheduler
from roles.node.process import WorkerProcess

_TURN_SECONDS: Final = {"suspects": 1.0, "compare": 2.0, "repair": 2.0, "strays": 2.0, "scrub": 5.0}
_UPKEEP_SECONDS: Final = 10.0
_YIELD_SECONDS: Final = 0.005  # while no device is open or reachable, every call fails at once, and a turn never waits
CLOCKS: Final = TimeDeps(CLOCK_AND_IDS, monotonic, gevent.sleep)


class NodeDevices:
    """Maintains and reports the devices of one node.

    `opened`: the devices of this node by device id; it may grow and shrink.
    """

    def __init__(
        self,
        running: WorkerProcess,
        node_id: str,
        opened: Mapping[str, IsolatedDevice],
        placement: Callable[[], Placement],
    ) -> None:
        self._running = running
        self._node_id = node_id
        self._opened = opened
        self._start_id = getrandbits(63)
        self._placement = placement
        self._healing: HealingScheduler | None = None

    def start_healing(
        self,
        cluster: ClusterDeps,
        device: Callable[[int], DeviceStore],
        is_garbage: Callable[[BlobName], bool] | None = None,
    ) -> None:
        """Start healing and maintenance. For `device` and `is_garbage`, see DataDeps."""
        running, settings = self._running, self._running.config.settings
        scrub, damaged, moved = (ProgressFile(settings.data_dir / name) for name in ("scrub", "damaged", "moved"))
        healing = self._healing = HealingScheduler(
            cluster,
            DataDeps(device, codecs.codec_for, running.offload, scrub, damaged, moved, is_garbage),
            CLOCKS,
            HealingDefaults(settings.heal_bytes_per_s, settings.scrub_days, scrub_time(settings)),
        )
        running.run_every("suspects", _TURN_SECONDS["suspects"], healing.repair_queue_turn)
        for name, turn in (
            ("scrub", healing.scrub_turn),
            ("compare", healing.compare_turn),
            ("repair", healing.repair_turn),
            ("strays", healing.rebalance_turn),
        ):
            run_without_pause(running, name, turn)
        running.run_every("upkeep", _UPKEEP_SECONDS, self._maintain)

    def numbers(self) -> frozenset[int]:
        """The numbers of the devices in the layout."""
        known = self._numbers_by_id()
        return frozenset(known[device_id] for device_id in self._opened if device_id in known)

    def reopened(self) -> Mapping[int, int]:
        """See ClusterView."""
        return {} if self._healing is None else self._healing.reopened()

    def is_any_up(self) -> bool:
        return any(map(is_up, self._opened.values()))

    def report(self, address: str) -> NodeReport:
        """The state of the devices, of all that they hold, and of healing."""
        known = self._numbers_by_id()
        devices = [self._device_report(known[i], one) for i, one in list(self._opened.items()) if i in known]
        backings = {known[i]: one.backing for i, one in list(self._opened.items()) if i in known and one.backing}
        healing = self._healing
        return NodeReport(
            self._node_id,
            "file",
            now_ms(),
            self._placement().current.epoch,
            address,
            tuple(with_disks(devices, backings, self._placement())),
            {} if healing is None else healing.ledger(),
            () if healing is None else healing.work(),
            damaged=() if healing is None else healing.irreparable(),
        )

    def conditions(self, node: str = "") -> list[Condition]:
        """The conditions of the indexes, of shared disks and of healing. `node`: the name of a file host."""
        healing = [] if self._healing is None else self._healing.conditions(node)
        backings = {one.root: one.backing for one in list(self._opened.values()) if one.backing}
        lines = "; ".join(physical_disks.sharing_warnings(backings, node))[: limits.CONDITION_CHARS_MAX]
        shared = codes.SINGLE_POINT_OF_FAILURE.each([lines], f"{node} devices".strip())
        return [*index_conditions(self._running.config.settings, node), *shared, *healing]

    def gauges(self) -> metrics.Readings:
        """All devices together, and each by its path."""
        report, known = self.report(""), self._numbers_by_id()
        paths = {known[device_id]: str(one.root) for device_id, one in self._opened.items() if device_id in known}
        return {**device_gauges(report), **_gauges_by_path({paths[one.number]: one for one in report.devices})}

    def _numbers_by_id(self) -> dict[str, int]:
        return {one.device_id: n for n, one in self._placement().devices.items() if one.node_id == self._node_id}

    def _device_report(self, number: int, device: IsolatedDevice) -> DeviceReport:
        health = device.health()
        status, healing = health.status, self._healing
        if status == DEVICE_UP and healing is not None and healing.is_failing(number):
            status = DEVICE_FAILING
        errors = health.errors + (0 if healing is None else healing.device_errors(number))
        if health.recovering:
            return DeviceReport(number, status, 0, 0, 0, errors, health.why[: limits.NODE_NAME_CHARS_MAX])
        try:
            stats = device.stats()
        except StoreError:
            return DeviceReport(number, status, 0, 0, 0, errors)
        if not stats.blobs and self._placement().devices[number].state == DRAINING:
            status = health.status  # earlier damage must not keep an empty disk from being removed
        size, start_id = stats.bytes_allocated + stats.bytes_free, self._start_id + device.times_opened
        return DeviceReport(number, status, size, stats.bytes_free, stats.blobs, errors, start_id=start_id)

    def _maintain(self) -> None:
        """Maintain all devices at the same time: one that hangs does not delay the others."""
        gevent.joinall([gevent.spawn(device.maintain) for device in self._opened.values() if is_up(device)])


def scrub_time(settings: Settings) -> Callable[[], bool]:
    """A test of whether the local time is within `scrub_window`."""
    window = parse_window(settings.scrub_window)
    return lambda: window.includes(*localtime()[3:5])


def run_without_pause(running: WorkerProcess, name: str, turn: Callable[[], int]) -> None:
    """Start a task whose next turn begins at once after one that had more pages than it may handle. Unlike with
    `run_every_until_idle`, each turn counts as finished: a rebuild of many hours is not a task that hangs."""

    def step() -> None:
        if turn() == limits.HEAL_PAGES_MAX:
            gevent.sleep(_YIELD_SECONDS)
            periodic.run_now()

    periodic = running.run_every(name, _TURN_SECONDS[name], step)


def device_gauges(report: NodeReport) -> Mapping[str, tuple[str, float]]:
    """Metrics of a node's devices: name -> (help, value)."""
    errors = ("Device errors since start-up.", float(sum(one.errors for one in report.devices)))
    found = {
        "zapfs_devices_up": ("Devices that are up.", float(sum(one.status == DEVICE_UP for one in report.devices))),
        "zapfs_device_errors": errors,  # a gauge: a new scrub pass forgives errors
        "zapfs_device_free_bytes": (
            "Bytes that can still be stored on the devices.",
            float(sum(d.bytes_free for d in report.devices)),
        ),
    }
    for one in report.work:
        found |= work_gauges(one)
    return found


def work_gauges(work: HealingProgress) -> Mapping[str, tuple[str, float]]:
    """Metrics of one kind of healing."""
    done = (f"Fragments processed by {work.kind} since start-up.", float(work.done))
    waiting = (f"Fragments waiting for {work.kind}.", float(work.waiting))
    return {**metrics.counters({f"zapfs_{work.kind}_done": done}), f"zapfs_{work.kind}_waiting": waiting}


def _gauges_by_path(devices: Mapping[str, DeviceReport]) -> metrics.Readings:
    def each(value: Callable[[DeviceReport], float]) -> dict[metrics.Labels, float]:
        return {(("path", path),): float(value(one)) for path, one in devices.items()}

    return {
        "zapfs_device_up": ("1 while a device is up.", each(lambda one: one.status == DEVICE_UP)),
        "zapfs_device_size_bytes": ("Size of a device; 0 while it is down.", each(lambda one: one.bytes_total)),
        "zapfs_device_used_bytes": (
            "Bytes of a device that are in use.",
            each(lambda one: one.bytes_total - one.bytes_free),
        ),
        "zapfs_device_faults": (
            "Failed operations and damaged fragments of a device; a new scrub pass resets the count of damaged "
            "fragments.",
            each(lambda one: one.errors),
        ),
    }


def is_up(device: IsolatedDevice) -> bool:
    return device.health().status == DEVICE_UP


class ProgressFile:
    """A document of healing, in a small file."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def load(self) -> bytes:
        """See app.services.healing."""
        try:
            return self._path.read_bytes()
        except OSError:
            return b""

    def store(self, document: bytes) -> None:
        """See app.services.healing."""
        try:
            write_shared(self._path, document)
        except OSError as error:
            if not system_calls.is_full(
                error
            ):  # on a full disk the scrub continues, and repeats a part after a restart
                raise
