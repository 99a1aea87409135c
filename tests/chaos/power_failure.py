"""Power failures of a device: `python -m tests.chaos.power_failure [--seeds N] [--first SEED]`. Needs root.

`--phases delete compact` limits the phases, and `--file-system` chooses ext4, xfs or btrfs.

A process writes, deletes, merges and recovers on a file system of its own. It is killed at a seeded point, the kernel
writes a random part of the unsynced pages, and the rest is dropped, as when a disk is reconnected without a reboot. No
acknowledged change may be lost, every fragment that counts as present must be readable, and the index must not need a
rebuild. A rebuild from the tables of contents must have the same result.
"""

import argparse
import itertools
import os
import random
import shutil
import signal
import sys
import threading
import traceback
from collections import Counter
from contextlib import closing
from dataclasses import replace
from functools import reduce
from operator import xor

from app.adapters.storage import deletion, index_rebuild, recovery, segments, shared_sync
from app.adapters.storage.compaction import SegmentMaintenance
from app.adapters.storage.contents import ContentsFile, decode_row
from app.adapters.storage.index import Index
from app.adapters.storage.index_watch import check_index
from app.adapters.storage.segment_format import PAGE
from app.adapters.storage.segment_writer import BlobWrite, SegmentWriter
from app.core.checksums import block_checksums
from app.ports.storage import BlobName, FragmentDigest, fragment_checksum
from app.runtime import disk_space, page_cache
from app.runtime.durable_files import sync_file_system
from tests.chaos.accidents.sandbox import run_in_sandbox
from tests.support.server import temporary_directory
from tests.support.storage.chunk_stores import device_at, opened, read_all
from tests.support.storage.loop_disk import LoopDisk

PHASES = ("write", "delete", "compact", "recover", "rebuild")
_CALLS = ("fsync", "fdatasync", "unlink", "rename", "replace", "ftruncate", "pwritev", "pwrite")
_IDS = 400  # few, so that deleted ids are stored again, as after a repair


def _name(number):
    data = random.Random(number).randbytes(62)
    return BlobName(data[:14] + b"\0\1", data[14:46], data[46:])


def _payload(number):
    return random.Random(number).randbytes(1 + number * 7919 % 15_000)


