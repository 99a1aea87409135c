"""The error for each call of MinIO that ZapFS does not have, with what to use instead."""

import re
from typing import Final

from app.api.minio.paths import health_check_of
from app.core.errors import S3Error

EQUIVALENTS: Final = (
    ("metrics|prometheus|bandwidth", "Use /metrics on the admin port, or `zapfs admin history`."),
    ("idp|ldap|openid", "Use `zapfs admin oidc-provider` or the ldap_* settings; `zapfs admin config` shows them."),
    ("config", "Settings are read at start, from flags, ZAPFS_* variables or a file; `zapfs admin config` shows them."),
    ("kms", "Use `zapfs admin kms`."),
    ("tier", "Use `zapfs admin remote` and `zapfs admin tier`."),
    ("replication|remote-target", "Use `zapfs admin remote` and `zapfs admin replication`."),
    ("import-iam", "Use `zapfs admin import`."),
    ("export-|import-", "Use `zapfs admin backup` and `zapfs admin restore`, or `zapfs backup`."),
    (
        "heal|inspect",
        "Repair is automatic: see `zapfs admin status` or `zapfs admin cluster status`, and `zapfs fsck`.",
    ),
    ("pools|rebalance", "Use `zapfs admin disk` or `zapfs admin cluster`."),
    ("trace|top/|locks|profil", "Use `zapfs admin requests`."),
    ("log", "Use the server's standard output, or `zapfs admin audit`."),
    ("job", "Use `zapfs admin migrate`, `zapfs admin replication` or lifecycle rules."),
    ("account|token", "Use `zapfs admin user` and `zapfs admin key`; temporary credentials are not stored."),
    ("service|update", "Restart or upgrade `zapfs server` with your service manager or container runtime."),
    ("info|obd|speedtest", "Use `zapfs admin status` or `zapfs admin cluster status`."),
)
"""A pattern in the path -> the advice. The first match decides."""
_OTHERWISE: Final = (
    "See `zapfs admin --help`. With minio_compatibility, this path is not available as a key of the bucket minio."
)


def unsupported_call(path: str) -> S3Error:
    """The error for a reserved path without a route."""
    matching = (advice for pattern, advice in EQUIVALENTS if re.search(pattern, path.replace("healthinfo", "info")))
    advice = _OTHERWISE if health_check_of(path) else next(matching, _OTHERWISE)
    return S3Error("NotImplemented", f"ZapFS does not support this MinIO call. {advice}")
