"""Inventories over a whole server in one process, with the clock set by hand."""

import csv
import gzip
import io
import json
from collections.abc import Iterator
from hashlib import md5
from pathlib import Path
from typing import Any

import pytest

from app.core import limits
from app.core.model import Bucket, Versioning
from app.core.s3 import inventory
from app.core.s3.inventory import INVENTORY_GRAMMAR
from app.core.s3.lifecycle import LifecycleClock
from app.services.background.inventory import InventoryWriter
from app.services.context import ObjectRef
from app.services.s3.objects import ReadSelection
from tests.support.in_process_server import OTHER, OWNER, InProcessServer

DAY = 1_000


class Counting:
    """A server with a bucket to count and one to keep the lists."""

    def __init__(self, zapfs: InProcessServer, lists_owner: str = OWNER.canonical_id) -> None:
        self.zapfs, self.failed = zapfs, list[str]()
        for name, owner in (("bucket", OWNER.canonical_id), ("lists", lists_owner)):
            zapfs.store.bucket_create(
                Bucket(zapfs.sources.new_id(), name, owner, zapfs.now_ms, versioning=Versioning.ENABLED)
            )
        self.inventories = InventoryWriter(
            zapfs.store, zapfs.objects, zapfs.sources, "one", LifecycleClock(DAY), self.failed.append
        )

    def ask(
        self,
        versions: str = "Current",
        prefix: str = "",
        fields: str = "Size",
        enabled: str = "true",
        destination: str = "",
    ) -> None:
        chosen = f"<Filter><Prefix>{prefix}</Prefix></Filter>" if prefix else ""
        columns = "".join(f"<Field>{name}</Field>" for name in fields.split())
        text = (
            "<InventoryConfiguration><Destination><S3BucketDestination><Bucket>arn:aws:s3:::lists</Bucket>"
            f"<Format>CSV</Format>{destination}</S3BucketDestination></Destination>"
            f"<IsEnabled>{enabled}</IsEnabled>{chosen}<Id>i</Id>"
            f"<IncludedObjectVersions>{versions}</IncludedObjectVersions><OptionalFields>{columns}</OptionalFields>"
            "<Schedule><Frequency>Daily</Frequency></Schedule></InventoryConfiguration>"
        ).encode()
        bucket_id = self.zapfs.store.bucket_get("bucket").bucket_id
        self.zapfs.store.config_put(bucket_id, "inventory", "i", INVENTORY_GRAMMAR.canonical(text), 9)

    def written(self) -> list[bytes]:
        bucket_id = self.zapfs.store.bucket_get("lists").bucket_id
        return [each.key for each in self.zapfs.store.currents_scan(bucket_id, b"", True, None, 99)]

    def read(self, key: bytes) -> bytes:
        read = self.zapfs.objects.get(self.zapfs.call(), ObjectRef("lists", key), ReadSelection())
        assert read.pieces is not None
        with_all = b"".join(bytes(piece) for piece in read.pieces)  # type: ignore[arg-type]
        read.pieces.close()
        return with_all

    def manifest(self) -> dict[str, Any]:
        [key] = [key for key in self.written() if key.endswith(b"manifest.json")]
        text = self.read(key)
        assert self.read(key.replace(b".json", b".checksum")) == md5(text).hexdigest().encode()
        plain: dict[str, Any] = json.loads(text)
        return plain

    def rows(self) -> list[list[str]]:
        found = []
        for file in self.manifest()["files"]:
            data = self.read(file["key"].encode())
            assert md5(data).hexdigest() == file["MD5checksum"]
            found += list(csv.reader(io.StringIO(gzip.decompress(data).decode())))
        return found


@pytest.fixture
def zapfs(tmp_path: Path) -> Iterator[InProcessServer]:
    zapfs = InProcessServer(tmp_path)
    yield zapfs
    zapfs.close()


