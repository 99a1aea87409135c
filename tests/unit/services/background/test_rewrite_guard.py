"""Conversions and transitions from three copies on three machines wait while the result would be weaker."""

import pytest

from app.core.cluster.commands import PutConversion, PutProfile, SetDeviceState
from app.core.errors import Unavailable
from app.core.placement.cluster_map import (
    IN,
    OUT,
    STANDARD,
    Conversion,
    NodeHealth,
    erasure_coded_profile,
    replicated_profile,
)
from app.core.s3.lifecycle import TRANSITION, DueAction
from app.operations.node.credentials import command_submitter
from app.runtime.tasks import Throttle
from app.services.background.conversion import ConversionDeps, ProfileConverter
from app.services.background.lifecycle import LifecycleActions, StorageClassTransitions
from app.services.background.rewrite_guard import WeakerChunk
from app.services.background.rewriting import ChunkRewriter, CompleteChunkRewriter
from app.services.healing.redundancy import ClusterView
from app.services.leases import Lease
from tests.support.cluster.zones import ZonedState
from tests.support.storage.chunk_stores import payload_of
from tests.support.storage.memory_cluster import placed
from tests.support.storage.profiles import LENGTH, Cluster

THIRD = (9, 10, 11, 12)  # the devices of the third machine


class Machines(Cluster):
    """With one object, which has three copies."""

    def __init__(self, root, env, state):
        super().__init__(root, env)
        self.control = state
        self.apply(PutProfile, erasure_coded_profile(0, "CODED", 4, 2))
        self.apply(PutProfile, replicated_profile(0, "SINGLE", 1))
        self.put(b"key", payload_of(1, LENGTH))
        env.store.finish_writes()
        self.first = self.kept(b"key")

    def apply(self, kind, *values):
        self.control.apply(kind, *values)
        self.env.placement = self.control.placement

    def lose_third(self, *, is_marked_out):
        self.env.stop(*THIRD)
        if is_marked_out:
            self.apply(SetDeviceState, THIRD, OUT, True)

    def bring_back(self):
        self.env.start()
        self.apply(SetDeviceState, THIRD, IN)

    def rewriter(self, kind):
        zapfs = self.zapfs
        return kind(zapfs.store, zapfs.chunks, self.profiles, zapfs.offload, zapfs.sources, 0)

    def transition(self, storage_class):
        store = self.zapfs.store
        transitions = StorageClassTransitions(store, {storage_class}, self.rewriter(ChunkRewriter).rewrite)
        bucket = store.bucket_get("bucket")
        actions = LifecycleActions(store, self.zapfs.sources, transitions, lambda *_: None)
        return actions.apply(
            bucket, store.current(bucket.bucket_id, b"key"), DueAction(TRANSITION, "rule", 0, storage_class)
        )

    def convert(self):
        def view():
            placement = self.control.placement
            return ClusterView(placement, frozenset(), {name: NodeHealth(name, True, 0) for name in placement.nodes})

        zapfs = self.zapfs
        deps = ConversionDeps(zapfs.store, command_submitter(self.control, zapfs.sources), view, float, lambda _: {})
        lease = Lease(zapfs.store, "conversion", "test", zapfs.sources.now_ms, 60_000)
        converter = ProfileConverter(deps, self.rewriter(CompleteChunkRewriter), lease, Throttle(int, float, bool))
        for _ in range(8):
            converter.step()
        return self.control.placement.conversions[0]

    def calls(self, kind):
        return sum(call[0] == kind for device in self.env.devices.values() for call in device.calls)

    def fragments(self):
        return sum(device.store.stats().blobs for device in self.env.devices.values())


@pytest.fixture
def rig(tmp_path):
    state = ZonedState().add("aaa", 4)
    with placed(state.standard, 12, is_node_up=lambda number: not env.devices[number].fault) as env:
        machines = Machines(tmp_path, env, state)
        yield machines
        machines.close()


