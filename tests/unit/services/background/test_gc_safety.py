"""Garbage collection deletes on evidence only: quarantine, pauses, damaged rows, and a wrong clock."""

import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from app.core import limits
from app.core.errors import CommandRefused, Full
from app.core.garbage_collection import PAUSE_NOTE, Pause, QuarantineTotals, are_too_many_orphans
from app.core.health.verdict import joined
from app.core.limits import GIB, MIB
from app.core.s3.lifecycle import DAY_MS
from app.ports.storage import BlobFootprint, BlobName
from app.services.background.pauses import add_pause
from app.services.s3.buckets import NewBucket
from tests.support.in_process_server import QUARANTINE_S, InProcessServer, noise
from tests.support.storage.memory_chunk_store import MemoryStore

SIZE = 20_000
HOURS_S = 2 * limits.ORPHAN_SECONDS_MIN


def open_server(directory: Path, chunks: MemoryStore | None = None, *, bucket: bool = True) -> InProcessServer:
    directory.mkdir(exist_ok=True)
    made = InProcessServer(directory, chunks)
    if bucket:
        made.buckets.create(made.call(), "bucket", NewBucket())
    return made


@pytest.fixture
def zapfs(tmp_path: Path) -> Iterator[InProcessServer]:
    with closing(open_server(tmp_path)) as made:
        yield made


def fill(zapfs: InProcessServer, numbers: range) -> None:
    for number in numbers:
        zapfs.put(b"%d" % number, noise(SIZE, number))


def add_orphans(zapfs: InProcessServer, count: int) -> None:
    for number in range(count):
        zapfs.chunks.put(BlobName(zapfs.sources.new_id(), noise(32, number), zapfs.sources.new_id()), memoryview(b"x"))


def collect_for_weeks(zapfs: InProcessServer) -> None:
    for seconds in (HOURS_S, QUARANTINE_S, HOURS_S, QUARANTINE_S, HOURS_S):
        zapfs.later(seconds)
        zapfs.gc.run(hurry=True)


def change_rows(path: Path, statement: str, *values: object) -> None:
    with closing(sqlite3.connect(path / "zapfs.db", isolation_level=None)) as db:
        assert db.execute(statement, values).rowcount


def jump(zapfs: InProcessServer, days: int) -> None:
    zapfs.now_ms += days * DAY_MS
    zapfs.clock_error_ms += days * DAY_MS


def test_few_orphans_are_deleted_after_the_quarantine_without_an_alarm(zapfs: InProcessServer) -> None:
    fill(zapfs, range(2))
    add_orphans(zapfs, 3)
    zapfs.later(HOURS_S)
    assert zapfs.gc.run(hurry=True).orphans_quarantined == 3
    for seconds in (QUARANTINE_S - HOURS_S, HOURS_S - 1):
        zapfs.later(seconds)
        assert zapfs.gc.run(hurry=True).orphans_queued == 0
    status = zapfs.gc.status()
    assert (status.safety.quarantined_blobs, status.safety.quarantined_bytes, status.warnings) == (3, 3, [])
    assert zapfs.warnings == ["orphaned blobs quarantined"]
    collect_for_weeks(zapfs)
    assert (zapfs.blob_count(), zapfs.gc.safety().quarantined_blobs) == (2, 0)


@pytest.mark.parametrize("objects", [1, 30])
def test_empty_database_deletes_nothing_and_the_right_one_reads_everything(
    zapfs: InProcessServer, tmp_path: Path, objects: int
) -> None:
    fill(zapfs, range(objects))
    with closing(open_server(tmp_path / "empty", zapfs.chunks, bucket=False)) as empty:
        empty.later(60)
        empty.buckets.create(empty.call(), "bucket", NewBucket())
        collect_for_weeks(empty)
        assert empty.gc.safety().too_many_orphans
        assert "gc resume --orphans" in joined(empty.gc.conditions())
        assert [zapfs.get(b"%d" % number) for number in range(objects)] == [noise(SIZE, n) for n in range(objects)]


def test_too_many_orphans_wait_for_confirmation_while_deletes_free_space(zapfs: InProcessServer) -> None:
    fill(zapfs, range(4))
    add_orphans(zapfs, 20)
    collect_for_weeks(zapfs)
    zapfs.delete(b"0")
    zapfs.gc.run()
    zapfs.later(301)
    assert zapfs.gc.run().blobs_removed == 1
    with pytest.raises(CommandRefused, match="--orphans"):
        zapfs.gc.resume()
    collect_for_weeks(zapfs)
    assert zapfs.blob_count() == 23
    zapfs.gc.resume(orphans=True)
    collect_for_weeks(zapfs)
    assert (zapfs.blob_count(), joined(zapfs.gc.conditions())) == (3, "")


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


