"""Several gateways and one database: no read is forgotten, and none holds more than its own object for long."""

from contextlib import closing

import gevent
import pytest

from app.core import limits
from app.core.errors import Missing
from app.core.read_holds import NO_READ_MS
from app.services.background import shared_reads
from app.services.background.holds import HoldReason, held_data
from app.services.background.shared_reads import ClusterReadTracker, gateway_reads, global_hold_ms
from app.services.s3.buckets import NewBucket
from app.services.storage.active_reads import ActiveReads
from tests.support.in_process_server import MIB, InProcessServer, noise
from tests.support.storage.slow_reads import collect, finish, start_read

DATA = noise(20 * MIB)  # three chunks


class Gateways:
    """Reads run on the gateway "reader", and another one collects garbage. Each of its polls takes a second."""

    def __init__(self, zapfs):
        self.zapfs = zapfs
        self.uptime_s = 0
        self.is_reachable = True
        self.streams = []  # that stay open
        self.reader = ClusterReadTracker(zapfs.store, zapfs.reading.reads, "reader", zapfs.sources, float)
        self.collector = self.idle("collector")
        zapfs.gc = zapfs.new_collector(zapfs.sources, self.collector)
        self.tick()

    def idle(self, node):
        sources = self.zapfs.sources
        return ClusterReadTracker(self.zapfs.store, ActiveReads(sources), node, sources, lambda: self.uptime_s)

    def tick(self, _=0):
        self.uptime_s += 1
        if self.is_reachable:
            self.reader.publish(self.zapfs.reading.reads.oldest_ms() or NO_READ_MS)
            self.reader.answer()


@pytest.fixture
def zapfs(tmp_path):
    with closing(InProcessServer(tmp_path)) as made:
        made.buckets.create(made.call(), "bucket", NewBucket())
        made.put(b"k", DATA)
        made.put(b"other", noise(MIB, 2))
        yield made


@pytest.fixture
def gateways(zapfs, monkeypatch):
    made = Gateways(zapfs)
    monkeypatch.setattr(shared_reads, "gevent", type("Polls", (), {"sleep": made.tick}))
    return made


def delete_both(zapfs):
    zapfs.delete(b"k")
    zapfs.delete(b"other")


def test_read_on_another_gateway_holds_only_its_object(zapfs, gateways):
    stream = start_read(zapfs, b"k")
    delete_both(zapfs)
    assert collect(zapfs) == 3
    assert [(hold.reason, hold.description) for hold in held_data(zapfs.store).holds] == [(HoldReason.READ, "reader")]
    assert finish(stream) == DATA
    assert collect(zapfs) == 0


def test_gateway_whose_clock_is_days_behind_is_still_asked(zapfs, gateways):
    stream = start_read(zapfs, b"k")
    zapfs.store.note_put("reads/reader", b"1 1\n")
    gateways.reader.publish = lambda _: None
    delete_both(zapfs)
    assert (collect(zapfs), finish(stream)) == (3, DATA)


def test_notes_of_a_gateway_that_is_silent_for_a_day_are_removed(zapfs, gateways):
    gateways.is_reachable = False
    zapfs.later(2 * 86_400)
    delete_both(zapfs)
    assert (collect(zapfs), gateway_reads(zapfs.store)) == (0, {})


def test_idle_gateways_and_short_reads_write_nothing(zapfs, gateways):
    collect(zapfs)
    notes = zapfs.store.notes_scan("reads/", "", 10)
    stream = start_read(zapfs, b"k")
    zapfs.later(1)
    gateways.tick()
    finish(stream)
    collect(zapfs)
    assert zapfs.store.notes_scan("reads/", "", 10) == notes
    assert zapfs.store.notes_scan("gc/read", "", 10) == []


def test_silent_gateway_delays_deletions_until_its_reads_expire(zapfs, gateways):
    stream = start_read(zapfs, b"k")
    zapfs.later(5)
    gateways.tick()
    gateways.is_reachable = False
    delete_both(zapfs)
    zapfs.later(7_200)  # the date does not end the hold
    assert collect(zapfs) == 4
    for _ in range(2):
        gateways.uptime_s += limits.READ_HOLD_EXPIRY_MS // 2_000
        remaining = collect(zapfs)
    assert remaining == 1  # the open chunk
    with pytest.raises(Missing, match="deleted or replaced while it was read"):
        finish(stream)


