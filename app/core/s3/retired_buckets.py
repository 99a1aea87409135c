"""A retired bucket was deleted for its clients, but is kept under another name for the protection of a second site."""

from dataclasses import replace
from typing import Final

from app.core import limits
from app.core.model import Bucket
from app.core.s3 import acl
from app.core.site_changes import MARK_CONFIG, RETIRED_CONFIG, RETIRED_MARK
from app.core.trusted_date import TrustedDate

_NOBODY: Final = "deleted"  # no account has this canonical id


def retired(bucket: Bucket, prefix: str, date: TrustedDate, kept_ms: int) -> Bucket:
    """The bucket, named PREFIX-NAME. It is removed after `kept_ms`, once no snapshot or COMPLIANCE lock keeps it.

    Policies that name the bucket no longer apply, and no revocation could reach it. So only root may read it."""
    configs = {
        MARK_CONFIG: RETIRED_MARK.encode(),
        RETIRED_CONFIG: bucket.configs.get(RETIRED_CONFIG, b"%d %d" % (date.now_ms, date.lock_start_ms + kept_ms)),
        acl.OWNERSHIP_CONFIG: acl.ownership_document(acl.BUCKET_OWNER_ENFORCED),
    }
    name = f"{prefix}-{bucket.name}"[: limits.BUCKET_NAME_BYTES_MAX].rstrip("-.")
    return replace(bucket, name=name, owner=_NOBODY, configs=configs)
