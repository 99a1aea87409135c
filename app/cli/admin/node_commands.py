"""The commands of `zapfs admin node`. Manual: docs/reference/cluster.md"""

import time
from collections.abc import Callable, Mapping
from typing import Any, Final

from app.cli.admin.spec import AdminCommand, Arguments, SendRequest, ServerUnavailable, given_fields
from app.cli.hints import with_options
from app.cli.output import format_health, format_json, format_table, print_error, print_lines
from app.core.model import iso_time

MACHINES_PATH: Final = "/v1/cluster/machines"
_POLL_SECONDS: Final = 2
_SILENT_SECONDS_MAX: Final = 20 * 60  # a database may need 15 minutes to stop
Listing = Mapping[str, Any]


def format_machines(listing: Listing) -> list[str]:
    """The table of machines, and the lines that need attention."""
    rows = [
        {
            "machine": machine["name"],
            "address": machine["address"],
            "zone": machine["zone"],
            "state": machine["state"],
            "release": machine["release"],
            "mariadb": machine.get("mariadb", ""),
            "devices": ", ".join(_device(device) for device in machine["devices"]),
            "roles": ", ".join(role["role"] + ("" if role["up"] else " (not ready)") for role in machine["roles"]),
        }
        for machine in listing["machines"]
    ]
    lines = [*format_table(rows), "", *_outage(listing), listing["summary"], *_problems(listing)]
    if listing.get("waiting_for"):
        lines.append(f"in progress: {listing['waiting_for']}")
    lines += _pending_restarts(listing) + _hidden_devices(listing)
    if listing.get("restarting"):
        lines.append(f"to be restarted: {', '.join(listing['restarting'])}")
    for name, groups in listing.get("differing_settings", {}).items():
        lines.append(f"the setting {name} differs: {' | '.join(', '.join(group) for group in groups)}")
    lines += _shared_settings(listing)
    lines += [
        f"token {token['token_id']} can be used until {iso_time(token['expires_ms'])}"
        for token in listing.get("tokens", ())
    ]
    return lines


def _outage(listing: Listing) -> list[str]:
    """Releases before 0.6.0 send no verdict."""
    return [*format_health(listing, 12), ""] if listing.get("health", {}).get("conditions") else []


def _problems(listing: Listing) -> list[str]:
    lines = [f"{machine['name']}: {machine['problem']}" for machine in listing["machines"] if machine["problem"]]
    return lines + [f"{blockage['message']}: {blockage['remedy']}" for blockage in listing.get("blocked_ports", ())]


def _shared_settings(listing: Listing) -> list[str]:
    version = listing.get("settings_version", 0)
    late = [machine["name"] for machine in listing["machines"] if machine.get("settings_version", 0) != version]
    lines = [f"version {version} of the shared settings is not in use yet on {', '.join(late)}"] if late else []
    return lines + [
        f"{machine['name']}: its own settings override the shared {', '.join(machine['overrides'])}"
        for machine in listing["machines"]
        if machine.get("overrides")
    ]


def _pending_restarts(listing: Listing) -> list[str]:
    pending = [machine for machine in listing["machines"] if machine.get("pending_restart")]
    lines = [f"{machine['name']}: restart pending; replaced: {machine['pending_restart']}" for machine in pending]
    if pending and not listing.get("restarting"):
        names = "--all" if pending == listing["machines"] else " ".join(machine["name"] for machine in pending)
        lines.append(f"to restart them one at a time, run `zapfs admin node restart {names} --wait`")
    return lines


def _hidden_devices(listing: Listing) -> list[str]:
    return [
        f"{machine['name']}: --devices overrides the setting `devices`, so it does not use "
        f"{', '.join(machine['hidden_devices'])}; add them to that flag, and start the machine again"
        for machine in listing["machines"]
        if machine.get("hidden_devices")
    ]


def _device(device: Mapping[str, Any]) -> str:
    return str(device["number"]) if device["state"] == "in" else f"{device['number']} ({device['state']})"


