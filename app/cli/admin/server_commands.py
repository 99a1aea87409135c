"""Commands for limits, garbage collection, backups of the control state, the configuration and tokens."""

from collections.abc import Iterator, Mapping
from typing import Final

from app.cli.admin.space_output import format_collection
from app.cli.admin.spec import (
    AdminCommand,
    Arguments,
    RequestBody,
    RequestRefused,
    SendRequest,
    given_fields,
    number_field,
)
from app.cli.output import format_import, import_failure, parse_size

_LIMIT: Final = "/v1/limits/{kind}/{name}"  # of all together there is one, without a name
_SIZES: Final = ("bytes", "bytes_per_s")
_COUNTS: Final = ("objects", "requests_per_s")


def _limits(given: Arguments) -> RequestBody:
    """All four limits; 0 is none."""
    counts = {name: number_field(given, name, name).get(name, 0) for name in _COUNTS}
    return {**counts, **{name: parse_size(given[name]) if given.get(name) else 0 for name in _SIZES}}


def _missing_bucket(send: SendRequest, given: Arguments) -> Iterator[str]:
    if given["kind"] != "bucket":
        return
    try:
        send("GET", f"/v1/buckets/{given['name']}", None)
    except RequestRefused as error:
        if error.code == "NoSuchBucket":
            yield f"bucket {given['name']} does not exist; the setting applies once it is created"


def _check_scope(given: Arguments) -> None:
    """Raises ValueError for a missing or needless name."""
    if bool(given["name"]) == (given["kind"] == "all"):
        raise ValueError(
            "the scope `all` does not take a name" if given["name"] else f"the name of the {given['kind']} is missing"
        )


LIMIT_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "list": AdminCommand("list quotas and rate limits", "GET", "/v1/limits"),
    "show": AdminCommand(
        "show the limits of an account, a bucket or the total", "GET", _LIMIT, ("kind", "name?"), check=_check_scope
    ),
    "set": AdminCommand(
        "replace the limits of an account, a bucket or the total; omitted limits become unlimited",
        "PUT",
        _LIMIT,
        ("kind", "name?"),
        (*_SIZES, *_COUNTS),
        _limits,
        check=_check_scope,
        warnings=_missing_bucket,
    ),
    "delete": AdminCommand("remove the limits", "DELETE", _LIMIT, ("kind", "name?"), check=_check_scope),
}
GC_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "status": AdminCommand(
        "show what occupies the disk space, pending garbage, the quarantine and any pauses",
        "GET",
        "/v1/gc",
        shown=format_collection,
    ),
    "pause": AdminCommand(
        "stop deleting data until `gc resume`; deleted objects continue to use space",
        "POST",
        "/v1/gc/pause",
        options=("reason", "lifecycle!"),
        content=given_fields("reason", "lifecycle"),
        shown=format_collection,
    ),
    "resume": AdminCommand(
        "resume garbage collection; an automatic pause requires --orphans or --clock",
        "POST",
        "/v1/gc/resume",
        options=("orphans!", "clock!", "downtime!", "vm_paused!", "release_holds!"),
        content=given_fields("orphans", "clock", "downtime", "vm_paused", "release_holds"),
        shown=format_collection,
    ),
    "run": AdminCommand(
        "collect garbage now without waiting for gc_grace_s; data released in the last few seconds is kept",
        "POST",
        "/v1/gc",
    ),
}
BACKUP: Final = AdminCommand(
    "save accounts, policies and the cluster layout, but no objects, to a new encrypted file",
    "POST",
    "/v1/backup",
    ("file",),
    saves="file",
)
BACKUPS: Final = AdminCommand("list scheduled control state backups", "GET", "/v1/backups")
IMPORT: Final = AdminCommand(
    "import users, groups, policies and keys from a MinIO, SeaweedFS or AWS export",
    "POST",
    "/v1/iam/import",
    ("file",),
    ("dry_run!", "root_user"),
    shown=format_import,
    failure=import_failure,
    account=True,
    query=("dry_run", "root_user"),
    sends="file",
)
CONFIG: Final = AdminCommand(
    "show the settings of the server or node, without secrets",
    "GET",
    "/v1/config",
    options=("node",),
    query=("node",),
    helps={"node": "node_id of a manager or gateway (default: the node at the endpoint)"},
)
API: Final = AdminCommand(
    "show the OpenAPI document of the admin API",
    "GET",
    "/v1/openapi.json",
    failure=lambda document: document["info"].get("x-incomplete", ""),
)
TOKEN: Final = AdminCommand(
    "create a bearer token for the admin API, for ZAPFS_TOKEN or an Authorization header",
    "POST",
    "/v1/tokens",
    (),
    ("seconds",),
    lambda given: number_field(given, "seconds", "seconds"),
    shown=lambda answer: [answer["token"]],
)
