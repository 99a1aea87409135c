"""A damaged, outdated or foreign index never yields wrong bytes, loses a segment, or crashes workers repeatedly."""

import os
import random
import shutil
import struct
import time
from contextlib import suppress
from pathlib import Path

import pytest
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from app.adapters.storage.index_layers import FILES
from app.adapters.storage.index_watch import IndexDamaged
from app.adapters.storage.segment_format import IndexEntry
from app.core.errors import Corrupt
from app.ports.storage import DiskPosition
from tests.support.server import Server
from tests.support.storage.chunk_stores import device_at, flip, name_of, opened, payload_of, read_all, recovered_blobs
from tests.support.waiting import eventually

PAGE = os.sysconf("SC_PAGE_SIZE")


def put(store, numbers):
    for number in numbers:
        store.put(name_of(number), memoryview(payload_of(number, 5_000)))


def blobs_of(numbers):
    return {name_of(number).blob_id: payload_of(number, 5_000) for number in numbers}


def break_node_offsets(index: Path) -> None:
    """Set the top bit of a node offset in every leaf page. LMDB then reads behind the end of the file."""
    data = index.read_bytes()
    for start in range(2 * PAGE, len(data), PAGE):
        if struct.unpack_from("<H", data, start + 10)[0] == 2:
            flip(index, start + 17, 0x80)


def flip_an_entry(index: Path) -> None:
    """Change the reference id of blob 7, in every version of its page."""
    data, name = index.read_bytes(), name_of(7)
    at = -1
    while (at := data.find(name.chunk_id + name.ref_id, at + 1)) >= 0:
        flip(index, at + 47)


@pytest.mark.parametrize("ending", ["clean", "killed"])
@pytest.mark.parametrize("accident", ["node offsets", "entry", "rolled back", "foreign"])
def test_index_is_rebuilt_at_the_start(tmp_path, accident, ending):
    device, other = device_at(tmp_path / "device"), device_at(tmp_path / "other")
    index = device.index / "data.mdb"
    with opened(device) as store:
        put(store, range(1, 10))
        older = index.read_bytes()
        put(store, range(10, 20))
    if accident == "foreign":
        with opened(other) as store:
            put(store, range(1, 20))
        shutil.copy(other.index / "data.mdb", index)
    elif accident == "rolled back":
        index.write_bytes(older)
    else:
        {"node offsets": break_node_offsets, "entry": flip_an_entry}[accident](index)
    if ending == "killed":
        (device.root / "state").write_text("open")
    report, blobs = recovered_blobs(device)
    assert (report.rebuilt, bool(report.index_damage), blobs) == (True, True, blobs_of(range(1, 20)))


@pytest.mark.parametrize("kept", [(), (1, 2)], ids=["unlink", "merge"])
def test_maintenance_keeps_records_that_the_index_has_lost(tmp_path, kept):
    device = device_at(tmp_path, segment_bytes_max=256 * 1024)
    with opened(device) as store:
        put(store, range(1, 45))
    with opened(device) as store:
        store._index.remove(store._index.locations(blobs_of(set(range(1, 45)) - {*kept, 30 * len(kept) // 2})).items())
        with pytest.raises(Corrupt, match="being rebuilt"):
            [store.maintain() for _ in range(5)]
        with pytest.raises(IndexDamaged):
            store.watch.poll(time.monotonic)
    assert recovered_blobs(device)[1] == blobs_of(range(1, 45))


def test_scrub_finds_a_damaged_entry_while_the_device_is_open(tmp_path):
    device, now = device_at(tmp_path), [1.0]
    with opened(device) as store:
        put(store, range(1, 20))
        store.maintain()
        for _ in range(2):  # the index is intact
            store.watch.poll(lambda: now[0])
            store.watch.wait()
            now[0] += 86_400
            store.scrub(DiskPosition(), 1 << 20)
        flip_an_entry(device.index / "data.mdb")
        store.watch.poll(lambda: now[0])
        store.watch.wait()
        with pytest.raises(IndexDamaged, match="checksum"):
            store.watch.poll(lambda: now[0])
    assert recovered_blobs(device)[0].rebuilt


def test_entry_that_points_at_another_record_neither_reads_nor_deletes_it(tmp_path):
    with opened(device_at(tmp_path)) as store:
        put(store, [1])
        assert read_all(store, name_of(1).blob_id) == payload_of(1, 5_000)  # its block table is cached now
        store._index.add([IndexEntry(name_of(2), store._index.get(name_of(1).blob_id))])
        with pytest.raises(Corrupt):
            read_all(store, name_of(2).blob_id)
        assert store.delete(name_of(2).blob_id)
        assert read_all(store, name_of(1).blob_id) == payload_of(1, 5_000)


@pytest.mark.parametrize("disks", ["", "abcd"], ids=["one-disk", "four-disks"])
def test_running_server_rebuilds_an_index_that_crashes_its_readers(tmp_path, disks):
    arguments = ["--devices", ",".join(str(tmp_path / name) for name in disks)] if disks else []
    device = tmp_path / ("b" if disks else "data/chunks/device-0")
    bodies = {f"key{number}": random.Random(number).randbytes(40_000) for number in range(20)}
    with Server(tmp_path / "data", dev=True, workers=1, arguments=arguments) as server:
        client = server.client(config=Config(retries={"total_max_attempts": 1}))
        client.create_bucket(Bucket="bucket")
        for key, body in bodies.items():
            client.put_object(Bucket="bucket", Key=key, Body=body)
        damaged = (device / "index/data.mdb").open("rb")  # keeps its inode number from being used again
        for name in FILES:
            break_node_offsets(device / "index" / name)

        def is_recovered():
            with suppress(BotoCoreError, ClientError):
                for key, body in bodies.items():
                    assert client.get_object(Bucket="bucket", Key=key)["Body"].read() == body
                return not os.fstat(damaged.fileno()).st_nlink and "down" not in server.admin_get("/ready")[1]
            return False

        with damaged:
            assert eventually(is_recovered, 60), server.log_tail()
        assert server.log_path.read_text().count("SIGBUS") <= 2  # once in each process that had the index open
        server.stop()
        assert server.fsck().returncode == 0
