"""The bucket into which objects of a backup are restored."""

import json
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from app.core.errors import CommandRefused, S3Error
from app.core.harm import PUBLIC, UNRESTRICTED, Harm
from app.core.model import Bucket, Versioning
from app.core.s3 import acl
from app.core.s3.encryption import ENCRYPTION_CONFIG
from app.core.s3.object_lock import OBJECT_LOCK_CONFIG
from app.services.auth.authorization import Authorizer
from app.services.context import ANONYMOUS_CALLER, RequestContext, RequestTrace
from app.services.jobs.records import JobRequest
from app.services.storage.storage_classes import CONFIG_KIND as PROFILE_CONFIG

_KEPT_CONFIGS: Final = (ENCRYPTION_CONFIG, acl.OWNERSHIP_CONFIG, PROFILE_CONFIG, "tagging", "cors")


def new_target(request: JobRequest, saved: Bucket, owner: str, bucket_id: bytes, now_ms: int) -> Bucket:
    """A private bucket like `saved`, without the configurations that grant access, or delete or send data. Under
    another name it has no object lock, so that a trial restore can be deleted."""
    is_locked = saved.object_lock and request.target_bucket == saved.name
    kept = (*_KEPT_CONFIGS, OBJECT_LOCK_CONFIG) if is_locked else _KEPT_CONFIGS
    configs = {kind: document for kind, document in saved.configs.items() if kind in kept}
    configs[acl.PUBLIC_ACCESS_BLOCK_CONFIG] = acl.public_access_block_document(acl.BLOCK_EVERYTHING)
    versioning = Versioning.ENABLED if request.versions else saved.versioning
    bucket = Bucket(bucket_id, request.target_bucket, owner, now_ms, saved.region, versioning, is_locked)
    return replace(bucket, configs=configs)


def require_usable_target(call: RequestContext, request: JobRequest, saved: Bucket, target: Bucket) -> None:
    """Raises AccessDenied and CommandRefused."""
    if target.owner not in (saved.owner, call.caller.canonical_id):
        text = f"The bucket {target.name} belongs to another account than the objects. Choose one with --to-bucket."
        raise S3Error("AccessDenied", text)
    if request.versions and target.versioning is not Versioning.ENABLED:
        text = f"Restoring all versions requires versioning on {target.name}. Enable it, or use --to-bucket."
        raise CommandRefused("InvalidBucketState", text)


def bucket_harm(saved: Bucket, live: Bucket | None, target: Bucket) -> Iterator[Harm]:
    """The harm of any object of `saved` in `target`. `live`: the bucket that has the name of `saved` now."""
    source = live if live is not None and live.bucket_id == saved.bucket_id else saved
    before, after = (each.configs.get(acl.POLICY_CONFIG, b"") for each in (source, target))
    if target.owner != saved.owner:
        yield Harm(UNRESTRICTED, "objects that pass to another account")
    if before != after and after:
        yield Harm(UNRESTRICTED, "objects that come under the policy of another bucket")
    elif before != after and '"Deny"' in json.dumps(json.loads(before)):
        yield Harm(UNRESTRICTED, "objects that lose the Deny statements of their bucket's policy")


def public_harm(guard: Authorizer, call: RequestContext, saved: Bucket, target: Bucket, key: bytes) -> Iterator[Harm]:
    """The harm if a policy lets anyone read the key, unless that was so at the time of the backup."""
    anyone = call._replace(caller=ANONYMOUS_CALLER, stages=RequestTrace())

    def is_public(bucket: Bucket) -> bool:
        return acl.POLICY_CONFIG in bucket.configs and guard.is_allowed(anyone, bucket, "s3:GetObject", key)

    if is_public(target) and not is_public(saved):
        yield Harm(PUBLIC, "private objects that the bucket's policy makes public")