class Victim:
    """The process that is killed. It reports each change before it begins (?) and when it is acknowledged (+, -)."""

    def __init__(self, device, stored, dice, ledger):
        self.device, self.stored, self.dice, self.ledger = device, set(stored), dice, ledger
        self.phase = "recover"

    def die_in(self, phase):
        """Shortly after a seeded number of system calls, so that the kill also lands inside of LMDB."""
        left = itertools.count(self.dice.randrange(30 if phase == "recover" else 90), -1)
        delay_s = self.dice.choice((0, self.dice.uniform(1e-5, 1e-3)))

        def counted(call):
            def counting(*arguments, **named):
                if self.phase == phase and not next(left):
                    signal.setitimer(signal.ITIMER_REAL, delay_s) if delay_s else signal.raise_signal(signal.SIGALRM)
                return call(*arguments, **named)

            return counting

        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        for name in _CALLS:
            setattr(os, name, counted(getattr(os, name)))
        disk_space.punch = counted(self._in_two_steps(counted(disk_space.punch)))
        shared_sync.sync_file_system = counted(sync_file_system)
        page_cache._is_in_use = self._sometimes(page_cache._is_in_use)
        index_rebuild._RUN_SEGMENTS, index_rebuild._LOAD_ROWS, index_rebuild._BLOCK_BYTES = 5, 20, 7 * 84
        self.device = replace(self.device, sync=os.fdatasync, entropy=random.Random(self.dice.random()).randbytes)
        assert not recovery.recover(self.device).index_damage
        if phase != "recover":
            self._work()
        signal.raise_signal(signal.SIGALRM)

    def _in_two_steps(self, punch):
        """A file system frees a range from its end, and may need several transactions."""

        def punching(fd, offset, length):
            kept = self.dice.randrange(1 + length // PAGE) * PAGE
            return punch(fd, offset + kept, length - kept) and punch(fd, offset, kept)

        return punching

    def _sometimes(self, is_in_use):
        """Pages that a socket still refers to prevent a hole, so the record is marked dead instead."""
        share = self.dice.choice((0, 0, 0.2, 1))
        return lambda fd, offset: self.dice.random() < share or is_in_use(fd, offset)

    def _work(self):
        device, _ = recovery.join_device(self.device)
        index, dice = Index(device), self.dice
        writers, maintenance = [SegmentWriter(device, index) for _ in range(2)], SegmentMaintenance(device, index)
        while True:
            self.phase = dice.choices(("write", "delete", "compact"), (6, 3, 1))[0]
            if dice.random() < 0.1:
                threading.Thread(target=index.checkpoint).start()
            if self.phase == "write":
                numbers = self._begin(set(range(_IDS)) - self.stored, 8)
                writes = [BlobWrite(_name(n), memoryview(_payload(n)), block_checksums(_payload(n))) for n in numbers]
                assert not any(dice.choice(writers).commit(writes))
                self._acknowledge("+", numbers)
            elif self.phase == "delete":
                numbers = self._begin(self.stored, 1 + len(self.stored) // 5)
                outcomes = deletion.delete_blobs(device, index, [_name(n).blob_id for n in numbers])
                assert set(outcomes) <= {True, False}
                self._acknowledge("-", list(itertools.compress(numbers, outcomes)))
            else:
                maintenance.step()

    def _begin(self, candidates, most):
        numbers = self.dice.sample(sorted(candidates), min(len(candidates), self.dice.randint(1, most)))
        os.write(self.ledger, "".join(f"?{number} " for number in numbers).encode())
        return numbers

    def _acknowledge(self, sign, numbers):
        self.stored ^= set(numbers)
        os.write(self.ledger, "".join(f"{sign}{number} " for number in numbers).encode())


def _kill_in(phase, device, stored, dice):
    """The last report for each number."""
    reading, writing = os.pipe()
    victim = Victim(device, stored, random.Random(dice.random()), writing)
    if not (pid := os.fork()):
        try:
            victim.die_in(phase)
        except BaseException:  # noqa: BLE001 -- the child must never return to its caller
            traceback.print_exc()
        finally:
            os._exit(1)
    os.close(writing)
    with open(reading) as ledger:
        reports = {int(word[1:]): word[0] for word in ledger.read().split()}
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == -signal.SIGALRM
    return reports


def _verify(device, expected):
    """Compare every view of the recovered device with the ledger; returns the stored numbers."""
    with opened(device, recovering=False) as store:
        stored = set(itertools.compress(range(_IDS), store.has_many([_name(n).blob_id for n in range(_IDS)])))
        assert not {number for number, sign in expected.items() if sign == "+"} - stored, "writes were lost"
        assert all(expected.get(number, "-") != "-" for number in stored), "deleted fragments are present"
        assert all(read_all(store, _name(number).blob_id) == _payload(number) for number in stored)
        stats, checksum = store.stats(), reduce(xor, (fragment_checksum(_name(n).blob_id) for n in stored), 0)
        assert (stats.blobs, stats.bytes_live) == (len(stored), sum(len(_payload(number)) for number in stored))
        assert all(store._index.count(int(path.stem, 16)).is_sealed for path in device.segments.iterdir())
        assert store.group_digests([(b"\0\0", None)]) == [
            {(1, 0): FragmentDigest(len(stored), checksum)} if stored else {}
        ]
        live = [entry for segment_id in device.segment_ids() for entry in _live_records(device, segment_id)]
        assert sorted(store._index.locations(e.name.blob_id for e in live).values()) == [e.place for e in live]
        check_index(store._device, store._index)
    return stored


def _live_records(device, segment_id):
    with closing(segments.SegmentFile(device, segment_id)) as file:
        end = segments.read_end(file.fd, file.head)
        live = [segments.entry_of(file.head, found) for found in segments.sealed_contents(file.fd, file.head, end).live]
        table = ContentsFile(device, file.fd, file.head, end).read()
    assert table is None or list(map(decode_row, table.rows())) == live, "a table of contents is wrong"
    return live


def survive(directory, seeds, phases=PHASES, file_system="ext4"):
    """Run the seeds one after another on one device; returns the number of power failures in each phase."""
    failures, stored = Counter(), set()
    with closing(LoopDisk(directory / "disk", (128 if file_system == "ext4" else 512) << 20, file_system)) as disk:
        device = device_at(disk.path / "device", segment_bytes_max=128 << 10, step_bytes=32 << 10, small_index_bytes=0)
        recovery.recover(device)
        for seed in seeds:
            print(f"seed {seed}", end="\r", file=sys.stderr)
            dice, last, expected = random.Random(seed), phases[seed % len(phases)], dict.fromkeys(stored, "+")
            for phase in [last] if last in PHASES[:3] else [dice.choice(PHASES[:3]), last]:
                if phase == "rebuild":
                    shutil.rmtree(device.index)
                    sync_file_system(disk.path)
                expected |= _kill_in("recover" if phase == "rebuild" else phase, device, stored, dice)
                if phase == last or dice.random() < 0.7:  # otherwise only the process was killed
                    disk.flush_some_pages(dice)
                    disk.fail_power()
                    failures[phase] += 1
            loses_index = last in ("delete", "compact") and dice.random() < 0.25
            if loses_index:
                shutil.rmtree(device.index)
            report = recovery.recover(device)
            assert last == "rebuild" or loses_index or not report.rebuilt, report
            stored = _verify(device, expected)
    return failures


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.power_failure", description=__doc__)
    parser.add_argument("--seeds", type=int, default=200)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--phases", nargs="+", choices=PHASES, default=PHASES)
    parser.add_argument("--file-system", choices=("ext4", "xfs", "btrfs"), default="ext4")
    given = parser.parse_args()
    with temporary_directory() as directory:
        # A mount namespace that another program creates would inherit a public mount, and keep it shut down.
        seeds = [*range(given.first, given.first + given.seeds)]
        failures = Counter(
            run_in_sandbox(survive, directory, seeds, given.phases, given.file_system, seconds=60 * given.seeds)
        )
    print(f"{given.seeds} seeds passed, with {failures.total()} power failures: {dict(failures)}")


if __name__ == "__main__":
    main()
