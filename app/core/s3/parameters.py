"""Request headers that are rejected, and those that count as absent when they are empty.

A header that asks for protection is never ignored: in the families of such headers, every unknown name is rejected.
docs/reference/s3-coverage.md lists the parameters of S3's service model that are rejected or have no effect.
"""

from collections.abc import Mapping
from typing import Final

from app.core.errors import S3Error

_GUARDED_FAMILIES: Final = (
    "x-amz-bucket-namespace",
    "x-amz-if-",
    "x-amz-object-annotation",
    "x-amz-object-lock-",
    "x-amz-server-side-encryption",
)
_IMPLEMENTED: Final = frozenset(
    {
        *(f"x-amz-if-match-{name}" for name in ("initiated-time", "last-modified-time", "size")),
        *(f"x-amz-object-lock-{name}" for name in ("legal-hold", "mode", "retain-until-date")),
        *(f"x-amz-server-side-encryption{name}" for name in ("", "-aws-kms-key-id", "-bucket-key-enabled", "-context")),
        *(f"x-amz-server-side-encryption-customer-{name}" for name in ("algorithm", "key", "key-md5")),
    }
)
_DEFAULTS: Final = {"x-amz-bucket-namespace": "global", "x-amz-object-lock-event-hold": "off"}
"""Headers of features that do not exist here -> the value that asks for nothing, as an empty one does."""
_ANNOTATION_DIRECTIVE: Final = "x-amz-object-annotation-directive"

_OPTIONAL: Final = frozenset(
    f"x-amz-{name}"
    for name in (
        *("acl", "grant-full-control", "grant-read", "grant-read-acp", "grant-write", "grant-write-acp"),
        *("checksum-algorithm", "checksum-type", "sdk-checksum-algorithm", "max-parts", "part-number-marker"),
        *("metadata-directive", "object-annotation-directive", "tagging-directive", "storage-class"),
        *("bucket-namespace", "object-ownership", "transition-default-minimum-object-size"),
    )
)
"""Clients send these empty when their setting is unset. Headers for encryption, locks, conditions and the source of a
copy are not among them: a write without those would do something else than was intended."""


def without_empty_headers(headers: Mapping[str, str]) -> Mapping[str, str]:
    """The headers without the optional ones that are empty; the same object if there are none."""
    if "" not in headers.values():
        return headers
    return {name: value for name, value in headers.items() if value or name not in _OPTIONAL}


def refuse_unimplemented(headers: Mapping[str, str]) -> None:
    """Raises NotImplemented for a header of a write whose effect this server does not implement, InvalidArgument for
    an unknown annotation directive."""
    for name, value in headers.items():
        if not name.startswith(_GUARDED_FAMILIES) or name in _IMPLEMENTED:
            continue
        if name in _DEFAULTS and value.lower() in ("", _DEFAULTS[name]):
            continue
        if name != _ANNOTATION_DIRECTIVE:
            raise S3Error("NotImplemented", f"The header {name} is not implemented by this server.")
        if value not in ("COPY", "EXCLUDE"):  # no object has annotations, so both directives hold
            fields = {"ArgumentName": name, "ArgumentValue": value}
            raise S3Error("InvalidArgument", "The annotation directive must be COPY or EXCLUDE.", fields=fields)