@pytest.mark.parametrize("is_marked_out", [False, True])
def test_transition_waits_for_a_missing_machine_without_reading_or_writing(rig, is_marked_out):
    rig.lose_third(is_marked_out=is_marked_out)
    before = rig.calls("put"), rig.calls("read")
    with pytest.raises(WeakerChunk, match="could survive fewer failures than now; waiting until device 9 is back"):
        rig.transition("CODED")
    assert (rig.calls("put"), rig.calls("read"), rig.kept(b"key")) == (*before, rig.first)
    rig.bring_back()
    assert rig.transition("CODED") == "acted"
    assert rig.kept(b"key") == {rig.env.placement.classes["CODED"]}


def test_transition_to_a_weaker_profile_does_not_wait(rig):
    rig.lose_third(is_marked_out=False)
    assert rig.transition("SINGLE") == "acted"


def test_new_chunk_that_turns_out_weaker_is_deleted(rig):
    for number in THIRD:
        rig.env.devices[number].refuses_puts = Unavailable("fails only now")
    with pytest.raises(WeakerChunk):
        rig.transition("CODED")
    assert (rig.kept(b"key"), rig.fragments()) == (rig.first, 3)


@pytest.mark.parametrize("is_marked_out", [False, True])
def test_copy_on_a_machine_that_is_down_counts_for_the_old_chunk(rig, is_marked_out):
    rig.apply(PutProfile, replicated_profile(0, "PACKED", 3, "zstd"))
    rig.lose_third(is_marked_out=is_marked_out)
    with pytest.raises(WeakerChunk):
        rig.transition("PACKED")


def test_copy_that_is_not_at_its_home_may_be_on_a_device_that_is_down(rig):
    rig.apply(PutProfile, replicated_profile(0, "PACKED", 3, "zstd"))
    (home,) = (number for number in THIRD if rig.env.devices[number].store.stats().blobs)
    others, device = [number for number in THIRD if number != home], rig.env.devices[home]
    (name,) = device.store.names()
    rig.env.devices[others[0]].put(name, device.read_fragment(name.blob_id))
    device.delete_many([name.blob_id])
    device.refuses_puts = Unavailable("takes nothing")
    rig.env.stop(*others)
    with pytest.raises(WeakerChunk):
        rig.transition("PACKED")


def test_surplus_copy_of_an_unfinished_move_may_be_on_a_device_that_is_down(rig):
    assert rig.transition("SINGLE") == "acted"
    (entry,) = rig.entries(b"key")
    (home,) = rig.env.placement.homes(entry.blob_id)
    absent = (1, 2, 3, 4) if home in THIRD else THIRD
    (name,) = (one for one in rig.env.devices[home].store.names() if one.blob_id == entry.blob_id)
    rig.env.devices[absent[0]].put(name, rig.env.devices[home].read_fragment(name.blob_id))
    rig.env.stop(*absent)
    with pytest.raises(WeakerChunk):
        rig.transition("CODED")


def test_transition_does_not_use_a_default_profile_that_an_outage_has_lowered(rig):
    rig.lose_third(is_marked_out=True)
    with pytest.raises(WeakerChunk, match="would get 2 copies permanently"):
        rig.transition("WITHOUT_PROFILE")


def test_conversion_waits_for_a_machine_that_is_marked_out_and_says_so(rig):
    rig.apply(PutProfile, erasure_coded_profile(0, STANDARD, 4, 2))
    rig.apply(PutConversion, Conversion(STANDARD, 1))
    rig.lose_third(is_marked_out=True)
    waiting = rig.convert()
    assert (waiting.finished, waiting.failed, rig.kept(b"key")) == (False, 0, rig.first)
    assert "could survive fewer failures than now" in waiting.problem
    rig.bring_back()
    assert (rig.convert().finished, rig.kept(b"key")) == (True, {rig.env.placement.classes[STANDARD]})
