"""The census over a real database and devices in memory: findings, their resolution, and their cost."""

import sqlite3
from contextlib import closing
from dataclasses import replace
from unittest.mock import Mock

import pytest
from blake3 import blake3

from app.core import limits
from app.core.checksums import NOTHING_DECLARED
from app.core.cluster.state import DELETED, DISABLED, SSE_S3_KEY
from app.core.errors import Corrupt, StoreError
from app.core.garbage_collection import Pause
from app.core.health.verdict import judge
from app.core.model import ChunkEntry
from app.core.placement.cluster_map import IN, OUT, chunk_id_for, erasure_coded_profile, fragment_id, replicated_profile
from app.core.s3.encryption import EncryptionRequest
from app.core.s3.headers import WriteOptions
from app.ports.metadata import Completion
from app.ports.storage import BlobName
from app.services.background.pauses import add_pause, end_pause
from app.services.census.admin import Losses, LossSelection
from app.services.census.chunk_probe import DAMAGED, MISSING, NO_PROFILE, ChunkProbe
from app.services.census.object_probe import ObjectProbe
from app.services.census.recorder import LossRecorder
from app.services.census.register import LossRegister
from app.services.census.suspects import FailedReads, queue_suspects
from app.services.census.worker import Census, CensusDeps
from app.services.cluster.census_exchange import DeviceEvidence, as_of
from app.services.context import ObjectRef, UploadBody
from app.services.fsck import ConsistencyCheck
from app.services.storage.reader import ObjectReader
from tests.support.in_process_server import OWNER, BytesBody, InProcessServer
from tests.support.metadata_values import BUCKET, bucket, chunked, part, upload, version
from tests.support.storage.memory_cluster import placed, placement_of

DAY_S = 86_400


class Store:
    """Objects of one chunk on six hosts, named by their numbers."""

    def __init__(self, zapfs, cluster):
        self.zapfs, self.cluster, self.store = zapfs, cluster, zapfs.store
        self.store.bucket_create(replace(bucket(), name="bucket", owner=OWNER.canonical_id))
        self.entries, self.evidence, self.is_night, self.restored = {}, DeviceEvidence(0, 0), False, ""
        self.failed, self.losses = FailedReads(self.store), Losses(self.store)
        self.reader = ObjectReader(self.store, cluster.store, zapfs.sources, failed=self.failed.note)
        self.fill(20)
        self.restart()

    def fill(self, count):
        for number in range(len(self.entries), count):
            data, name = b"%05d" % number * 20, self.cluster.name(number)
            entry = self.entries[number] = ChunkEntry(chunk_id_for(1, blake3(data).digest()), name.blob_id, len(data))
            self.cluster.store.put(BlobName(name.blob_id, entry.chunk_id, name.ref_id), memoryview(data))
            self.store.commit(chunked(b"%d" % number, entry))
        self.cluster.store.close()

    def state(self):
        placement = replace(self.cluster.placement, numbered=6)
        return replace(self.zapfs.accounts.state(), placement=placement, restored=self.restored)

    def restart(self, *, is_responsible=True):
        register, now_ms = LossRegister(self.store), self.zapfs.sources.now_ms
        reader = ObjectReader(self.store, self.cluster.store, self.zapfs.sources)
        objects = ObjectProbe(register, reader, self.zapfs.sealing, self.state)
        self.census = Census(
            LossRecorder(self.store, register, ChunkProbe(self.cluster.store), objects, now_ms, Mock()),
            CensusDeps(
                self.state, lambda: is_responsible, lambda: self.is_night, lambda: now_ms() / 1000, 15_000 * DAY_S
            ),
        )

    def run(self, steps=1):
        """Return the verdict after some steps."""
        for _ in range(steps):
            self.zapfs.later(5)
            self.failed.flush()
            self.census.step(self.evidence)
        return self.verdict()

    def verdict(self):
        return judge(as_of(self.state(), self.census.report()).conditions()).state

    def lost(self, **options):
        return {row["key"]: row["cause"] for row in self.losses.listed(LossSelection(), **options)["objects"]}

    def is_readable(self, key):
        found = self.store.current(BUCKET, key.encode())
        try:
            return bool(list(self.reader.read(found, None, 0, found.size)))
        except StoreError:
            return False

    def fragments(self, number):
        homes, blob_id = self.cluster.homes(number), self.entries[number].blob_id
        return [(self.cluster.devices[home], fragment_id(blob_id, index)) for index, home in enumerate(homes)]

    def erase(self, number):
        for device, fragment in self.fragments(number):
            device.delete_many([fragment])

    def damage(self, number):
        for device, fragment in self.fragments(number):
            device.rotten.add(fragment)

    def set_devices(self, state, *numbers):
        devices = self.cluster.placement.devices
        changed = {number: replace(devices[number], state=state) for number in numbers}
        self.cluster.placement = replace(self.cluster.placement, devices=devices | changed)
        self.evidence = self.evidence._replace(up=object())

    def put_encrypted(self, key):
        options = WriteOptions(encryption=EncryptionRequest({"x-amz-server-side-encryption": "AES256"}))
        body = UploadBody(BytesBody(b"secret"), NOTHING_DECLARED)
        self.zapfs.objects.put(self.zapfs.call(), ObjectRef("bucket", key), options, body)

    def device_calls(self):
        return sum(len(device.calls) for device in self.cluster.devices.values())


