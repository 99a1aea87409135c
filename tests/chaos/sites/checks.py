"""Compares a bucket at rest with the model. Each function yields the violations that it finds."""

import time
from collections.abc import Iterator
from typing import Any

from botocore.exceptions import ClientError

from tests.chaos.sites.model import EXPIRING, Entry, Model

WAIT_SECONDS = 240.0
_ABSENT = ("NoSuchKey", "NoSuchVersion")


def code_of(error: ClientError) -> str:
    return str(error.response["Error"]["Code"])


def read(s3: Any, bucket: str, key: str, version_id: str = "") -> Entry | None:
    """A version as a client sees it, restored first if it is archived; None if it is absent."""
    place = {"Bucket": bucket, "Key": key, **({"VersionId": version_id} if version_id else {})}
    deadline = time.monotonic() + WAIT_SECONDS
    while True:
        try:
            found = s3.get_object(**place)
            same = {"VersionId": found["VersionId"]} if "VersionId" in found else {}  # the key may expire meanwhile
            data, tags = found["Body"].read(), s3.get_object_tagging(**place | same)["TagSet"]
            break
        except ClientError as error:
            if code_of(error) in _ABSENT:
                return None
            if code_of(error) != "InvalidObjectState" or time.monotonic() > deadline:
                raise
        try:
            s3.restore_object(**place, RestoreRequest={"Days": 1000})
        except ClientError as error:
            if code_of(error) not in ("RestoreAlreadyInProgress", *_ABSENT):
                raise
        time.sleep(0.5)
    is_held = found.get("ObjectLockLegalHoldStatus") == "ON"
    labels = {tag["Key"]: tag["Value"] for tag in tags}
    return Entry(version_id, data, "ServerSideEncryption" in found, "ObjectLockMode" in found, is_held, labels)


def differences(expected: Entry, found: Entry | None) -> list[str]:
    if found is None or found.data != expected.data:
        return ["is missing" if found is None else "has other data"]
    faults = {
        "lost its encryption": expected.encrypted and not found.encrypted,
        "lost its retention": expected.retained and not found.retained,
        "has another legal hold": expected.held != found.held,
        "has other tags": expected.tags != found.tags,
    }
    return [text for text, is_wrong in faults.items() if is_wrong]


def _listed(s3: Any, bucket: str) -> dict[str, list[str]]:
    """The ids of each key's versions, without delete markers, oldest first."""
    found: dict[str, list[str]] = {}
    for version in reversed(s3.list_object_versions(Bucket=bucket).get("Versions", ())):
        found.setdefault(version["Key"], []).append(version["VersionId"])
    return found


def check_main(s3: Any, bucket: str, model: Model, *, expires: bool) -> Iterator[str]:
    """Every acknowledged version is there with its protection, and nothing that was deleted."""
    listed = _listed(s3, bucket)
    yield from (f"{key} was never written" for key in listed.keys() - model.history.keys())
    for key in model.history:
        may_expire = expires and key.startswith(EXPIRING)
        expected = [entry for entry in model.versions(key) if entry.data is not None]
        if may_expire:
            for entry in expected:
                found = read(s3, bucket, key, entry.version_id if model.versioned else "")
                if found is not None or entry.retained:
                    yield from (f"a version of {key} {text}" for text in differences(entry, found))
        elif len(listed.get(key, ())) != len(expected):
            yield f"{key} has {len(listed.get(key, ()))} versions instead of {len(expected)}"
        else:
            for entry, version_id in zip(expected, listed.get(key, ()), strict=True):
                found = read(s3, bucket, key, version_id if model.versioned else "")
                yield from (f"a version of {key} {text}" for text in differences(entry, found))
        current, found = model.current(key), read(s3, bucket, key)
        if current is None and found is not None:
            yield f"{key} was deleted, and is back"
        elif current is not None and (found is not None or not may_expire):
            yield from (f"{key} {text}" for text in differences(current, found))


def check_snapshot(s3: Any, alias: str, objects: dict[str, Entry | None]) -> Iterator[str]:
    """Each key is as it was when the snapshot was taken, wherever its data is by now."""
    for key, entry in objects.items():
        found = read(s3, alias, key)
        if entry is not None:
            yield from (f"in {alias}, {key} {text}" for text in differences(entry, found))
        elif found is not None:
            yield f"{alias} has {key}, which did not exist then"


def check_replica(s3: Any, bucket: str, model: Model) -> Iterator[str]:
    """Every version that no client removed has arrived with its protection, and the same one is current."""
    listed = _listed(s3, bucket)
    for key in model.history:
        copies = [read(s3, bucket, key, version_id) for version_id in listed.get(key, ())]
        for entry in model.versions(key):
            same = [copy for copy in copies if copy is not None and copy.data == entry.data] or [None]
            best = min((differences(entry, copy) for copy in same), key=len)
            if entry.data is not None:
                yield from (f"at the replica, a version of {key} {text}" for text in best)
        current = read(s3, bucket, key)
        if (None if current is None else current.data) not in model.possible_at_replica(key):
            yield f"at the replica, {key} " + ("is missing" if current is None else "is another version, or deleted")