@pytest.mark.parametrize(
    ("element", "scheme"), [("<SSE-S3/>", "AES256"), ("<SSE-KMS><KeyId>alias/aws/s3</KeyId></SSE-KMS>", "aws:kms")]
)
def test_files_are_encrypted_as_configured(zapfs: InProcessServer, element: str, scheme: str) -> None:
    counting = Counting(zapfs)
    zapfs.put(b"a", b"text")
    counting.ask(destination=f"<Encryption>{element}</Encryption>")
    counting.inventories.run()
    lists = zapfs.store.bucket_get("lists").bucket_id
    found = [each.attributes.encryption for each in zapfs.store.versions_scan(lists, b"", None, None, 9)]
    assert [each and each.scheme for each in found] == [scheme] * 3


def test_every_current_object_is_in_the_list_and_no_other(zapfs: InProcessServer) -> None:
    counting = Counting(zapfs)
    for key in (b'a,"b"', b"gone", b"a/1"):
        zapfs.put(key, b"xyz")
    zapfs.delete(b"gone")
    counting.ask()
    assert counting.inventories.run() == 1
    assert counting.manifest()["fileSchema"] == "Bucket, Key, Size"
    assert counting.rows() == [["bucket", "a%2C%22b%22", "3"], ["bucket", "a%2F1", "3"]]
    assert counting.failed == []


def test_all_versions_and_markers_are_in_the_list_when_asked(zapfs: InProcessServer) -> None:
    counting = Counting(zapfs)
    zapfs.put(b"k", b"1")
    zapfs.put(b"k", b"22")
    zapfs.delete(b"k")
    counting.ask("All")
    counting.inventories.run()
    assert [row[3:] for row in counting.rows()] == [
        ["true", "true", ""],
        ["false", "false", "2"],
        ["false", "false", "1"],
    ]
    assert all(len(row[2]) == 32 for row in counting.rows())


def test_prefix_filter_lists_matching_keys(zapfs: InProcessServer) -> None:
    counting = Counting(zapfs)
    for key in (b"a", b"b", b"b/1", b"c"):
        zapfs.put(key, b"")
    counting.ask(prefix="b")
    counting.inventories.run()
    assert [row[1] for row in counting.rows()] == ["b", "b%2F1"]


def test_long_inventory_is_written_in_steps_and_resumes_after_restart(
    zapfs: InProcessServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "INVENTORY_FILE_ROWS", 2)
    monkeypatch.setattr(limits, "SWEEP_STEP_ROWS", 2)
    counting = Counting(zapfs)
    for number in range(5):
        zapfs.put(b"k%d" % number, b"")
        zapfs.put(b"k%d" % number, b"")
    counting.ask("All")
    for _ in range(9):
        again = InventoryWriter(
            zapfs.store, zapfs.objects, zapfs.sources, "one", LifecycleClock(DAY), counting.failed.append
        )
        again.run()
    latest = [(row[1], row[3]) for row in counting.rows()]
    assert latest == [(f"k{number}", expected) for number in range(5) for expected in ("true", "false")]
    assert len(counting.manifest()["files"]) == 5


def test_the_next_list_is_due_a_day_later(zapfs: InProcessServer) -> None:
    counting = Counting(zapfs)
    counting.ask()
    assert counting.inventories.run() == 1
    assert counting.inventories.run() == 0
    zapfs.now_ms += DAY
    assert counting.inventories.run() == 1


def test_disabled_or_unauthorized_inventory_writes_nothing(zapfs: InProcessServer) -> None:
    counting = Counting(zapfs, lists_owner=OTHER.canonical_id)
    counting.ask(enabled="false")
    assert counting.inventories.run() == 0
    counting.ask()
    assert counting.inventories.run() == 0
    assert len(counting.failed) == 1
    assert counting.written() == []


