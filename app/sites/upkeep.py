"""What every site does for itself: it keeps the marks of its buckets right, and its queue small."""

from collections.abc import Callable
from time import monotonic
from typing import Final

import gevent

from app.core import limits
from app.core.cluster.site import FOLLOWER, FORMER, PRIMARY, Site
from app.core.errors import StoreError
from app.core.foreign_text import inert
from app.core.site_changes import QUEUE_PREFIX, BucketMark
from app.sites.bucket_copies import RetiredBuckets
from app.sites.local_site import LocalSite

QUEUE_ROWS_MIN: Final = 100_000
QUEUE_ROWS_MAX: Final = 10_000_000
_FULL_DISK_ROWS: Final = 10_000  # the limit while the disk of the database is full
_COUNTED_AT_ONCE: Final = 10_000  # rows of one statement
_CHECK_SECONDS: Final = 30.0
_STEP_SECONDS: Final = 2.0


class Upkeep:
    """Every gateway runs one. Methods raise StoreError and CommandRefused. `warn(event, reason)` writes to the log.

    `peer_problem`: why the other site has not learned of a promotion yet.
    """

    def __init__(self, local: LocalSite, warn: Callable[[str, str], object]) -> None:
        self._local = local
        self._warn = warn
        self._retired = RetiredBuckets(local)
        self._applied: BucketMark | None = None
        self._check_s = 0.0
        self.peer_problem = ""

    def step(self) -> bool:
        """Call it every second. Returns whether more work is waiting."""
        local = self._local
        mark = local.site.mark
        if mark == self._applied and monotonic() < self._check_s:
            return False
        if not local.apply_marks(_STEP_SECONDS):
            return True
        if self._remove_dropped_queues() or self._retired.remove_step():
            return True
        began_s = monotonic()
        self._bound_queue(local.site)
        self._applied = mark
        self._check_s = monotonic() + max(_CHECK_SECONDS, 20 * (monotonic() - began_s))
        return False

    def _remove_dropped_queues(self) -> bool:
        local = self._local
        dropped = local.rows.queues() - {local.site.queue}
        if dropped:
            local.read_barrier()  # a name is never used again, so one that is not current now is dropped for good
        deadline_s = monotonic() + _STEP_SECONDS
        for queue in dropped - {local.site.queue}:
            while tasks := local.store.tasks_scan(QUEUE_PREFIX + queue, b"", limits.SWEEP_ROWS):
                local.store.tasks_done(QUEUE_PREFIX + queue, [task.task_id for task in tasks])
                gevent.sleep(len(tasks) / limits.SWEEP_ROWS_PER_SECOND)
                if monotonic() > deadline_s:
                    return True
        return False

    def _bound_queue(self, site: Site) -> None:
        """A queue that is longer than the list of all versions costs more than a comparison."""
        local = self._local
        if site.role != PRIMARY or not site.queue:
            return
        most = min(max(QUEUE_ROWS_MIN, local.rows.usage().objects), QUEUE_ROWS_MAX)
        if local.store.is_disk_full():
            most = min(most, _FULL_DISK_ROWS)
        after: tuple[int, bytes] | None = (-1, b"")
        for start in range(0, most, _COUNTED_AT_ONCE):
            if after is not None:
                after = local.rows.changes_skip(site.queue, after, min(_COUNTED_AT_ONCE, most - start))
                gevent.sleep(0)
        if after is not None:
            local.change(site, queue="")
            self._warn("queue of the follower dropped", f"it had {most} changes; the follower will compare all buckets")

    def tell_peer(self) -> None:
        """After a promotion, make the other site follow, or make it read-only. Call it every second."""
        local = self._local
        site = local.site
        if not site.peer_role:
            self.peer_problem = ""
            return
        address = site.address
        try:
            local.link(site).call(
                "demote", site.peer_role, site.term, site.complete_ms, address.url, address.authorities
            )
        except StoreError as error:
            self.peer_problem = inert(str(error))
            raise
        if site.peer_role == FOLLOWER:
            local.change(site, peer_role="")
        elif site.peer_role == FORMER:
            local.replace(site, Site(own_keys=site.own_keys))
