"""The objects that tiers keep at other S3 servers: sent, verified and deleted. See docs/reference/tiers.md.

An object has the bytes of one version as they are stored here, so that what is encrypted stays encrypted. It is
remembered before its first byte is sent, so that it can always be deleted.
"""

import hashlib
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from functools import partial
from typing import Any, Final, NamedTuple

from app.core import limits
from app.core.cluster.remotes import Remote, Tier
from app.core.errors import ArchivedAtRemote, Corrupt, Unavailable
from app.core.model import Bucket, RemoteObject, Version
from app.core.partitions import beside
from app.core.s3.tiers import SentObject
from app.core.s3.versions import written_version_id
from app.ports.remotes import RemoteRefusal, Remotes, RemoteStore
from app.services.storage.outgoing import OutgoingBody, md5_of, upload
from app.services.storage.reader import ObjectReader
from app.services.storage.remote_ranges import RemoteRange, call_at, has_versioning
from app.services.tiering.trial import TrialFailed, try_bucket

BUCKET_FIELD: Final = "{bucket}"
_MARK: Final = "zapfs-object"  # metadata of each object: its id here
_ID: Final = re.compile(r"[0-9a-f]{32}")
_DAYS_THERE: Final = 3  # of a copy at a remote that archives; it is fetched within an hour
_KEY_BYTES_MAX: Final = 1024
_SEGMENT_BYTES_MAX: Final = 255  # stores that map keys to file names, such as MinIO
_PROOF_BYTES: Final = 4096  # read back from the end of every object


class SentPart(NamedTuple):
    """A part that was uploaded to a remote. `etag`: the remote's. `digest`: MD5 of the bytes that were sent."""

    length: int
    etag: str
    digest: bytes


