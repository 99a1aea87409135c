"""The conversion of STANDARD from three copies (profile 1) to 4+2 (profile 4), and the retirement of profile 1."""

import itertools
import sqlite3
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import partial

import pytest

from app.core.cluster import ClusterState, apply
from app.core.cluster.commands import PutConversion, PutProfile
from app.core.cluster.machines import Roster
from app.core.errors import Full, Unavailable
from app.core.garbage_collection import Pause
from app.core.model import FoundBlob
from app.core.placement.cluster_map import (
    Conversion,
    DeviceReport,
    NodeHealth,
    NodeReport,
    RedundancyCounts,
    fragment_id,
    replicated_profile,
)
from app.core.placement.group_assignment import with_missing_maps, with_profile
from app.operations.node.credentials import command_submitter
from app.ports.storage import ChunkStoreStats
from app.runtime.tasks import Throttle
from app.services.background import conversion
from app.services.background.conversion import EMPTY_SECONDS, ConversionDeps, ProfileConverter, ProfileRetirer
from app.services.background.first_profiles import FirstProfileRetirer
from app.services.background.pauses import add_pause
from app.services.background.quarantine import Quarantine
from app.services.background.rewriting import CompleteChunkRewriter
from app.services.census.relinking import ChunkRelinker
from app.services.cluster.moves import conversion_conditions
from app.services.healing.redundancy import ClusterView
from app.services.leases import Lease
from tests.support.storage.chunk_stores import payload_of
from tests.support.storage.memory_cluster import FaultyDevice, placed
from tests.support.storage.profiles import COLD, LENGTH, STANDARD, Cluster

BODIES = {b"k%d" % number: payload_of(number, LENGTH) for number in range(3)}


class Converting(Cluster):
    """Also the control state. Each reading of the clock ends a step."""

    def __init__(self, root, env):
        super().__init__(root, env)
        self.down, self.counts = set(), RedundancyCounts()
        self.roster = Roster()
        for key, body in BODIES.items():
            self.put(key, body)
        commands = command_submitter(self, self.zapfs.sources)
        self.free = 300
        clock = itertools.count(0, EMPTY_SECONDS).__next__
        self.deps = ConversionDeps(self.zapfs.store, commands, self.view, clock, self.stats)
        commands.submit(partial(PutProfile, profile=replace(COLD, storage_class="STANDARD")))
        commands.submit(partial(PutConversion, conversion=Conversion("STANDARD", 1)))

    def state(self):
        return ClusterState(placement=self.env.placement, roster=self.roster)

    def submit(self, command):
        state, outcome = apply(self.state(), command)
        self.env.placement = state.placement
        return outcome

    def view(self):
        placement = self.env.placement
        report = NodeReport("", "file", 0, placement.current.epoch, ledger={"1": self.counts})
        report = replace(report, devices=tuple(DeviceReport(n, "up", 1000, 300, 0) for n in placement.devices))
        health = {name: NodeHealth(name, name not in self.down, 0, report) for name in placement.nodes}
        return ClusterView(placement, frozenset(), health)

    def run(self, steps=60):
        """As a new process."""
        zapfs = self.zapfs
        rewriter = CompleteChunkRewriter(zapfs.store, zapfs.chunks, self.profiles, zapfs.offload, zapfs.sources, 0)
        lease = Lease(zapfs.store, "conversion", "test", zapfs.sources.now_ms, 60_000)
        converter = ProfileConverter(self.deps, rewriter, lease, Throttle(lambda: 0, float, bool))
        for _ in range(steps):
            converter.step()
        return self.env.placement.conversions[0]

    def stats(self, numbers):
        return dict.fromkeys(numbers, ChunkStoreStats(0, 0, 0, self.free, 0))

    def collect(self):
        due = self.zapfs.store.blobs_due(2**62, 100)
        assert all(self.zapfs.chunks.delete_many(due))
        self.zapfs.store.blobs_removed(due)

    def relinker(self):
        zapfs = self.zapfs
        lease = Lease(zapfs.store, "relinking", "test", zapfs.sources.now_ms, 60_000)
        return ChunkRelinker(zapfs.store, zapfs.chunks, lease, self.deps.monotonic)

    def retired(self):
        retirer = ProfileRetirer(self.deps)
        for _ in range(6):
            retirer.step()
        return self.env.placement.retired

    def retired_after_growth(self):
        self.roster = Roster(former_profiles=(1,))
        lease = Lease(self.zapfs.store, "conversion", "test", self.zapfs.sources.now_ms, 60_000)
        retirer = FirstProfileRetirer(self.deps, lease)
        while retirer.step():
            pass
        return self.retired()

    def profiles_of_objects(self):
        return [number for key in BODIES for number in self.kept(key)]


