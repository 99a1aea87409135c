"""The request headers with which a copy keeps the attributes of its source.

CopyObject keeps content headers, metadata, tags and the checksum algorithm. It takes the rest from the request or the
destination bucket, so the console requests it explicitly: the row CONSOLE_MOVE of app/core/s3/inheritance.py.
"""

from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from typing import Any, Final

from app.api.console.context import ApiError
from app.api.console.texts import say
from app.core.s3 import attribute_summary
from app.core.s3.encryption import SSE_HEADER

REDIRECT: Final = "x-amz-website-redirect-location"
_MODE: Final = "x-amz-object-lock-mode"
_UNTIL: Final = "x-amz-object-lock-retain-until-date"
_HOLD: Final = "x-amz-object-lock-legal-hold"
_LABELS: Final = {
    SSE_HEADER: "encryption",
    "x-amz-storage-class": "storage_class",
    "x-amz-grant-": "acl",
    _MODE: "retention",
    _HOLD: "legal_hold",
}


def kept_headers(found: Mapping[str, str], read_acl: Callable[[], Any]) -> dict[str, str]:
    """Return the headers that preserve an object's attributes in a copy.

    `found`: the source's response headers. `read_acl()`: the root of its ACL. Raises ApiError if the source has an
    attribute that the person may not read.
    """
    # A gateway of an earlier release sends no summary.
    present = found.get(attribute_summary.HEADER, "acl").split(",")
    kept = {name: value for name, value in found.items() if name.startswith((SSE_HEADER, "x-amz-storage-class"))}
    if kept.get(SSE_HEADER) == "aws:kms":
        kept.setdefault(f"{SSE_HEADER}-bucket-key-enabled", "false")
    if _MODE in found and datetime.fromisoformat(found[_UNTIL]) > datetime.now(UTC):
        kept |= {_MODE: found[_MODE], _UNTIL: found[_UNTIL]}
    elif _MODE not in found and "retention" in present:
        raise _unreadable("retention", "s3:GetObjectRetention")
    if found.get(_HOLD) == "ON":
        kept[_HOLD] = "ON"
    elif "legal-hold" in present:
        raise _unreadable("legal_hold", "s3:GetObjectLegalHold")
    try:
        return kept | (_grant_headers(read_acl()) if "acl" in present else {})
    except ApiError as error:
        if error.status == 403:
            raise _unreadable("acl", "s3:GetObjectAcl") from error
        raise


def _grant_headers(acl: Any) -> dict[str, str]:
    """No headers for a private ACL, which is the default and needs no permission."""
    grantees: dict[str, list[str]] = {}
    for grant in acl.iter("Grant"):
        uri = grant.findtext("Grantee/URI")
        name = "x-amz-grant-" + grant.findtext("Permission").lower().replace("_", "-")
        grantees.setdefault(name, []).append(f'uri="{uri}"' if uri else f'id="{grant.findtext("Grantee/ID")}"')
    if grantees == {"x-amz-grant-full-control": [f'id="{acl.findtext("Owner/ID")}"']}:
        return {}
    return {name: ", ".join(listed) for name, listed in grantees.items()}


def _unreadable(attribute: str, permission: str) -> ApiError:
    text = say("objects.kept.unreadable", name=say(f"objects.kept.{attribute}"), permission=permission)
    return ApiError(403, "AccessDenied", text)


def described(kept: Mapping[str, str]) -> str:
    """A sentence that names the attributes in `kept`, to follow the reason for a refused copy; "" for none."""
    labels = [label for start, label in _LABELS.items() if any(name.startswith(start) for name in kept)]
    names = ", ".join(say(f"objects.kept.{label}") for label in labels)
    return say("objects.kept.requested", names=names) if names else ""
