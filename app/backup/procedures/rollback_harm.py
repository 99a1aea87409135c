"""The harm of rolling a server back to a checkpoint. Manual: docs/reference/recovery.md#previews

The loss of newer objects is the purpose of a rollback, and is reported separately.
"""

import json
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Final, NamedTuple

from app.backup.stores.comparison import ComparedDatabases
from app.core.cluster import SSE_S3_KEY, ClusterState
from app.core.encryption import wrapping_version
from app.core.errors import Corrupt, S3Error
from app.core.harm import EXPIRED, PUBLIC, UNENCRYPTED, UNLOCKED, UNREADABLE, UNRESTRICTED, Harm
from app.core.model import NO_LOCK, Bucket, BucketId, ObjectLock, RefId, Version, Versioning
from app.core.s3 import acl
from app.core.s3.encryption import SSE_C, SSE_S3, default_encryption_of
from app.core.s3.object_lock import COMPLIANCE, lock_of_new_version
from app.services.auth.acls import is_public
from app.services.cluster.restore_harm import identity_harm
from app.services.jobs.guards import access_harm, encryption_harm, lifecycle_rules
from app.services.snapshots.schedules import schedules_of

_DAMAGE: Final = (sqlite3.Error, Corrupt, S3Error, ValueError, TypeError, LookupError)  # from reading damaged rows
_NOT_COMPARED: Final = Harm(
    UNLOCKED,
    "newer locks, access restrictions and encryption settings (the replaced database cannot be read)",
    0,
    complete=False,
    allowed=True,
)


class Rollback(NamedTuple):
    """A planned rollback. `replaced`, `restored`: the databases. `state`: the control state afterwards. `is_lost`:
    whether the data of a restored version is gone."""

    replaced: Path
    restored: Path
    state: ClusterState
    is_lost: Callable[[RefId], bool]
    now_ms: int


def control_state_harm(present: ClusterState, restored: ClusterState) -> Iterator[Harm]:
    """The key material and the access restrictions that only the present state has."""
    yield from identity_harm(present, restored)
    for key_id, key in present.kms_keys.items():
        kept = restored.kms_keys.get(key_id)
        if len(key.versions) > (0 if kept is None else len(kept.versions)):
            yield Harm(
                UNREADABLE, "KMS keys whose newer material is lost, with the data it encrypts", examples=(key_id,)
            )


def database_harm(rollback: Rollback) -> Iterator[Harm]:
    """Public access needs consent only in a bucket that is known to lack it now. Raises sqlite3.Error, Corrupt."""
    with closing(ComparedDatabases(rollback.restored)) as databases:
        restored = databases.restored_buckets()
        present: dict[BucketId, Bucket] = {}
        public: set[BucketId] = set()
        with_acls: set[BucketId] = set()
        try:
            present = databases.open_replaced(rollback.replaced)
            for bucket_id, bucket in present.items():
                if bucket_id in restored and bucket != restored[bucket_id]:
                    yield from _named(_bucket_harm(bucket, restored[bucket_id], rollback.now_ms), bucket.name)
            public = {bucket_id for bucket_id, bucket in present.items() if is_public(bucket)}
            with_acls = {bucket_id for bucket_id, bucket in present.items() if _honors_public_acls(bucket)}
            yield from _object_harm(rollback, databases, present | restored)
        except _DAMAGE:  # the usual reason for a recovery
            yield _NOT_COMPARED
        for bucket_id, bucket in restored.items():
            if bucket_id not in public and is_public(bucket):
                yield Harm(
                    PUBLIC, "buckets that become public", examples=(bucket.name,), allowed=bucket_id not in present
                )
        for version in databases.restored_versions("acl"):
            bucket = restored[version.bucket_id]
            if version.bucket_id not in with_acls and acl.is_public_acl(acl.effective_grants(bucket, version)):
                yield Harm(
                    PUBLIC,
                    "objects whose public ACL takes effect",
                    examples=(_name(bucket, version),),
                    allowed=version.bucket_id not in present,
                )
        for version in databases.restored_versions("encryption"):
            if not _has_key(rollback.state, version):
                name = _name(restored[version.bucket_id], version)
                yield Harm(UNREADABLE, "objects whose KMS key is disabled or deleted", examples=(name,), allowed=True)