@pytest.fixture
def rig(tmp_path):
    with placed(COLD, 8) as env, closing(Converting(tmp_path, env)) as made:
        yield made


def test_conversion_resumes_after_every_step_and_leaves_other_classes(rig):
    rig.put(b"tiny", payload_of(9, LENGTH), "TINY")
    progress = [rig.run(1) for _ in range(20)]
    assert {one.converted_bytes for one in progress} == {0, LENGTH, 2 * LENGTH, 3 * LENGTH}
    assert progress[-1] == Conversion("STANDARD", 1, True, 4, 3 * LENGTH)
    assert (rig.profiles_of_objects(), rig.kept(b"tiny")) == ([4, 4, 4], {3})
    assert {key: rig.zapfs.get(key) for key in BODIES} == BODIES


def test_damaged_object_is_reported_and_keeps_its_profile_in_use(rig):
    for device in rig.env.devices.values():
        device.rotten |= {fragment_id(rig.entries(b"k1")[0].blob_id, index) for index in range(3)}
    result = rig.run()
    assert (result.finished, result.failed, rig.profiles_of_objects()) == (True, 1, [4, 1, 4])
    (condition,) = conversion_conditions(rig.env.placement)
    assert "profile STANDARD 4+2" in condition.remedy
    assert rig.retired() == ()


def test_old_chunk_stays_if_the_new_one_is_stored_wrongly(rig, monkeypatch):
    put = FaultyDevice.put
    monkeypatch.setattr(FaultyDevice, "put", lambda device, name, data: put(device, name, memoryview(bytes(len(data)))))
    assert (rig.run().failed, rig.profiles_of_objects()) == (3, [1, 1, 1])


def test_conversion_waits_for_hosts_and_for_space(rig):
    rig.down = {"n2"}
    assert (rig.run().problem, rig.profiles_of_objects()) == ("device 2 is down", [1, 1, 1])
    rig.down = set()
    for device in rig.env.devices.values():
        device.refuses_puts = Full("full")
    with pytest.raises(Full):
        rig.run()
    assert "the devices are full" in next(conversion_conditions(rig.env.placement)).message
    for device in rig.env.devices.values():
        device.refuses_puts = None
    assert rig.run() == Conversion("STANDARD", 1, True, 3, 3 * LENGTH)


def test_conversion_waits_while_an_outage_has_lowered_the_default_profile(rig):
    before = rig.env.placement
    lowered = with_profile(before, replicated_profile(0, "STANDARD", 2))
    rig.env.placement = with_missing_maps(replace(lowered, automatic=True))
    assert "objects would lose redundancy" in rig.run().problem
    assert rig.profiles_of_objects() == [1, 1, 1]
    rig.env.placement = replace(rig.env.placement, classes=before.classes)
    assert rig.run() == Conversion("STANDARD", 1, True, 3, 3 * LENGTH)


def test_first_profile_is_retired_before_its_chunks_are_collected(rig):
    rig.counts = RedundancyCounts(full=3)
    assert rig.retired_after_growth() == ()
    rig.run()
    assert rig.retired_after_growth() == (1,)


def test_upload_that_ends_after_the_conversion_reinstates_the_first_profile_and_is_converted(rig):
    rig.counts = RedundancyCounts(full=3)
    rig.run()
    assert rig.retired_after_growth() == (1,)
    placement = rig.env.placement
    rig.env.placement = replace(placement, classes={**placement.classes, "STANDARD": 1})  # as when the upload began
    rig.put(b"late", payload_of(9, LENGTH))
    rig.env.placement = placement
    assert (rig.kept(b"late"), rig.retired_after_growth()) == ({1}, ())
    rig.run()
    assert (rig.kept(b"late"), rig.retired_after_growth()) == ({4}, (1,))


def test_first_profile_is_reinstated_by_its_chunks_after_a_cancelled_conversion(rig):
    rig.counts = RedundancyCounts(full=3)
    rig.run()
    assert rig.retired_after_growth() == (1,)
    cancelled = Conversion("STANDARD", 2, finished=True, problem="cancelled")
    rig.deps.commands.submit(partial(PutConversion, conversion=cancelled))
    assert rig.retired_after_growth() == ()


