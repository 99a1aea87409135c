"""Garbage collection deletes on evidence only: quarantine, pauses, damaged rows, and a wrong clock."""

import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from app.core import limits
from app.core.errors import CommandRefused, Full
from app.core.garbage_collection import PAUSE_NOTE, QuarantineTotals, are_too_many_orphans
from app.core.limits import GIB, MIB
from app.core.s3.lifecycle import DAY_MS
from app.ports.storage import BlobFootprint, BlobName
from app.services.s3.buckets import NewBucket
from tests.house import QUARANTINE_S, House, noise
from tests.memory_chunk_store import MemoryStore

SIZE = 20_000
HOURS_S = 2 * limits.ORPHAN_SECONDS_MIN


def open_house(directory: Path, chunks: MemoryStore | None = None, *, bucket: bool = True) -> House:
    directory.mkdir(exist_ok=True)
    made = House(directory, chunks)
    if bucket:
        made.buckets.create(made.call(), "bucket", NewBucket())
    return made


@pytest.fixture
def house(tmp_path: Path) -> Iterator[House]:
    with closing(open_house(tmp_path)) as made:
        yield made


def fill(house: House, numbers: range) -> None:
    for number in numbers:
        house.put(b"%d" % number, noise(SIZE, number))


def add_orphans(house: House, count: int) -> None:
    for number in range(count):
        house.chunks.put(BlobName(house.sources.new_id(), noise(32, number), house.sources.new_id()), memoryview(b"x"))


def collect_for_weeks(house: House) -> None:
    for seconds in (HOURS_S, QUARANTINE_S, HOURS_S, QUARANTINE_S, HOURS_S):
        house.later(seconds)
        house.gc.run(hurry=True)


def change_rows(path: Path, statement: str, *values: object) -> None:
    with closing(sqlite3.connect(path / "zapfs.db", isolation_level=None)) as db:
        assert db.execute(statement, values).rowcount


def jump(house: House, days: int) -> None:
    house.now_ms += days * DAY_MS
    house.clock_error_ms += days * DAY_MS


def test_few_orphans_are_deleted_after_the_quarantine_without_an_alarm(house: House) -> None:
    fill(house, range(2))
    add_orphans(house, 3)
    house.later(HOURS_S)
    assert house.gc.run(hurry=True).orphans_quarantined == 3
    for seconds in (QUARANTINE_S - HOURS_S, HOURS_S - 1):
        house.later(seconds)
        assert house.gc.run(hurry=True).orphans_queued == 0
    status = house.gc.status()
    assert (status.safety.quarantined_blobs, status.safety.quarantined_bytes, status.warnings) == (3, 3, [])
    assert house.warnings == ["orphaned blobs quarantined"]
    collect_for_weeks(house)
    assert (house.blob_count(), house.gc.safety().quarantined_blobs) == (2, 0)


@pytest.mark.parametrize("objects", [1, 30])
def test_empty_database_deletes_nothing_and_the_right_one_reads_everything(
    house: House, tmp_path: Path, objects: int
) -> None:
    fill(house, range(objects))
    with closing(open_house(tmp_path / "empty", house.chunks, bucket=False)) as empty:
        empty.later(60)
        empty.buckets.create(empty.call(), "bucket", NewBucket())
        collect_for_weeks(empty)
        assert empty.gc.safety().too_many_orphans
        assert "gc resume --orphans" in empty.gc.warning()
        assert [house.get(b"%d" % number) for number in range(objects)] == [noise(SIZE, n) for n in range(objects)]


def test_too_many_orphans_wait_for_confirmation_while_deletes_free_space(house: House) -> None:
    fill(house, range(4))
    add_orphans(house, 20)
    collect_for_weeks(house)
    house.delete(b"0")
    house.gc.run()
    house.later(301)
    assert house.gc.run().blobs_removed == 1
    with pytest.raises(CommandRefused, match="--orphans"):
        house.gc.resume()
    collect_for_weeks(house)
    assert house.blob_count() == 23
    house.gc.resume(orphans=True)
    collect_for_weeks(house)
    assert (house.blob_count(), house.gc.warning()) == (3, "")


