"""Restores of objects whose chunks are intact, but whose stored checksum is wrong."""

from contextlib import closing

import pytest

from app.core.errors import Corrupt
from app.core.limits import MIB
from app.core.model import ChunkEntry
from app.ports.storage import BlobName
from app.services.jobs import runner
from tests.support.backup.backed_up_server import BackedUpServer
from tests.support.backup.backups import flip_bit
from tests.support.in_process_server import noise
from tests.support.storage.wrong_digests import wrong_digests

LARGE = noise(8 * MIB + 1)
COLD = {"x-amz-storage-class": "COLD"}
ENCRYPTED = {"x-amz-server-side-encryption": "AES256"}


@pytest.fixture
def server(tmp_path):
    with closing(BackedUpServer(tmp_path)) as made:
        yield made


def back_up_wrong(server, data, headers=None):
    with wrong_digests("MD5", "CRC64NVME"):
        server.put("wrong", data, headers)
    server.tiers.work()
    server.back_up()


@pytest.mark.parametrize("data", [LARGE, [LARGE]], ids=["whole", "part"])
@pytest.mark.parametrize("headers", [None, ENCRYPTED], ids=["plain", "encrypted"])
def test_object_is_restored_into_a_server_with_a_warning(server, data, headers):
    back_up_wrong(server, data, headers)
    server.delete("wrong")
    status = server.restore()
    assert (status.state, status.counts) == ("succeeded", {"restored": 1})
    assert [(each.key, "its stored checksum does not match" in each.reason) for each in status.problems] == [
        ("wrong", True)
    ]
    assert server.get("wrong") == LARGE


@pytest.mark.parametrize("data", [LARGE, [LARGE]], ids=["whole", "part"])
def test_encrypted_object_with_the_right_checksum_has_no_warning(server, data):
    server.put("right", data, ENCRYPTED)
    server.back_up()
    status = server.restore(target_bucket="other")
    assert (status.counts, status.problems) == ({"restored": 1}, ())


def test_warnings_do_not_displace_a_failure_from_the_report(server, monkeypatch):
    monkeypatch.setattr(runner, "PAGE_KEYS", 1)
    monkeypatch.setattr(runner, "REPORTED_KEYS_MAX", 1)
    with wrong_digests("MD5", "CRC64NVME"):
        server.put("large", LARGE)
    back_up_wrong(server, noise(40_000))
    status = server.restore(target_bucket="other")
    assert status.counts == {"restored": 1, "failed": 1}
    assert [(each.key, each.outcome) for each in status.problems] == [("wrong", "failed")]


def test_damaged_chunk_is_not_restored(server):
    back_up_wrong(server, LARGE)
    server.delete("wrong")
    flip_bit(max(server.destination.rglob("*.pack"), key=lambda path: path.stat().st_size), MIB)
    assert server.restore().counts == {"failed": 1}
    assert server.drill().state == "failed"


def test_mismatch_of_a_small_object_is_damage(server):
    back_up_wrong(server, noise(40_000))
    server.delete("wrong")
    assert server.restore().counts == {"failed": 1}
    assert server.drill().state == "failed"


def test_data_of_a_tier_must_have_its_checksum_but_its_ranges_can_be_read(server):
    back_up_wrong(server, LARGE, COLD)
    assert not server.version("wrong").attributes.is_here
    assert server.restore(target_bucket="other").counts == {"failed": 1}
    with pytest.raises(Corrupt):
        server.get("wrong")
    assert server.zapfs.get(b"wrong", (0, 8 * MIB)) + server.zapfs.get(b"wrong", (8 * MIB, 1)) == LARGE


def test_encrypted_data_of_a_tier_must_have_its_checksum(server):
    back_up_wrong(server, LARGE, COLD | ENCRYPTED)
    assert not server.version("wrong").attributes.is_here
    assert server.drill().state == "failed"


@pytest.mark.parametrize(("size", "state"), [(7 * MIB, "failed"), (7 * MIB + 1, "done")])
def test_mismatch_of_an_encrypted_object_is_damage_only_if_it_has_one_chunk(server, size, state):
    back_up_wrong(server, LARGE[:size], ENCRYPTED)
    assert server.drill().state == state


def test_drill_passes_with_a_warning(server):
    back_up_wrong(server, LARGE)
    drill = server.drill()
    assert (drill.state, drill.result["restored_objects"]) == ("done", 1)
    assert "a wrong checksum" in drill.result["warnings"][0]


def test_lost_chunk_is_repaired(server):
    back_up_wrong(server, LARGE)
    server.lose_last_chunk(server.version("wrong"))
    assert server.repair().counts == {"repaired": 1}
    assert server.get("wrong") == LARGE


def test_existing_version_counts_as_readable_only_if_its_chunks_have_their_ids(server):
    server.enable_versioning()
    back_up_wrong(server, LARGE)
    assert server.restore(versions=True).counts == {"unchanged": 1}
    entry = list(server.zapfs.reading.contents(server.version("wrong")))[-1]
    assert isinstance(entry, ChunkEntry)
    server.zapfs.chunks.delete(entry.blob_id)
    server.zapfs.chunks.put(BlobName(entry.blob_id, entry.chunk_id, bytes(16)), memoryview(bytes([LARGE[-1] ^ 1])))
    assert server.restore(versions=True).counts == {"skipped": 1}
