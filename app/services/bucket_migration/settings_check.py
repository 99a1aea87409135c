"""Compares the settings of a bucket that is being migrated with those of its source, and follows the two that decide
how objects are copied: versioning and Object Lock."""

import json
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from hashlib import sha256
from typing import Final, NamedTuple
from xml.etree.ElementTree import Element

from defusedxml.ElementTree import fromstring

from app.core.model import Bucket, Versioning
from app.core.s3.acl import POLICY_CONFIG
from app.core.s3.encryption import ENCRYPTION_CONFIG, default_encryption
from app.core.s3.migration import MIGRATION_NOTES, Migration, MovingBucket, SourceMarker, moving_bucket, settings_note
from app.core.s3.object_lock import OBJECT_LOCK_CONFIG, OBJECT_LOCK_GRAMMAR
from app.core.s3.versions import MIGRATION_CONFIG
from app.ports.metadata import MetadataStore
from app.ports.remotes import RemoteRefusal, RemoteStore
from app.services.bucket_migration.bucket_setup import (
    SETTING_NAMES,
    AdoptedBucket,
    SettingUnreadable,
    has_unread_versioning,
    read_object_lock,
    read_versioning,
)
from app.services.bucket_migration.source import SourceBucket, SourceFault
from app.services.lookups import read_note

_VERSIONS_OMITTED: Final = (
    "but the start was forced without it, so noncurrent versions are not migrated; to get them, migrate the bucket "
    "again without --force"
)


class SettingsComparison(NamedTuple):
    """A line for each setting that differs, and for each that could not be read at the source."""

    different: list[str]
    unchecked: list[str]


def record_settings(store: MetadataStore, migration: str, adopted: AdoptedBucket) -> None:
    """Remember which settings came from the source, to notice when the source removes one."""
    digests = {kind: _digest(adopted.configs[kind]) for kind in adopted.at_source if kind in adopted.configs}
    store.note_put(settings_note(migration, adopted.name), json.dumps(digests).encode())


def compare_settings(
    store: MetadataStore, migration: str, bucket: Bucket, source: AdoptedBucket, *, has_quota: bool
) -> SettingsComparison:
    """Every setting of the source must apply locally. One that cannot be translated counts as different until an
    operator has configured it. Settings that were only ever configured locally are not differences."""
    recorded: Mapping[str, str] = read_note(store, settings_note(migration, bucket.name), json.loads, {})
    different = []
    moving = moving_bucket(bucket)
    versioning = Versioning.OFF if moving is not None and moving.unversioned else bucket.versioning
    if source.versioning is not Versioning.OFF and moving is not None and omits_versions(store, moving):
        different.append(f"versioning: {source.versioning.value} at the source, {_VERSIONS_OMITTED}")
    elif source.versioning not in (Versioning.OFF, versioning) and versioning is not Versioning.ENABLED:
        different.append(f"versioning: {source.versioning.value} at the source, {versioning.value} locally")
    for kind, name in SETTING_NAMES.items():
        if kind not in source.unread and (fault := _fault(kind, bucket.configs.get(kind), source, recorded)):
            different.append(f"{name}: {fault}")
    if source.quota_bytes and not has_quota:
        command = f"zapfs admin limit set bucket {bucket.name} --bytes {source.quota_bytes}"
        different.append(f"quota: set at the source, but not locally; run `{command}`")
    return SettingsComparison(different, list(source.unread.values()))


def _fault(kind: str, local: bytes | None, source: AdoptedBucket, recorded: Mapping[str, str]) -> str:
    ours = None if local is None else _digest(local)
    if kind not in source.at_source:
        return "removed at the source, but still set locally" if ours and ours == recorded.get(kind) else ""
    theirs = _digest(source.configs[kind]) if kind in source.configs else None
    if kind in source.incomplete:
        return "not completely migrated; configure it locally" if ours in (None, theirs, recorded.get(kind)) else ""
    if ours == theirs or (kind == ENCRYPTION_CONFIG and local is not None and default_encryption(local).scheme):
        return ""
    if kind == POLICY_CONFIG and _is_untranslated(local, source):
        return (
            "it is an untranslated copy from the source, which has a different effect locally; `migrate finish` "
            "translates it"
        )
    return "set at the source, but not locally" if local is None else "differs from the source"


def _is_untranslated(local: bytes | None, source: AdoptedBucket) -> bool:
    if not local or not source.policy_text or POLICY_CONFIG not in source.configs:
        return False
    return _digest(local) == _digest(source.policy_text) != _digest(source.configs[POLICY_CONFIG])


