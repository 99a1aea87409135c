"""The cost of deleting on one device at two sizes: `python -m tests.scale.deletions`. Needs root and tracefs.

A device with default settings runs on a file system of its own, whose block requests the kernel reports.

- Scattered deletion: one fragment of each segment is deleted, with cold caches. Only the fill uses small segments.
- Churn: a random 30 % of the fragments are replaced twelve times, with maintenance in between.

Seeks are computed for a hard disk that serves reads in their order, and sorts the writes between two cache flushes. A
request that begins within 1 MiB after the previous one costs no seek. A `sync` by any other program counts as a flush.
"""

import argparse
import os
import random
import re
import sys
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from typing import NamedTuple

from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.only_device import OnlyDevice
from app.adapters.storage.recovery import recover
from app.adapters.storage.segment_format import PAGE, record_size
from app.core.limits import KIB, MIB
from app.ports.storage import BlobName
from app.runtime.durable_files import sync_file_system
from app.runtime.tasks import ThreadPool
from tests.chaos.accidents.sandbox import call, run_in_sandbox
from tests.scale import goals
from tests.support.server import temporary_directory
from tests.support.storage.chunk_stores import opened
from tests.support.storage.loop_disk import LoopDisk

GOALS = {"flushes": 0.2, "seeks": 2.5, "bytes written per byte": 1.2}
_SEEKS_PER_S = 150
_NEAR_SECTORS = MIB // 512
_FRAGMENT = memoryview(random.Random(0).randbytes(512 * KIB))
_SEGMENT_FRAGMENTS = 5
_REQUEST_IDS = 2_000
_ROUNDS = 12
_REQUEST = re.compile(r"block_rq_issue: \S+ (\w+) \d+ \(.*?\) (\d+) \+ (\d+)")


class BlockRequest(NamedTuple):
    kind: str  # as in blktrace: R, W, or FF for a flush
    sector: int
    sectors: int


@contextmanager
def traced(disk, directory):
    """Yields a list that has the requests to the disk afterwards. Uses a trace buffer of its own."""
    tracing, requests, device = directory / "tracing", [], disk.block_device()
    tracing.mkdir()
    call("mount", "-t", "tracefs", "tracefs", tracing)
    instance = tracing / "instances" / f"zapfs-{os.urandom(8).hex()}"
    with ExitStack() as cleanup:
        instance.mkdir()
        cleanup.callback(instance.rmdir)
        event = instance / "events/block/block_rq_issue"
        (instance / "buffer_size_kb").write_text("16384")
        (event / "filter").write_text(f"dev == {os.major(device) << 20 | os.minor(device)}")
        (event / "enable").write_text("1")
        yield requests
        (event / "enable").write_text("0")
        for kind, sector, sectors in _REQUEST.findall((instance / "trace").read_text()):
            requests.append(BlockRequest(kind, int(sector), int(sectors)))


def count_seeks(requests):
    served, cached = [], []
    for request in requests:
        if "R" in request.kind:
            served.append(request)
        elif "W" in request.kind and request.sectors:
            cached.append(request)
        elif request.kind.startswith("F"):
            served += sorted(cached, key=lambda write: write.sector)
            cached = []
    served += sorted(cached, key=lambda write: write.sector)
    ends = [0, *(request.sector + request.sectors for request in served)]
    return sum(not 0 <= request.sector - end <= _NEAR_SECTORS for request, end in zip(served, ends, strict=False))


def _put(store, dice, count):
    names = [BlobName(dice.randbytes(14) + b"\0\1", bytes(32), bytes(16)) for _ in range(count)]
    for at in range(0, count, 8):
        assert not any(store.put_many([(name, _FRAGMENT) for name in names[at : at + 8]]))
    return [name.blob_id for name in names]


def _delete(store, blob_ids):
    while blob_ids:
        deleted = store.delete_many(blob_ids[:_REQUEST_IDS])
        kept = [blob_id for blob_id, is_gone in zip(blob_ids, deleted, strict=False) if not is_gone]
        blob_ids = kept + blob_ids[_REQUEST_IDS:]


def scattered(directory, file_system, segments):
    """The flushes and seeks for each deleted fragment, including the final checkpoint and the writeback of metadata."""
    dice = random.Random(1)
    with closing(LoopDisk(directory / "disk", 200 << 30, file_system)) as disk:
        device = DeviceFiles(disk.path / "device")
        with opened(
            replace(device, segment_bytes_max=PAGE + _SEGMENT_FRAGMENTS * record_size(len(_FRAGMENT)))
        ) as store:
            stored = _put(store, dice, segments * _SEGMENT_FRAGMENTS)
        chosen = stored[3::_SEGMENT_FRAGMENTS]  # far from the first page, as in a full-size segment
        dice.shuffle(chosen)
        disk.remount()
        recover(device)
        with closing(ThreadPool(4)) as offload, closing(OnlyDevice(device, offload)) as only:
            only.maintain()
            with traced(disk, directory) as requests:
                _delete(only, chosen)
                only.maintain()
                sync_file_system(disk.path)
            assert only.stats().blobs == len(stored) - segments
    flushes = sum(request.kind == "FF" for request in requests)
    assert flushes, "no requests were traced"
    return {"flushes": flushes / segments, "seeks": count_seeks(requests) / segments}


def churn(directory, file_system, fragments):
    """The bytes that reach the disk for each byte of new fragments, and the segment files at the end."""
    dice, replaced = random.Random(2), fragments * 3 // 10
    with closing(LoopDisk(directory / "disk", 200 << 30, file_system)) as disk:
        with opened(DeviceFiles(disk.path / "device")) as store:
            stored = _put(store, dice, fragments)
            before = disk.counts()
            for _ in range(_ROUNDS):
                dice.shuffle(stored)
                _delete(store, stored[:replaced])
                stored[:replaced] = _put(store, dice, replaced)
                while store.maintain():
                    pass
            files = store.stats().segments
        sync_file_system(disk.path)
        written = disk.counts().since(before).bytes_written
    return {"bytes written per byte": written / (_ROUNDS * replaced * len(_FRAGMENT)), "segment files": files}


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.scale.deletions", description=__doc__)
    parser.add_argument("--file-systems", nargs="+", choices=("ext4", "xfs", "btrfs"), default=["xfs", "ext4"])
    parser.add_argument("--segments", nargs="*", type=int, default=[300, 3_000], help="for scattered deletion")
    parser.add_argument("--fragments", nargs="*", type=int, default=[1_000, 3_000], help="of 512 KiB, for churn")
    arguments, missed = parser.parse_args(), []
    trials = [(scattered, size) for size in arguments.segments] + [(churn, size) for size in arguments.fragments]
    for file_system in arguments.file_systems:
        for trial, size in trials:
            with temporary_directory() as directory:
                figures = run_in_sandbox(trial, directory, file_system, size, seconds=3_600)
            if "seeks" in figures:
                figures["deletions/s of a hard disk"] = _SEEKS_PER_S / (figures["seeks"] + figures["flushes"])
            label = f"{file_system}, {trial.__name__}, {size}"
            print(f"{label}: " + ", ".join(f"{name} {value:.3g}" for name, value in figures.items()), flush=True)
            missed += [f"{label}: {name}" for name, goal in GOALS.items() if figures.get(name, 0) > goal]
    sys.exit(goals.report(missed))


if __name__ == "__main__":
    main()
