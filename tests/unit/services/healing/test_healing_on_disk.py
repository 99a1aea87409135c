"""Healing on devices in directories: bits flipped in files, and devices recovered as after a crash."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from app.adapters.storage import codecs
from app.core.model import make_id
from app.core.placement.cluster_map import Profile, blob_id_for, fragment_id, replicated_profile
from app.core.placement.cluster_map import erasure_coded_profile as coded
from app.ports.storage import BlobName
from app.runtime.tasks import ThreadPool
from app.services.context import ClockAndIds
from app.services.healing.redundancy import ClusterDeps, DataDeps, TimeDeps, fragment_homes
from app.services.healing.scheduler import HealingDefaults, HealingScheduler
from tests.model.healing_members import Memo, Reports
from tests.support.storage.chunk_stores import device_at, flip, payload_of, recovered_blobs, segment_files
from tests.support.storage.file_host import guarded_at
from tests.support.storage.memory_cluster import placement_of

LENGTH = 300_000
NOW_MS = 1_800_000_000_000
PROFILES = [replicated_profile(1, "COPIES", 3), coded(1, "CODED", 2, 1)]


class DiskNode:
    """One node with three devices in directories, each home to one fragment of every blob."""

    def __init__(self, root: Path, profile: Profile) -> None:
        self.profile = profile
        self.roots = {number: root / f"device-{number}" for number in (1, 2, 3)}
        self.devices = {number: guarded_at(path) for number, path in self.roots.items()}
        self.placement = placement_of(profile, 3)
        self.offload = ThreadPool(2)
        self.cursor = Memo()
        self.now_s = 0.0
        self.healing = HealingScheduler(
            ClusterDeps(
                lambda: self.placement,
                lambda: frozenset(self.devices),
                dict,
                lambda: True,
                lambda command: pytest.fail("nothing moves"),
                Reports(),
            ),
            DataDeps(self.devices.__getitem__, codecs.codec_for, self.offload, self.cursor, Memo(), Memo()),
            TimeDeps(ClockAndIds(lambda: NOW_MS, lambda: bytes(16)), lambda: self.now_s, self.pause),
            HealingDefaults(bytes_per_s=0, scrub_days=30),
        )

    def pause(self, seconds: float) -> None:
        self.now_s += seconds

    def close(self) -> None:
        for device in self.devices.values():
            device.close()
        self.offload.close()

    def write(self, number: int) -> tuple[BlobName, list[bytes]]:
        data = payload_of(number, LENGTH)
        made = [data] * 3
        if self.profile.erasure:
            made = [bytes(each) for each in codecs.codec_for(2, 1).encode(data)]
        fresh = make_id(NOW_MS - 3_600_000, number.to_bytes(10, "big"))
        name = BlobName(blob_id_for(1, fresh), number.to_bytes(32, "big"), fresh)
        for index, home in fragment_homes(self.profile, self.placement.homes(name.blob_id)):
            self.devices[home].put(
                BlobName(fragment_id(name.blob_id, index), name.chunk_id, name.ref_id), memoryview(made[index])
            )
        return name, made

    def read(self, name: BlobName, index: int) -> bytes:
        home = self.placement.homes(name.blob_id)[index]
        return bytes(self.devices[home].read_fragment(fragment_id(name.blob_id, index)))


@pytest.fixture(params=PROFILES, ids=["copies", "coded"])
def env(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[DiskNode]:
    env = DiskNode(tmp_path, request.param)
    yield env
    env.close()


def damage(env: DiskNode, number: int) -> None:
    """Flip a bit in the middle of the first record of a device."""
    (segment, *_) = segment_files(device_at(env.roots[number]))
    flip(segment, 100_000)


def test_scrub_repairs_flipped_bit_and_repair_survives_device_recovery(env: DiskNode) -> None:
    blobs = [env.write(number) for number in range(1, 4)]
    damage(env, 2)
    assert env.healing.scrub_turn() > 0
    assert env.healing.device_errors(2) == 1
    for name, made in blobs:
        assert [env.read(name, index) for index in range(3)] == made
    assert json.loads(env.cursor.load())["0" * 31 + "2"]["broken"] == []
    for device in env.devices.values():
        device.close()
    found = recovered_blobs(device_at(env.roots[2]))[1]
    assert len(found) == 3
    for name, made in blobs:
        index = env.placement.homes(name.blob_id).index(2)
        assert found[fragment_id(name.blob_id, index)] == made[index]


def test_a_device_that_lost_everything_is_filled_again(env: DiskNode) -> None:
    blobs = [env.write(number) for number in range(1, 6)]
    names = env.devices[3].list_fragments(b"", None, b"", 100)
    assert all(env.devices[3].delete_many([name.blob_id for name in names]))
    env.healing.compare_turn()
    assert env.healing.ledger()["1"].full == 0
    env.healing.repair_turn()
    report = env.healing.ledger()["1"]
    assert (report.full, report.reduced, report.critical, report.lost, report.unswept) == (5, 0, 0, 0, 0)
    for name, made in blobs:
        assert [env.read(name, index) for index in range(3)] == made
