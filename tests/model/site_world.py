"""A seeded run of two sites: clients write, also in the middle of calls, and links, clocks and disks fail.

site_promises.py has the checks that follow a change of roles.
"""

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
from app.core.harm import KINDS, UNREADABLE
from app.core.site_changes import RETIRED_CONFIG
from app.sites import comparisons, divergence, key_plans, primary_objects, primary_reads
from app.sites.link import LinkFailed, LinkRefused
from tests.model.site_clients import PART_BYTES_MIN, SiteClients
from tests.model.site_ledger import SiteLedger, stored_state
from tests.model.site_promises import assert_accepts_as_before, assert_preview_is_complete, locked_contents
from tests.support.sites.s3_view import bucket_names, customer_key, s3_view
from tests.support.sites.site_pair import SitePair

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
    "set_wrong_clocks": 5,
    "damage_follower": 4,
    "expire_objects": 2,
}
_CLOCK_ERRORS_S = ((45, 0), (0, 90), (-45, 0), (0, -45), (3_600, 3_600), (3_600, 0))


def _shrink_limits(patch: pytest.MonkeyPatch) -> None:
    """So that a few small objects fill several pages, and take every path of the copier."""
    patch.setattr(limits, "PART_BYTES_MIN", PART_BYTES_MIN)
    patch.setattr(primary_reads, "CHANGES_PAGE", _PAGE)
    patch.setattr(divergence, "CHANGES_PAGE", _PAGE)
    patch.setattr(primary_reads, "VERSIONS_PAGE", _PAGE)
    patch.setattr(comparisons, "VERSIONS_PAGE", _PAGE)
    patch.setattr(key_plans, "_SMALL_BYTES_MAX", 50_000)
    patch.setattr(primary_objects, "_LOOKUP_BYTES_MIN", 1)
    patch.setattr(primary_objects, "_OUTAGE_PAUSE_SECONDS", 0)


class SiteWorld:
    """One run. `events`: counts its steps and faults."""

    def __init__(self, root: Path, patch: pytest.MonkeyPatch, seed: int, urls: tuple[str, str] = ("", "")) -> None:
        _shrink_limits(patch)
        self._chance = random.Random(seed)
        self.pair = SitePair(root, patch, urls)
        self.pair.primary.kms.create("named")
        self._ledger = SiteLedger(self.pair.primary, self.pair.clock)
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
        # While both clocks are ahead, no site can know the true time.
        ahead_ms = max(0, min(server.zapfs.clock_error_ms for server in (self.pair.primary, follower)))
        if complete_ms := follower.status().complete_ms:
            self._ledger.check(follower, complete_ms - ahead_ms)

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

    def _stall_transfer(self, meanwhile: Callable[[], object] = do_nothing) -> None:
        """One large object arrives several passes late. `meanwhile` is called after the first."""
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
                meanwhile()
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

    def _set_wrong_clocks(self) -> None:
        """Transfers begin while the clocks are wrong, and stall until after their correction."""
        pair = self.pair
        pair.set_clocks(*self._chance.choice(_CLOCK_ERRORS_S))
        pair.round()
        self._write()
        self._stall_transfer(lambda: pair.set_clocks(0, 0))
        pair.round()

    def _damage_follower(self) -> None:
        """A switch then needs consent, until the follower has repaired the version."""
        pair = self.pair
        pair.later(60)
        pair.drain()
        follower = pair.follower
        live = [follower.store.bucket_get(name) for name in bucket_names(follower)]
        versions = [
            each for bucket in live for each in follower.versions(bucket) if each.size and not customer_key(each)
        ]
        if versions:
            follower.damage(self._chance.choice(versions))
            assert UNREADABLE in [harm.kind for harm in pair.begin_switch(dry_run=True).harm]
            follower.repair()
            follower.repair()  # it notices that nothing is left
            assert UNREADABLE not in [harm.kind for harm in pair.begin_switch(dry_run=True).harm]
            s3_view(follower)
            self.events["damaged"] += 1

    def _expire_objects(self) -> None:
        primary = self.pair.primary
        for name in bucket_names(primary)[:1]:
            primary.expire_everything(name)
            self._ledger.record()
            primary.run_lifecycle()
            self._ledger.record()
            primary.ok("DELETE", f"/{name}?lifecycle")
            self._ledger.record()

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
        self._ledger = SiteLedger(pair.primary, pair.clock)
        assert_accepts_as_before(pair, self._ledger.record)

    def switch_and_roll_back(self) -> None:
        """The former primary returns to an image from before the switch, and accepts writes until it is noticed."""
        pair = self.pair
        roll_back = pair.primary.take_image()
        self.run(5)
        self.switch()
        self.run(5)
        roll_back()
        self._write_at_both()
        pair.later(21)
        pair.primary.rivals.step()
        assert (pair.primary.site.role, pair.follower.site.role) == (PRIMARY, FORMER)
        self._follow_again()

    def roll_back_follower(self) -> None:
        """It returns to an image with an earlier time, which is still true."""
        self.settle()
        roll_back = self.pair.follower.take_image()
        self.run(10)
        roll_back()
        self._check_claim()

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
        self._ledger = SiteLedger(pair.primary, pair.clock)
        self._write_at_both()
        with suppress(LinkFailed):
            pair.primary.upkeep.tell_peer()
        pair.network.is_cut = False
        if self._chance.random() < 0.7:
            pair.primary.upkeep.tell_peer()
            assert pair.follower.site.role == FORMER
        self._follow_again()

    def _write_at_both(self) -> None:
        pair = self.pair
        for _ in range(3):
            self._write()
            self.clients.change(pair.follower)
            self.clients.put_locked(self._chance.choice((pair.primary, pair.follower, pair.follower)))

    def _follow_again(self) -> None:
        pair = self.pair
        assert_preview_is_complete(pair)
        locked = locked_contents(pair.follower)
        pair.follow(*KINDS)
        for _ in range(self._chance.randrange(4)):
            self._chance.choice((self._copy_amid_faults, self._kill_follower))()
            assert locked <= locked_contents(pair.follower)
        self.settle()
        assert locked <= locked_contents(pair.follower)
        self.events["locked"] += len(locked)