def test_pause_survives_a_restart_and_stops_a_forced_run(zapfs: InProcessServer) -> None:
    fill(zapfs, range(2))
    zapfs.delete(b"0")
    zapfs.gc.run()
    zapfs.gc.pause("backup")
    zapfs.gc.pause("another", lifecycle=True)
    zapfs.delete(b"1")
    zapfs.gc = zapfs.new_collector(zapfs.sources)
    collect_for_weeks(zapfs)
    safety = zapfs.gc.safety()
    assert (zapfs.blob_count(), safety.pause_reason, safety.lifecycle_paused) == (2, "backup", True)
    assert zapfs.gc.run(hurry=True).paused
    zapfs.gc.resume()
    collect_for_weeks(zapfs)
    assert zapfs.blob_count() == 0


def test_deletes_free_space_when_the_quarantine_cannot_grow(
    zapfs: InProcessServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise Full("the disk is full")

    fill(zapfs, range(1))
    add_orphans(zapfs, 1)
    zapfs.delete(b"0")
    zapfs.gc.run()
    zapfs.later(HOURS_S)
    monkeypatch.setattr(zapfs.store, "quarantine_put", refuse)
    with pytest.raises(Full):
        zapfs.gc.run()
    assert zapfs.blob_count() == 1


def test_damaged_pause_note_pauses(zapfs: InProcessServer) -> None:
    zapfs.store.note_put(PAUSE_NOTE, b'{"rea')
    assert zapfs.gc.run().paused


def test_content_that_cannot_be_found_keeps_its_chunks(zapfs: InProcessServer, tmp_path: Path) -> None:
    fill(zapfs, range(1))
    ref_id = zapfs.store.versions_walk(None, 1)[0].ref_id
    change_rows(tmp_path, "UPDATE content SET ref_id = ?", bytes(16))
    collect_for_weeks(zapfs)
    assert zapfs.gc.safety().references_without_owner == 1
    change_rows(tmp_path, "UPDATE content SET ref_id = ?", ref_id)
    assert zapfs.get(b"0") == noise(SIZE, 0)


@pytest.mark.parametrize("tree", ["chunk_ref", "chunk_ref_copy"])
def test_one_damaged_bit_in_a_reference_does_not_free_a_shared_chunk(tmp_path: Path, tree: str) -> None:
    with closing(open_server(tmp_path / "before")) as zapfs:
        for key in (b"deleted", b"kept"):
            zapfs.put(key, noise(SIZE))
        chunks, kept = zapfs.chunks, zapfs.store.versions_walk(None, 2)[1].ref_id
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
    with closing(open_server(tmp_path / "damaged", chunks, bucket=False)) as zapfs:
        zapfs.delete(b"deleted")
        collect_for_weeks(zapfs)
        assert zapfs.get(b"kept") == noise(SIZE)


@pytest.mark.parametrize("damage", ["chunk_id = zeroblob(32)", "blob_id = zeroblob(16)"])
def test_only_copy_of_a_referenced_chunk_never_leaves_the_quarantine(
    zapfs: InProcessServer, tmp_path: Path, damage: str
) -> None:
    fill(zapfs, range(1))
    zapfs.put(b"copy", noise(SIZE, 0))
    zapfs.delete(b"0")
    zapfs.gc.run()
    change_rows(tmp_path, f"UPDATE chunk SET {damage}")
    collect_for_weeks(zapfs)
    assert "quarantine extended" in zapfs.warnings
    assert zapfs.get(b"copy") == noise(SIZE, 0)


def test_blob_that_is_found_again_leaves_the_quarantine(zapfs: InProcessServer, tmp_path: Path) -> None:
    fill(zapfs, range(1))
    zapfs.put(b"copy", noise(SIZE, 0))
    zapfs.delete(b"0")
    (name,) = zapfs.chunks.names()
    change_rows(tmp_path, "UPDATE chunk SET blob_id = zeroblob(16)")
    zapfs.later(HOURS_S)
    assert zapfs.gc.run().orphans_quarantined == 1
    change_rows(tmp_path, "UPDATE chunk SET blob_id = ?", name.blob_id)
    zapfs.later(HOURS_S)
    zapfs.gc.run()
    assert zapfs.gc.safety().quarantined_blobs == 0


@pytest.mark.parametrize("known", [True, False], ids=["with its chunk", "by an earlier release"])
def test_queued_blob_that_a_chunk_names_is_not_deleted(zapfs: InProcessServer, tmp_path: Path, known: bool) -> None:
    fill(zapfs, range(1))
    (name,) = zapfs.chunks.names()
    row = name.blob_id, name.chunk_id if known else None
    change_rows(tmp_path, "INSERT INTO blob_gc (blob_id, chunk_id, not_before_ms) VALUES (?, ?, 0)", *row)
    assert zapfs.store.blobs_due(zapfs.now_ms, 10) == []
    assert zapfs.gc.run(hurry=True).blobs_withdrawn == 1
    collect_for_weeks(zapfs)
    assert zapfs.get(b"0") == noise(SIZE, 0)


def test_orphan_queued_by_an_earlier_release_is_quarantined_first(zapfs: InProcessServer, tmp_path: Path) -> None:
    add_orphans(zapfs, 1)
    (name,) = zapfs.chunks.names()
    change_rows(tmp_path, "INSERT INTO blob_gc (blob_id, not_before_ms) VALUES (?, 0)", name.blob_id)
    zapfs.later(HOURS_S)
    assert (zapfs.gc.run(hurry=True).orphans_quarantined, zapfs.blob_count()) == (1, 1)
    collect_for_weeks(zapfs)
    assert zapfs.blob_count() == 0


def test_remains_of_a_failed_write_skip_the_quarantine(zapfs: InProcessServer, monkeypatch: pytest.MonkeyPatch) -> None:
    add_orphans(zapfs, 1)
    monkeypatch.setattr(zapfs.chunks, "footprints", lambda blob_ids: [BlobFootprint(1, incomplete=True)])
    zapfs.later(HOURS_S)
    assert zapfs.gc.run().orphans_queued == 1


@pytest.mark.parametrize(
    ("days", "event", "is_jump"),
    [(400, "suspend", False), (2, "set", False), (4, "set", True), (50, "reboot", False), (730, "reboot", True)],
)
def test_clock_guard_distinguishes_jump_from_suspend_and_downtime(
    zapfs: InProcessServer, days: int, event: str, is_jump: bool
) -> None:
    running = zapfs.new_clock_guard()
    assert running.jump_ms() == 0
    jump(zapfs, days)
    if event == "suspend":
        zapfs.clock_error_ms = 0
    elif event == "reboot":
        zapfs.boot_id = "second"
    assert bool(zapfs.new_clock_guard().jump_ms()) == bool(running.jump_ms()) == is_jump


def test_clock_jump_outlasts_a_reboot_and_ends_with_the_correction(zapfs: InProcessServer) -> None:
    zapfs.gc.run()
    jump(zapfs, 30)
    assert zapfs.gc.safety().clock_jump_s == 30 * 86_400
    zapfs.boot_id = "second"
    restarted = zapfs.new_clock_guard()
    assert restarted.jump_ms() == 30 * DAY_MS
    jump(zapfs, -30)
    assert restarted.jump_ms() == 0


def test_correction_of_a_clock_that_was_behind_is_no_jump(zapfs: InProcessServer) -> None:
    for days, jump_days in ((0, 0), (-3_650, -3_650), (0, -3_650), (3_650, 0)):
        jump(zapfs, days)
        zapfs.later(HOURS_S)
        assert zapfs.gc.safety().clock_jump_s == jump_days * 86_400


def test_clock_jump_does_not_end_the_quarantine_even_when_confirmed(zapfs: InProcessServer) -> None:
    fill(zapfs, range(1))
    add_orphans(zapfs, 1)
    zapfs.later(HOURS_S)
    zapfs.gc.run()
    other = zapfs.new_clock_guard("other gateway")
    assert other.jump_ms() == 0
    jump(zapfs, 730)
    collect_for_weeks(zapfs)
    assert other.jump_ms()
    with pytest.raises(CommandRefused, match="--clock"):
        zapfs.gc.resume()
    zapfs.gc.resume(clock=True)
    assert other.jump_ms() == 0
    assert (zapfs.gc.run(hurry=True).orphans_queued, zapfs.blob_count()) == (0, 2)
    collect_for_weeks(zapfs)
    assert zapfs.blob_count() == 1


def test_object_deleted_under_a_wrong_clock_is_collected_after_the_correction(zapfs: InProcessServer) -> None:
    fill(zapfs, range(2))
    zapfs.gc.run()
    jump(zapfs, 730)
    zapfs.delete(b"0")
    zapfs.gc.run()
    jump(zapfs, -730)
    collect_for_weeks(zapfs)
    assert zapfs.blob_count() == 1


def test_the_pause_for_absent_disks_advises_resuming_only_as_a_last_resort(zapfs):
    add_pause(zapfs.store, Pause("disks are absent", 1, lifecycle=True, awaits_disks=True))
    (condition,) = zapfs.gc.conditions()
    assert condition.remedy.startswith("follow the next step for the database")