def _wait(send: SendRequest, given: Arguments, is_done: Callable[[Listing], bool]) -> Listing:
    """Poll through the restart of the node that responds. Raises RequestRefused."""
    shown = ""
    responded_s = time.monotonic()
    try:
        while True:
            try:
                listing: Listing = send("GET", MACHINES_PATH, None)
            except ServerUnavailable as error:
                if time.monotonic() - responded_s > _SILENT_SECONDS_MAX:
                    raise
                text = f"waiting for a response: {error}"
                send = given["reconnect"]()  # the restart may have turned TLS on or off
            else:
                responded_s = time.monotonic()
                if is_done(listing):
                    return listing
                text = "; ".join(filter(None, [listing["waiting_for"], *_problems(listing)]))
            if text not in ("", shown):
                shown = text
                print_error(shown)
            time.sleep(_POLL_SECONDS)
    except KeyboardInterrupt:
        raise KeyboardInterrupt("stopped waiting; the change continues, see `zapfs admin node list`") from None


def _show(given: Arguments, listing: Listing) -> None:
    print_lines([format_json(listing)] if given["json"] else format_machines(with_options(listing, given)))


def _remove(send: SendRequest, given: Arguments) -> int:
    name = given["machine"]

    def state(listing: Listing) -> str:
        return next((str(machine["state"]) for machine in listing["machines"] if machine["name"] == name), "")

    def is_complete(listing: Listing) -> bool:
        """The manager and the database member of a machine that takes over a vote must catch up first."""
        running = (machine for machine in listing["machines"] if machine["state"] != "down")
        return state(listing) != "leaving" and all(role["up"] for machine in running for role in machine["roles"])

    for effect in send("POST", f"{MACHINES_PATH}/remove", {"name": name})["effects"]:
        print_error(f"warning: {effect}")
    listing = _wait(send, given, lambda listing: not given["wait"] or is_complete(listing))
    _show(given, listing)
    if given["wait"] and state(listing):
        print_error(f"the removal of {name} was cancelled, because its devices were put back into service")
        return 1
    print_error(f"{name} keeps its secrets. Once it has left the list, erase its disks before you give it away")
    return 0


def _check_restart(given: Arguments) -> None:
    choices = sum(map(bool, (given["machine"], given["all"], given["cancel"])))
    if choices > 1 or not (choices or given["wait"]):
        raise ValueError("specify either machines, --all or --cancel; --wait alone waits for earlier restarts")


def _restart(send: SendRequest, given: Arguments) -> None:
    listing: Listing = {}
    if given["machine"] or given["all"] or given["cancel"]:
        content = {"names": given["machine"], **given_fields("all", "allow_downtime")(given)}
        listing = send("POST", f"{MACHINES_PATH}/restart", content)
    _show(given, _wait(send, given, lambda listing: not listing["restarting"]) if given["wait"] else listing)


_WAIT_HELP: Final = "wait until the change is complete; Ctrl-C stops waiting but not the change"
NODE_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "list": AdminCommand(
        "list the machines with their roles and devices, and name those that must not fail",
        "GET",
        MACHINES_PATH,
        shown=format_machines,
    ),
    "remove": AdminCommand(
        "move the data and the vote of a machine to others, then stop its service",
        "POST",
        f"{MACHINES_PATH}/remove",
        ("machine",),
        ("wait!",),
        runs=_remove,
        helps={"machine": "name of the machine", "wait": _WAIT_HELP},
    ),
    "restart": AdminCommand(
        "restart machines one at a time, to apply new settings or a new release",
        "POST",
        f"{MACHINES_PATH}/restart",
        ("machine*",),
        ("all!", "cancel!", "allow_downtime!", "wait!"),
        check=_check_restart,
        runs=_restart,
        helps={
            "machine": "name of a machine",
            "all": "restart all machines",
            "cancel": "cancel the remaining restarts",
            "allow_downtime": "accept an outage that waiting cannot avoid, such as that of the only voting node",
            "wait": _WAIT_HELP,
        },
    ),
    "revoke-token": AdminCommand(
        "revoke a join token",
        "POST",
        f"{MACHINES_PATH}/revoke-token",
        ("token_id",),
        content=given_fields("token_id"),
        helps={"token_id": "ID of the token, from `zapfs admin node list`"},
    ),
}
