"""What the verdict and the list of losses say about tiers."""

from unittest.mock import Mock

import pytest

from app.core.errors import RemoteUnavailable, Unavailable
from app.services.census.admin import Losses, LossSelection
from app.services.census.chunk_probe import ChunkProbe
from app.services.census.object_probe import ObjectProbe
from app.services.census.recorder import LossRecorder
from app.services.census.register import UNREADABLE, LossRegister
from app.services.census.suspects import FailedReads
from app.services.census.tier_watch import TierWatch
from app.services.storage.reader import ObjectReader
from tests.support.in_process_server import noise
from tests.support.remotes.memory_remote import MemoryRemote
from tests.support.remotes.tiered_server import Tiers


class WatchedTiers(Tiers):
    """The key `k` is in the tier COLD."""

    def __init__(self, root):
        super().__init__(root, MemoryRemote("cold", "frozen"))
        zapfs = self.zapfs
        self.watch = TierWatch(zapfs.store, lambda: self.known, self.remote, zapfs.sources.now_ms)
        register = LossRegister(zapfs.store)
        objects = ObjectProbe(register, zapfs.reading, zapfs.sealing, zapfs.accounts.state)
        chunks = ChunkProbe(zapfs.chunks)
        self.recorder = LossRecorder(zapfs.store, register, chunks, objects, zapfs.sources.now_ms, Mock())
        self.put(noise(100_000))
        self.work()
        assert self.findings() == ([], [])

    def fail_to_read(self):
        failed = FailedReads(self.zapfs.store)
        reader = ObjectReader(self.zapfs.store, self.zapfs.chunks, self.zapfs.sources, lambda: self.remote, failed.note)
        with pytest.raises(RemoteUnavailable):
            list(reader.read(self.current(), None, 0, 100_000))
        failed.flush()

    def findings(self, after_s=0):
        """The codes of conditions, and the lost keys."""
        self.zapfs.later(after_s)
        for _ in range(2):
            self.watch.run()
            self.recorder.verify_suspects(b"")
            self.recorder.review_versions(UNREADABLE, b"")
        lost = Losses(self.zapfs.store).listed(LossSelection())["objects"]
        return [condition.code for condition in self.watch.conditions], [row["key"] for row in lost]


@pytest.fixture
def tiers(tmp_path):
    made = WatchedTiers(tmp_path)
    yield made
    made.zapfs.close()


def unreachable(**_):
    return Unavailable("no response")


@pytest.mark.parametrize("ending", ["deleted", "put back"])
def test_object_that_a_read_finds_missing_is_listed_as_lost(tiers, ending):
    stored = tiers.remote.buckets["cold"]
    tiers.remote.buckets["cold"] = []
    tiers.fail_to_read()
    assert tiers.findings() == tiers.findings(after_s=300) == ([], ["k"])
    if ending == "deleted":
        tiers.zapfs.delete(b"k")
        tiers.work()
    else:
        tiers.remote.buckets["cold"] = stored
    assert tiers.findings(after_s=300) == ([], [])


@pytest.mark.parametrize("is_read", [True, False])
def test_unreachable_tier_is_a_warning_and_no_loss(tiers, is_read):
    tiers.remote.errors = {"get_object": unreachable, "head_object": unreachable}
    if is_read:
        tiers.fail_to_read()
    assert tiers.findings(after_s=0 if is_read else 300) == (["tier_failing"], [])
    tiers.remote.errors.clear()
    assert tiers.findings() == ([], [])


def test_emptied_remote_is_reported_without_a_read(tiers):
    tiers.remote.buckets["cold"] = []
    assert tiers.findings(after_s=300) == (["tier_failing"], [])


def test_transfers_that_keep_failing_are_reported(tiers):
    tiers.remote.errors = {"put_object": unreachable}
    tiers.put(noise(100_000, 2), key=b"other")
    tiers.work()
    assert tiers.findings() == (["tier_failing"], [])
    tiers.remote.errors.clear()
    tiers.work()
    assert tiers.findings() == ([], [])
