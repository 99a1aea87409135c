"""The conversion of STANDARD from three copies (profile 1) to 4+2 (profile 4), and the retirement of profile 1."""

import itertools
from dataclasses import replace
from functools import partial

import pytest

from app.core.cluster import ClusterState, apply
from app.core.cluster.commands import PutConversion, PutProfile
from app.core.errors import Full
from app.core.placement.cluster_map import Conversion, NodeHealth, NodeReport, RedundancyCounts, fragment_id
from app.operations.node.credentials import command_submitter
from app.runtime.tasks import Throttle
from app.services.background.conversion import EMPTY_SECONDS, ConversionDeps, ProfileConverter, ProfileRetirer
from app.services.background.rewriting import ChunkRewriter
from app.services.cluster.moves import conversion_conditions
from app.services.healing.redundancy import ClusterView
from app.services.leases import Lease
from tests.support.chunk_stores import payload_of
from tests.support.memory_cluster import FaultyDevice, placed
from tests.support.profiles import COLD, LENGTH, Cluster

BODIES = {b"k%d" % number: payload_of(number, LENGTH) for number in range(3)}


class Converting(Cluster):
    """Also the control state. Each reading of the clock ends a step."""

    def __init__(self, root, env):
        super().__init__(root, env)
        self.down, self.counts = set(), RedundancyCounts()
        for key, body in BODIES.items():
            self.put(key, body)
        commands = command_submitter(self, self.zapfs.sources)
        self.deps = ConversionDeps(self.zapfs.store, commands, self.view, itertools.count(0, EMPTY_SECONDS).__next__)
        commands.submit(partial(PutProfile, profile=replace(COLD, storage_class="STANDARD")))
        commands.submit(partial(PutConversion, conversion=Conversion("STANDARD", 1)))

    def state(self):
        return ClusterState(placement=self.env.placement)

    def submit(self, command):
        state, outcome = apply(self.state(), command)
        self.env.placement = state.placement
        return outcome

    def view(self):
        placement = self.env.placement
        report = NodeReport("", "file", 0, placement.current.epoch, ledger={"1": self.counts})
        health = {name: NodeHealth(name, name not in self.down, 0, report) for name in placement.nodes}
        return ClusterView(placement, frozenset(), health)

    def run(self, steps=60):
        """As a new process."""
        zapfs = self.zapfs
        rewriter = ChunkRewriter(zapfs.store, zapfs.chunks, self.profiles, zapfs.offload, zapfs.sources, 0)
        lease = Lease(zapfs.store, "conversion", "test", zapfs.sources.now_ms, 60_000)
        converter = ProfileConverter(self.deps, rewriter, lease, Throttle(lambda: 0, float, bool))
        for _ in range(steps):
            converter.step()
        return self.env.placement.conversions[0]

    def retired(self):
        retirer = ProfileRetirer(self.deps)
        for _ in range(6):
            retirer.step()
        return self.env.placement.retired

    def profiles_of_objects(self):
        return [number for key in BODIES for number in self.kept(key)]


@pytest.fixture
def rig(tmp_path):
    with placed(COLD, 8) as env:
        yield Converting(tmp_path, env)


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
