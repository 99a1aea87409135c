"""What a copy is like: one part with an MD5 as ETag and a checksum of all bytes, whatever its source was made of."""

import hashlib

import pytest

from app.core import checksums, limits
from app.core.checksums import NOTHING_DECLARED
from app.core.errors import S3Error
from app.core.model import Attributes, Checksum, Version
from app.core.s3.acl import AclRequest
from app.core.s3.encryption import EncryptionRequest
from app.core.s3.headers import NO_WRITE_OPTIONS, WriteOptions
from app.core.s3.inheritance import PUT
from app.core.s3.multipart import RequestedPart
from app.services.context import ObjectRef, UploadBody
from app.services.s3.copy import CopyRequest
from app.services.s3.multipart import UploadTarget
from app.services.s3.objects import Publication, ReadSelection
from tests.support.in_process_server import MIB, BytesBody, InProcessServer, noise

SOURCE, COPY = ObjectRef("bucket", b"source"), ObjectRef("bucket", b"copy")
PARTS = [noise(5 * MIB, 1), noise(9 * MIB, 2), noise(100, 3)]
WHOLE = b"".join(PARTS)


def upload(zapfs: InProcessServer, algorithm: str = "", kind: str = "") -> Version:
    made = zapfs.multipart.create(zapfs.call(), SOURCE, NO_WRITE_OPTIONS, algorithm, kind)
    target = UploadTarget(SOURCE, made.upload_id.hex())
    chosen = []
    for number, data in enumerate(PARTS, 1):
        part = zapfs.multipart.upload_part(
            zapfs.call(), target, number, UploadBody(BytesBody(data), NOTHING_DECLARED)
        ).part
        named = {} if part.checksum is None else {part.checksum.algorithm: part.checksum.value}
        chosen.append(RequestedPart(number, part.etag, named))
    return zapfs.multipart.complete(zapfs.call(), target, chosen).version


def of_all_bytes(algorithm: str, data: bytes = WHOLE) -> Checksum:
    return Checksum.of(algorithm, checksums.digest(algorithm, data))


@pytest.mark.parametrize(
    ("algorithm", "kind", "kept"),
    [("", "", "CRC64NVME"), ("SHA256", "COMPOSITE", "SHA256"), ("CRC32", "FULL_OBJECT", "CRC32")],
)
def test_a_copy_of_a_multipart_object_is_one_part_that_refers_to_the_same_chunks(
    zapfs: InProcessServer, algorithm: str, kind: str, kept: str
) -> None:
    source, blobs = upload(zapfs, algorithm, kind), zapfs.blob_count()
    copied = zapfs.copying.copy(zapfs.call(), CopyRequest(SOURCE, ReadSelection(), COPY)).version
    assert source.etag.endswith("-3")
    assert (copied.etag, copied.part_count) == (hashlib.md5(WHOLE).hexdigest(), 0)
    assert copied.checksum == of_all_bytes(kept)
    assert zapfs.blob_count() <= blobs + 1  # the inline part became a chunk
    assert zapfs.get(b"copy") == WHOLE
    zapfs.check()


def test_copy_reads_source_only_for_unknown_checksums(zapfs: InProcessServer, monkeypatch: pytest.MonkeyPatch) -> None:
    upload(zapfs)
    read: list[set[str]] = []
    digests = zapfs.blobs.digests
    monkeypatch.setattr(zapfs.blobs, "digests", lambda pieces, names: read.append(set(names)) or digests(pieces, names))
    zapfs.copying.copy(zapfs.call(), CopyRequest(SOURCE, ReadSelection(), COPY))
    again = CopyRequest(COPY, ReadSelection(), ObjectRef("bucket", b"third"))
    zapfs.copying.copy(zapfs.call(), again)
    assert read == [{"MD5"}]
    zapfs.copying.copy(zapfs.call(), CopyRequest(COPY, ReadSelection(), SOURCE, algorithm="SHA1"))
    assert read == [{"MD5"}, {"SHA1"}]


