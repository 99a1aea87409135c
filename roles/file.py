"""Builds a worker of a file host: serves the blobs of its devices to the other nodes.

It never talks to managers. From the control state that the agent process writes to disk it learns the cluster's id, and
which devices are out.
"""

from collections.abc import Callable
from contextlib import suppress
from time import monotonic

import gevent

from app.adapters.cluster.local import StateFileFollower
from app.adapters.storage.device import IsolatedDevice
from app.api.internal.blobs import BlobApplication, BlobHandlers, BlobRequestRecord, PeerAuthentication
from app.core import limits
from app.core.blob_protocol import FIRST_INCARNATION
from app.core.cluster.state import INCARNATIONS, ClusterState
from app.core.errors import Missing, StoreError
from app.core.placement.cluster_map import OUT, Placement
from app.operations.clock import now_ms
from app.operations.node.data_dir import DataDir
from app.operations.storage import local_devices
from app.ports.storage import DEVICE_UP
from app.runtime import local_sockets
from app.runtime.buffers import BufferPool
from app.runtime.read_memory import limit_reads
from app.runtime.spill import SpillDirectory
from app.runtime.telemetry import metrics
from app.runtime.telemetry.tolerated import Warnings, warn_on_error
from roles.node.inherited_config import InheritedConfig
from roles.node.process import Application, WorkerProcess
from roles.storage.host_devices import open_devices, publish_hung_calls
from roles.storage.node_credentials import signing_key, tls_context


def build(config: InheritedConfig) -> Application:
    """The application of this process; it returns 503 until the control state is known."""
    running = WorkerProcess(config, config.settings.worker_budget.offload_threads)
    limit_reads(config.settings.worker_budget)
    settings = config.settings
    opened: dict[str, IsolatedDevice] = {}
    state = _ClusterStateWaiter(running, lambda recent: open_devices(running, recent, opened))
    state.step()
    publish_hung_calls(running, opened)
    # A worker that accepted connections before its devices are open would fail requests that the others could serve.
    gevent.wait([device.checked for device in opened.values()], limits.BLOB_STALL_SECONDS_MAX)
    running.lacks_disks = lambda: all(device.health().status != DEVICE_UP for device in opened.values())
    running.run_every("cluster", limits.CLUSTER_POLL_SECONDS, state.step).is_idle = state.is_known
    aside = SpillDirectory(DataDir(settings.data_dir).run)
    running.at_end(aside.close)
    buffers = BufferPool(
        settings.worker_budget.buffer_bytes, wait_seconds_max=limits.ADMITTED_WAIT_SECONDS_MAX, spill_directory=aside
    )
    handlers = BlobHandlers(opened, local_devices.repair_queue(settings), buffers, running.offload, state.is_out)
    application = BlobApplication(
        handlers.handlers(),
        PeerAuthentication(
            signing_key(settings.cluster_secret),
            now_ms,
            signing_key(settings.cluster_secret_secondary),
            settings.node_tls,
            state.may_change,
        ),
        state.unready,
        _observer(running),
        _reporter(running),
    )
    served = Application(application, running)
    served.optional_tls = tls_context(settings, server=True)
    if settings.node_dir:
        with warn_on_error("this machine's gateway cannot use a Unix socket, and uses TCP", OSError):
            served.local_listener = local_sockets.listen(str(settings.blob_bind), settings.workers)
    return served


class _ClusterStateWaiter:
    """Waits for the control state, calls `begin` once it has a cluster id, and follows it from then on. `begin`
    gets a function that returns a recent state.

    Requests read the state again once it is CLUSTER_POLL_SECONDS old, so an idle worker need not poll it."""

    def __init__(self, running: WorkerProcess, begin: Callable[[Callable[[], ClusterState]], object]) -> None:
        self._running = running
        self._begin = begin
        self._follower: StateFileFollower | None = None
        self._refreshed_s = float("-inf")

    def is_known(self) -> bool:
        return self._follower is not None

    def step(self) -> None:
        """Read the control state if there is a newer one. Raises StoreError."""
        if self._follower is not None:
            self._follower.refresh()
            return
        try:
            follower = StateFileFollower(
                DataDir(self._running.config.settings.data_dir).cluster, self._running.offload.call
            )
        except Missing:
            return
        if follower.state().cluster_id:
            self._follower = follower
            self._begin(follower.state)

    def is_out(self, device_id: str) -> bool:
        """Whether a device is lost or removed, so that no reader would look for new data on it.

        No device is out before there is a layout. A gateway may know of a new device before this process does, so the
        control state is read again before one is refused. Raises StoreError."""
        follower = self._recent_follower()
        if follower is None or not _is_out(follower.state().placement, device_id):
            return False
        follower.refresh()
        return _is_out(follower.state().placement, device_id)

    def may_change(self, incarnation: str) -> bool:
        """See PeerAuthentication. As in `is_out`, the state is read again before a refusal. Raises StoreError."""
        follower = self._recent_follower()
        if follower is None:
            return False
        if not is_own_incarnation(follower.state(), incarnation):
            follower.refresh()
        return is_own_incarnation(follower.state(), incarnation)

    def _recent_follower(self) -> StateFileFollower | None:
        began_s = monotonic()
        if self._follower is not None and began_s - self._refreshed_s >= limits.CLUSTER_POLL_SECONDS:
            with suppress(StoreError):  # the periodic refresh reports it
                self._follower.refresh()
            self._refreshed_s = began_s
        return self._follower

    def unready(self) -> str:
        """Why this host cannot serve yet, "" when it can."""
        return "" if self._follower is not None else "no manager has responded yet"


def is_own_incarnation(state: ClusterState, incarnation: str) -> bool:
    """Earlier releases state no incarnation. They are obeyed until every node of this cluster has been upgraded."""
    if not incarnation:
        return state.formats < INCARNATIONS
    return incarnation == (state.restored or FIRST_INCARNATION)


def _is_out(placement: Placement, device_id: str) -> bool:
    state = next((one.state for one in placement.devices.values() if one.device_id == device_id), OUT)
    return state == OUT and bool(placement.current.epoch)


def _observer(running: WorkerProcess) -> Callable[[BlobRequestRecord], None]:
    logged = running.log.wants("debug")
    refusals = Warnings()

    def observe(record: BlobRequestRecord) -> None:
        metrics.count_request(
            f"blob {record.what}", record.status, record.bytes_in, record.bytes_out, record.seconds, {}
        )
        is_refusal = bool(record.line) and record.status not in (404, 409)
        if logged or (is_refusal and refusals.is_due(f"blob {record.status}", f"{record.what} {record.line}")):
            running.log.write(
                "warning" if record.line else "debug",
                "blob request refused" if record.line else "blob request",
                operation=record.what,
                status=record.status,
                reason=record.line,
                bytes_in=record.bytes_in,
                bytes_out=record.bytes_out,
                seconds=round(record.seconds, 6),
            )

    return observe


def _reporter(running: WorkerProcess) -> Callable[[str, BaseException], None]:
    return lambda what, error: running.log.failure("blob request failed", error, operation=what)
