"""Proves with a trial object that a bucket at a remote can serve as a tier."""

import hashlib
from base64 import b64encode
from typing import Final

from app.core.cluster.remotes import Tier
from app.core.errors import RemoteUnavailable, Unavailable
from app.core.model import RemoteObject
from app.ports.remotes import RemoteRefusal, Remotes
from app.runtime.telemetry.tolerated import warn_on_error
from app.services.storage.remote_ranges import RemoteRange, call_at, has_versioning

_KEY: Final = "zapfs-tier-trial"
_DATA: Final = b"ZapFS wrote this object to test a tier. It can be deleted.\n"


class TrialFailed(Unavailable):
    """The bucket cannot serve as a tier. The text names the step that failed and what to do."""


def try_bucket(remotes: Remotes, tier: Tier, bucket: str) -> None:
    """Write an object, read it as clients' requests do, and delete it. For a tier whose objects the remote archives,
    also check the permission to restore. Raises TrialFailed, Unavailable, Missing without the remote."""
    remote, key = remotes.get(tier.remote), tier.prefix + _KEY
    where = f"The bucket {bucket} at {tier.remote}"
    md5 = b64encode(hashlib.md5(_DATA, usedforsecurity=False).digest()).decode()
    try:
        made = remote.call("put_object", Bucket=bucket, Key=key, Body=_DATA, ContentLength=len(_DATA), ContentMD5=md5)
    except RemoteRefusal as refusal:
        advice = " Create it at the remote first." if refusal.is_missing else _advice(refusal, "s3:PutObject")
        raise TrialFailed(f"{where} cannot be written: {refusal}.{advice}") from refusal
    place = RemoteObject(b"", tier.remote, bucket, key, made.get("VersionId") or "", made["ETag"])
    try:
        _check_object(remotes, tier, place, where)
    except BaseException:
        with warn_on_error("trial object left at a remote", RemoteRefusal, Unavailable, bucket=bucket, key=key):
            call_at(remote, "delete_object", place)
        raise
    try:
        call_at(remote, "delete_object", place)
    except RemoteRefusal as refusal:
        advice = _advice(refusal, "s3:DeleteObject and s3:DeleteObjectVersion")
        advice += " The bucket must have no default retention."
        raise TrialFailed(f"{where} does not allow deleting {key}: {refusal}.{advice}") from refusal


def _advice(refusal: RemoteRefusal, permissions: str) -> str:
    return f" The access key needs {permissions}." if refusal.is_denied else ""


def _check_object(remotes: Remotes, tier: Tier, place: RemoteObject, where: str) -> None:
    remote = remotes.get(tier.remote)
    try:
        found = RemoteRange(place, 1, len(_DATA) - 2).read(remotes)
    except RemoteUnavailable as error:
        if not isinstance(error.__cause__, RemoteRefusal):
            raise
        advice = _advice(error.__cause__, "s3:GetObject and s3:GetObjectVersion")
        raise TrialFailed(f"{where} cannot be read: {error.__cause__}.{advice}") from error.__cause__
    if found != _DATA[1:-1]:
        raise TrialFailed(f"{where} returned different data than was written. Use another store.")
    if tier.keeps_names and not has_versioning(remote, place):
        raise TrialFailed(f"{where} needs versioning if objects keep their names at the remote. Enable it first.")
    if tier.remote_class and tier.archive:
        try:
            call_at(remote, "restore_object", place, RestoreRequest={"Days": 1})
        except RemoteRefusal as refusal:
            if refusal.code == "AccessDenied":  # otherwise it only objects that the trial object is not archived
                text = f"{where} does not allow restoring: {refusal}. The access key needs s3:RestoreObject."
                raise TrialFailed(text) from refusal