def test_copy_of_appended_object_has_one_part(zapfs: InProcessServer) -> None:
    for offset, data in ((0, b"begun"), (5, b" and ended")):
        zapfs.appends.append(
            zapfs.call(), SOURCE, NO_WRITE_OPTIONS, UploadBody(BytesBody(data), NOTHING_DECLARED), offset
        )
    grown = zapfs.objects.head(zapfs.call(), SOURCE, ReadSelection()).version
    assert grown.checksum == of_all_bytes("CRC64NVME", b"begun and ended")
    copied = zapfs.copying.copy(zapfs.call(), CopyRequest(SOURCE, ReadSelection(), COPY)).version
    assert copied.etag == hashlib.md5(b"begun and ended").hexdigest()


def test_an_object_stored_without_a_checksum_has_none_and_its_copy_has_one(zapfs: InProcessServer) -> None:
    bucket = zapfs.store.bucket_get("bucket")
    with zapfs.blobs.write(zapfs.call(), BytesBody(b"old"), {"MD5"}) as intake:
        etag, owner = intake.digests["MD5"].hex(), zapfs.call().caller.canonical_id
        old = Version(bucket.bucket_id, b"source", zapfs.sources.new_id(), 0, intake.ref_id, 3, etag, 0, owner)
        zapfs.objects.commit(zapfs.call(), bucket, intake, old, Publication(PUT))
    assert zapfs.objects.head(zapfs.call(), SOURCE, ReadSelection()).version.checksum is None
    copied = zapfs.copying.copy(zapfs.call(), CopyRequest(SOURCE, ReadSelection(), COPY)).version
    assert copied.checksum == of_all_bytes("CRC64NVME", b"old")


def test_a_source_over_five_gibibytes_is_copied_in_parts(
    zapfs: InProcessServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    zapfs.put(b"source", b"12345678901")
    monkeypatch.setattr(limits, "PUT_BYTES_MAX", 10)
    with pytest.raises(S3Error, match="UploadPartCopy"):
        zapfs.copying.copy(zapfs.call(), CopyRequest(SOURCE, ReadSelection(), COPY))


ENOUGH = {
    "metadata": {"replaces_metadata": True},
    "the class it has": {"wanted": WriteOptions(names_class=True)},
    "redirect": {"wanted": WriteOptions(Attributes({"x-amz-website-redirect-location": "/there"}))},
    "encryption": {"wanted": WriteOptions(encryption=EncryptionRequest({"x-amz-server-side-encryption": "AES256"}))},
}
TOO_LITTLE = {
    "nothing": {},
    "tags": {"replaces_tags": True, "wanted": WriteOptions(Attributes(tags={"a": "b"}))},
    "checksum": {"algorithm": "SHA256"},
    "list": {"wanted": WriteOptions(acl=AclRequest("private"))},
}


@pytest.mark.parametrize("asked", ENOUGH.values(), ids=ENOUGH)
def test_copy_onto_itself_requires_a_change(zapfs: InProcessServer, asked: dict[str, object]) -> None:
    zapfs.put(b"source", b"data")
    zapfs.copying.copy(zapfs.call(), CopyRequest(SOURCE, ReadSelection(), SOURCE, **asked))  # type: ignore[arg-type]
    assert zapfs.get(b"source") == b"data"


@pytest.mark.parametrize("asked", TOO_LITTLE.values(), ids=TOO_LITTLE)
def test_a_copy_onto_itself_is_refused_without(zapfs: InProcessServer, asked: dict[str, object]) -> None:
    zapfs.put(b"source", b"data")
    with pytest.raises(S3Error, match="without changing"):
        zapfs.copying.copy(zapfs.call(), CopyRequest(SOURCE, ReadSelection(), SOURCE, **asked))  # type: ignore[arg-type]
