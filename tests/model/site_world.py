"""A seeded run of two sites: clients write, also in the middle of calls, and the link and the follower fail."""

import random
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import gevent
import pytest
from gevent.event import Event

from app.core import limits
from app.core.callbacks import do_nothing
from app.core.cluster.site import FORMER, PRIMARY
from app.core.errors import Unavailable
from app.core.harm import DELETED, UNREADABLE
from app.core.site_changes import RETIRED_CONFIG
from app.sites import comparisons, copier, divergence, primary_objects, primary_reads
from app.sites.link import LinkFailed, LinkRefused
from tests.model.site_clients import PART_BYTES_MIN, SiteClients
from tests.model.site_ledger import SiteLedger, stored_state
from tests.support.sites.s3_view import bucket_names, s3_view
from tests.support.sites.site_pair import SitePair
from tests.support.sites.site_server import SiteServer

_PAGE = 4
_WEIGHTS = {
    "write": 30,
    "copy_calmly": 25,
    "copy_amid_faults": 25,
    "stall_transfer": 6,
    "kill_follower": 6,
    "drop_queue": 3,
    "audit": 3,
    "collect_garbage": 4,
    "keep_up": 4,
    "write_at_follower": 2,
}


def _shrink_limits(patch: pytest.MonkeyPatch) -> None:
    """So that a few small objects fill several pages, and take every path of the copier."""
    patch.setattr(limits, "PART_BYTES_MIN", PART_BYTES_MIN)
    patch.setattr(primary_reads, "CHANGES_PAGE", _PAGE)
    patch.setattr(divergence, "CHANGES_PAGE", _PAGE)
    patch.setattr(primary_reads, "VERSIONS_PAGE", _PAGE)
    patch.setattr(comparisons, "VERSIONS_PAGE", _PAGE)
    patch.setattr(copier, "_SMALL_BYTES_MAX", 50_000)
    patch.setattr(primary_objects, "_LOOKUP_BYTES_MIN", 1)
    patch.setattr(primary_objects, "_OUTAGE_PAUSE_SECONDS", 0)