@pytest.fixture(
    params=[replicated_profile(1, "STANDARD", 2), erasure_coded_profile(1, "STANDARD", 3, 1)], ids=["2", "3+1"]
)
def store(request, tmp_path):
    with placed(request.param, 6) as cluster, closing(InProcessServer(tmp_path)) as zapfs:
        made = Store(zapfs, cluster)
        assert made.verdict() == "unknown"
        assert made.run(13) == "healthy"  # until the spot checks have ended
        yield made


def test_a_report_without_losses_needs_no_counts(store, monkeypatch):
    store.restart(is_responsible=False)
    for query in ("tasks_count", "tasks_due", "notes_scan"):
        monkeypatch.setattr(store.store, query, Mock(side_effect=AssertionError(query)))
    assert store.run() == "healthy"


def test_objects_on_removed_devices_are_listed_until_the_devices_return(store):
    store.set_devices(OUT, 1, 2)
    assert store.verdict() == "unknown"
    assert store.run() == "critical"
    assert store.lost() == {str(one): MISSING for one in store.entries if not store.is_readable(str(one))}
    store.restart()
    assert store.run(3) == "critical"
    store.set_devices(IN, 1, 2)
    assert (store.run(), store.lost()) == ("healthy", {})
    assert not store.store.has_tasks("census/")


def test_objects_on_unreachable_devices_are_unknown_and_not_lost(store):
    store.cluster.stop(*store.cluster.homes(3))
    assert not store.is_readable("3")
    assert (store.run(3), store.lost()) == ("unknown", {})
    store.cluster.start()
    assert store.run() == "healthy"


def test_failed_read_finds_every_object_that_shares_the_chunk(store):
    begun = upload(b"parts")
    store.store.upload_create(begun)
    shared = part(begun.upload_id, 1, store.entries[3])._replace(uploaded=frozenset())
    store.store.part_commit(shared)
    whole = version(b"parts", begun.upload_id, 100)._replace(part_count=1)
    store.store.complete_upload(Completion(whole, [replace(shared.part, start=0)]))
    store.damage(3)
    assert store.run() == "healthy"
    assert not store.is_readable("3")
    assert (store.run(), store.lost()) == ("critical", {"3": DAMAGED, "parts": DAMAGED})
    store.store.commit(chunked(b"later copy", store.entries[3], uploaded=False))
    store.zapfs.delete(b"3")
    store.zapfs.delete(b"parts")
    assert (store.run(), store.lost()) == ("critical", {"later copy": DAMAGED})
    store.zapfs.delete(b"later copy")
    assert store.run() == "healthy"


def test_damage_that_a_scrub_reports_is_listed(store):
    store.damage(4)
    store.evidence = store.evidence._replace(damaged=[store.entries[4].blob_id, store.entries[5].blob_id])
    assert (store.run(), store.lost()) == ("critical", {"4": DAMAGED})


def test_findings_of_fsck_are_listed(store):
    store.damage(4)
    store.put_encrypted(b"keyless")
    store.zapfs.accounts.set_keys()
    report = ConsistencyCheck(store.store, store.cluster.store, store.zapfs.sources, Mock(), state=store.state).run()
    assert report.unreadable == report.suspected == 2
    queue_suspects(store.store, report.suspects)
    assert (store.run(), store.lost().keys()) == ("critical", {"4", "keyless"})


def test_damaged_inline_object_is_listed_after_a_read(store, tmp_path):
    store.zapfs.put(b"small", b"data")
    with closing(sqlite3.connect(tmp_path / "zapfs.db")) as db, db:
        db.execute("UPDATE content SET inline = ? WHERE inline = ?", (b"dat?", b"data"))
    with pytest.raises(Corrupt):
        store.reader.read(*store.store.current_with_content(BUCKET, b"small"), 0, 4)
    assert (store.run(), list(store.lost())) == ("critical", ["small"])


def test_acknowledgement_covers_only_the_selected_losses(store):
    for number in (1, 12, 2):
        store.erase(number)
    store.evidence = store.evidence._replace(fragments=1)
    assert store.run() == "critical"
    store.losses.acknowledge(LossSelection("bucket", "1"), "temporary files")
    assert (store.run(), list(store.lost())) == ("critical", ["2"])
    store.losses.acknowledge(LossSelection(), "no backup")
    store.restart()
    assert (store.run(), list(store.lost(acknowledged=True))) == ("healthy", ["1", "12", "2"])
    store.erase(7)
    assert (store.run(), list(store.lost())) == ("critical", ["7"])


