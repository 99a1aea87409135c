"""`zapfs admin upgrade`."""

from typing import Final

from app.cli.admin.spec import AdminCommand, Arguments, SendRequest
from app.cli.output import Row, format_json, format_time, print_lines
from app.core.cluster.upgrade import ROLLBACK_DAYS

_PATH: Final = "/v1/upgrade"
_CHANGES: Final = ("finalize", "hold", "resume")


def _run(send: SendRequest, given: Arguments) -> None:
    change = next((name for name in _CHANGES if given[name]), "")
    response = send("POST", f"{_PATH}/{change}", None) if change else send("GET", _PATH, None)
    print_lines([format_json(response)] if given["json"] else _format_upgrade(response))


def _check_options(given: Arguments) -> None:
    if sum(bool(given[name]) for name in _CHANGES) > 1:
        raise ValueError("specify only one of --finalize, --hold and --resume")


def _format_upgrade(response: Row) -> list[str]:
    if response["finalized"]:
        return ["finalized: all features are available, and earlier releases refuse the data"]
    return [
        f"not finalized: you can go back to release {response['rollback_release']}",
        f"automatic finalization: {_when(response)}",
        *(f"  {obstacle}" for obstacle in response["obstacles"]),
        f"features that wait for it: {'; '.join(response['waiting_features']) or 'none'}",
    ]


def _when(response: Row) -> str:
    if response["held"]:
        return "on hold, until `zapfs admin upgrade --resume`"
    if response["finalizes_ms"] is not None:
        later = ", or once every node has reported its release" if response["obstacles"] else ""
        return format_time(response["finalizes_ms"]) + later
    if response["obstacles"]:
        return f"{ROLLBACK_DAYS} days after the last node is upgraded"
    return "suspended while the date is in doubt; see `zapfs admin check`"


UPGRADE: Final = AdminCommand(
    "show whether the last upgrade can be undone, and finalize it or put that on hold",
    "GET",
    _PATH,
    options=tuple(f"{name}!" for name in _CHANGES),
    check=_check_options,
    runs=_run,
    helps={
        "finalize": "allow the new formats now; the previous release then refuses the data for good",
        "hold": "prevent the automatic finalization",
        "resume": f"end a hold, and begin the {ROLLBACK_DAYS} days until the automatic finalization again",
    },
)
