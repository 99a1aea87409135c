"""Runs the follower on one node at a time, reports to the primary, and carries out a planned switch.

`report` is a task of its own, so that revoked keys arrive while `copy` waits for large objects.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from app.core.cluster.site import FOLLOWER, PRIMARY, Site
from app.core.cluster.site_status import FollowerProgress
from app.core.trusted_date import is_pending
from app.services.isolation import is_isolated
from app.services.leases import Lease
from app.sites import messages
from app.sites.fitness import Fitness
from app.sites.follower import Follower
from app.sites.local_site import LocalSite
from app.sites.messages import ReportResponse
from app.sites.promotion import SWITCH_MS
from app.sites.rivals import record_takeover

_LEASE: Final = "site"
_LEASE_MS: Final = 30_000  # after the failure of a gateway, another one continues within this time
_CHECK_SECONDS: Final = 5.0  # between two checks of the fitness


class Following:
    """Methods raise StoreError and CommandRefused. `holder`: this node in leases."""

    def __init__(
        self, local: LocalSite, holder: str, make_follower: Callable[[Site], Follower], fitness: Fitness
    ) -> None:
        self._local = local
        self._holder = holder
        self._make_follower = make_follower
        self._lease = Lease(local.store, _LEASE, holder, local.now_ms, _LEASE_MS)
        self._handed_over: tuple[int, float] | None = None  # the revision, and from when the primary is unchanged
        self._fitness = fitness
        self._check_s = 0.0
        self.follower: Follower | None = None

    def close(self) -> None:
        """Stop all transfers. Their changes stay queued."""
        follower = self.follower
        self.follower = None
        if follower is not None:
            follower.copier.close()

    def claim(self) -> None:
        """Start or stop the follower of this node. Call it every second; it never waits for the other site."""
        local = self._local
        site = local.site
        began = site if self.follower is None else self.follower.site
        if (site.mark, site.term, site.peer) != (began.mark, began.term, began.peer):
            self.close()
        # A copy of the follower's files would confirm changes that the real follower has not seen.
        if site.role != FOLLOWER or is_isolated(local.store) or not self._lease.hold():
            self.close()
            return
        if site.switch_until_ms and not is_pending(site.switch_until_ms + 1, local.now_ms(), 2 * SWITCH_MS):
            local.change(site, switch_until_ms=0)
        elif site.copier != self._holder:
            local.change(site, copier=self._holder)  # the new mark stops a predecessor that was only paused
        if self.follower is None and local.apply_marks():
            site = local.site
            if (site.role, site.copier) == (FOLLOWER, self._holder):
                self.follower = self._make_follower(site)
                self._check_s = 0.0

    def copy(self) -> bool:
        """Returns whether more work is waiting."""
        return self.follower is not None and self.follower.step()

    def repair(self) -> bool:
        """Fetch the data of unreadable versions again. Returns whether more are waiting."""
        return self.follower is not None and self.follower.repairs.step()

    def check_fitness(self) -> None:
        """Call it every second. The next report tells the primary the result."""
        follower = self.follower
        if follower is None or self._local.monotonic() < self._check_s:
            return
        self._check_s = self._local.monotonic() + _CHECK_SECONDS
        harms = None
        try:
            harms = [harm.to_json() for harm in self._fitness.harms(follower.progress.features)]
        finally:
            follower.note(harms=harms)

    def report(self) -> None:
        """Tell the primary the progress, import its users and keys, and continue a planned switch."""
        local = self._local
        follower = self.follower
        site = local.site
        if follower is None or site.mark != follower.site.mark:
            return
        progress = follower.progress._replace(identities=site.identities)
        wants_handover = bool(site.switch_until_ms)
        fields = follower.link.call("report", progress._asdict(), site.revision, wants_handover)
        standing = messages.from_fields(ReportResponse, fields)
        self._note_response(follower, standing)
        follower.identities.ensure(follower.link, site, standing.identities)
        if not standing.is_handed_over:
            self._handed_over = None
        elif self._handed_over is None or self._handed_over[0] != site.revision:
            self._handed_over = site.revision, local.monotonic() + standing.settle_s
        elif follower.drained_s > self._handed_over[1] and local.site.revision == site.revision:
            self._take_over(local.site, follower.progress)

    def _note_response(self, follower: Follower, standing: ReportResponse) -> None:
        features = None if standing.features is None else list(standing.features)
        if features != follower.progress.features:
            self._check_s = 0.0
            follower.note(features=features, harms=None)
        if not follower.progress.problem:  # a pass may wait long for large objects
            follower.note(contact_ms=self._local.now_ms())

    def _take_over(self, site: Site, progress: FollowerProgress) -> None:
        """The buckets keep their queue, so the other site needs no comparison, unless this one has more than it."""
        local = self._local
        record_takeover(local, site, site.queue, progress.complete_ms)
        queue = "" if progress.has_kept or progress.differences else site.queue
        promoted = replace(site, role=PRIMARY, term=site.queue, queue=queue, since_ms=local.now_ms(), era=local.era)
        ended = replace(promoted, peer_role=FOLLOWER, copier="", identities="", switch_until_ms=0)
        local.replace(site, replace(ended, complete_ms=progress.complete_ms))
        local.apply_marks()
