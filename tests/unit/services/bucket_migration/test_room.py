"""A migration that does not fit says so beforehand, and leaves clients their uploads and downloads."""

from contextlib import closing

import gevent
import pytest
from gevent.event import Event

from app.api.admin.migrations import _shape
from app.cli.admin.migration_commands import format_migration
from app.core.errors import RemoteUnavailable
from app.core.limits import KIB, MIB
from app.core.s3.migration import Obstacle
from app.core.s3.versions import parse_version_id
from app.services.bucket_migration.admin import MigrationRequest
from app.services.bucket_migration.room import CopyRoom, NoRoom
from app.services.context import ObjectRef
from app.services.placement.usable_space import UsableSpace
from app.services.s3.objects import ReadSelection
from tests.support.in_process_server import InProcessServer, noise
from tests.support.remotes.migrated_bucket import NAME, Move, migrations_of
from tests.support.remotes.migration_source import GONE, OtherStore, fail
from tests.support.storage.memory_chunk_store import MemoryStore

PAST = 1_799_000_000_000
UNIT = 20 * KIB  # too large to be stored inline


@pytest.fixture
def zapfs(tmp_path):
    """With room for 100 units."""
    with closing(InProcessServer(tmp_path, MemoryStore(100 * UNIT))) as made:
        yield made


def source(*units):
    there = OtherStore()
    for number, size in enumerate(units):
        there.put(f"k{number:02}", noise(size * UNIT, number), PAST)
    return there


def free_units(zapfs):
    return zapfs.chunks.bytes_free() // UNIT


@pytest.mark.parametrize(("old_units", "warns"), [(45, False), (46, True)])
def test_dry_run_compares_all_versions_with_the_room(zapfs, old_units, warns):
    there = source(old_units)
    there.put("k00", noise(50 * UNIT), PAST + 1)
    view = migrations_of(zapfs, there).start(MigrationRequest("m", "old", "owner"), dry_run=True)
    plan = _shape(view).model_dump()
    (bucket,) = plan["buckets"]
    assert (bucket["versions"], bucket["bytes"], bucket["accuracy"]) == (2, (50 + old_units) * UNIT, "exact")
    assert plan["room_bytes"] == 95 * UNIT
    assert [line.partition(":")[0] for line in format_migration(plan)[3:]] == ["space", "warning"][: 1 + warns]


def test_dry_run_says_that_a_size_is_only_a_minimum(zapfs):
    there = source(*[1] * 12)
    there.page = 1
    view = migrations_of(zapfs, there).start(MigrationRequest("m", "old", "owner"), dry_run=True)
    assert "photos: it is larger than shown" in "".join(format_migration(_shape(view).model_dump()))


def test_background_copy_waits_and_leaves_room_for_clients(zapfs):
    move = Move(zapfs, source(*[2] * 60), started=True)
    progress = move.turns()
    assert (progress.obstacle, progress.failed, free_units(zapfs)) == (Obstacle.LOCAL_STORAGE, 0, 6)
    assert "waits for free space" in progress.problem
    assert "do not delete this bucket's objects at the source" in progress.problem
    for number in range(60):
        assert move.get(f"k{number:02}") == noise(2 * UNIT, number)
    assert free_units(zapfs) == 4
    move.put("upload", noise(3 * UNIT))


def test_copy_continues_when_space_returns(zapfs):
    move = Move(zapfs, source(30, 30), started=True)
    move.put("ballast", noise(50 * UNIT))
    assert move.turns().obstacle
    zapfs.chunks._bytes_max += 50 * UNIT
    assert (move.turns().obstacle, move.finish()) == (None, "finished")


def test_forced_finish_may_take_the_space_of_clients(zapfs):
    move = Move(zapfs, source(98), started=True)
    assert move.turns().obstacle
    assert (move.finish(force=True), len(move.stack("k00"))) == ("finished", 1)


def test_object_that_does_not_fit_is_read_from_the_source(zapfs):
    there, data = OtherStore(), noise(5 * MIB + 10)
    stored = there.put("k", data, PAST)
    stored.split(5 * MIB, 10)
    move = Move(zapfs, there, started=True)
    assert move.get("k") == move.get("k", stored.version) == data
    target = ObjectRef(NAME, b"k", parse_version_id(stored.version))
    assert move.objects.head_for_client(zapfs.call(), target, ReadSelection()).version.etag == stored.etag
    with closing(move.objects.get(zapfs.call(), target, ReadSelection(part_number=2)).pieces) as pieces:
        assert b"".join(pieces) == data[-10:]
    assert (move.stack("k"), free_units(zapfs)) == ([], 100)
    with pytest.raises(RemoteUnavailable, match="not enough free space to copy it"):
        move.objects.find(zapfs.call(), target, "s3:GetObjectTagging")


def test_interrupted_copy_needs_room_only_for_its_remaining_parts(zapfs):
    there = source(80)
    there.keys["k00"][0].split(70 * UNIT, 10 * UNIT)
    move = Move(zapfs, there, started=True)
    there.faults["get_object"] = lambda: there.faults.update(get_object=fail(GONE))
    assert (move.turns().copied, free_units(zapfs)) == (0, 30)
    there.faults.clear()
    assert move.turns().copied == 1


def test_writes_count_until_a_measurement_must_include_them():
    now_s, written = [0.0], []

    def measure():  # two seconds late
        return UsableSpace(100, 100 - sum(size for at_s, size in written if at_s <= now_s[0] - 2))

    def pause(seconds):
        now_s[0] += seconds

    room = CopyRoom(measure, 0.05, lambda: now_s[0], pause)

    def write(size):
        with room.taking(size):
            pause(0.4)
            written.append((now_s[0], size))

    for _ in range(19):
        write(5)
    with pytest.raises(NoRoom):
        write(5)


def test_slow_measurement_is_not_repeated_at_once():
    now_s = [0.0]

    def measure():  # a device does not respond
        now_s[0] += 10
        return UsableSpace(100, 100)

    room = CopyRoom(measure, 0.05, lambda: now_s[0])
    for _ in range(5):
        room.require(1)
    assert now_s == [10]


def test_write_that_fits_does_not_wait_for_a_measurement():
    now_s, responds = [0.0], Event()

    def measure():
        responds.wait()
        return UsableSpace(100, 100)

    room = CopyRoom(measure, 0.05, lambda: now_s[0])
    responds.set()
    room.require(1)
    responds.clear()
    now_s[0] += 60
    measuring, other = gevent.spawn(room.require, 1), gevent.spawn(room.require, 1)
    gevent.idle()
    ready = measuring.ready(), other.ready()
    responds.set()
    gevent.joinall([measuring, other], raise_error=True)
    assert ready == (False, True)