def translate_policy(store: MetadataStore, bucket: Bucket, source: AdoptedBucket) -> Bucket:
    """The bucket, with the translation in place of a verbatim copy of the source's policy, which 0.2.0 or an operator
    has stored."""

    def translate(current: Bucket) -> Bucket:
        if not _is_untranslated(current.configs.get(POLICY_CONFIG), source):
            return current
        return replace(current, configs={**current.configs, POLICY_CONFIG: source.configs[POLICY_CONFIG]})

    return bucket if translate(bucket) is bucket else store.bucket_amend(bucket.bucket_id, translate)


def _digest(document: bytes) -> str:
    """Of a stored configuration, regardless of its layout and the order of its elements."""
    if document.lstrip().startswith(b"{"):
        return sha256(_sorted_json(json.loads(document)).encode()).hexdigest()
    return sha256(_sorted_text(fromstring(document)).encode()).hexdigest()


def _sorted_json(value: object) -> str:
    """MinIO returns the lists of a policy in a different order each time."""
    if isinstance(value, dict):
        return repr(sorted((name, _sorted_json(each)) for name, each in value.items()))
    return repr(sorted(map(_sorted_json, value))) if isinstance(value, list) else json.dumps(value)


def _sorted_text(element: Element) -> str:
    return repr((element.tag, "" if len(element) else element.text or "", sorted(map(_sorted_text, element))))


def follow_source(store: MetadataStore, bucket: Bucket, moving: MovingBucket, remote: RemoteStore) -> Bucket:
    """The bucket, with versioning and Object Lock enabled if they were enabled at the source since the start. Neither
    is ever turned off. Raises as SourceBucket does.

    A setting that cannot be read stays as it is: `compare_settings` reports it.
    """
    if omits_versions(store, moving):
        return bucket
    versioning, lock = None, None
    with suppress(SettingUnreadable):
        versioning = read_versioning(remote, moving.source)[0]
    if not bucket.object_lock:
        with suppress(SettingUnreadable):
            lock = read_object_lock(remote, moving.source)
    versioned = moving.lists_versions or lock is not None or versioning not in (None, Versioning.OFF)
    if versioned and versioning is Versioning.OFF and not _lists_versions(remote, moving.source):
        versioned = False  # 0.2.0 took versioning that was enabled locally for the source's
    if lock is None and versioned == moving.lists_versions:
        return bucket

    def follow(current: Bucket) -> Bucket:
        now = moving_bucket(current)
        if now is None:
            return current
        if versioned and now.unversioned:
            current = replace(current, versioning=versioning or Versioning.ENABLED)
        now = replace(now, unversioned=now.unversioned and not versioned, source_versioned=versioned)
        configs = {**current.configs, MIGRATION_CONFIG: now.document()}
        if lock is None or current.object_lock:
            return replace(current, configs=configs)
        configs[OBJECT_LOCK_CONFIG] = OBJECT_LOCK_GRAMMAR.canonical(lock)
        return replace(current, configs=configs, versioning=Versioning.ENABLED, object_lock=True)

    return store.bucket_amend(bucket.bucket_id, follow)


def source_of(store: MetadataStore, moving: MovingBucket, remote: RemoteStore) -> SourceBucket:
    """The source from which a bucket is copied. It raises SourceFault for the effects of versioning that
    `follow_source` has yet to notice: a new version would be copied as the null version, which names an older object at
    the source, and a delete marker would remove a copy together with its local tags."""

    def require_unversioned() -> None:
        if omits_versions(store, moving):
            return
        try:
            versioning = read_versioning(remote, moving.source)[0]
        except (SettingUnreadable, RemoteRefusal) as error:
            raise SourceFault(f"versioning may have been enabled at the source; {error}") from error
        if versioning is not Versioning.OFF:
            raise SourceFault("versioning was enabled at the source; the next pass applies this change")

    return SourceBucket(remote, moving.source, versioned=moving.lists_versions, require_unversioned=require_unversioned)


def omits_versions(store: MetadataStore, moving: MovingBucket) -> bool:
    """Whether the start was forced although versioning could not be read. Current objects are then copied as null
    versions, and clients change them as such, so the bucket must never switch to the source's version IDs."""
    if moving.lists_versions:
        return False
    migration = read_note(store, MIGRATION_NOTES + moving.migration, Migration.parse, None)
    return migration is not None and has_unread_versioning(migration.remarks.get(moving.source, ()))


def _lists_versions(remote: RemoteStore, name: str) -> bool:
    try:
        SourceBucket(remote, name, versioned=True).page(SourceMarker(), 1)
    except RemoteRefusal as refusal:
        if refusal.is_unsupported:
            return False
        raise
    return True