def test_hold_of_a_gateway_that_dies_later_expires(zapfs, gateways):
    gateways.streams.append(start_read(zapfs, b"k"))
    delete_both(zapfs)
    assert collect(zapfs) == 3
    gateways.is_reachable = False
    assert collect(zapfs) == 3
    for _ in range(2):
        gateways.uptime_s += limits.READ_HOLD_EXPIRY_MS // 2_000
        remaining = collect(zapfs)
    assert (remaining, held_data(zapfs.store).holds) == (1, [])  # the open chunk


def test_stopped_gateway_is_awaited_once_and_again_after_its_return(zapfs, gateways):
    gateways.is_reachable = False
    assert gateways.collector.holds(()) == []
    waited_s = gateways.uptime_s
    assert (gateways.collector.holds(()), gateways.uptime_s) == ([], waited_s)
    gateways.is_reachable = True
    gateways.tick()
    gateways.streams.append(start_read(zapfs, b"k"))
    assert [read.node for read in gateways.collector.holds(())] == ["reader"]


def test_collector_whose_question_was_replaced_learns_nothing(zapfs, gateways):
    gateways.streams.append(start_read(zapfs, b"k"))
    gateways.is_reachable = False
    rival = gateways.idle("rival")
    tick = shared_reads.gevent.sleep

    def ask_meanwhile(_):
        shared_reads.gevent.sleep = tick
        gevent.spawn(rival.holds, ()).get()

    shared_reads.gevent.sleep = ask_meanwhile
    assert gateways.collector.holds(()) is None


def test_read_on_an_older_gateway_holds_everything_until_its_upgrade(zapfs, gateways):
    zapfs.store.note_put("reads/old", b"%d %d" % (zapfs.now_ms, zapfs.now_ms))
    delete_both(zapfs)
    assert collect(zapfs) == 4
    assert [(hold.reason, hold.description) for hold in held_data(zapfs.store).holds] == [("older_gateway", "old")]
    gateways.idle("old").publish(NO_READ_MS)
    assert (collect(zapfs), held_data(zapfs.store).holds) == (0, [])


def test_reads_stay_protected_from_an_older_gateway_that_takes_over(zapfs, gateways):
    zapfs.store.note_put("reads/old", b"%d %d" % (NO_READ_MS, zapfs.now_ms))
    began_ms = zapfs.now_ms
    gateways.streams.append(start_read(zapfs, b"k"))
    zapfs.later(3)
    gateways.tick()
    delete_both(zapfs)
    assert collect(zapfs) == 4
    assert zapfs.store.notes_scan("backup/held/", "", 10) == []  # release 0.4.0 would end such a hold
    assert list(map(int, zapfs.store.note_get("reads/reader").split())) == [began_ms, began_ms + 3_000]


def test_older_gateway_that_is_silent_for_long_holds_nothing(zapfs):
    now_ms = zapfs.now_ms
    zapfs.store.note_put("reads/old", b"%d %d" % (now_ms - 60_000, now_ms))
    assert global_hold_ms(zapfs.store, now_ms + limits.SHARED_READS_DEAD_MS - 1) == now_ms - 60_000
    assert global_hold_ms(zapfs.store, now_ms + limits.SHARED_READS_DEAD_MS) == NO_READ_MS


def test_departed_gateways_are_cleaned_up_and_do_not_hide_active_ones(zapfs):
    for number in range(limits.SWEEP_ROWS + 1):
        zapfs.store.note_put(f"reads/pod-{number}", b"1 1")
    zapfs.store.note_put("reads/pod-x", b"5 %d" % zapfs.now_ms)
    assert (global_hold_ms(zapfs.store, zapfs.now_ms), list(gateway_reads(zapfs.store))) == (5, ["pod-x"])
