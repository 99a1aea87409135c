"""Sends the current state of one version to one destination.

Another ZapFS says in its response to GetBucketVersioning that it keeps versions in their place; it gets them with their
id, time, lock and ACL. Any other S3 server gets plain requests: there a version has another id, which is kept here so
that later changes of its tags and lock reach it.
"""

import fnmatch
import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final

from app.core import limits
from app.core.errors import Unavailable
from app.core.model import Version
from app.core.s3.encryption import KMS_SCHEMES, SSE_KMS, SSE_S3
from app.core.s3.headers import STANDARD, encode_rfc2047, write_tagging_header
from app.core.s3.replication import (
    COMPLETED,
    REPLICA_HEADER,
    REPLICAS_HEADER,
    SAME_ID,
    Destination,
    ReplicationRule,
    is_plain,
    replica_header,
)
from app.core.s3.xml import local_name, parse_xml
from app.ports.remotes import RemoteRefusal, RemoteStore
from app.services.context import RequestContext
from app.services.replication.receiver import ALREADY_HERE
from app.services.storage.outgoing import OutgoingObjects, RemotePlace

_PARAMETERS: Final = {
    "content-type": "ContentType",
    "cache-control": "CacheControl",
    "content-disposition": "ContentDisposition",
    "content-encoding": "ContentEncoding",
    "content-language": "ContentLanguage",
    "x-amz-website-redirect-location": "WebsiteRedirectLocation",
}
_CHECKSUMS: Final = ("CRC32", "CRC32C", "SHA1", "SHA256")
"""Algorithms that every S3 server knows. ZapFS knows CRC64NVME too."""
_FIRST_ASKED_BYTES: Final = 1 << 20
"""A larger version is only sent when the destination says that it does not have it."""
_NO_OBJECT_LOCK: Final = re.compile(r"missing Object ?Lock ?Configuration", re.IGNORECASE)
_NOT_THERE: Final = ("NoSuchVersion", "NoSuchKey")


class RouteBlocked(Exception):
    """The destination bucket takes nothing now, such as after its versioning was suspended or its key was replaced."""


_BLOCKING: Final = frozenset(
    {
        "NoSuchBucket",
        "InvalidAccessKeyId",
        "SignatureDoesNotMatch",
        "RequestTimeTooSkewed",
        "InvalidToken",
        "ExpiredToken",
        "QuotaExceeded",
        "InsufficientStorage",
        "XMinioStorageFull",
    }
)
"""Refusals that concern every version of a bucket. They end when the cause is fixed."""


@dataclass(frozen=True, slots=True)
class Parcel:
    """A version on its way. `known`: its id at the destination if it was sent before, with another one there; None if
    it was not sent. `whole`: it is sent again if the destination has lost it."""

    version: Version
    known: str
    whole: bool = False


@dataclass(frozen=True, slots=True)
class _RemoteBucket:
    """A destination bucket. `keeps_places`: it is at a ZapFS. `unversioned`: matches the keys that it excludes from
    versioning."""

    store: RemoteStore
    bucket: str
    keeps_places: bool
    asked_ms: int
    unversioned: re.Pattern[str] | None = None


