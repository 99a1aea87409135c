"""Commands for buckets and their lifecycle rules. In a cluster, gateways serve them."""

from collections.abc import Mapping
from typing import Final

from app.cli.admin.declared_commands import CREATE_BUCKET
from app.cli.admin.live_commands import BUCKET_USAGE
from app.cli.admin.previews import format_access, format_effects, lifecycle_rules
from app.cli.admin.spec import (
    AdminCommand,
    given_fields,
    read_file,
)
from app.core.typed_text import decode_text

_PROFILE: Final = "/v1/buckets/{bucket}/profile"

BUCKET_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "create": CREATE_BUCKET,
    "list": AdminCommand(
        "list buckets with the number and size of their objects",
        "GET",
        "/v1/buckets",
        columns=("name", "owner", "objects", "bytes", "part_bytes", "snapshot_bytes", "created"),
    ),
    "show": AdminCommand("show a bucket with its usage and limits", "GET", "/v1/buckets/{bucket}", ("bucket",)),
    "access": AdminCommand(
        "show the effective access to a bucket, with its current policy or a proposed one",
        "POST",
        "/v1/buckets/{bucket}/access-preview",
        ("bucket", "new_policy?"),
        content=lambda given: (
            {"policy": read_file(given["new_policy"], decode_text)} if given.get("new_policy") else {}
        ),
        shown=format_access,
    ),
    "usage": BUCKET_USAGE,
    "storage-class": AdminCommand(
        "show the storage class that the bucket uses for STANDARD", "GET", _PROFILE, ("bucket",)
    ),
    "set-storage-class": AdminCommand(
        "set the storage class that the bucket uses for STANDARD",
        "PUT",
        _PROFILE,
        ("bucket", "storage_class"),
        content=given_fields("storage_class"),
    ),
    "delete-storage-class": AdminCommand(
        "stop mapping STANDARD to another storage class in the bucket", "DELETE", _PROFILE, ("bucket",)
    ),
}


LIFECYCLE_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "status": AdminCommand("show what each rule did in the last pass", "GET", "/v1/lifecycle/{bucket}", ("bucket",)),
    "dry-run": AdminCommand("show what the rules would do now", "POST", "/v1/lifecycle/{bucket}/dry-run", ("bucket",)),
    "preview": AdminCommand(
        "count the objects that a set of rules would affect, before you apply it",
        "POST",
        "/v1/buckets/{bucket}/lifecycle-preview",
        ("bucket", "rules?"),
        content=lifecycle_rules,
        shown=format_effects,
    ),
}
