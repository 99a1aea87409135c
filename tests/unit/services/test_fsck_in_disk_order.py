"""The pass of the consistency check that reads in disk order: what it reads, what it finds, and how it resumes."""

from contextlib import closing
from itertools import count

import pytest
from blake3 import blake3

from app.adapters.metadata.store import SqliteStore
from app.core.checksums import digest
from app.core.model import Checksum, ChunkEntry
from app.core.placement.cluster_map import ZSTD, chunk_id_for, erasure_coded_profile, fragment_id, replicated_profile
from app.operations.clock import CLOCK_AND_IDS
from app.operations.storage.check_journal import JournalFile
from app.ports.storage import BlobName
from app.services.fsck import ConsistencyCheck
from migrations.run import migrate_sqlite
from tests.support.in_process_server import noise
from tests.support.metadata_values import bucket, chunked
from tests.support.storage.memory_chunk_store import MemoryReader
from tests.support.storage.memory_cluster import placed

PROFILES = [
    replicated_profile(1, "COPIES", 3),
    erasure_coded_profile(1, "CODED", 3, 2),
    erasure_coded_profile(1, "ZSTD", 2, 2, ZSTD),
]
CHUNKS = 20


class Checked:
    """Objects of one chunk on six devices. `read`: the fragments that the last check read."""

    def __init__(self, cluster, store):
        self.cluster, self.store, self.read = cluster, store, []
        store.bucket_create(bucket())
        for number in range(CHUNKS):
            self.put(number, bytes([number]) * (20_000 + number))
        for device in cluster.devices.values():
            device.store.open = lambda *given, real=device.store.open: self.read.append(given[0]) or real(*given)

    def put(self, number, data, stored=None):
        self.store.commit(chunked(b"%d" % number, self.put_chunk(number, data, stored)))

    def put_with_checksum(self, first, pieces, hashed):
        """An object of these chunks, with the checksum of `hashed`."""
        commit = chunked(b"%d" % first, *(self.put_chunk(first + at, data) for at, data in enumerate(pieces)))
        checksum = Checksum.of("SHA1", digest("SHA1", hashed))
        self.store.commit(commit._replace(version=commit.version._replace(checksum=checksum)))

    def put_chunk(self, number, data, stored=None):
        name, chunk_id = self.cluster.name(number), chunk_id_for(1, blake3(data).digest())
        self.cluster.store.put(BlobName(name.blob_id, chunk_id, name.ref_id), memoryview(stored or data))
        self.cluster.store.close()
        return ChunkEntry(chunk_id, name.blob_id, len(data))

    def fragment(self, number, index):
        index %= self.cluster.profile.width
        return self.cluster.devices[self.cluster.homes(number)[index]], fragment_id(
            self.cluster.name(number).blob_id, index
        )

    def lose(self, number, index):
        device, fragment = self.fragment(number, index)
        device.delete_many([fragment])

    def run(self, journal=None):
        self.read.clear()
        return ConsistencyCheck(self.store, self.cluster.store, CLOCK_AND_IDS, bool).run(journal)


@pytest.fixture(params=PROFILES, ids=lambda profile: profile.storage_class)
def checked(request, tmp_path):
    migrate_sqlite(tmp_path / "zapfs.db")
    with placed(request.param, 6) as cluster, closing(SqliteStore(tmp_path / "zapfs.db")) as store:
        yield Checked(cluster, store)


def test_every_fragment_is_read_exactly_once(checked):
    report = checked.run()
    assert (report.chunks, report.findings) == (CHUNKS, [])
    assert len(checked.read) == len(set(checked.read)) == CHUNKS * checked.cluster.profile.width


def test_checksums_are_compared_without_a_further_read(checked, monkeypatch):
    pieces = [b"compressible" * 5_000, noise(50_001), noise(7)]
    checked.put_with_checksum(100, pieces, b"".join(pieces))
    checked.put_with_checksum(110, [noise(30_001)], noise(30_001))
    reads, read = [], MemoryReader.read
    monkeypatch.setattr(MemoryReader, "read", lambda reader, *span: reads.append(reader) or read(reader, *span))
    assert checked.run().findings == []
    assert len(reads) == (CHUNKS + 4) * checked.cluster.profile.width


@pytest.mark.parametrize("is_degraded", [False, True])
@pytest.mark.parametrize("count", [1, 3])
def test_wrong_checksum_is_found(checked, count, is_degraded):
    checked.put_with_checksum(100, [b"%d" % number * 30_001 for number in range(count)], b"other bytes")
    if is_degraded:
        checked.lose(100, 0)
    report = checked.run()
    assert (report.wrong_checksums, report.bad_fragments, report.unreadable) == (1, is_degraded, 0)


def test_checksum_that_is_right_for_another_object_is_found(checked):
    checked.put_with_checksum(100, [b"first", b"second"], b"firstsecond")
    checked.put_with_checksum(110, [b"third", b"fourth"], b"firstsecond")
    assert [each.what.split("'")[1] for each in checked.run().findings] == ["110"]


def test_resumed_check_finds_the_wrong_checksum_of_a_single_chunk_again(checked, tmp_path):
    checked.put_with_checksum(100, [noise(30_001)], b"other bytes")
    with closing(JournalFile(tmp_path, float, bool, resume=False)) as journal:
        assert checked.run(journal).wrong_checksums == 1
    assert checked.run(JournalFile(tmp_path, float, bool, resume=True)).wrong_checksums == 1


def test_resumed_check_does_not_read_a_large_object_again(checked, tmp_path):
    checked.put_with_checksum(100, [b"first", b"second"], b"firstsecond")
    with closing(JournalFile(tmp_path, float, bool, resume=False)) as journal:
        checked.run(journal)
    assert checked.run(JournalFile(tmp_path, float, bool, resume=True)).findings == checked.read == []


def test_damaged_spare_wrong_content_and_vanished_chunk_are_found(checked):
    device, fragment = checked.fragment(1, -1)
    device.rotten.add(fragment)
    checked.put(CHUNKS, b"right" * 5_000, stored=b"wrong" * 5_000)
    for index in range(checked.cluster.profile.width):
        checked.lose(2, index)
    report = checked.run()
    assert (report.bad_fragments, report.unreadable) == (1, 2)


def test_resumed_check_reads_only_chunks_that_had_or_have_a_problem(checked, tmp_path):
    device, fragment = checked.fragment(1, -1)
    device.rotten.add(fragment)
    with closing(JournalFile(tmp_path, float, bool, resume=False)) as journal:
        checked.run(journal)
    checked.lose(2, -1)
    report = checked.run(JournalFile(tmp_path, float, bool, resume=True))
    assert (report.chunks, report.bad_fragments) == (CHUNKS, 2)
    assert len({one[:14] for one in checked.read}) == 2
    checked.run(JournalFile(tmp_path, float, bool, resume=False))
    assert len({one[:14] for one in checked.read}) == CHUNKS


def test_journal_that_cannot_be_written_is_reported_once(tmp_path):
    lines = []
    with closing(JournalFile(tmp_path / "absent", count(0, 60).__next__, lines.append, resume=False)) as journal:
        for number in range(3):
            journal.add(number.to_bytes(16))
    assert sum("cannot save the progress" in line for line in lines) == 1
