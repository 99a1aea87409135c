"""Lets a migration use a local bucket that exists but is empty, such as one that an init job has created."""

from dataclasses import replace
from typing import Final

from app.core.model import Bucket, Versioning
from app.core.s3.acl import ORIGINAL_POLICY_CONFIG, POLICY_CONFIG, PUBLIC_ACCESS_BLOCK_CONFIG
from app.core.s3.migration import MovingBucket
from app.core.s3.versions import MIGRATION_CONFIG, SHARED_CONFIG
from app.ports.metadata import MetadataStore
from app.services.bucket_migration.bucket_setup import AdoptedBucket

_RISKY: Final = (POLICY_CONFIG, "acl", "lifecycle", "replication")
"""Settings that could expose or delete the source's objects."""
_NAMED: Final = ("analytics", "metrics", "inventory", "intelligent-tiering")


def why_unusable(store: MetadataStore, local: Bucket, source: AdoptedBucket, owner: str) -> str:
    """Why a local bucket cannot receive the source's; "" if it can."""
    if local.owner != owner:
        return "it belongs to another account"
    if MIGRATION_CONFIG in local.configs:
        return "it is part of another migration"
    if store.versions_scan(local.bucket_id, b"", None, None, 1) or store.uploads_scan(
        local.bucket_id, b"", b"", None, 1
    ):
        return "it is not empty"
    extra = [kind for kind in _RISKY if kind in local.configs and kind not in source.configs]
    extra += [kind for kind in _NAMED if store.configs_scan(local.bucket_id, kind, "", 1)]
    extra += ["Object Lock"] if local.object_lock and not source.object_lock else []
    return f"it has settings that the source lacks: {', '.join(extra)}" if extra else ""


def replacement(local: Bucket, new: Bucket, source: AdoptedBucket, moving: MovingBucket) -> Bucket:
    """The bucket `new`, with those settings of `local` that the source does not have."""
    replaced = {*source.at_source, ORIGINAL_POLICY_CONFIG, SHARED_CONFIG}
    replaced |= {PUBLIC_ACCESS_BLOCK_CONFIG} if POLICY_CONFIG in source.configs else set()
    configs = {**new.configs, **{kind: each for kind, each in local.configs.items() if kind not in replaced}}
    if local.versioning is Versioning.ENABLED:
        new = replace(new, versioning=Versioning.ENABLED)
        configs[MIGRATION_CONFIG] = replace(
            moving, unversioned=False, source_versioned=moving.lists_versions
        ).document()
    return replace(new, region=local.region, configs=configs)
