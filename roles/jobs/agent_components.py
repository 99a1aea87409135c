"""Starts the components that the agents of a server and of a gateway have in common."""

from collections.abc import Callable
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING

from app.adapters.kms.local import Sealer
from app.api.admin.garbage_collection import garbage_collection_endpoints
from app.api.admin.savings import savings_endpoint
from app.core import limits
from app.operations.clock import now_ms
from app.services.background.counting import TotalsBuilder
from app.services.background.garbage_collection import GarbageCollector, GcReport
from app.services.background.savings import SavingsMeter
from app.services.iam.policy_review import REVIEW_SECONDS, PolicyReview
from app.services.leases import Lease
from app.services.space.meter import SpaceMeter
from roles.admin import admin_api, sign_in
from roles.jobs import background, snapshots
from roles.jobs.transfers import BackgroundDeps
from roles.node.components import Component
from roles.node.process import WorkerProcess
from roles.storage import savings

if TYPE_CHECKING:
    from app.services.cluster.database_binding import DatabaseBinding

_SPACE_SECONDS = 1.0
_TOTALS_SECONDS = 2.0


def start(
    running: WorkerProcess, deps: BackgroundDeps, sealer: Sealer, meter: SavingsMeter, is_muted: Callable[[], bool]
) -> list[Component]:
    """Start the background work on buckets. Notifications stay queued while `is_muted()`."""
    review = PolicyReview(deps.store, deps.cluster.state, now_ms)
    running.run_every("policy review", REVIEW_SECONDS, review.run).run_now()
    return [
        *background.start(running, deps, is_muted),
        snapshots.start(running, deps, sealer),
        sign_in.start(running, deps.cluster, deps.store),
        Component("policies", conditions=lambda: review.conditions),
        Component("savings", [savings_endpoint(meter.current)], partial(savings.gauges, meter)),
        Component("diagnostics", admin_api.diagnostic_endpoints(running, deps.cluster, deps.store)),
        Component("settings", admin_api.settings_endpoints(running.config.settings)),
    ]


def _start_totals(running: WorkerProcess, totals: TotalsBuilder) -> None:
    due_s = 0.0

    def step() -> None:
        nonlocal due_s
        if monotonic() >= due_s and totals.run():
            due_s = monotonic() + limits.COUNT_SECONDS

    running.run_job("totals", _TOTALS_SECONDS, step).run_now()


def start_collection(
    running: WorkerProcess,
    deps: BackgroundDeps,
    gc: GarbageCollector,
    binding: "DatabaseBinding | None",
    meter: SpaceMeter,
) -> Component:
    """Start garbage collection. With a `binding`, it runs only while the database is verified."""

    def collect(hurry: bool = False) -> GcReport:
        if binding is not None:
            binding.require_bound()
        return gc.run(hurry=hurry)

    def watch_space() -> None:
        if gc.is_urgent():
            collection.run_now()

    collection = running.run_every_until_idle("gc", running.config.settings.gc_interval_s, lambda: collect().more)
    running.run_job("low space", _SPACE_SECONDS, watch_space)
    running.run_every("counts", limits.COUNT_SECONDS, gc.counting.run).run_now()
    lease = Lease(deps.store, "totals", background.lease_holder(running.config.settings), now_ms, ttl_ms=60_000)
    _start_totals(running, TotalsBuilder(deps.store, lease))
    endpoints = garbage_collection_endpoints(gc, collect, meter)
    if binding:
        from app.api.admin.cluster_database import cluster_database_endpoints  # SQLite has no binding

        endpoints += cluster_database_endpoints(binding, deps.store)
    gauges = partial(background.garbage_collection_gauges, gc)
    return Component("garbage collection", endpoints, gauges, gc.conditions, is_costly=True)
