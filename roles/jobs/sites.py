"""Builds the second site. Its code is loaded only when this installation has one, or is asked to."""

from collections.abc import Iterator
from functools import cached_property
from time import monotonic
from typing import TYPE_CHECKING, Final

from app.api.admin.site import site_endpoints
from app.core.cluster.site_status import SiteStatus, follower_conditions, role_conditions
from app.core.health.conditions import Condition
from app.core.site_changes import MARK_CONFIG, QUEUE_PREFIX, REPLACED_NOTE
from app.runtime.telemetry.metrics import Readings
from app.services.lookups import has_note
from app.services.snapshots.admin import Snapshots
from roles.jobs.transfers import BackgroundDeps, Transfers
from roles.node.components import Component
from roles.node.process import WorkerProcess

if TYPE_CHECKING:
    from app.sites.admin import SiteAdmin

_SECONDS: Final = 1.0
_LEFTOVER_SECONDS: Final = 30.0  # between two searches for the marks of a restored database


class SecondSite:
    """In the agent of a server or gateway. `holder`: this node in leases."""

    def __init__(
        self, running: WorkerProcess, deps: BackgroundDeps, transfers: Transfers, snapshots: Snapshots, holder: str
    ) -> None:
        self._running = running
        self._deps = deps
        self._transfers = transfers
        self._snapshots = snapshots
        self._holder = holder
        self._search_s = 0.0
        self._is_loaded = False
        running.run_job("site role", _SECONDS, self._load_if_needed).run_now()
        self.components = [
            Component("site role", conditions=lambda: role_conditions(deps.cluster.state().site)),
            Component(
                "second site",
                site_endpoints(lambda: self._admin, lambda: self._status(is_detailed=True)),
                self._gauges,
                self._conditions,
                is_costly=True,
            ),
        ]

    @cached_property
    def _admin(self) -> "SiteAdmin":
        from roles.jobs.site_services import start_site_work

        admin = start_site_work(self._running, self._deps, self._transfers, self._snapshots, self._holder)
        self._is_loaded = True
        return admin

    def _is_in_use(self) -> bool:
        return self._is_loaded or bool(self._deps.cluster.state().site.role)

    def _load_if_needed(self) -> object:
        if self._is_in_use():
            return self._admin
        if monotonic() < self._search_s:
            return None
        store = self._deps.store
        has_leftovers = store.buckets_configured(MARK_CONFIG, "", 1) or store.has_tasks(QUEUE_PREFIX)
        self._search_s = monotonic() + _LEFTOVER_SECONDS
        return self._admin if has_leftovers or has_note(store, REPLACED_NOTE) else None

    def _status(self, *, is_detailed: bool = False) -> SiteStatus:
        if self._is_in_use():
            return self._admin.status(is_detailed=is_detailed)
        return SiteStatus()

    def _conditions(self) -> Iterator[Condition]:
        if self._is_in_use():
            yield from follower_conditions(self._status())

    def _gauges(self) -> Readings:
        site = self._deps.cluster.state().site
        status = self._status() if site.role else SiteStatus()
        return {
            "zapfs_site_read_only": ("1 while this site refuses writes.", int(site.is_read_only)),
            "zapfs_follower_configured": ("1 if this site is or has a follower.", int(status.has_follower)),
            "zapfs_follower_lag_seconds": ("Age of the time up to which the follower is complete.", status.lag_s),
            "zapfs_follower_failing_keys": ("Keys that the follower cannot copy.", status.failing_keys),
            "zapfs_follower_differences": ("Differences found since the last comparison began.", status.differences),
            "zapfs_follower_identities_outdated": (
                "1 while changes of users, keys or policies have not reached the follower.",
                int(status.has_undelivered_identities),
            ),
        }