def _bucket_harm(present: Bucket, restored: Bucket, now_ms: int) -> Iterator[Harm]:
    if _is_less_restricted(present, restored):
        yield Harm(UNRESTRICTED, "buckets whose policy, ACL, ownership or public access block may allow more")
    defaults = (lock_of_new_version(each, NO_LOCK, now_ms) for each in (present, restored))
    if present.object_lock > restored.object_lock or _is_weaker(next(defaults), next(defaults), now_ms):
        yield Harm(UNLOCKED, "buckets that lose object lock or default retention")
    if present.versioning is Versioning.ENABLED is not restored.versioning:
        yield Harm(UNLOCKED, "buckets whose versioning is no longer enabled")
    locked = {each.every_ms: each.keep_ms for each in schedules_of(restored) if each.locked}
    if any(each.locked and each.keep_ms > locked.get(each.every_ms, 0) for each in schedules_of(present)):
        yield Harm(UNLOCKED, "buckets that lose a schedule of locked snapshots")
    now, then = default_encryption_of(present), default_encryption_of(restored)
    if now.scheme and (now.scheme, now.key_name) != (then.scheme, then.key_name):
        yield Harm(UNENCRYPTED, "buckets that lose their present default encryption")
    returning = (rule for rule in lifecycle_rules(restored) if rule not in lifecycle_rules(present))
    if any(rule.expiration is not None or rule.noncurrent_days is not None for rule in returning):
        yield Harm(EXPIRED, "buckets that regain a lifecycle rule that expires objects")


def _is_less_restricted(present: Bucket, restored: Bucket) -> bool:
    """Policies are compared by their statements, so a rewritten statement counts as a wider one."""
    switches = zip(acl.public_access_block_of(present), acl.public_access_block_of(restored), strict=True)
    return bool(
        any(now > then for now, then in switches)
        or acl.ownership_of(present) == acl.BUCKET_OWNER_ENFORCED != acl.ownership_of(restored)
        or acl.effective_grants(restored) - acl.effective_grants(present)
        or _statements(restored, "Allow") - _statements(present, "Allow")
        or _statements(present, "Deny") - _statements(restored, "Deny")
    )


def _statements(bucket: Bucket, effect: str) -> set[str]:
    found = json.loads(bucket.configs.get(acl.POLICY_CONFIG, b"{}")).get("Statement", [])
    listed = found if isinstance(found, list) else [found]
    return {json.dumps(each | {"Sid": ""}, sort_keys=True) for each in listed if each["Effect"] == effect}


def _honors_public_acls(bucket: Bucket) -> bool:
    return acl.ownership_of(bucket) != acl.BUCKET_OWNER_ENFORCED and not acl.public_access_block_of(bucket).ignore_acls


def _object_harm(rollback: Rollback, databases: ComparedDatabases, buckets: dict[BucketId, Bucket]) -> Iterator[Harm]:
    for bucket_name, name in databases.unlocked_snapshots(rollback.now_ms):
        yield Harm(
            UNLOCKED, "locked snapshots that are removed or lose their lock", examples=(f"{name} of {bucket_name}",)
        )
    for present, restored in databases.changed_versions():
        bucket = buckets[present.bucket_id]
        if _is_weaker(present.attributes.lock, restored.attributes.lock if restored else NO_LOCK, rollback.now_ms):
            text = "locked versions that are removed, or lose retention or a legal hold"
            yield Harm(UNLOCKED, text, examples=(_name(bucket, present),))
        if restored is not None:
            yield from _named(_replacement_harm(rollback, bucket, present, restored), _name(bucket, present))
    for present, restored in databases.replaced_objects():
        bucket = buckets[present.bucket_id]
        yield from _named(_replacement_harm(rollback, bucket, present, restored), _name(bucket, present))


def _replacement_harm(rollback: Rollback, bucket: Bucket, present: Version, restored: Version) -> Iterator[Harm]:
    yield from access_harm(bucket, restored, present)
    yield from encryption_harm(bucket, restored, present)
    if rollback.is_lost(restored.ref_id) or not _has_key(rollback.state, restored):
        yield Harm(UNREADABLE, "objects that are replaced by ones whose data or key is gone")


def _is_weaker(present: ObjectLock, restored: ObjectLock, now_ms: int) -> bool:
    is_shorter = restored.until_ms < present.until_ms or present.mode == COMPLIANCE != restored.mode
    return present.legal_hold > restored.legal_hold or (present.until_ms > now_ms and is_shorter)


def _has_key(state: ClusterState, version: Version) -> bool:
    encryption = version.attributes.encryption
    if encryption is None or encryption.scheme == SSE_C:
        return True
    key = state.kms_keys.get(SSE_S3_KEY) if encryption.scheme == SSE_S3 else state.kms_key(encryption.key_id)
    try:
        return key is not None and key.enabled and wrapping_version(encryption.wrapped) < len(key.versions)
    except Corrupt:  # one damaged object must not prevent a recovery
        return False


def _name(bucket: Bucket, version: Version) -> str:
    return f"{bucket.name}/{version.key.decode(errors='replace')}"


def _named(harms: Iterator[Harm], name: str) -> Iterator[Harm]:
    return (each._replace(examples=(name,)) for each in harms)