def test_profile_is_retired_only_while_all_devices_are_known_to_have_none_of_it(rig):
    rig.run()
    for down, counts, retired in (
        ({"n2"}, RedundancyCounts(), ()),
        (set(), RedundancyCounts(unswept=1), ()),
        (set(), RedundancyCounts(), (1,)),
        ({"n2"}, RedundancyCounts(), (1,)),
        ({"n2"}, RedundancyCounts(full=1), ()),
    ):
        rig.down, rig.counts = down, counts
        assert rig.retired() == retired


@pytest.mark.parametrize(("free", "short"), [(300, 99), (80, 39)])
def test_conversion_waits_for_collection_before_it_fills_a_device(rig, free, short):
    rig.free = free
    assert [rig.run(1).converted_bytes for _ in range(3)] == [0, LENGTH, 2 * LENGTH]
    rig.free = short
    assert rig.run().converted_bytes == 2 * LENGTH
    assert "device 1 is nearly full" in next(conversion_conditions(rig.env.placement)).message
    rig.collect()
    assert rig.run() == Conversion("STANDARD", 1, True, 3, 3 * LENGTH)


def test_conversion_that_needs_more_space_stops_at_the_reserve_for_uploads(rig, monkeypatch):
    monkeypatch.setattr(conversion, "reserve_bytes", lambda size: size * 3 // 100)
    monkeypatch.setattr(conversion, "_SPACE_CHECK_BYTES", 10)
    rig.deps.commands.submit(partial(PutProfile, profile=replicated_profile(0, "STANDARD", 5)))
    rig.deps.commands.submit(partial(PutConversion, conversion=Conversion("STANDARD", 2)))
    rig.counts, rig.free = RedundancyCounts(full=3), 39
    assert rig.run().converted_bytes == 0
    assert "device 1 is reserved for uploads" in next(conversion_conditions(rig.env.placement)).message
    rig.free = 300
    assert rig.run() == Conversion("STANDARD", 2, True, 3, 3 * LENGTH)


def test_write_quorum_does_not_replace_a_complete_chunk(rig):
    full = list(rig.env.devices.values())[:3]
    for device in full:
        device.refuses_puts = Full("full")
    assert "would lack fragments" in rig.run(6).problem
    assert (rig.profiles_of_objects(), len(list(rig.zapfs.chunks.names()))) == ([1, 1, 1], 3)
    full[0].refuses_puts = None
    assert rig.run() == Conversion("STANDARD", 1, True, 3, 3 * LENGTH)


@contextmanager
def restored_afterwards(rig, root):
    (path,) = root.rglob("*.db")
    with closing(sqlite3.connect(path)) as database, closing(sqlite3.connect(":memory:")) as backup:
        database.backup(backup)
        yield
        rig.collect()
        backup.backup(database)
    add_pause(rig.zapfs.store, Pause("restored", rig.zapfs.now_ms, lifecycle=True))


@pytest.mark.parametrize("profile", [4, 1], ids=["converted", "converted back"])
def test_restored_database_finds_converted_chunks(rig, tmp_path, profile):
    with restored_afterwards(rig, tmp_path):
        rig.run()
        if profile == 1:
            rig.deps.commands.submit(partial(PutProfile, profile=STANDARD))
            rig.deps.commands.submit(partial(PutConversion, conversion=Conversion("STANDARD", 2)))
            rig.run()
    quarantine = Quarantine(rig.zapfs.store, rig.zapfs.chunks, int, lambda *_: None)
    found = [FoundBlob(one.blob_id, one.chunk_id, one.ref_id) for one in rig.zapfs.chunks.names()]
    assert (quarantine.admit(found, 1), quarantine.expired(2, 0)) == ((3, []), [])

    relinker = rig.relinker()
    assert relinker.step()
    assert "3 chunks" in next(relinker.conditions()).message
    assert (relinker.step(), list(relinker.conditions())) == (False, [])
    rig.collect()
    assert {key: rig.zapfs.get(key) for key in BODIES} == BODIES
    assert (rig.profiles_of_objects(), quarantine.assess().blobs) == ([profile] * 3, 0)


def test_relinking_waits_for_devices_and_leaves_intact_chunks(rig, tmp_path, monkeypatch):
    def refuse(*_):
        raise Unavailable("down")

    rig.put(b"tiny", BODIES[b"k0"], "TINY")
    with restored_afterwards(rig, tmp_path):
        rig.run()
    for method in ("list_fragments", "has_many"):
        with monkeypatch.context() as patch:
            patch.setattr(FaultyDevice, method, refuse)
            assert (rig.relinker().step(), rig.profiles_of_objects()) == (False, [1, 1, 1])
    rig.relinker().step()
    assert (rig.profiles_of_objects(), rig.kept(b"tiny")) == ([4, 4, 4], {3})
