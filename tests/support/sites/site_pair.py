"""Two sites in one process, and the steps of their agents and operators."""

from pathlib import Path

import pytest

from app.adapters.metadata import site_marks, sqlite
from app.core.cluster.site import FOLLOWER, PRIMARY
from app.core.cluster.site_status import FollowRequest, PromoteRequest, SitePreview
from app.core.harm import DELETED
from app.core.limits import MIB
from tests.support.sites.network import SiteNetwork
from tests.support.sites.s3_view import s3_view
from tests.support.sites.site_server import SharedClock, SiteServer

_ROUNDS_MAX = 200


class SitePair:
    """The sites have no role until `follow` is called. `urls`: of their MySQL databases, if any."""

    def __init__(self, root: Path, patch: pytest.MonkeyPatch, urls: tuple[str, str] = ("", "")) -> None:
        self.clock = SharedClock()
        self.network = SiteNetwork()
        patch.setattr(site_marks, "time_ns", lambda: self.primary.zapfs.now_ms * 1_000_000)
        patch.setattr(sqlite, "WAL_BYTES_MAX", MIB)  # it is allocated when a database is opened
        self.primary = SiteServer(root / "first", self.clock, self.network, urls[0])
        self.follower = SiteServer(root / "second", self.clock, self.network, urls[1])

    def close(self) -> None:
        self.follower.close()
        self.primary.close()

    def later(self, seconds: float) -> None:
        self.clock.now_ms += round(seconds * 1000)

    def set_clocks(self, primary_s: float, follower_s: float) -> None:
        """By how much each is ahead of the true time."""
        self.primary.zapfs.clock_error_ms = round(primary_s * 1000)
        self.follower.zapfs.clock_error_ms = round(follower_s * 1000)

    def swap(self) -> None:
        former = self.primary
        self.primary = self.follower
        self.follower = former

    # --- the agents

    def copy(self) -> None:
        """One pass of the follower. Large objects continue in the background."""
        self.later(1)
        self.follower.following.claim()
        self.follower.following.copy()

    def round(self) -> None:
        """One pass with all its transfers, and a report."""
        self.copy()
        self.follower.wait_for_transfers()
        self.follower.following.check_fitness()
        self.follower.following.report()

    def drain(self) -> None:
        """Until the follower claims to have every write so far, and compares nothing."""
        wanted_ms = min(self.primary.zapfs.now_ms, self.follower.zapfs.now_ms)
        for _ in range(_ROUNDS_MAX):
            self.round()
            status = self.follower.status()
            if status.complete_ms > wanted_ms and not status.is_comparing:
                return
        raise AssertionError(f"the follower does not catch up: {status}")

    def assert_same(self) -> None:
        assert s3_view(self.follower) == s3_view(self.primary)

    # --- the operator

    def follow(self, *allow: str, dry_run: bool = False) -> SitePreview:
        request = FollowRequest(self.primary.address, "", (self.primary.master_key,), allow=allow, dry_run=dry_run)
        return self.follower.admin.follow(request)

    def begin_switch(self, *allow: str, dry_run: bool = False) -> SitePreview:
        return self.follower.admin.promote(PromoteRequest(self.follower.address, allow=allow, dry_run=dry_run))

    def finish_switch(self) -> None:
        for _ in range(_ROUNDS_MAX):
            if self.follower.site.role == PRIMARY:
                break
            self.round()
        self.follower.following.claim()
        self.swap()
        self.primary.upkeep.tell_peer()
        assert (self.primary.site.role, self.follower.site.role) == (PRIMARY, FOLLOWER)

    def switch(self) -> None:
        assert self.begin_switch().is_planned
        self.finish_switch()

    def promote_by_force(self) -> SitePreview:
        """Afterwards, `follower` is the former primary, which does not know of the promotion yet."""
        preview = self.follower.admin.promote(PromoteRequest(allow=(DELETED,), force=True))
        self.follower.following.claim()
        self.swap()
        return preview
