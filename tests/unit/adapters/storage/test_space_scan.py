"""The blocks of a real device, compared with its counters and with the manual."""

import os
import re
from contextlib import contextmanager

import pytest

from app.adapters.storage import codecs, space_scan
from app.runtime import disk_usage
from app.runtime.tasks import ThreadPool
from tests.support.payloads import MIB, noise
from tests.support.storage.chunk_stores import device_at, name_of, opened, records_end, segment_files
from tests.tidy.source import ROOT


@contextmanager
def scanned(tmp_path):
    """Eight blobs of 1 MiB in sealed segments."""
    device = device_at(tmp_path / "device", segment_bytes_max=3 * MIB)
    with opened(device) as store:
        for number in range(8):
            store.put(name_of(number), memoryview(noise(MIB, number)))
    offload = ThreadPool(1)
    with opened(device) as store:
        yield device, space_scan.SpaceScan(device, store.stats, offload)
    offload.close()


def test_blocks_of_a_healthy_device_are_explained(tmp_path):
    with scanned(tmp_path) as (device, scan):
        blocks = scan.measure()
        assert blocks.payload_bytes == 8 * MIB
        assert blocks.overhead_bytes >= 8 * 4096
        assert blocks.unexplained_bytes < 64 * 1024
        assert blocks.metadata_bytes
        assert abs(blocks.total_bytes - disk_usage.allocated_below(device.root)) < 64 * 1024


def test_blocks_that_no_counter_knows_are_unexplained_only_among_the_segments(tmp_path, monkeypatch):
    monkeypatch.setattr(space_scan, "_STEP_SECONDS", 60)
    with scanned(tmp_path) as (device, scan):
        (device.root / "film.mkv").write_bytes(noise(5 * MIB))
        (device.segments / "copy").write_bytes(noise(2 * MIB))
        assert scan.measure().unexplained_bytes // MIB == 2


def test_files_are_examined_in_steps_and_only_after_a_change(tmp_path, monkeypatch):
    used = [0]
    measure = disk_usage.file_system_space
    monkeypatch.setattr(disk_usage, "file_system_space", lambda *given: measure(*given)._replace(used_bytes=used[0]))
    monkeypatch.setattr(space_scan, "_STEP_SECONDS", -1)
    with scanned(tmp_path) as (device, scan):
        (device.segments / "copy").write_bytes(noise(2 * MIB))
        found = []
        for used[0] in range(len(os.listdir(device.segments))):
            found.append(scan.measure().unexplained_bytes // MIB)
        assert found == [0, 0, 0, 0, 2]
        monkeypatch.delattr(disk_usage, "allocated_below")
        monkeypatch.delattr(disk_usage, "names_in")
        assert scan.measure().unexplained_bytes // MIB == 2


@pytest.mark.parametrize("redundancy", ["1 copy", "2 copies", "3 copies", "2+2", "4+2", "8+3"])
def test_manual_gives_the_overhead_of_the_format(tmp_path, redundancy):
    [row] = re.findall(
        rf"^\| {re.escape(redundancy)} \|(.*)\|$", (ROOT / "docs/reference/sizing.md").read_text(), re.MULTILINE
    )
    for kibibytes, documented in zip((20, 100, 256, 1024, 8192), row.split("|"), strict=True):
        chunk = noise(kibibytes * 1024)
        if "+" in redundancy:
            fragments = codecs.codec_for(*map(int, redundancy.split("+"))).encode(chunk)
        else:
            fragments = [memoryview(chunk)] * int(redundancy[0])
        device = device_at(tmp_path / str(kibibytes))
        with opened(device) as store:
            store.put(name_of(1), fragments[0])
        [segment] = segment_files(device)
        assert f"{(records_end(segment) - 4096) * len(fragments) / len(chunk):.2f}" == documented.strip()