class TierObjects:
    """One per process. `pause(seconds)`: between two attempts to send a part."""

    def __init__(
        self, reader: ObjectReader, remotes: Remotes, new_id: Callable[[], bytes], pause: Callable[[float], object]
    ) -> None:
        self._reader = reader
        self._remotes = remotes
        self._new_id = new_id
        self._pause = pause
        self._tried: set[tuple[Remote, Tier, str]] = set()

    def send(
        self, version: Version, bucket: Bucket, tier: Tier, remember: Callable[[SentObject], object]
    ) -> SentObject:
        """Make an object of a version's stored bytes, and prove that it can be read. `remember`: called before the
        first byte is sent, and whenever more is known of what has to be deleted if this fails.

        Raises RemoteRefusal, Unavailable, Corrupt when the remote has other bytes than were sent, Missing when the
        version was released meanwhile.
        """
        size = max((each.stored_start + each.stored_size for each in self._reader.stored_contents(version)), default=0)
        object_id = beside(self._new_id(), version.bucket_id)
        named = tier.bucket.replace(BUCKET_FIELD, bucket.name)
        key = _remote_key(version, bucket, tier) or tier.prefix + object_id.hex()
        source = f"{bucket.name}/{version.key.decode(errors='replace')}"
        sent = SentObject(RemoteObject(object_id, tier.remote, named, key, "", ""), "", size, source)
        remember(sent)
        remote = self._remotes.get(tier.remote)
        try:
            sent = self._make(remote, tier, version, sent, remember)
        except RemoteRefusal as refusal:
            if refusal.code != "NoSuchBucket" or BUCKET_FIELD not in tier.bucket:
                raise
            make_bucket(remote, named, versioned=tier.keeps_names)
            sent = self._make(remote, tier, version, sent, remember)
        try:
            if tier.keeps_names and not has_versioning(remote, sent.place):
                raise TrialFailed(f"the bucket {named} at {tier.remote} has no versioning, which --keep-names needs")
            self._prove_readable(remote, tier, version, sent)
        except Exception:
            remember(sent)  # with its version id it can be deleted without being listed or read
            raise
        return sent

    def _prove_readable(self, remote: RemoteStore, tier: Tier, version: Version, sent: SentObject) -> None:
        """Read the end of the object by the path that serves clients. A remote that archives it at once must instead
        have passed the trial, with an object that it does not archive."""
        length = min(sent.size, _PROOF_BYTES)
        if not length:
            return
        start = sent.size - length
        try:
            found = RemoteRange(sent.place, start, length).read(self._remotes)
        except ArchivedAtRemote as error:
            if not tier.archive:
                text = f"{tier.remote} archives the objects of {tier.storage_class}, which was added without --archive"
                raise TrialFailed(text) from error
            if (remote.remote, tier, sent.place.bucket) not in self._tried:
                try_bucket(self._remotes, tier, sent.place.bucket)
                self._tried.add((remote.remote, tier, sent.place.bucket))
            return
        with closing(OutgoingBody(partial(self._reader.read_stored, version, start, length))) as stored:
            if found != b"".join(iter(stored.read, b"")):
                raise _mismatch(sent.place)

    def _make(
        self,
        remote: RemoteStore,
        tier: Tier,
        version: Version,
        sent: SentObject,
        remember: Callable[[SentObject], object],
    ) -> SentObject:
        place, size = sent.place, sent.size
        target = {"Bucket": place.bucket, "Key": place.key}
        described: dict[str, Any] = {"Metadata": {_MARK: place.object_id.hex()}}
        if tier.remote_class:
            described["StorageClass"] = tier.remote_class
        if size <= limits.TIER_PART_BYTES:
            response, part = self._send_part(remote, "put_object", version, (0, size), {**target, **described})
            parts, expected = [part], part.digest.hex()
        else:
            upload_id = remote.call("create_multipart_upload", **target, **described)["UploadId"]
            uploading = sent._replace(upload_id=upload_id)
            parts = []
            for number, (start, length) in enumerate(_spans(size), 1):
                remember(uploading)
                asked = {**target, "UploadId": upload_id, "PartNumber": number}
                parts.append(self._send_part(remote, "upload_part", version, (start, length), asked)[1])
            made = [{"PartNumber": number, "ETag": part.etag} for number, part in enumerate(parts, 1)]
            response = remote.call(
                "complete_multipart_upload", **target, UploadId=upload_id, MultipartUpload={"Parts": made}
            )
            joined = hashlib.md5(b"".join(part.digest for part in parts), usedforsecurity=False)
            expected = f"{joined.hexdigest()}-{len(parts)}"
        place = place._replace(version_id=response.get("VersionId") or "", etag=response["ETag"])
        if place.etag.strip('"') != expected:  # the remote encrypts, or has ETags of its own
            self._read_back(place, parts, lambda: remember(sent))
        return sent._replace(place=place)

    def _send_part(
        self, remote: RemoteStore, operation: str, version: Version, span: tuple[int, int], asked: dict[str, Any]
    ) -> tuple[dict[str, Any], SentPart]:
        start, length = span
        stream = partial(self._reader.read_stored, version, start, length)
        digest = md5_of(stream)
        for attempts_left in reversed(range(limits.TIER_PART_ATTEMPTS)):
            try:
                response = upload(partial(remote.call, operation, **asked), stream, length, digest)
                return response, SentPart(length, response["ETag"], digest)
            except Unavailable:
                if not attempts_left:
                    raise
            self._pause(1)
        raise AssertionError("the last attempt returns or raises")

    def _read_back(self, place: RemoteObject, parts: list[SentPart], before_part: Callable[[], object]) -> None:
        """Raises Corrupt unless the remote has the bytes that were sent. `before_part()`: called before each part."""
        start = 0
        for part in parts:
            before_part()
            digest = hashlib.md5(usedforsecurity=False)
            if part.length:
                for piece in RemoteRange(place, start, part.length).pieces(self._remotes):
                    digest.update(memoryview(piece))  # type: ignore[arg-type] # never a file span
            if digest.digest() != part.digest:
                raise _mismatch(place)
            start += part.length

    def require_present(self, place: RemoteObject) -> None:
        """Raises Corrupt unless the remote still has the object, and RemoteRefusal, Unavailable."""
        try:
            etag = call_at(self._remotes.get(place.remote), "head_object", place)["ETag"]
        except RemoteRefusal as refusal:
            if not refusal.is_missing:
                raise
            etag = ""
        if etag != place.etag:
            text = f"{place.remote} has lost or changed {place.bucket}/{place.key}, so the restored copy is kept"
            raise Corrupt(f"{text}; send RestoreObject without Days to make it permanent")

    def restore(self, place: RemoteObject) -> None:
        """Ask the remote for a copy of an object that it archives itself. Raises RemoteRefusal, Unavailable."""
        try:
            call_at(self._remotes.get(place.remote), "restore_object", place, RestoreRequest={"Days": _DAYS_THERE})
        except RemoteRefusal as refusal:
            if refusal.code != "RestoreAlreadyInProgress":
                raise

    def delete(self, sent: SentObject) -> None:
        """Delete an object, or what an interrupted attempt left of it. Absent ones are no error.

        Raises RemoteRefusal, Unavailable, Missing without the remote.
        """
        place = sent.place
        remote, target = self._remotes.get(place.remote), {"Bucket": place.bucket, "Key": place.key}
        with _ignoring_missing():
            if sent.upload_id and not place.etag:
                with _ignoring_missing():
                    remote.call("abort_multipart_upload", **target, UploadId=sent.upload_id)
            for found in [place] if place.etag else _versions(remote, place):
                call_at(remote, "delete_object", found)