class SiteWorld:
    """One run. `events`: counts its steps and faults."""

    def __init__(self, root: Path, patch: pytest.MonkeyPatch, seed: int, urls: tuple[str, str] = ("", "")) -> None:
        _shrink_limits(patch)
        self._chance = random.Random(seed)
        self.pair = SitePair(root, patch, urls)
        self.pair.primary.kms.create("named")
        self._ledger = SiteLedger(self.pair.primary)
        self.clients = SiteClients(self._chance, lambda: self._ledger.record())
        self.events = Counter[str]()
        self._is_writing = False

    def start(self) -> None:
        """With objects for the first copy."""
        for _ in range(self._chance.randrange(5)):
            self._write()
        self.pair.follow()

    def run(self, steps: int) -> None:
        for kind in self._chance.choices(list(_WEIGHTS), list(_WEIGHTS.values()), k=steps):
            getattr(self, f"_{kind}")()
            self.events[kind] += 1
            self._check_claim()

    def settle(self) -> None:
        """After the queue is drained, both sites respond alike."""
        pair = self.pair
        pair.later(60)  # the longest pause of a key that has failed
        pair.drain()
        assert stored_state(pair.follower) == stored_state(pair.primary)
        pair.assert_same()
        status = pair.follower.status()
        assert (status.failing_keys, status.difference) == (0, "")
        assert pair.primary.status().complete_ms == status.complete_ms

    def finish(self) -> None:
        """Once the follower's snapshots have expired, neither site keeps anything that it does not need."""
        pair = self.pair
        self.settle()
        for _ in range(4):
            pair.later(8 * 86_400)
            for server in (pair.primary, pair.follower):
                server.keep_up()
                server.collect_garbage()
        pair.assert_same()
        for server in (pair.primary, pair.follower):
            server.zapfs.check()
            assert server.store.uploads_walk(b"", 1) == []
            assert [bucket.name for bucket in server.buckets() if RETIRED_CONFIG in bucket.configs] == []
            assert server.local.rows.queues() <= {server.site.queue}

    def _check_claim(self) -> None:
        follower = self.pair.follower
        if complete_ms := follower.status().complete_ms:
            self._ledger.check(follower, complete_ms)

    # --- steps

    def _write(self) -> None:
        if self._is_writing:
            return  # in another transfer
        self._is_writing = True
        for _ in range(self._chance.randint(1, 4)):
            self.clients.change(self.pair.primary)
        self._is_writing = False

    def _copy_calmly(self) -> None:
        self.pair.round()

    def _copy_amid_faults(self) -> None:
        with self._intercepting(self._disturb):
            self.pair.round()

    def _disturb(self, _: str) -> None:
        draw = self._chance.random()
        if draw < 0.06:
            self.events["lost message"] += 1
            raise Unavailable("the message was lost")
        if draw < 0.16 and self.pair.primary.site.role == PRIMARY:
            self._write()
        elif draw > 0.95 and not self._is_writing:
            self._is_writing = True
            self._check_claim()
            self._is_writing = False

    @contextmanager
    def _intercepting(self, action: Callable[[str], object]) -> Iterator[None]:
        """Before and after each call."""
        network = self.pair.network
        network.before = action
        network.after = action
        try:
            yield
        except LinkRefused:
            raise
        except LinkFailed:
            self.events["failed pass"] += 1
        self.pair.follower.wait_for_transfers()
        network.before = do_nothing
        network.after = do_nothing

    def _stall_transfer(self) -> None:
        """One large object arrives several passes late."""
        pair = self.pair
        stalled: list[gevent.Greenlet] = []
        may_end = Event()

        def stall(name: str) -> None:
            if (
                name == "chunk"
                and not stalled
                and gevent.getcurrent() in pair.follower.following.follower.copier._large
            ):
                stalled.append(gevent.getcurrent())
                may_end.wait()

        self.clients.put_large(pair.primary)
        with self._intercepting(do_nothing):
            pair.network.after = stall
            for _ in range(self._chance.randint(2, 6)):
                pair.copy()
                self._check_claim()
                self._chance.choice((self._write, self._write, self._write, self._drop_queue, self._audit))()
            may_end.set()
        self.events["stalled"] += len(stalled)

    def _kill_follower(self) -> None:
        """In the middle of a pass. Like a process that is killed, it neither saves its progress nor aborts uploads."""
        follower = self.pair.follower
        messages = iter(range(self._chance.randrange(12)))
        is_stuck = Event()

        def hang(_: str) -> None:
            if next(messages, None) is None:
                is_stuck.set()
                Event().wait()

        with self._intercepting(hang):
            agent = gevent.spawn(self.pair.round)
            gevent.wait([agent, is_stuck], count=1)
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(follower.store, "note_put", do_nothing)
                patch.setattr(follower.store, "upload_abort", do_nothing)
                agent.kill()
                follower.following.close()
            agent.get()
        self.events["killed"] += is_stuck.is_set()
        follower.start_agent()

    def _drop_queue(self) -> None:
        """As its bound does."""
        primary = self.pair.primary
        primary.local.change(primary.site, queue="")
        if self._chance.random() < 0.5:
            primary.keep_up()

    def _audit(self) -> None:
        self.pair.follower.admin.compare()

    def _collect_garbage(self) -> None:
        for _ in range(2):
            self.pair.later(self._chance.choice((301, 301, 3_600, 100_000)))
            self.pair.primary.collect_garbage()
            self.pair.follower.collect_garbage()

    def _keep_up(self) -> None:
        self.pair.primary.keep_up()
        self.pair.follower.keep_up()

    def _write_at_follower(self) -> None:
        follower = self.pair.follower
        if not follower.site.identities:
            return
        follower.keep_up()
        requests = [("PUT", "/new")]
        for name in bucket_names(follower):
            requests += [("PUT", f"/{name}/a"), ("DELETE", f"/{name}/a"), ("DELETE", f"/{name}?tagging")]
        for request in requests:
            reply = follower.send(*request)
            assert b"read-only" in reply.body, request

    # --- changes of roles

    def switch(self) -> None:
        """With writes until the primary refuses them, and with lost messages."""
        pair = self.pair
        pair.later(60)
        pair.drain()
        self._write()
        assert pair.begin_switch().is_planned
        for _ in range(self._chance.randrange(5)):
            self._copy_amid_faults()
        pair.finish_switch()
        pair.assert_same()
        self._ledger = SiteLedger(pair.primary)

    def fail_over_and_back(self) -> None:
        """Both sites accept writes while the link is cut. Then the former primary follows the promoted one."""
        pair = self.pair
        for name in bucket_names(pair.primary):
            if self._chance.random() < 0.5:
                pair.primary.expire_everything(name)
                self._ledger.record()
        self._copy_amid_faults()
        pair.network.is_cut = True
        self._write()
        complete_ms = pair.promote_by_force().complete_ms
        promoted = stored_state(pair.primary)
        pair.primary.run_lifecycle()
        assert stored_state(pair.primary) == promoted
        pair.primary.zapfs.gc.resume()
        if complete_ms:
            self._ledger.check(pair.primary, complete_ms)
        s3_view(pair.primary)  # every version is readable
        self._ledger = SiteLedger(pair.primary)
        for _ in range(3):
            self._write()
            self.clients.change(pair.follower)
        with suppress(LinkFailed):
            pair.primary.upkeep.tell_peer()
        pair.network.is_cut = False
        if self._chance.random() < 0.7:
            pair.primary.upkeep.tell_peer()
            assert pair.follower.site.role == FORMER
        self._check_preview()
        pair.follow(DELETED, UNREADABLE)

    def _check_preview(self) -> None:
        """It counts exactly the versions that the promoted site does not have."""
        theirs = _version_names(self.pair.primary)
        lost = _version_names(self.pair.follower) - theirs
        harms = self.pair.follow(dry_run=True).harm
        assert sum(harm.total for harm in harms if "versions" in harm.explanation) == len(lost)


def _version_names(server: SiteServer) -> set[object]:
    buckets = [bucket for bucket in server.buckets() if RETIRED_CONFIG not in bucket.configs]
    versions = [version for bucket in buckets for version in server.versions(bucket)]
    return {(each.bucket_id, each.key, each.seq, each.version_id, each.etag, each.modified_ms) for each in versions}
