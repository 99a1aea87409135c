"""The commands of `zapfs admin` about bucket snapshots."""

from collections.abc import Callable, Mapping
from typing import Any, Final

from app.cli.admin.spec import AdminCommand, Arguments, RequestBody, given_fields
from app.cli.output import format_fields, format_size, format_table

_SNAPSHOTS: Final = "/v1/buckets/{bucket}/snapshots"
_SNAPSHOT: Final = _SNAPSHOTS + "/{snapshot}"
_SCHEDULES: Final = "/v1/buckets/{bucket}/snapshot-schedules"
_SCHEDULE: Final = _SCHEDULES + "/{every}"


def _require(*names: str) -> Callable[[Arguments], None]:
    """A check that these arguments are not empty. Without one, the path would be that of another request."""

    def check(given: Arguments) -> None:
        for name in names:
            if not given.get(name):
                raise ValueError(f"{name.upper() if name == 'snapshot' else f'--{name}'} is missing")

    return check


def _new_snapshot(given: Arguments) -> RequestBody:
    return {"name": given["snapshot"], **given_fields("keep", "lock")(given)}


def _listing(response: Mapping[str, Any]) -> list[str]:
    table = format_table(response["snapshots"], ("name", "created", "expires", "locked_until", "alias"))
    return [*table, "", f"held only by snapshots: {format_size(response['held_bytes'])}"]


def _differences(response: Mapping[str, Any]) -> list[str]:
    """A key with control characters is quoted, so that it cannot pass for another line."""
    lines = [f"{each['change']:9} {each['key']}" for each in response["changes"]]
    return lines or ["no differences among the keys that you may list"]


SNAPSHOT_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "create": AdminCommand(
        "take a snapshot of a bucket's current objects",
        "POST",
        _SNAPSHOTS,
        ("bucket", "snapshot"),
        ("keep", "lock"),
        _new_snapshot,
    ),
    "list": AdminCommand(
        "list a bucket's snapshots and the space that they hold", "GET", _SNAPSHOTS, ("bucket",), shown=_listing
    ),
    "delete": AdminCommand(
        "delete a snapshot", "DELETE", _SNAPSHOT, ("bucket", "snapshot"), check=_require("snapshot")
    ),
    "lock": AdminCommand(
        "prevent the deletion of a snapshot for a time, also by root; a lock can only be extended",
        "PUT",
        _SNAPSHOT + "/lock",
        ("bucket", "snapshot", "duration"),
        content=given_fields("duration"),
        check=_require("snapshot"),
    ),
    "diff": AdminCommand(
        "list the keys that changed between a snapshot and another one, or the live bucket",
        "GET",
        _SNAPSHOT + "/diff",
        ("bucket", "snapshot", "other?"),
        ("prefix",),
        shown=_differences,
        query=("other", "prefix"),
        check=_require("snapshot"),
    ),
    "schedule set": AdminCommand(
        "take snapshots of a bucket at an interval; replaces the schedule with the same interval",
        "PUT",
        _SCHEDULE,
        ("bucket",),
        ("every", "keep", "locked!"),
        given_fields("keep", "locked"),
        format_fields,
        check=_require("every", "keep"),
    ),
    "schedule list": AdminCommand("list a bucket's schedules", "GET", _SCHEDULES, ("bucket",)),
    "schedule delete": AdminCommand(
        "stop a schedule; its snapshots remain until they expire",
        "DELETE",
        _SCHEDULE,
        ("bucket",),
        ("every",),
        check=_require("every"),
    ),
    "forget-gateway": AdminCommand(
        "declare that a gateway of an older release is permanently stopped, so that snapshots can be taken",
        "DELETE",
        "/v1/older-gateways/{gateway}",
        ("gateway",),
    ),
}