def _mismatch(place: RemoteObject) -> Corrupt:
    return Corrupt(f"checksum mismatch after uploading {place.bucket}/{place.key} to {place.remote}")


@contextmanager
def _ignoring_missing() -> Iterator[None]:
    try:
        yield
    except RemoteRefusal as refusal:
        if not refusal.is_missing:
            raise


def make_bucket(remote: RemoteStore, name: str, versioned: bool) -> None:
    """Create a bucket at a remote. Raises RemoteRefusal, Unavailable."""
    region = remote.remote.region
    place = {} if region == "us-east-1" else {"CreateBucketConfiguration": {"LocationConstraint": region}}
    try:
        remote.call("create_bucket", Bucket=name, **place)
    except RemoteRefusal as refusal:
        if refusal.code != "BucketAlreadyOwnedByYou":
            raise
    if versioned:
        remote.call("put_bucket_versioning", Bucket=name, VersioningConfiguration={"Status": "Enabled"})


def object_id_of(remote: RemoteStore, tier: Tier, bucket: str, listed: Mapping[str, Any]) -> bytes:
    """The id here of an object that a remote lists, b"" for others. Raises RemoteRefusal, Unavailable."""
    name = listed["Key"].removeprefix(tier.prefix)
    if tier.keeps_names:
        version = {"VersionId": listed["VersionId"]} if listed.get("VersionId", "null") != "null" else {}
        name = ""
        with _ignoring_missing():
            name = remote.call("head_object", Bucket=bucket, Key=listed["Key"], **version)["Metadata"].get(_MARK, "")
    return bytes.fromhex(name) if _ID.fullmatch(name) else b""


def _spans(size: int) -> Iterator[tuple[int, int]]:
    """Start and length of each part."""
    step = max(limits.TIER_PART_BYTES, -(-size // limits.PART_NUMBER_MAX))
    return ((start, min(step, size - start)) for start in range(0, size, step))


def _remote_key(version: Version, bucket: Bucket, tier: Tier) -> str:
    """The key of an object that keeps its name; "" for one that gets its id, also because not every store
    accepts its name."""
    if not tier.keeps_names:
        return ""
    folder = "" if BUCKET_FIELD in tier.bucket else bucket.name + "/"
    version_id = written_version_id(version)
    try:
        key = tier.prefix + folder + version.key.decode() + (f"-{version_id}" if version_id else "")
    except UnicodeDecodeError:
        return ""
    is_path = all(each not in ("", ".", "..") and len(each.encode()) <= _SEGMENT_BYTES_MAX for each in key.split("/"))
    return key if is_path and len(key.encode()) <= _KEY_BYTES_MAX else ""


def _versions(remote: RemoteStore, place: RemoteObject) -> Iterator[RemoteObject]:
    """The versions of a key that an interrupted attempt made, to be deleted. Raises RemoteRefusal, Unavailable."""
    try:
        listed = remote.call("list_object_versions", Bucket=place.bucket, Prefix=place.key).get("Versions", ())
    except RemoteRefusal as refusal:
        if refusal.is_missing:
            return
        listed = [{"Key": place.key}]  # a store without versions, or a key that may not list them
    for version in listed:
        if version["Key"] == place.key:
            with _ignoring_missing():
                head = call_at(remote, "head_object", _with_id_of(place, version))
                if head["Metadata"].get(_MARK) == place.object_id.hex():
                    yield _with_id_of(place, {**head, **version})


def _with_id_of(place: RemoteObject, version: Mapping[str, Any]) -> RemoteObject:
    version_id = version.get("VersionId") or "null"
    return place._replace(version_id="" if version_id == "null" else version_id)