class ReplicaSender:
    """One per process. Raises RouteBlocked, RemoteRefusal for what the destination does not take, Unavailable, and what
    reading the version raises."""

    def __init__(self, outgoing: OutgoingObjects) -> None:
        self._outgoing = outgoing
        self._remote_buckets: dict[Destination, _RemoteBucket] = {}

    def send(
        self, call: RequestContext, store: RemoteStore, rule: ReplicationRule | None, to: Destination, parcel: Parcel
    ) -> str:
        """Bring a version over; returns its outcome for `Replication.sent`. `rule`: None for a version that only
        changed: one that the destination does not have is left out."""
        try:
            remote = self._remote_bucket(call, store, to)
            if remote.keeps_places:
                self._send_to_zapfs(call, remote, rule, parcel)
                return COMPLETED + SAME_ID
            version_id = self._send_plainly(call, remote, rule, parcel)
            if version_id in ("", "null") and not parcel.version.delete_marker:
                self._remote_buckets.pop(to, None)
                self._remote_bucket(call, store, to)  # raises if versioning was suspended since it was last asked for
            return COMPLETED + version_id
        except RemoteRefusal as refusal:
            if refusal.code not in _BLOCKING:
                raise
            self._remote_buckets.pop(to, None)
            raise RouteBlocked(str(refusal)) from refusal
        except Unavailable:
            self._remote_buckets.pop(to, None)
            raise

    def _remote_bucket(self, call: RequestContext, store: RemoteStore, to: Destination) -> _RemoteBucket:
        remote = self._remote_buckets.get(to)
        if (
            remote is not None
            and remote.store == store
            and call.now_ms < remote.asked_ms + limits.REPLICATION_CAPABILITIES_MS
        ):
            return remote
        response = store.call("get_bucket_versioning", Bucket=to.bucket)
        if response.get("Status") != "Enabled":
            raise RouteBlocked(f"Versioning is not enabled on {to.bucket}.")
        headers = response["ResponseMetadata"]["HTTPHeaders"]
        unversioned = _unversioned_keys(response.get("Document", b""))
        remote = self._remote_buckets[to] = _RemoteBucket(
            store, to.bucket, REPLICAS_HEADER in headers, call.now_ms, unversioned
        )
        return remote

    def _put(
        self, call: RequestContext, rule: ReplicationRule, version: Version, place: RemotePlace
    ) -> Mapping[str, Any]:
        """Send a version; where its storage class does not exist, as STANDARD, unless the rule asks for the class."""
        try:
            return self._outgoing.send(call, version, place)
        except RemoteRefusal as refusal:
            if refusal.is_unsupported and "ServerSideEncryption" in place.parameters:
                text = f"the version is encrypted, and the destination must be able to encrypt it too ({refusal})"
                raise RemoteRefusal(refusal.code, refusal.status, text) from refusal
            if refusal.code != "InvalidStorageClass" or rule.storage_class or "StorageClass" not in place.parameters:
                raise
        others = {name: value for name, value in place.parameters.items() if name != "StorageClass"}
        return self._outgoing.send(call, version, place._replace(parameters=others))

    # --- to another ZapFS

    def _send_to_zapfs(
        self, call: RequestContext, remote: _RemoteBucket, rule: ReplicationRule | None, parcel: Parcel
    ) -> None:
        version = parcel.version
        target = {"Bucket": remote.bucket, "Key": _key(version)}
        headers = {REPLICA_HEADER: replica_header(version, gives_owner=rule is not None and rule.gives_owner)}
        if version.delete_marker:
            remote.store.call("delete_object", headers, **target)
            return
        asks_first = parcel.known or rule is None or version.size > _FIRST_ASKED_BYTES
        if asks_first and self._change(remote, target, headers, version):
            return
        if rule is None or (parcel.known and not parcel.whole):
            return  # removed there on purpose
        parameters = _parameters(version, rule, call.now_ms, plain=False)
        try:
            self._put(call, rule, version, RemotePlace(remote.store, remote.bucket, target["Key"], parameters, headers))
        except RemoteRefusal as refusal:
            if refusal.code != ALREADY_HERE:
                raise
            self._change(remote, target, headers, version)

    def _change(
        self, remote: _RemoteBucket, target: Mapping[str, str], headers: Mapping[str, str], version: Version
    ) -> bool:
        """Bring tags, ACL and lock over. False when the destination does not have the version."""
        tags = [{"Key": key, "Value": value} for key, value in version.attributes.tags.items()]
        try:
            remote.store.call("put_object_tagging", headers, **target, Tagging={"TagSet": tags})
        except RemoteRefusal as refusal:
            if refusal.code in _NOT_THERE:
                return False
            raise
        return True

    # --- to any other S3 server

    def _send_plainly(
        self, call: RequestContext, remote: _RemoteBucket, rule: ReplicationRule | None, parcel: Parcel
    ) -> str:
        version, target = parcel.version, {"Bucket": remote.bucket, "Key": _key(parcel.version)}
        if remote.unversioned is not None and remote.unversioned.match(target["Key"]):
            text = "the destination excludes this key from versioning; change its excluded prefixes, or the rule"
            raise RemoteRefusal("InvalidRequest", 400, text)
        known = parcel.known.removeprefix(SAME_ID)
        if version.delete_marker:
            if known and not (parcel.whole and _is_marker_absent(remote, target, known)):
                return known
            return str(remote.store.call("delete_object", **target).get("VersionId", ""))
        if known and (self._change_plainly(call, remote, target, parcel) or not parcel.whole):
            return known
        if rule is None:
            return parcel.known
        parameters, expires = (
            _parameters(version, rule, call.now_ms, plain=True),
            version.attributes.headers.get("expires"),
        )
        headers = {"expires": _text(expires)} if expires else {}  # boto3 takes only dates, S3 any text
        place = RemotePlace(remote.store, remote.bucket, target["Key"], parameters, headers)
        return str(self._put(call, rule, version, place).get("VersionId", ""))

    def _change_plainly(
        self, call: RequestContext, remote: _RemoteBucket, target: Mapping[str, str], parcel: Parcel
    ) -> bool:
        """Bring tags and lock over. False when the destination does not have the version."""
        attributes, place = parcel.version.attributes, {**target, "VersionId": parcel.known}
        tags = [{"Key": key, "Value": value} for key, value in attributes.tags.items()]
        lock, (_, _, retention_changed_ms, _) = attributes.lock, attributes.replication.changed_ms
        try:
            if tags:
                remote.store.call("put_object_tagging", **place, Tagging={"TagSet": tags})
            else:
                remote.store.call("delete_object_tagging", **place)
            if lock.mode and lock.until_ms > call.now_ms:
                retention = {"Mode": lock.mode, "RetainUntilDate": _date(lock.until_ms)}
                remote.store.call("put_object_retention", **place, Retention=retention, BypassGovernanceRetention=True)
            elif not lock.mode and retention_changed_ms:
                _release(remote, "put_object_retention", **place, Retention={}, BypassGovernanceRetention=True)
            if lock.legal_hold:
                remote.store.call("put_object_legal_hold", **place, LegalHold={"Status": "ON"})
            elif lock.hold_off:
                _release(remote, "put_object_legal_hold", **place, LegalHold={"Status": "OFF"})
        except RemoteRefusal as refusal:
            if refusal.code in _NOT_THERE:
                return False
            raise
        return True