@pytest.mark.parametrize(
    ("blobs", "size", "chunks", "expected"),
    [
        (10, 8 * MIB, 1, False),
        (12, 1, 30, True),
        (99, 1, 1_000, False),
        (100, 1, 1_000, True),
        (500, MIB, 1_000_000, False),
        (500, 8 * MIB, 1_000_000, True),
    ],
)
def test_alarm_depends_on_share_of_blobs_or_bytes(blobs: int, size: int, chunks: int, expected: bool) -> None:
    assert are_too_many_orphans(QuarantineTotals(blobs, blobs * size, 2), chunks, 50 * GIB, 1) == expected


def test_pause_survives_a_restart_and_stops_a_forced_run(house: House) -> None:
    fill(house, range(2))
    house.delete(b"0")
    house.gc.run()
    house.gc.pause("backup")
    house.gc.pause("another", lifecycle=True)
    house.delete(b"1")
    house.gc = house.new_collector(house.sources)
    collect_for_weeks(house)
    safety = house.gc.safety()
    assert (house.blob_count(), safety.pause_reason, safety.lifecycle_paused) == (2, "backup", True)
    assert house.gc.run(hurry=True).paused
    house.gc.resume()
    collect_for_weeks(house)
    assert house.blob_count() == 0


def test_deletes_free_space_when_the_quarantine_cannot_grow(house: House, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise Full("the disk is full")

    fill(house, range(1))
    add_orphans(house, 1)
    house.delete(b"0")
    house.gc.run()
    house.later(HOURS_S)
    monkeypatch.setattr(house.store, "quarantine_put", refuse)
    with pytest.raises(Full):
        house.gc.run()
    assert house.blob_count() == 1


def test_damaged_pause_note_pauses(house: House) -> None:
    house.store.note_put(PAUSE_NOTE, b'{"rea')
    assert house.gc.run().paused


def test_content_that_cannot_be_found_keeps_its_chunks(house: House, tmp_path: Path) -> None:
    fill(house, range(1))
    ref_id = house.store.versions_walk(None, 1)[0].ref_id
    change_rows(tmp_path, "UPDATE content SET ref_id = ?", bytes(16))
    collect_for_weeks(house)
    assert house.gc.safety().references_without_owner == 1
    change_rows(tmp_path, "UPDATE content SET ref_id = ?", ref_id)
    assert house.get(b"0") == noise(SIZE, 0)


@pytest.mark.parametrize("tree", ["chunk_ref", "chunk_ref_copy"])
def test_one_damaged_bit_in_a_reference_does_not_free_a_shared_chunk(tmp_path: Path, tree: str) -> None:
    with closing(open_house(tmp_path / "before")) as house:
        for key in (b"deleted", b"kept"):
            house.put(key, noise(SIZE))
        chunks, kept = house.chunks, house.store.versions_walk(None, 2)[1].ref_id
        ((name, data),) = [(name, bytes(chunks.open(name.blob_id).read(0, SIZE))) for name in chunks.names()]
    shutil.copytree(tmp_path / "before", tmp_path / "damaged")
    path = tmp_path / "damaged" / "zapfs.db"
    with closing(sqlite3.connect(path)) as db:
        ((page,),) = db.execute("SELECT rootpage FROM sqlite_master WHERE name = ?", (tree,))
    image = bytearray(path.read_bytes())
    at = image.index(name.chunk_id + kept, (page - 1) * 4096, page * 4096)
    image[next(index for index in range(at, at + 32) if not image[index] & 1)] |= 1
    path.write_bytes(image)
    chunks = MemoryStore()
    chunks.put(name, memoryview(data))
    with closing(open_house(tmp_path / "damaged", chunks, bucket=False)) as house:
        house.delete(b"deleted")
        collect_for_weeks(house)
        assert house.get(b"kept") == noise(SIZE)


@pytest.mark.parametrize("damage", ["chunk_id = zeroblob(32)", "blob_id = zeroblob(16)"])
def test_only_copy_of_a_referenced_chunk_never_leaves_the_quarantine(house: House, tmp_path: Path, damage: str) -> None:
    fill(house, range(1))
    house.put(b"copy", noise(SIZE, 0))
    house.delete(b"0")
    house.gc.run()
    change_rows(tmp_path, f"UPDATE chunk SET {damage}")
    collect_for_weeks(house)
    assert "quarantine extended" in house.warnings
    assert house.get(b"copy") == noise(SIZE, 0)


def test_blob_that_is_found_again_leaves_the_quarantine(house: House, tmp_path: Path) -> None:
    fill(house, range(1))
    house.put(b"copy", noise(SIZE, 0))
    house.delete(b"0")
    (name,) = house.chunks.names()
    change_rows(tmp_path, "UPDATE chunk SET blob_id = zeroblob(16)")
    house.later(HOURS_S)
    assert house.gc.run().orphans_quarantined == 1
    change_rows(tmp_path, "UPDATE chunk SET blob_id = ?", name.blob_id)
    house.later(HOURS_S)
    house.gc.run()
    assert house.gc.safety().quarantined_blobs == 0


@pytest.mark.parametrize("known", [True, False], ids=["with its chunk", "by an earlier release"])
def test_queued_blob_that_a_chunk_names_is_not_deleted(house: House, tmp_path: Path, known: bool) -> None:
    fill(house, range(1))
    (name,) = house.chunks.names()
    row = name.blob_id, name.chunk_id if known else None
    change_rows(tmp_path, "INSERT INTO blob_gc (blob_id, chunk_id, not_before_ms) VALUES (?, ?, 0)", *row)
    assert house.store.blobs_due(house.now_ms, 10) == []
    assert house.gc.run(hurry=True).blobs_withdrawn == 1
    collect_for_weeks(house)
    assert house.get(b"0") == noise(SIZE, 0)


def test_orphan_queued_by_an_earlier_release_is_quarantined_first(house: House, tmp_path: Path) -> None:
    add_orphans(house, 1)
    (name,) = house.chunks.names()
    change_rows(tmp_path, "INSERT INTO blob_gc (blob_id, not_before_ms) VALUES (?, 0)", name.blob_id)
    house.later(HOURS_S)
    assert (house.gc.run(hurry=True).orphans_quarantined, house.blob_count()) == (1, 1)
    collect_for_weeks(house)
    assert house.blob_count() == 0


def test_remains_of_a_failed_write_skip_the_quarantine(house: House, monkeypatch: pytest.MonkeyPatch) -> None:
    add_orphans(house, 1)
    monkeypatch.setattr(house.chunks, "footprints", lambda blob_ids: [BlobFootprint(1, incomplete=True)])
    house.later(HOURS_S)
    assert house.gc.run().orphans_queued == 1


@pytest.mark.parametrize(
    ("days", "event", "is_jump"),
    [(400, "suspend", False), (2, "set", False), (4, "set", True), (50, "reboot", False), (730, "reboot", True)],
)
def test_clock_guard_tells_a_jump_from_suspend_and_downtime(house: House, days: int, event: str, is_jump: bool) -> None:
    running = house.new_clock_guard()
    assert running.jump_ms() == 0
    jump(house, days)
    if event == "suspend":
        house.clock_error_ms = 0
    elif event == "reboot":
        house.boot_id = "second"
    assert bool(house.new_clock_guard().jump_ms()) == bool(running.jump_ms()) == is_jump


def test_clock_jump_outlasts_a_reboot_and_ends_with_the_correction(house: House) -> None:
    house.gc.run()
    jump(house, 30)
    assert house.gc.safety().clock_jump_s == 30 * 86_400
    house.boot_id = "second"
    restarted = house.new_clock_guard()
    assert restarted.jump_ms() == 30 * DAY_MS
    jump(house, -30)
    assert restarted.jump_ms() == 0


def test_correction_of_a_clock_that_was_behind_is_no_jump(house: House) -> None:
    for days in (0, -3_650, 0, 3_650):
        jump(house, days)
        house.later(HOURS_S)
        assert house.gc.safety().clock_jump_s == 0


def test_clock_jump_does_not_end_the_quarantine_even_when_confirmed(house: House) -> None:
    fill(house, range(1))
    add_orphans(house, 1)
    house.later(HOURS_S)
    house.gc.run()
    other = house.new_clock_guard("other gateway")
    assert other.jump_ms() == 0
    jump(house, 730)
    collect_for_weeks(house)
    assert other.jump_ms()
    with pytest.raises(CommandRefused, match="--clock"):
        house.gc.resume()
    house.gc.resume(clock=True)
    assert other.jump_ms() == 0
    assert (house.gc.run(hurry=True).orphans_queued, house.blob_count()) == (0, 2)
    collect_for_weeks(house)
    assert house.blob_count() == 1


def test_object_deleted_under_a_wrong_clock_is_collected_after_the_correction(house: House) -> None:
    fill(house, range(2))
    house.gc.run()
    jump(house, 730)
    house.delete(b"0")
    house.gc.run()
    jump(house, -730)
    collect_for_weeks(house)
    assert house.blob_count() == 1