def test_an_inventory_that_raises_backs_off_and_delays_no_other(
    zapfs: InProcessServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    counting = Counting(zapfs)
    counting.ask()
    zapfs.store.config_put(zapfs.store.bucket_get("bucket").bucket_id, "inventory", "a", b"bad", 9)
    parse = inventory.parse_inventory_config
    monkeypatch.setattr(inventory, "parse_inventory_config", lambda text: {}[text] if text == b"bad" else parse(text))
    assert [counting.inventories.run() for _ in range(3)] == [1, 0, 0]
    assert counting.failed == ["inventory a of bucket: KeyError: b'bad'"]


def test_inventory_is_not_written_to_a_bucket_that_takes_the_name_during_the_scan(zapfs, monkeypatch) -> None:
    counting, scan = Counting(zapfs), zapfs.store.versions_scan
    zapfs.put(b"secret", b"")
    counting.ask()

    def scan_and_take_the_name(*arguments: Any) -> Any:
        zapfs.store.bucket_delete(zapfs.store.bucket_get("lists").bucket_id)
        zapfs.store.bucket_create(Bucket(zapfs.sources.new_id(), "lists", OTHER.canonical_id, zapfs.now_ms))
        return scan(*arguments)

    monkeypatch.setattr(zapfs.store, "versions_scan", scan_and_take_the_name)
    counting.inventories.run()
    assert (counting.written(), len(counting.failed)) == ([], 1)


FIELDS_OF_0_5_0 = {"begun_ms", "next_ms", "key", "seq", "files"}


@pytest.fixture
def long(zapfs: InProcessServer, monkeypatch: pytest.MonkeyPatch) -> Counting:
    """An inventory of nine files with one row each, of which the run's note keeps two."""
    monkeypatch.setattr(limits, "INVENTORY_FILE_ROWS", 1)
    monkeypatch.setattr(limits, "SWEEP_STEP_ROWS", 1)
    monkeypatch.setattr("app.services.background.inventory._BATCH_FILES", 2)
    counting = Counting(zapfs)
    for number in range(9):
        zapfs.put(b"k%d" % number, b"")
    counting.ask()
    return counting


def note_of_run(counting: Counting) -> tuple[str, dict[str, Any]]:
    ((name, document),) = counting.zapfs.store.notes_scan("inventory/", "", 9)
    return name, json.loads(document)


def finish(counting: Counting) -> None:
    while counting.inventories.turn():
        assert len(note_of_run(counting)[1]["files"]) <= 2
    assert [row[1] for row in counting.rows()] == [f"k{number}" for number in range(9)]
    assert counting.zapfs.store.notes_scan("inventory-files/", "", 9) == []
    assert set(note_of_run(counting)[1]) == FIELDS_OF_0_5_0


def test_turns_continue_to_the_manifest_and_the_note_does_not_grow(long: Counting) -> None:
    finish(long)
    assert long.failed == []


def test_a_run_of_release_0_5_0_continues(long: Counting, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr("app.services.background.inventory._BATCH_FILES", 99)
        for _ in range(5):
            long.inventories.run()
    stored = note_of_run(long)[1]
    assert (stored.keys(), len(stored["files"])) == (FIELDS_OF_0_5_0, 5)
    finish(long)
    assert sum(key.endswith(b".csv.gz") for key in long.written()) == 9


def test_release_0_5_0_cannot_continue_a_run_without_its_earlier_files(long: Counting) -> None:
    for _ in range(3):
        long.inventories.run()
    name, stored = note_of_run(long)
    assert stored.keys() > FIELDS_OF_0_5_0
    long.zapfs.store.note_put(name, None)  # that release rejects the note, and begins again
    long.zapfs.now_ms += 1
    finish(long)


def test_no_manifest_is_written_from_an_incomplete_list_of_files(long: Counting) -> None:
    for _ in range(5):
        long.inventories.run()
    long.zapfs.store.note_put(long.zapfs.store.notes_scan("inventory-files/", "", 1)[0][0], None)
    while long.inventories.turn():
        pass
    assert len(long.failed) == 1
    assert all(key.endswith(b".csv.gz") for key in long.written())
    long.zapfs.later(1)
    finish(long)


def test_a_step_ends_among_versions_that_are_not_listed(long: Counting, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("app.services.background.inventory._STEP_VERSIONS", 2)
    for _ in range(3):
        long.zapfs.put(b"a", b"")
    long.zapfs.delete(b"a")
    assert (long.inventories.turn(), long.written()) == (True, [])
    finish(long)
