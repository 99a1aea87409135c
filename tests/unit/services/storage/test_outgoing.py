"""Versions sent to a remote: their bytes, digests and parts, and what is left after a failure."""

import hashlib
from base64 import b64encode
from typing import Any

import pytest

from app.core.checksums import NOTHING_DECLARED
from app.core.errors import Unavailable
from app.core.s3.encryption import EncryptionRequest
from app.core.s3.headers import NO_WRITE_OPTIONS, WriteOptions
from app.core.s3.multipart import RequestedPart
from app.services.context import ObjectRef, UploadBody
from app.services.s3.multipart import UploadTarget
from app.services.storage.outgoing import OutgoingObjects, RemotePlace
from tests.support.in_process_server import MIB, BytesBody, InProcessServer, noise


class Recorder:
    """A remote that remembers what it gets, and fails at one operation."""

    def __init__(self, fails: str = "") -> None:
        self.fails = fails
        self.calls: list[tuple[str, dict[str, Any]]] = []

    def call(self, operation: str, headers: Any = None, /, **parameters: Any) -> dict[str, Any]:
        if operation == self.fails:
            raise Unavailable("away")
        body = parameters.get("Body")
        if hasattr(body, "read"):
            parameters["Body"] = b"".join(iter(lambda: body.read(70_000), b""))
        self.calls.append((operation, parameters))
        return {"UploadId": "u", "ETag": "e"}


def send(zapfs: InProcessServer, remote: Recorder, key: bytes = b"k") -> None:
    version = zapfs.store.current(zapfs.store.bucket_get("bucket").bucket_id, key)
    outgoing = OutgoingObjects(zapfs.store, zapfs.reading, zapfs.sealing)
    outgoing.send(zapfs.call(), version, RemotePlace(remote, "there", "k", {"Metadata": {"a": "b"}}))


@pytest.mark.parametrize("size", [0, 100, 9 * MIB])
@pytest.mark.parametrize("encrypted", [False, True])
def test_an_object_arrives_with_its_digest(zapfs: InProcessServer, size: int, encrypted: bool) -> None:
    data = noise(size)
    asked = EncryptionRequest({"x-amz-server-side-encryption": "AES256"}) if encrypted else None
    body = UploadBody(BytesBody(data), NOTHING_DECLARED)
    zapfs.objects.put(zapfs.call(), ObjectRef("bucket", b"k"), WriteOptions(encryption=asked), body)
    send(zapfs, remote := Recorder())
    ((operation, sent),) = remote.calls
    assert (operation, sent["Body"], sent["ContentLength"]) == ("put_object", data, size)
    assert sent["Metadata"] == {"a": "b"}
    digest = b64encode(hashlib.md5(data).digest()).decode()
    assert sent.get("ContentMD5") == digest


def test_parts_stay_parts_and_a_failed_upload_is_aborted(zapfs: InProcessServer) -> None:
    parts = [noise(5 * MIB, 1), noise(5 * MIB, 2), b"end"]
    upload = zapfs.multipart.create(zapfs.call(), ObjectRef("bucket", b"k"), NO_WRITE_OPTIONS, "", "")
    target = UploadTarget(ObjectRef("bucket", b"k"), upload.upload_id.hex())
    chosen = []
    for number, data in enumerate(parts, 1):
        stored = zapfs.multipart.upload_part(
            zapfs.call(), target, number * 3, UploadBody(BytesBody(data), NOTHING_DECLARED)
        )
        chosen.append(RequestedPart(number * 3, stored.part.etag))
    zapfs.multipart.complete(zapfs.call(), target, chosen)
    send(zapfs, remote := Recorder())
    assert [one["Body"] for name, one in remote.calls if name == "upload_part"] == parts
    assert [name for name, _ in remote.calls][::4] == ["create_multipart_upload", "complete_multipart_upload"]
    for fails in ("upload_part", "complete_multipart_upload"):
        with pytest.raises(Unavailable):
            send(zapfs, remote := Recorder(fails))
        assert remote.calls[-1][0] == "abort_multipart_upload"
