"""The commands of `zapfs admin cluster` and `zapfs admin disk`."""

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from app.cli import output
from app.cli.admin.layout_progress import conversion_outcome, drain_outcome
from app.cli.admin.profile_suggestions import PROFILES_PATH, format_profiles
from app.cli.admin.spec import AdminCommand, Arguments, RequestBody
from app.cli.output import ProgressOf, parse_size

_CLUSTER: Final = "/v1/cluster"
_HELPS: Final = {
    "force": "start even if the data would fill a device, or too few would remain for uploads",
    "convert": "also convert existing objects, in the background",
}


def _devices(given: Arguments) -> RequestBody:
    """WHAT...: a number is a device, anything else a node; `node=12` is a node whose name is 12."""
    what = given["what"]
    content: dict[str, Any] = {
        "devices": [int(one) for one in what if one.isdigit()],
        "nodes": [one.removeprefix("node=") for one in what if not one.isdigit()],
    }
    content |= _flags(given, "waiting", "lost", "force", "dry_run")
    if not what and not given.get("waiting"):
        raise ValueError("specify at least one device (by number) or node")
    return content


def _numbers(given: Any) -> list[int]:
    if not given or not all(str(one).isdigit() for one in given):
        raise ValueError("--by needs the number of a device; `zapfs admin cluster devices` lists them")
    return [int(one) for one in given]


def _profile(given: Arguments) -> RequestBody:
    """Build the request body that defines a profile. `redundancy`: a number of copies, or DATA+PARITY."""
    data, plus, parity = str(given["redundancy"]).partition("+")
    content: dict[str, Any] = {"data": int(data), "parity": int(parity)} if plus else {"copies": int(data)}
    if given.get("compression"):
        content["compression"] = given["compression"]
    if given.get("number"):
        content["number"] = int(given["number"])
    if given.get("inline"):
        content["inline_bytes"] = parse_size(given["inline"])
    return content | _flags(given, "convert", "force", "dry_run")


def _healing(given: Arguments) -> RequestBody:
    content: dict[str, Any] = {}
    if given.get("rate"):
        content["rate"] = parse_size(given["rate"])
    if given.get("days"):
        content["days"] = int(given["days"])
    if given.get("now"):
        content["now"] = True
    if given.get("pause") and given.get("resume"):
        raise ValueError("--pause and --resume cannot be combined")
    if given.get("pause") or given.get("resume"):
        content["paused"] = bool(given["pause"])
    return content


def _device_command(verb: str, text: str, *options: str, settled: ProgressOf | None = None) -> AdminCommand:
    return AdminCommand(
        text,
        "POST",
        f"{_CLUSTER}/{verb}",
        ("what*",),
        ("dry_run!", *options),
        _devices,
        output.format_device_changes,
        settled=settled,
        outcome=drain_outcome,
        warns_first=verb == "add",
        helps=_HELPS,
    )


def _healing_command(kind: str, text: str, settled: ProgressOf, *options: str) -> AdminCommand:
    path, given = f"{_CLUSTER}/{kind}", ("rate", "pause!", "resume!", *options)
    return AdminCommand(text, "POST", path, (), given, _healing, output.format_healing, settled=settled)


