"""The settings of buckets and objects; a part of `Settings`."""

from dataclasses import dataclass
from pathlib import Path
from typing import Final

from app.config import values as form
from app.config.declaration import (
    ADDRESSES,
    BOOLEAN,
    BUCKETS,
    KEY_ROLES,
    ROLES,
    S3_ROLES,
    SERVER,
    setting,
)
from app.config.key_settings import KeySettings
from app.core import limits

_OWNERSHIPS: Final = ("BucketOwnerEnforced", "BucketOwnerPreferred", "ObjectWriter")  # as in app/core/s3/acl.py
_STORAGE_CLASSES: Final = ("STANDARD", "REDUCED_REDUNDANCY", "STANDARD_IA", "ONEZONE_IA", "INTELLIGENT_TIERING")


@dataclass(frozen=True, slots=True, kw_only=True)
class BucketSettings(KeySettings):
    """The behavior of the S3 API."""

    region: str = setting(
        (BUCKETS, KEY_ROLES),
        form.region,
        "us-east-1",
        "name",
        "Region of the buckets. Requests may be signed for any region.",
    )
    s3_domain: tuple[str, ...] = setting(
        (BUCKETS, S3_ROLES),
        form.host_names,
        (),
        "DOMAIN,...",
        "Domains for virtual-hosted-style requests (BUCKET.DOMAIN). Path-style requests always work.",
    )
    website_domain: tuple[str, ...] = setting(
        (BUCKETS, S3_ROLES),
        form.host_names,
        (),
        "DOMAIN,...",
        "Domains under which buckets are served as websites: BUCKET.DOMAIN.",
    )
    trusted_proxies: tuple[str, ...] = setting(
        (ADDRESSES, ROLES),
        form.networks,
        (),
        "NETWORK,...",
        "Networks of reverse proxies, such as 10.0.0.5/32. X-Forwarded-For and X-Forwarded-Proto headers are accepted "
        "only from these networks. This applies to S3, the admin API and the console. Each listed peer can claim any "
        "client address.",
    )
    buckets: tuple[str, ...] = setting(
        (BUCKETS, S3_ROLES),
        form.bucket_names,
        (),
        "NAME,...",
        "Buckets that are created for the root account at each start, before the server is ready. Existing buckets are "
        "not changed. See docs/reference/declared-state.md.",
    )
    anonymous_access: tuple[str, ...] = setting(
        (BUCKETS, S3_ROLES),
        form.access_levels,
        (),
        "NAME:LEVEL,...",
        "Access for anonymous clients that a bucket in `buckets` gets when it is created: download, upload or public "
        "(both). It has no effect with `block_public_access`.",
        rare=True,
    )
    cors_origins: tuple[str, ...] = setting(
        (BUCKETS, S3_ROLES),
        form.origin_patterns,
        ("*",),
        "ORIGIN,...",
        "With `minio_compatibility`, the origins that buckets without CORS rules allow. They can contain * and ?.",
        rare=True,
    )
    compression: str = setting(
        (BUCKETS, (SERVER,)),
        form.one_of("none", "zstd"),
        "none",
        "none|zstd",
        "Compress new data. Data that does not compress is stored and served as usual. With devices, it applies when "
        "the storage class STANDARD is defined for them. See docs/reference/managing-storage.md.",
    )
    encrypt_by_default: bool = setting(
        (BUCKETS, S3_ROLES),
        form.flag,
        False,
        BOOLEAN,
        "New buckets encrypt objects (SSE-S3), as on AWS. Encrypted objects are not deduplicated, and reading them "
        "takes more CPU time.",
    )
    minio_compatibility: bool = setting(
        (BUCKETS, S3_ROLES),
        form.flag,
        False,
        BOOLEAN,
        "Behave as MinIO does where it differs from AWS, and serve its health checks and admin API under /minio/ on "
        "the S3 port. New buckets then accept public policies.",
    )
    minio_takeover: bool = setting(
        (BUCKETS, (SERVER,)),
        form.flag,
        False,
        BOOLEAN,
        "If the volume has the data of a MinIO server with one drive, serve and copy its buckets and users. MinIO's "
        "files are not changed. See docs/reference/takeover.md.",
    )
    minio_takeover_from: Path | None = setting(
        (BUCKETS, (SERVER,)),
        form.path,
        None,
        "PATH",
        "MinIO volume to take over into a data directory elsewhere. It may be read-only. Implies `minio_takeover`.",
        rare=True,
    )
    minio_takeover_accept: str = setting(
        (BUCKETS, (SERVER,)),
        form.text,
        "",
        "CODE",
        "Start although MinIO has changed its volume since the takeover began. The refused start lists the changes "
        "and prints their code.",
        rare=True,
    )
    block_public_access: bool = setting(
        (BUCKETS, S3_ROLES),
        form.flag,
        True,
        BOOLEAN,
        "New buckets block public ACLs and public policies. With `minio_compatibility`, the default is false.",
    )
    object_ownership: str = setting(
        (BUCKETS, S3_ROLES),
        form.one_of(*_OWNERSHIPS),
        _OWNERSHIPS[0],
        "|".join(_OWNERSHIPS),
        "Object ownership of new buckets. With ObjectWriter, clients can set ACLs.",
        rare=True,
    )
    regions: tuple[str, ...] = setting(
        (BUCKETS, S3_ROLES),
        form.host_names,
        (),
        "REGION,...",
        "Other regions that CreateBucket accepts as LocationConstraint.",
        rare=True,
    )
    storage_classes: tuple[str, ...] = setting(
        (BUCKETS, S3_ROLES),
        form.storage_classes,
        _STORAGE_CLASSES,
        "CLASS,...",
        "Storage classes that objects may have. Without `devices`, `zapfs server` stores all of them in the same way.",
        rare=True,
    )
    inline_bytes: int = setting(
        (BUCKETS, S3_ROLES),
        form.size(0, limits.INLINE_BYTES_MAX),
        limits.INLINE_BYTES_MAX,
        "bytes",
        "Objects up to this size are stored in the metadata database.",
        rare=True,
    )
    sse_c_over_http: bool = setting(
        (BUCKETS, S3_ROLES),
        form.flag,
        False,
        BOOLEAN,
        "Accept customer-provided encryption keys (SSE-C) without TLS. Always enabled with --dev.",
        rare=True,
    )