def _unversioned_keys(document: bytes) -> re.Pattern[str] | None:
    """MinIO's excluded prefixes in a response to GetBucketVersioning. They may have the wildcards * and ?."""
    if b"ExcludedPrefixes" not in document:
        return None
    root = parse_xml(document, "VersioningConfiguration", limits.XML_ELEMENTS_MAX)
    prefixes = [each.text for each in root.iter() if local_name(each) == "Prefix" and each.text]
    patterns = [fnmatch.translate(prefix.replace("[", "[[]") + "*") for prefix in prefixes]
    return re.compile("|".join(patterns)) if patterns else None


def _release(remote: _RemoteBucket, operation: str, **parameters: Any) -> None:
    """Remove a retention or legal hold. A bucket without object lock has neither."""
    try:
        remote.store.call(operation, **parameters)
    except RemoteRefusal as refusal:
        if not _NO_OBJECT_LOCK.search(str(refusal)):
            raise


def _is_marker_absent(remote: _RemoteBucket, target: Mapping[str, str], version_id: str) -> bool:
    """Whether the destination says that it lacks a delete marker. For one that it has, the status is 405. Raises
    RemoteRefusal if the access key may not ask."""
    try:
        remote.store.call("head_object", **target, VersionId=version_id)
    except RemoteRefusal as refusal:
        if refusal.status in (401, 403):
            text = "the delete marker cannot be checked; grant the remote's access key s3:GetObjectVersion"
            raise RemoteRefusal(refusal.code, refusal.status, text) from refusal
        return refusal.is_missing
    return False


def _text(value: str) -> str:
    """The characters of a stored header value, whose bytes are UTF-8 or else Latin-1. boto3 sends them as UTF-8."""
    try:
        return value.encode("latin-1").decode()
    except UnicodeError:
        return value


def _key(version: Version) -> str:
    """Raises UnicodeDecodeError, which no S3 client can send."""
    return version.key.decode()


def _date(at_ms: int) -> datetime:
    return datetime.fromtimestamp(at_ms / 1000, UTC)


def _parameters(version: Version, rule: ReplicationRule, now_ms: int, *, plain: bool) -> dict[str, Any]:
    """Of boto3's put_object and create_multipart_upload. `plain`: no header of ours says the rest."""
    attributes, lock = version.attributes, version.attributes.lock
    headers = {name: _text(value) for name, value in attributes.headers.items() if plain or is_plain(name, value)}
    found: dict[str, Any] = {_PARAMETERS[name]: value for name, value in headers.items() if name in _PARAMETERS}
    found["Metadata"] = {name: value for name, value in attributes.metadata.items() if is_plain(name, value)}
    if attributes.tags:
        found["Tagging"] = write_tagging_header(attributes.tags)
    storage_class = rule.storage_class or attributes.storage_class
    if storage_class != STANDARD:
        found["StorageClass"] = storage_class
    scheme = "" if attributes.encryption is None else attributes.encryption.scheme
    if scheme in KMS_SCHEMES:
        found |= {"ServerSideEncryption": SSE_KMS} | ({"SSEKMSKeyId": rule.kms_key} if rule.kms_key else {})
    elif scheme:
        found["ServerSideEncryption"] = SSE_S3
    checksum = version.checksum
    known = _CHECKSUMS if plain else (*_CHECKSUMS, "CRC64NVME")
    is_whole = checksum is not None and checksum.kind == "FULL_OBJECT" and not _is_sent_in_parts(version)
    if checksum is not None and is_whole and checksum.algorithm in known:
        found[f"Checksum{checksum.algorithm}"] = checksum.value
    if plain:
        lock = lock if lock.until_ms > now_ms else lock._replace(mode="")
        found["Metadata"] |= {
            name: encode_rfc2047(_text(value).encode().decode("latin-1"))
            for name, value in attributes.metadata.items()
            if not is_plain(name, value)
        }
        if lock.mode:
            found |= {"ObjectLockMode": lock.mode, "ObjectLockRetainUntilDate": _date(lock.until_ms)}
        if lock.legal_hold:
            found["ObjectLockLegalHoldStatus"] = "ON"
    return found


def _is_sent_in_parts(version: Version) -> bool:
    return bool(version.part_count) or version.size > limits.PUT_BYTES_MAX
