"""Runs the follower on one node at a time, reports to the primary, and carries out a planned switch.

`report` is a task of its own, so that revoked keys arrive while `copy` waits for large objects.
"""

from collections.abc import Callable
from dataclasses import replace
from time import monotonic
from typing import Final

from app.core.cluster.site import FOLLOWER, PRIMARY, Site
from app.services.isolation import is_isolated
from app.services.leases import Lease
from app.sites import messages
from app.sites.follower import Follower
from app.sites.local_site import LocalSite
from app.sites.messages import ReportResponse

_LEASE: Final = "site"
_LEASE_MS: Final = 30_000  # after the failure of a gateway, another one continues within this time


class Following:
    """Methods raise StoreError and CommandRefused. `holder`: this node in leases."""

    def __init__(self, local: LocalSite, holder: str, make_follower: Callable[[Site], Follower]) -> None:
        self._local = local
        self._holder = holder
        self._make_follower = make_follower
        self._lease = Lease(local.store, _LEASE, holder, local.now_ms, _LEASE_MS)
        self._handed_over: tuple[int, float] | None = None  # the revision, and from when the primary is unchanged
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
        if self.follower is not None and (site.mark, site.term) != (self.follower.site.mark, self.follower.site.term):
            self.close()
        # A copy of the follower's files would confirm changes that the real follower has not seen.
        if site.role != FOLLOWER or is_isolated(local.store) or not self._lease.hold():
            self.close()
            return
        if site.switch_until_ms and local.now_ms() > site.switch_until_ms:
            local.change(site, switch_until_ms=0)
        elif site.copier != self._holder:
            local.change(site, copier=self._holder)  # the new mark stops a predecessor that was only paused
        if self.follower is None and local.apply_marks():
            site = local.site
            if (site.role, site.copier) == (FOLLOWER, self._holder):
                self.follower = self._make_follower(site)

    def copy(self) -> bool:
        """Returns whether more work is waiting."""
        return self.follower is not None and self.follower.step()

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
        follower.identities.ensure(follower.link, site, standing.identities)
        if not standing.is_handed_over:
            self._handed_over = None
        elif self._handed_over is None or self._handed_over[0] != site.revision:
            self._handed_over = site.revision, monotonic() + standing.settle_s
        elif follower.drained_s > self._handed_over[1] and local.site.revision == site.revision:
            self._take_over(local.site)

    def _take_over(self, site: Site) -> None:
        """The buckets keep their queue, so the other site needs no comparison."""
        local = self._local
        now_ms = local.now_ms()
        promoted = replace(site, role=PRIMARY, term=site.queue, since_ms=now_ms, complete_ms=now_ms, era=local.era)
        local.replace(site, replace(promoted, peer_role=FOLLOWER, copier="", identities="", switch_until_ms=0))
        local.apply_marks()
