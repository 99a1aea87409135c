"""`zapfs admin check`, `zapfs admin loss` and `zapfs admin cluster ok-to-stop`."""

from collections.abc import Mapping
from typing import Any, Final

from app.cli.admin.spec import AdminCommand, Arguments, RequestBody, SendRequest, given_fields
from app.cli.hints import with_options
from app.cli.output import Row, format_access, format_json, format_size, format_table, format_time, print_lines
from app.core.durations import parse_duration
from app.core.health.causes import explain
from app.core.health.conditions import CRITICAL, UNKNOWN, WARNING
from app.core.health.verdict import HEALTHY, Verdict

_HEALTH: Final = "/v1/health"
_EXIT_CODES: Final = {HEALTHY: 0, WARNING: 1, CRITICAL: 2, UNKNOWN: 3}  # as for the plugins of Nagios and Icinga


def _check(send: SendRequest, given: Arguments) -> int:
    change = next((name for name in ("silence", "unsilence") if given[name] is not None), "")
    response = send("POST", f"{_HEALTH}/{change}", _silence(given, change)) if change else send("GET", _HEALTH, None)
    print_lines([format_json(response)] if given["json"] else _format_check(with_options(response, given)))
    return _EXIT_CODES.get(response["state"], _EXIT_CODES[UNKNOWN])


def _check_options(given: Arguments) -> None:
    if given["silence"] and given["unsilence"]:
        raise ValueError("--silence and --unsilence cannot be combined")
    if given["silence"]:
        _require_reason(given)
    elif given["reason"] or given["for"]:
        raise ValueError("--reason and --for require --silence")


def _require_reason(given: Arguments) -> None:
    if not (given["reason"] or "").strip():
        raise ValueError("--reason is required")


def _silence(given: Arguments, change: str) -> RequestBody:
    code, _, subject = given[change].partition(":")
    content: dict[str, Any] = {
        "code": code.strip().lower(),
        "subject": subject.strip(),
        **given_fields("reason")(given),
    }
    if given["for"] is not None:
        try:
            content["duration_ms"] = max(1, parse_duration(given["for"]))
        except ValueError as error:
            raise ValueError(f"--for {error}") from None
    return content


def _format_check(response: Row) -> list[str]:
    verdict = Verdict.from_json(response)
    lines = [verdict.state, *format_access(verdict)]
    for one, _, is_consequence, next_step in explain(verdict.conditions):
        indent = "  " * is_consequence
        heading = f"{indent}{one.severity:9} {_name(one.code, one.subject)}{' (consequence)' * is_consequence}"
        lines += [*([] if is_consequence else [""]), heading, f"{indent}  {one.message}"]
        if step := next_step if is_consequence else one.remedy:
            lines.append(f"{indent}  next step: {step}")
    for each in response["silences"]:
        until = f" until {format_time(each['until_ms'])}" if each["until_ms"] else ""
        since = f"since {format_time(each['since_ms'])}{until}"
        lines += ["", f"silenced  {_name(each['code'], each['subject'])}", f"  {since}: {each['reason']}"]
    return lines


def _name(code: str, subject: str) -> str:
    return f"{code}:{subject}" if subject else code


def _format_losses(response: Row) -> list[str]:
    rows = [
        {
            "bucket": one["bucket"],
            "key": one["key"] if one["key"].isprintable() else repr(one["key"]),
            "version": one["version_id"] + (" (only in snapshots)" if one["snapshots_only"] else ""),
            "size": format_size(one["size"]),
            "found": format_time(one["found_ms"]),
            "cause": one["cause"],
            **({"acknowledged": one["reason"]} if one["reason"] else {}),
        }
        for one in response["objects"]
    ]
    return format_table(rows)


def _incomplete(response: Row) -> str:
    return f"the list may be incomplete: {response['incomplete']}" if response["incomplete"] else ""


def _hosts(given: Arguments) -> RequestBody:
    if not given["host"]:
        raise ValueError("specify at least one host or node")
    return {"hosts": given["host"], **given_fields("allow_downtime")(given)}


def _format_stop(response: Row) -> list[str]:
    lines = [f"{'ok' if response['ok'] else 'not ok'} to stop: {', '.join(response['nodes'])}"]
    for one in response["obstacles"]:
        lines.append(
            f"  {one['component']}: {one['message']}{' (unavoidable with this layout)' if one['is_inherent'] else ''}"
        )
    return lines


def _stop_refusal(response: Row) -> str:
    if response["ok"]:
        return ""
    if all(one["is_inherent"] for one in response["obstacles"]):
        return "stopping would interrupt the service; add redundancy, or accept the outage with --allow-downtime"
    if any(one["is_inherent"] for one in response["obstacles"]):
        return "stopping would interrupt the service; add redundancy, and fix the other obstacles"
    return "stopping now could interrupt the service; fix the problems that `zapfs admin check` shows, or wait"


CHECK: Final = AdminCommand(
    "show the health verdict, and each problem with its next step",
    "GET",
    _HEALTH,
    options=("silence", "unsilence", "reason", "for"),
    check=_check_options,
    runs=_check,
    error_code=_EXIT_CODES[UNKNOWN],
    exit_codes="exit codes: 0 healthy; 1 warning; 2 critical; 3 unknown, or the request failed",
    helps={
        "silence": "accept a warning or risk, named as in the output; without a subject, for all subjects",
        "unsilence": "end a silence",
        "reason": "why the risk is accepted",
        "for": "how long the silence lasts, such as 12h or 30d (default: until --unsilence)",
    },
)
LOSS_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "list": AdminCommand(
        "list the object versions that cannot be read",
        "GET",
        "/v1/losses",
        ("bucket?",),
        ("prefix", "acknowledged!"),
        query=("bucket", "prefix", "acknowledged"),
        shown=_format_losses,
        failure=_incomplete,
        helps={"prefix": "only keys with this prefix", "acknowledged": "list the acknowledged losses instead"},
    ),
    "acknowledge": AdminCommand(
        "accept the known losses, so that they no longer affect the verdict; nothing is deleted",
        "POST",
        "/v1/losses/acknowledge",
        ("bucket?",),
        ("prefix", "all!", "reason"),
        given_fields("bucket", "prefix", "all", "reason"),
        _format_losses,
        check=_require_reason,
        failure=_incomplete,
        helps={"prefix": "only keys with this prefix", "all": "in all buckets", "reason": "why the loss is accepted"},
    ),
}
OK_TO_STOP: Final = AdminCommand(
    "check whether data, managers, database and gateways remain available while hosts are stopped",
    "POST",
    "/v1/cluster/ok-to-stop",
    ("host*",),
    ("allow_downtime!",),
    _hosts,
    _format_stop,
    failure=_stop_refusal,
    helps={
        "host": "a host name or address, for all its nodes; a node id; the HOST:PORT of a database member; or "
        "zone=NAME",
        "allow_downtime": "accept an outage that waiting cannot avoid, such as that of the only gateway",
    },
)
