"""Reads the source bucket of a migration: its versions, their data and their tags."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from hashlib import md5
from io import BytesIO
from typing import Any, Final, NamedTuple
from uuid import UUID

from app.core.callbacks import do_nothing
from app.core.errors import S3Error, Unavailable
from app.core.limits import LIST_KEYS_MAX, MIB, PART_NUMBER_MAX, PUT_BYTES_MAX
from app.core.model import NO_LOCK, NULL_VERSION, ObjectLock, Version, parse_http_date
from app.core.s3.migration import (
    VOLUME_REMOTE,
    SourceMarker,
    SourcePage,
    SourceVersion,
    lock_of,
    read_listing,
)
from app.core.s3.object_lock import LEGAL_HOLD_HEADER, MODE_HEADER, RETAIN_UNTIL_HEADER
from app.ports.remotes import NO_HEADERS, RemoteRefusal, RemoteStore
from app.services.bucket_migration.source_servers import MINIO, ZAPFS, is_from

_READ_BYTES: Final = 1 * MIB
_USUAL_PARTS: Final = (8, 5, 16, 64, 10, 15, 32, 50, 100, 128)  # MiB, of aws-cli and the SDKs, rclone, mc and others
_SORTED_KEYS_MAX: Final = 100_000
_OPENINGS_MAX: Final = 5  # of one body whose connection breaks
_ENCRYPTED: Final = "x-amz-server-side-encryption"
_MD5_CHARS: Final = 32
_EMPTY_PAGES_MAX: Final = 10_000  # in a row
_FOLDERS_MAX: Final = 10_000  # for which the permission to read tags is remembered
_FS_MODE_ETAG: Final = "0" * _MD5_CHARS + "-1"  # of every file that MinIO's FS mode did not receive through S3
_PARTS_SUFFIX: Final = re.compile(r"-([0-9]{1,5})$")
_SERVERS_THAT_SET_TIMES: Final = (MINIO, ZAPFS)  # rclone reports the times of files, and calls itself AmazonS3
_GCS_AS_S3: Final = {"x-amz-interop-list-objects-format": "enabled"}
_IMPOSSIBLE_KEY: Final = ("XMinioInvalidObjectName", "XMinioInvalidResourceName", "KeyTooLongError")
_NO_LOCK_CODES: Final = (
    "NoSuchObjectLockConfiguration",
    "ObjectLockConfigurationNotFoundError",
    "NoSuchObjectLegalHold",
    "InvalidRequest",  # the bucket has no Object Lock
)
_PERMISSIONS: Final = {
    "get_object_retention": "s3:GetObjectRetention",
    "get_object_legal_hold": "s3:GetObjectLegalHold",
    "get_object_tagging": "s3:GetObjectTagging and s3:GetObjectVersionTagging",
}


class SourceUnreachable(Unavailable):
    """The source does not respond, is overloaded, or does not respond as an S3 server."""


class SourceFault(Exception):
    """The source does not return a version as it listed it. The text says why, and names no host."""


class SourceChanged(SourceFault):
    """The version was deleted or replaced after it was listed."""


class SourceArchived(SourceFault):
    """The version is in an archive storage class, and not restored."""


class SourceObject(NamedTuple):
    """An object of the source. `headers`: of the response, by lower-case name. `is_from_minio`: its ETag may only
    look as if it were made of MD5s, as with `--no-compat`, in FS mode, and in some releases up to 2021."""

    headers: Mapping[str, str]
    tags: Mapping[str, str]
    lock: ObjectLock = NO_LOCK
    is_from_minio: bool = False

    @property
    def is_encrypted(self) -> bool:
        """Whether the source stores it encrypted."""
        return bool(self.headers.get(_ENCRYPTED))

    @property
    def has_md5_etags(self) -> bool:
        """Whether ETags are made of the MD5 of bytes, which they are not for keys of a KMS or of a customer."""
        return self.headers.get(_ENCRYPTED, "AES256") == "AES256"


class KeyPage(NamedTuple):
    """The versions of some keys, newest first, in the order in which the source lists them."""

    groups: dict[bytes, list[SourceVersion]]
    is_last: bool


class SourceBucket:
    """A bucket of a remote. Raises SourceUnreachable, RemoteRefusal when the remote rejects a listing, and SourceFault
    about single objects. Something is reported as absent only if the source said so.

    `require_unversioned` is called before a bucket without versioning reports what versioning could also explain: an
    object with a version ID, or a deletion."""

    def __init__(
        self, remote: RemoteStore, name: str, *, versioned: bool, require_unversioned: Callable[[], object] = do_nothing
    ) -> None:
        self.remote = remote
        self.name = name
        self.is_volume = remote.remote.name == VOLUME_REMOTE
        self.versioned = versioned
        self.has_subresources: bool | None = None  # see _has_subresources
        self._require_unversioned = do_nothing if versioned or self.is_volume else require_unversioned
        self._listing_headers = NO_HEADERS
        self._counts_tags: dict[bytes, bool] = {}  # by folder: whether an absent x-amz-tagging-count means no tags

    def page(self, after: SourceMarker, limit: int = LIST_KEYS_MAX, prefix: str = "") -> SourcePage:
        """Versions after `after`; in a bucket without versioning its objects. Only the last page can be empty."""
        for _ in range(_EMPTY_PAGES_MAX):
            page = self._read_page(after, limit, prefix)
            if page.following == after:
                break
            if page.versions or page.following is None:
                return page
            after = page.following
        raise SourceUnreachable(f"{self.remote.remote.url} keeps returning the same listing page of {self.name}")

    def _read_page(self, after: SourceMarker, limit: int, prefix: str) -> SourcePage:
        wanted: dict[str, Any] = {"Bucket": self.name, "MaxKeys": max(1, min(limit, LIST_KEYS_MAX))}
        wanted |= {"Prefix": prefix} if prefix else {}
        if self.versioned:
            wanted |= {"KeyMarker": after.key} if after.key else {}
            wanted |= {"VersionIdMarker": after.version} if after.version else {}
        elif after.token:
            wanted["ContinuationToken"] = after.token
        elif after.key:
            wanted["StartAfter"] = after.key
        operation = "list_object_versions" if self.versioned else "list_objects_v2"
        response = self._call(operation, wanted, self._listing_headers)
        if self.is_volume:
            return SourcePage(*response["Page"])
        if self.versioned and not self._listing_headers and b"<ListBucketResult" in response["Document"][:256]:
            self._listing_headers = _GCS_AS_S3  # Google Cloud Storage has a format of its own by default
            response = self._call(operation, wanted, self._listing_headers)
        try:
            page = read_listing(response["Document"], versioned=self.versioned)
        except S3Error as error:
            url = self.remote.remote.url
            raise SourceUnreachable(f"{url} returned an invalid listing of {self.name}: {error}") from error
        if not is_from(response, *_SERVERS_THAT_SET_TIMES):
            return page
        return page._replace(versions=[version._replace(server_time=True) for version in page.versions])

    def whole_keys(self, after: str) -> Iterator[KeyPage]:
        """All versions, by whole keys, behind the key `after`."""
        groups: dict[bytes, list[SourceVersion]] = {}
        marker: SourceMarker | None = SourceMarker(after)
        while marker is not None:
            page = self.page(marker)
            for version in page.versions:
                groups.setdefault(version.key, []).append(version)
            marker = page.following
            rest = {}
            if marker is not None and len(groups) > 1:
                last = page.versions[-1].key  # it may continue on the next page
                rest = {last: groups.pop(last)}
            elif marker is not None:
                continue
            yield KeyPage(groups, marker is None)
            groups = rest

    def sorted_keys(self) -> dict[bytes, list[SourceVersion]]:
        """All versions by key, of a source that lists keys in an order of its own. Raises SourceFault for too many."""
        found: dict[bytes, list[SourceVersion]] = {}
        for page in self.whole_keys(""):
            found |= page.groups
            if len(found) > _SORTED_KEYS_MAX:
                raise SourceFault("the source lists too many keys out of order; list again when all are copied")
        return dict(sorted(found.items()))

    def versions_of(self, key: bytes) -> list[SourceVersion]:
        """All versions of a key, newest first; only the current one of a key that listings omit.

        MinIO serves `a/b` but omits it from listings once there is an object `a`. It also serves `a` as `/a`; such a
        key is not a second object.
        """
        listed = self._listed_versions(key)
        folder, _, name = key.rpartition(b"/")
        if listed or not name or {b"", b".", b".."} & {*folder.split(b"/"), name}:
            return listed
        hidden = self.current(key)
        return [hidden] if hidden is not None and hidden.size else []  # file systems describe folders as empty objects

    def _listed_versions(self, key: bytes) -> list[SourceVersion]:
        found: list[SourceVersion] = []
        after: SourceMarker | None = SourceMarker()
        while after is not None:
            try:  # for a page of one key, MinIO returns the prefix as the key, even if it has normalized it
                page = self.page(after, LIST_KEYS_MAX if self.versioned else 2, _text(key))
            except RemoteRefusal as refusal:
                if refusal.code in _IMPOSSIBLE_KEY:
                    return []
                raise
            found += [version for version in page.versions if version.key == key]
            ended = page.versions and page.versions[-1].key != key
            after = None if ended or not self.versioned else page.following
        return found

    def current(self, key: bytes) -> SourceVersion | None:
        """The object that HeadObject finds for a key, independently of listings. Its time has whole seconds."""
        try:
            response = self._ask("head_object", SourceVersion(key, "", 0))
        except SourceChanged:
            return None
        headers = response["ResponseMetadata"]["HTTPHeaders"]
        return SourceVersion(
            key,
            headers.get("x-amz-version-id", "null") if self.versioned else "",
            (parse_http_date(headers.get("last-modified", "")) or 0) * 1000,
            int(response.get("ContentLength", 0)),
            headers.get("etag", "").strip('"').lower(),
        )

    def deleted_among(self, copies: Sequence[Version]) -> list[Version]:
        """Those copies of one key that the source no longer has, according to both its listing and HeadObject."""
        key = copies[0].key
        listed = {version.stored_id for version in self._listed_versions(key)}
        unlisted = [copy for copy in copies if copy.version_id not in listed]
        current = self.current(key) if unlisted else None
        unlisted = [copy for copy in unlisted if current is None or not current.is_same(copy)]
        if unlisted:
            self._require_unversioned()
        return unlisted if listed or not self.versioned else [copy for copy in unlisted if not self._has_hidden(copy)]

    def _has_hidden(self, copy: Version) -> bool:
        """Whether the source has a version of a key that it omits from listings. Only MinIO does that, whose version
        ids are kept."""
        version_id = "null" if copy.version_id == NULL_VERSION else str(UUID(bytes=copy.version_id))
        try:
            response = self._call("head_object", self._place(SourceVersion(copy.key, version_id, 0)))
        except RemoteRefusal as refusal:
            if refusal.status in (400, 404, 405):  # not an id of this store; absent; a delete marker
                return refusal.status == 405
            raise
        return bool(response["ResponseMetadata"]["HTTPHeaders"].get("x-amz-version-id", "null") == version_id)

    def head(self, version: SourceVersion) -> dict[str, Any]:
        """The response to HeadObject."""
        response = self._ask("head_object", version, ChecksumMode="ENABLED")
        if _is_replaced(version, response):
            raise SourceChanged("it was replaced at the source")
        return response

    def describe(
        self, version: SourceVersion, response: Mapping[str, Any], *, locks: bool, thorough: bool = False
    ) -> SourceObject:
        """An object with its tags and its lock. `response`: to GET or HEAD, which omits both unless the access key may
        read them. `locks`: the bucket has Object Lock. `thorough`: always request the tags."""
        headers = response["ResponseMetadata"]["HTTPHeaders"]
        if headers.get("x-amz-version-id", "") not in ("", "null"):
            self._require_unversioned()
        omitted = self._omitted_lock(version, headers) if locks and self._has_subresources() else {}
        try:
            lock = lock_of({**headers, **omitted})
        except ValueError as error:
            raise SourceFault(f"its Object Lock cannot be interpreted: {error}") from error
        return SourceObject(headers, self._tags(version, headers, thorough), lock, is_from(response, MINIO))

    def _has_subresources(self) -> bool:
        """False for a store that ignores `?tagging` and the like, such as rclone. It has neither tags nor locks, and
        would respond with the whole object."""
        if self.has_subresources is None:
            try:
                document = self._call("get_bucket_tagging", {"Bucket": self.name})["Document"]
            except RemoteRefusal:
                document = b""
            self.has_subresources = b"<ListBucketResult" not in document[:256]
        return self.has_subresources

    def _omitted_lock(self, version: SourceVersion, headers: Mapping[str, str]) -> dict[str, str]:
        found = {}
        if not headers.get(MODE_HEADER):
            retention = self._ask_optional("get_object_retention", version, _NO_LOCK_CODES).get("Retention", {})
            if retention.get("Mode"):
                found[MODE_HEADER] = retention["Mode"]
                found[RETAIN_UNTIL_HEADER] = str(retention.get("RetainUntilDate", ""))
        if not headers.get(LEGAL_HOLD_HEADER):
            hold = self._ask_optional("get_object_legal_hold", version, _NO_LOCK_CODES).get("LegalHold", {})
            if hold.get("Status") == "ON":
                found[LEGAL_HOLD_HEADER] = "ON"
        return found

    def _tags(self, version: SourceVersion, headers: Mapping[str, str], thorough: bool) -> dict[str, str]:
        """Saves the request for untagged objects once one in the same folder has shown that tags are readable."""
        folder, is_counted = version.key.rpartition(b"/")[0], headers.get("x-amz-tagging-count", "0") != "0"
        if not is_counted and ((self._counts_tags.get(folder) and not thorough) or not self._has_subresources()):
            return {}
        response = self._ask_optional("get_object_tagging", version, ("NoSuchTagSet",))
        tags = {tag["Key"]: tag["Value"] for tag in response.get("TagSet", ())}
        if is_counted and not tags:
            raise SourceChanged("the source reports that it has tags, but returns none")
        if len(self._counts_tags) >= _FOLDERS_MAX:
            self._counts_tags.clear()
        self._counts_tags[folder] = self._counts_tags.get(folder, True) and (is_counted or not tags)
        return tags

    def part_sizes(self, version: SourceVersion) -> tuple[list[int], bool]:
        """The sizes of an object's parts, and whether the source reported them. Otherwise they are sizes that clients
        commonly use, and the ETag proves nothing."""
        count = part_count(version.etag)
        if count == 1 and version.size <= PUT_BYTES_MAX:
            return [version.size], True
        if count == 1:  # MinIO's FS mode reports one part for a file of any size
            count = 0
        sizes: list[int | None] = []
        total = 0
        while len(sizes) < count and total <= version.size and sizes.count(None) < 2:
            sizes.append(self._part_size(version, len(sizes) + 1))
            total += sizes[-1] or 0
        unknown = sizes.count(None)
        if len(sizes) == count > 0 and (total == version.size or (unknown == 1 and total < version.size)):
            return [version.size - total if size is None else size for size in sizes], True
        count = count or -(-version.size // (64 * MIB))
        usual = (size * MIB for size in _USUAL_PARTS if -(-version.size // (size * MIB)) == count)
        step = next(usual, -(-version.size // count // MIB) * MIB or MIB)
        step = max(step, -(-version.size // PART_NUMBER_MAX))
        return [min(step, version.size - start) for start in range(0, version.size, step)] or [0], False

    def _part_size(self, version: SourceVersion, number: int) -> int | None:
        """None if the source has no part of this number, or does not support the request."""
        try:
            return int(self._call("head_object", {**self._place(version), "PartNumber": number})["ContentLength"])
        except RemoteRefusal as refusal:
            if refusal.status in (400, 416, 501):
                return None
            raise _fault_of("head_object", refusal) from refusal

    def verify_blocks(self, version: SourceVersion) -> bool:
        """For data that its ETag does not confirm: True if the block hashes of a volume do, False for a source without
        them. Raises SourceFault for a damaged block."""
        if self.is_volume:
            self._ask("verify_blocks", version)
        return self.is_volume

    def stored_part_sizes(self, version: SourceVersion) -> list[int]:
        """Only for a volume."""
        return list(self._ask("list_parts", version)["Sizes"])

    def read_verified(self, version: SourceVersion, start: int, length: int) -> Iterator[bytes]:
        """Bytes [start, start + length), each verified before it is returned. Only for a volume."""
        try:
            yield from self._ask("read_verified", version, Start=start, Length=length)["Pieces"]
        except RemoteRefusal as refusal:
            raise _fault_of("get_object", refusal) from refusal

    def md5_of(self, version: SourceVersion, start: int, length: int) -> str:
        """Of a range of an object's data."""
        digest, buffer = md5(usedforsecurity=False), memoryview(bytearray(_READ_BYTES))
        with closing(self.open(version, start, length)) as body:
            while size := body.receive(buffer):
                digest.update(buffer[:size])
        return digest.hexdigest()

    def open(self, version: SourceVersion, start: int = 0, length: int | None = None) -> "SourceBody":
        """Bytes [start, start + length) of an object; None for all of them. The caller closes it."""
        return SourceBody(self, version, start, version.size - start if length is None else length)

    def ask_for_bytes(self, version: SourceVersion, start: int, length: int) -> dict[str, Any]:
        """The response to GetObject."""
        whole = start == 0 and length == version.size
        if not length and not whole:  # an empty last part, which no range can name
            return {"Body": BytesIO()}
        more = {"ChecksumMode": "ENABLED"} if whole else {}
        if not whole:
            more["Range"] = f"bytes={start}-{start + length - 1}"
        if not self.versioned and version.etag:
            more["IfMatch"] = f'"{version.etag}"'
        response = self._ask("get_object", version, **more)
        if response.get("ContentLength", length) != length or _is_replaced(version, response):
            response["Body"].close()
            raise SourceChanged("it was replaced at the source")
        return response

    def _place(self, version: SourceVersion) -> dict[str, str]:
        more = {"VersionId": version.version} if version.version else {}
        return {"Bucket": self.name, "Key": _text(version.key), **more}

    def _ask(self, operation: str, version: SourceVersion, **more: Any) -> dict[str, Any]:
        try:
            return self._call(operation, {**self._place(version), **more})
        except RemoteRefusal as refusal:
            raise _fault_of(operation, refusal) from refusal

    def _ask_optional(self, operation: str, version: SourceVersion, absent: Sequence[str]) -> dict[str, Any]:
        """As `_ask`; {} for the error codes `absent`, and from a source without the feature."""
        try:
            return self._call(operation, self._place(version))
        except RemoteRefusal as refusal:
            if refusal.code in absent or refusal.is_unsupported:
                return {}
            raise _fault_of(operation, refusal) from refusal

    def _call(
        self, operation: str, given: Mapping[str, Any], headers: Mapping[str, str] = NO_HEADERS
    ) -> dict[str, Any]:
        try:
            if operation == "get_object":
                return self.remote.open(**given)
            return self.remote.call(operation, headers, **given)
        except Unavailable as error:
            raise SourceUnreachable(str(error)) from error