CLUSTER_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "status": AdminCommand("show the status of the cluster", "GET", _CLUSTER, shown=output.format_status),
    "nodes": AdminCommand("list file hosts and gateways", "GET", f"{_CLUSTER}/nodes", shown=output.format_rows),
    "devices": AdminCommand("list devices", "GET", f"{_CLUSTER}/devices", shown=output.format_rows),
    "profiles": AdminCommand(
        "list storage classes with their redundancy, and recommend a profile for the disks",
        "GET",
        PROFILES_PATH,
        shown=format_profiles,
    ),
    "layout": AdminCommand(
        "show which devices store each placement group", "GET", f"{_CLUSTER}/layout", shown=output.format_layout
    ),
    "accept-database": AdminCommand(
        "accept an empty, older or foreign database that the gateways reject",
        "POST",
        f"{_CLUSTER}/accept-database",
        shown=lambda response: [
            *output.format_fields({name: value for name, value in response.items() if name != "harm"}),
            *output.format_harm(response.get("harm", ())),
        ],
    ),
    "add-devices": _device_command(
        "add",
        "start storing data on new devices",
        "waiting!",
        settled=output.transition_progress,
    ),
    "drain-devices": _device_command(
        "drain",
        "move all data off devices; they keep serving it until it has moved",
        "force!",
        settled=output.transition_progress,
    ),
    "remove-devices": _device_command("remove", "remove devices that are drained, or whose node is down", "lost!"),
    "replace-devices": AdminCommand(
        "replace devices with new ones (--by); their data is moved or rebuilt",
        "POST",
        f"{_CLUSTER}/replace",
        ("what*",),
        ("by*", "lost!", "force!", "dry_run!"),
        lambda given: {**_devices(given), "by": _numbers(given.get("by"))},
        output.format_device_changes,
        settled=output.transition_progress,
        outcome=drain_outcome,
        warns_first=True,
        helps=_HELPS,
    ),
    "cancel-change": AdminCommand(
        "cancel unfinished drains and additions of devices or, without any, running conversions",
        "POST",
        f"{_CLUSTER}/cancel-change",
        (),
        ("dry_run!",),
        lambda given: {"dry_run": bool(given.get("dry_run"))},
        output.format_device_changes,
        settled=output.transition_progress,
        outcome=drain_outcome,
    ),
    "spread-zones": AdminCommand(
        "move data so that as many zones may fail as the devices allow",
        "POST",
        f"{_CLUSTER}/spread-zones",
        (),
        ("force!", "dry_run!"),
        lambda given: {"force": bool(given.get("force")), "dry_run": bool(given.get("dry_run"))},
        output.format_device_changes,
        settled=output.transition_progress,
        helps={"force": "start even if the data would fill a device"},
    ),
    "profile": AdminCommand(
        "set the redundancy of a storage class for new objects, or with --convert for all",
        "PUT",
        f"{_CLUSTER}/profiles/{{storage_class}}?warnings=true",
        ("storage_class", "redundancy"),
        ("compression", "inline", "number", "convert!", "force!", "dry_run!"),  # --inline-bytes is a setting
        _profile,
        output.format_profile_change,
        settled=lambda _: None,
        outcome=conversion_outcome,
        shows_warnings=True,
        helps={
            **_HELPS,
            "force": "start even if the data would fill a device",
            "number": "define a profile that a restore has lost again, under its original number",
        },
    ),
    "repair": _healing_command(
        "repair", "limit, pause or resume the repair of missing copies and fragments", output.repair_progress
    ),
    "rebalance": _healing_command(
        "rebalance", "limit, pause or resume the rebalancing of data across devices", output.transition_progress
    ),
    "scrub": _healing_command(
        "scrub",
        "limit, pause, resume or start the verification of all stored data",
        output.scrub_progress,
        "days",
        "now!",
    ),
    "redundancy": AdminCommand(
        "count a bucket's copies and fragments without reading them",
        "GET",
        f"{_CLUSTER}/redundancy",
        ("bucket",),
        ("after",),
        query=("bucket", "after"),
    ),
}


# --- cluster: managers


_PATH: Final = "/v1/cluster/managers"
_MANAGER_FIELDS: Final = ("node_id", "grpc_address", "raft_address")


def _body_of_fields(*names: str) -> Any:
    def content(given: Mapping[str, Any]) -> Mapping[str, Any]:
        return {name: given[name] for name in names}

    return content


MANAGER_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "manager list": AdminCommand("list the managers and show the leader", "GET", _PATH),
    "manager add": AdminCommand(
        "add a manager", "POST", _PATH + "/add", _MANAGER_FIELDS, (), _body_of_fields(*_MANAGER_FIELDS)
    ),
    "manager remove": AdminCommand(
        "remove a manager", "POST", _PATH + "/remove", ("node_id",), (), _body_of_fields("node_id")
    ),
    "manager replace": AdminCommand(
        "replace a manager with another",
        "POST",
        _PATH + "/replace",
        ("replaced", *_MANAGER_FIELDS),
        (),
        _body_of_fields("replaced", *_MANAGER_FIELDS),
    ),
}


# --- disks of a single machine


_DISKS: Final = "/v1/disks"


def _absolute(given: Arguments) -> RequestBody:
    """Paths as the server knows them, whatever directory the command is given in."""
    if not given["directory"]:
        raise ValueError("specify the directory of at least one new disk")
    return {"paths": [str(Path(path).absolute()) for path in given["directory"]], **_flags(given, "dry_run")}


def _disk(given: Arguments) -> RequestBody:
    content: dict[str, Any] = {"path": str(Path(given["disk"]).absolute())}
    return content | _flags(given, "lost", "force", "dry_run")


def _flags(given: Arguments, *names: str) -> dict[str, bool]:
    return {name: True for name in names if given.get(name)}


STATUS: Final = AdminCommand(
    "show the disks and the redundancy of a server, or the status of a cluster",
    "GET",
    _DISKS,
    shown=output.format_disks,
    fallback=CLUSTER_COMMANDS["status"],
)
DISK_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "status": replace(STATUS, text="show the disks and the redundancy of a single server", fallback=None),
    "add": AdminCommand(
        "add new disks and rebalance data onto them",
        "POST",
        f"{_DISKS}/add",
        ("directory*",),
        ("dry_run!",),
        _absolute,
        output.format_disks,
        warns_first=True,
    ),
    "replace": AdminCommand(
        "use the new disk at a path, and rebuild the old disk's data from the other disks",
        "POST",
        f"{_DISKS}/replace",
        ("disk",),
        ("lost!", "dry_run!"),
        _disk,
        output.format_disks,
        warns_first=True,
    ),
    "remove": AdminCommand(
        "move all data off a disk, then stop using it",
        "POST",
        f"{_DISKS}/remove",
        ("disk",),
        ("lost!", "force!", "dry_run!"),
        _disk,
        output.format_disks,
        helps=_HELPS,
    ),
}