@pytest.mark.parametrize("change", ["deleted", "absent", "older", "other material", "disabled"])
def test_object_is_unreadable_without_its_key(store, change):
    accounts = store.zapfs.accounts
    key = accounts.key(SSE_S3_KEY, versions=2)
    accounts.set_keys(key)
    store.put_encrypted(b"secret")
    assert store.run() == "healthy"
    keys = {
        "deleted": [replace(key, state=DELETED, versions=())],
        "absent": [],
        "older": [accounts.key(SSE_S3_KEY)],
        "other material": [
            replace(key, versions=(key.versions[0], accounts.sealer.seal_material(SSE_S3_KEY, 1, bytes(32))))
        ],
        "disabled": [replace(key, state=DISABLED)],
    }
    accounts.set_keys(*keys[change])
    store.restored = "restore" if change in ("other material", "disabled") else ""
    assert (store.run(), list(store.lost())) == (("healthy", []) if change == "disabled" else ("critical", ["secret"]))
    accounts.set_keys(key)
    assert store.run() == "healthy"


def test_objects_are_unreadable_after_a_restore_without_their_profile(store):
    original = store.cluster.placement
    store.cluster.placement, store.restored = replace(store.cluster.placement, profiles={}, classes={}), "restore"
    assert (store.run(), list(store.lost().values())) == ("critical", [NO_PROFILE] * 20)
    wrong = placement_of(erasure_coded_profile(1, "STANDARD", 2, 2), 6)
    for placement, count in (wrong, 20), (original, 0):
        store.cluster.placement = placement
        store.set_devices(IN)
        store.run(2)
        assert len(store.lost()) == count


def test_database_restore_starts_a_pass_even_if_collection_was_resumed_at_once(store):
    store.erase(9)
    add_pause(store.store, Pause("restored", store.zapfs.now_ms, lifecycle=True))
    end_pause(store.store)
    store.restart(is_responsible=False)
    assert store.run() == "unknown"
    store.restart()
    assert (store.run(), list(store.lost())) == ("critical", ["9"])


def test_old_results_are_unknown_and_keep_their_losses(store):
    store.zapfs.later(61)
    assert store.verdict() == "unknown"
    store.set_devices(OUT, 1, 2)
    store.run()
    store.zapfs.later(61)
    assert store.verdict() == "critical"


@pytest.mark.parametrize("has_loss", [False, True])
def test_idle_census_uses_no_disk_and_commits_nothing(store, has_loss, monkeypatch):
    store.set_devices(OUT, *range(1, 2 + has_loss))
    verdict, calls = store.run(13), store.device_calls()
    for name in ("note_put", "tasks_put", "tasks_add", "tasks_done", "lease_take"):
        monkeypatch.setattr(store.store, name, pytest.fail)
    assert (store.run(50), store.device_calls()) == (verdict, calls)


def test_scheduled_pass_waits_for_the_scrub_window(store):
    store.erase(5)
    store.zapfs.later(16 * DAY_S)
    assert store.run() == "healthy"
    store.is_night = True
    assert (store.run(), list(store.lost())) == ("critical", ["5"])


@pytest.mark.parametrize(("removed", "verdict"), [((1,), "healthy"), ((1, 4), "unknown")])
def test_sample_suffices_only_if_the_layout_tolerates_the_removal(store, monkeypatch, removed, verdict):
    for name, value in {"CENSUS_ROWS": 2, "CENSUS_SAMPLE_CHUNKS": 4, "CENSUS_STEP_SECONDS": 0}.items():
        monkeypatch.setattr(limits, name, value)
    for number in store.entries:  # as after a drain
        for device, fragment in store.fragments(number):
            if device is not store.cluster.devices[6]:
                store.cluster.devices[6].put(BlobName(fragment, bytes(32), bytes(16)), device.read_fragment(fragment))
    store.set_devices(OUT, *removed)
    assert [store.run(), store.run(7)] == ["unknown", verdict]
    store.restart()  # continues from the stored position
    assert (store.run(7), store.census.report().running) == ("healthy", "")


@pytest.mark.parametrize("count", [20, 200])
def test_scheduled_pass_looks_up_one_fragment_of_each_chunk_and_reads_none(store, monkeypatch, count):
    monkeypatch.setattr(limits, "CENSUS_SAMPLE_CHUNKS", 0)
    store.fill(count)
    asked, calls = [], store.device_calls()
    for device in store.cluster.devices.values():
        device.has_many = lambda ids, real=device.has_many: asked.extend(ids) or real(ids)
    store.zapfs.later(16 * DAY_S)
    store.is_night = True
    assert (store.run(), len(asked), store.device_calls() - calls) == ("healthy", count, 6)