def _fault_of(operation: str, refusal: RemoteRefusal) -> SourceFault:
    if refusal.status == 412 or (refusal.is_missing and refusal.code != "NoSuchBucket"):
        return SourceChanged("it was changed or deleted at the source")
    if refusal.code == "UnreadableFile":
        return SourceFault(f"MinIO's file cannot be read: {str(refusal).partition(': ')[2]}")
    if refusal.code == "InvalidObjectState":
        return SourceArchived("it is archived at the source; restore it there with RestoreObject")
    needed = _PERMISSIONS.get(operation) if refusal.is_denied else None
    advice = f"; grant the remote's access key {needed}" if needed else ""
    return SourceFault(f"the source refuses {operation}: {refusal}{advice}")


def _is_replaced(version: SourceVersion, response: Mapping[str, Any]) -> bool:
    etag = response.get("ETag", "").strip('"').lower()
    if version.etag == _FS_MODE_ETAG:
        modified_s = parse_http_date(response["ResponseMetadata"]["HTTPHeaders"].get("last-modified", ""))
        if modified_s is not None and modified_s != version.modified_ms // 1000:
            return True
    return bool(etag and version.etag and etag != version.etag)


class SourceBody:
    """The bytes of an object as a request body. When the connection breaks, reading resumes where it ended."""

    def __init__(self, source: SourceBucket, version: SourceVersion, start: int, length: int) -> None:
        self.length = length
        self.source = source
        self.version = version
        self._at = start
        self._end = start + length
        self._openings = 1
        self._early = b""
        self.answer = source.ask_for_bytes(version, start, length)
        try:
            while length <= _READ_BYTES and len(self._early) < length:  # at once, so that the connection is free again
                self._early += self._read(length - len(self._early))
        except BaseException:
            self.close()
            raise

    def receive(self, view: memoryview) -> int:
        """See Body. Raises SourceFault when the source keeps ending too early."""
        filled = 0
        while filled < len(view) and self._at < self._end:
            size = min(len(view) - filled, _READ_BYTES, self._end - self._at)
            piece, self._early = self._early[:size], self._early[size:]
            piece = piece or self._read(size)
            view[filled : filled + len(piece)] = piece
            filled += len(piece)
            self._at += len(piece)
        return filled

    def _read(self, size: int) -> bytes:
        """At least one byte."""
        at = self._at + len(self._early)
        while True:
            with suppress(Unavailable):  # the object is opened again, a limited number of times
                piece: bytes = self.answer["Body"].read(size)
                if piece:
                    return piece
            if self._openings == _OPENINGS_MAX:
                raise SourceFault(f"the source keeps closing the connection at byte {at} of {self.version.size}")
            self._openings += 1
            self.close()
            self.answer = self.source.ask_for_bytes(self.version, at, self._end - at)

    def close(self) -> None:
        """Idempotent."""
        with suppress(OSError):  # a response that was only read loses nothing
            self.answer["Body"].close()


def part_count(etag: str) -> int:
    """The number of parts that an ETag states, 0 for an object that was not uploaded in parts."""
    found = _PARTS_SUFFIX.search(etag)
    return int(found[1]) if found and int(found[1]) <= PART_NUMBER_MAX else 0


def is_md5(etag: str) -> bool:
    """Whether an ETag can be the MD5 of an object's bytes."""
    return len(etag) == _MD5_CHARS and all(digit in "0123456789abcdef" for digit in etag)


def _text(key: bytes) -> str:
    try:
        return key.decode()
    except UnicodeDecodeError as error:
        raise SourceFault("the key is not valid UTF-8, which requests to the source require") from error
