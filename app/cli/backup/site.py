"""`zapfs backup follow`, and `zapfs backup promote` at a read-only site. Functions raise RequestRefused."""

import argparse
import time
from base64 import b64encode
from collections.abc import Callable, Mapping
from typing import Any, Final

from app.cli.admin.client import AdminClient, RequestRefused, ServerUnavailable
from app.cli.backup.reports import shown_progress
from app.cli.hints import CONNECTION_OPTIONS, hint
from app.cli.output import (
    EXIT_INTERRUPTED,
    format_fields,
    format_harm,
    format_json,
    format_size,
    print_error,
    print_lines,
)
from app.core.cluster.site import FOLLOWER, FORMER, HANDOVER
from app.core.error_details import NO_GATEWAY
from app.core.harm import DELETED, OUTDATED, Harm, consent_flag, parse_kinds
from app.core.model import iso_time
from app.core.sizes import parse_size
from app.runtime import pem_files

_PATH: Final = "/v1/site"
_POLL_SECONDS: Final = 0.5
_OUTAGE_SECONDS_MAX: Final = 120.0  # without a status, while this site restarts
_PEER_SECONDS_MAX: Final = 30.0  # for the other site to take its role after a planned switch
_DRY_RUN: Final = "dry run, nothing was changed"
_PAUSED: Final = (
    "the promotion pauses lifecycle rules and garbage collection: review the rules, which came from the other site, "
    "and then run `zapfs admin gc resume`"
)
_UNCHECKED: Final = "the other site runs release 0.6.0, so check yourself that this one has its settings"
Json = Mapping[str, Any]


def site_status(client: AdminClient) -> Json | None:
    """None without a second site, and if the installation or this user's permissions cannot tell."""
    try:
        status: Json = client.request("GET", _PATH)
    except RequestRefused as error:
        if error.code in ("NoSuchPath", "AccessDenied") or error.detail == NO_GATEWAY:
            return None
        raise
    return status if status["role"] else None


def is_read_only(status: Json | None) -> bool:
    """Whether a promotion concerns the second site."""
    return status is not None and status["role"] in (FOLLOWER, HANDOVER, FORMER)


def status_lines(status: Json) -> list[str]:
    """The fields that have something to say."""
    rival = status.get("rival", "")  # releases up to 0.6.0 lack the fields that are read with `get`
    if not status["role"]:
        former = status["other_site"] and f"it has taken over from {status['other_site']}, which can now fail back"
        return list(filter(None, ["this installation has no second site", former, rival and f"warning: {rival}"]))
    fields = {"role": status["role"], "other site": status["other_site"]}
    if status["is_first_copy"] and status["role"] == FOLLOWER:
        fields["first copy"] = _first_copy(status)
    elif status["is_first_copy"]:
        fields["first copy"] = "in progress"
    elif status["role"] == FORMER or status["is_forced"]:
        fields["promoted with writes up to"] = iso_time(status["complete_ms"]) if status["complete_ms"] else "unknown"
    elif status["complete_ms"]:
        fields["complete up to"] = f"{iso_time(status['complete_ms'])} ({status['lag_s']} s ago)"
    else:
        fields["complete up to"] = "unknown"
    if status["compared_ms"] and not status["is_first_copy"]:
        outcome = f"{status['differences']} differences" + (", running" if status["is_comparing"] else "")
        fields["last comparison"] = f"{iso_time(status['compared_ms'])}, {outcome}"
    fields["follower can take over"] = _fitness(status)
    fields["two primaries"] = rival
    fields["difference"] = status["difference"]
    fields["rate limit"] = status["bytes_per_s"] and f"{format_size(status['bytes_per_s'])}/s"
    fields["failing keys"] = status["failing_keys"] and f"{status['failing_keys']}; {status['failure']}"
    fields["users and keys"] = status["has_undelivered_identities"] and "changes have not reached the follower"
    fields["switch"] = status["is_changing"] and "in progress"
    fields["other site's role"] = status["awaits_other_site"] and "not changed yet"
    if status["is_silent"]:
        fields["last contact"] = iso_time(status["contact_ms"]) if status["contact_ms"] else "never"
    fields["problem"] = status["problem"]
    return format_fields({name: value for name, value in fields.items() if value})


def _fitness(status: Json) -> str:
    verdict: str = status.get("can_take_over", "")
    reasons = list(status.get("obstacles", ()))
    if apart_s := status.get("clock_difference_s"):
        reasons.append(f"the clocks of the sites differ by {abs(apart_s)} s")
    return "; ".join([verdict, *reasons])


def _first_copy(status: Json) -> str:
    versions = f"{status['versions']} of {max(status['versions'], status['total_versions'])} versions"
    total = format_size(max(status["stored_bytes"], status["total_bytes"]))
    return f"{versions}, {format_size(status['stored_bytes'])} of {total}"


def follow(client: AdminClient, given: argparse.Namespace) -> int:
    """Returns the exit code. Raises CannotStart, OSError and ValueError too."""
    _check_follow_options(given)
    rate = None if given.rate is None else _parse_rate(given.rate)
    if given.recovery_file or given.master_key_file:
        return _start(client, given, rate or 0)
    if given.primary or given.site_ca_file:
        authorities = {"authorities": _common_fields(given)["authorities"]} if given.site_ca_file else {}
        client.request("PUT", f"{_PATH}/address", {"url": given.primary or "", **authorities})
    if given.stop:
        client.request("DELETE", _PATH)
    if rate is not None:
        client.request("PUT", f"{_PATH}/rate", {"bytes_per_s": rate})
    if given.compare:
        client.request("POST", f"{_PATH}/comparison")
    status = client.request("GET", _PATH)
    print_lines([format_json(status)] if given.json else status_lines(status))
    return 0


def _check_follow_options(given: argparse.Namespace) -> None:
    has_keys = given.recovery_file or given.master_key_file
    needs_keys = given.dry_run or given.allow
    if given.primary and needs_keys and not has_keys:
        raise ValueError("the primary's --recovery-file or --master-key-file is needed")
    if given.primary and (given.stop or given.compare):
        raise ValueError("--stop and --compare take no address")
    if not given.primary and (has_keys or needs_keys):
        raise ValueError("the S3 endpoint of the primary is missing")


def _parse_rate(text: str) -> int:
    try:
        return parse_size(text.strip().removesuffix("/s"))
    except ValueError as error:
        raise ValueError(f"--rate {error}") from None


def _start(client: AdminClient, given: argparse.Namespace, bytes_per_s: int) -> int:
    from app.cli.backup.recovery import given_master_keys  # here, because of what it loads

    keys = [b64encode(key).decode() for key in given_master_keys(given)]
    request = {"url": given.primary, "master_keys": keys, "bytes_per_s": bytes_per_s, **_common_fields(given)}
    preview = _preview_then_send(client, given, f"{_PATH}/follow", request, lambda _: [])
    if given.dry_run:
        return int(not all(harm["allowed"] for harm in preview["harm"]))
    if preview["unfollowed_keys"]:
        print_error(f"these root access keys belong to the other site alone: {', '.join(preview['unfollowed_keys'])}")
    if preview["generated_key"]:
        print_error(
            f"this site had no root key that the primary lacks, so {preview['generated_key']} was generated. Only that "
            "key administers the follower; commands on this machine find it in the data directory"
        )
    command = hint("backup follow", given, CONNECTION_OPTIONS)
    if given.no_wait:
        print_lines([format_json(preview) if given.json else f"started; {command} shows the progress"])
        return 0
    try:
        status = _await_first_copy(client)
    except KeyboardInterrupt:
        print_error(f"stopped waiting; the first copy continues, and {command} shows its progress")
        return EXIT_INTERRUPTED
    print_lines([format_json(status)] if given.json else status_lines(status))
    if status["is_first_copy"]:
        print_error("the first copy cannot finish until the cause above is fixed; it then continues by itself")
    return int(status["is_first_copy"])


def _common_fields(given: argparse.Namespace) -> dict[str, Any]:
    path = given.site_ca_file
    authorities = pem_files.read_file(path, pem_files.parse_further_authorities) if path else ""
    return {"authorities": authorities, "allow": list(parse_kinds(given.allow or ()))}


def _preview_then_send(
    client: AdminClient, given: argparse.Namespace, path: str, request: Json, describe: Callable[[Json], list[str]]
) -> Json:
    """A refusal lists no examples, so without --allow the harm is shown first."""
    preview: Json = {}
    if given.dry_run or not (given.allow or given.json):
        preview = client.request("POST", path, {**request, "dry_run": True})
    if given.dry_run or (preview and consent_flag(map(Harm.from_json, preview["harm"]))):
        print_lines([format_json(preview)] if given.json else [*describe(preview), *format_harm(preview["harm"])])
    if given.dry_run:
        print_lines([] if given.json else [_DRY_RUN])
        return preview
    result: Json = client.request("POST", path, request)
    print_lines([] if given.json else [*describe(result), *format_harm(result["harm"])])
    return result


def _await_first_copy(client: AdminClient) -> Json:
    with shown_progress("first copy") as progress:

        def is_over(status: Json) -> bool:
            if status["total_bytes"] and not progress.phase:
                progress.begin("copying", status["total_bytes"])
            progress.advance(min(status["stored_bytes"], status["total_bytes"]) - progress.done_bytes)
            is_stuck = status["is_refused"] or status["failing_keys"] or (status["is_silent"] and status["problem"])
            return bool(is_stuck or not status["is_first_copy"])

        return _await(client, is_over)


def _await(client: AdminClient, is_over: Callable[[Json], bool]) -> Json:
    """The status that ends the wait. This site may restart meanwhile."""
    responded_s = time.monotonic()
    while True:
        try:
            status: Json = client.request("GET", _PATH)
        except ServerUnavailable:
            if time.monotonic() - responded_s > _OUTAGE_SECONDS_MAX:
                raise
        else:
            responded_s = time.monotonic()
            if is_over(status):
                return status
        time.sleep(_POLL_SECONDS)


def promote(client: AdminClient, given: argparse.Namespace) -> int:
    """Returns the exit code. Raises OSError and ValueError too."""
    request = {"url": given.address or "", "force": given.force, **_common_fields(given)}
    preview = _preview_then_send(client, given, f"{_PATH}/promote", request, _promotion_lines)
    if given.dry_run:
        return int(not all(harm["allowed"] for harm in preview["harm"]))
    status = _await(client, lambda status: not status["is_changing"])
    if preview["is_planned"] and (status["is_forced"] or not status["role"]):
        print_error("the planned switch did not finish, because another command has promoted this site by force")
        return 1
    if preview["is_planned"] and status["role"] != FOLLOWER:
        deadline_s = time.monotonic() + _PEER_SECONDS_MAX
        status = _await(client, lambda status: not status["awaits_other_site"] or time.monotonic() > deadline_s)
    if given.json:
        print_lines([format_json({**preview, "status": status})])
    if status["role"] == FOLLOWER:
        cause = status["problem"] or status["failure"] or "this site did not catch up in time"
        print_error(f"the switch was abandoned, and the primary accepts writes again once it is reachable: {cause}")
        return 1
    print_lines([] if given.json else ["backup promote: done. This site accepts writes; direct the clients to it"])
    if status["awaits_other_site"] and preview["is_planned"]:
        print_error(f"the other site is read-only, but does not follow this one yet: {status['problem']}")
        return 1
    if status["awaits_other_site"]:
        print_error("warning: the other site accepts writes too if it runs, until this site reaches it")
    return 0


def _promotion_lines(preview: Json) -> list[str]:
    if preview["is_planned"]:
        is_harmless = all(harm["kind"] in (DELETED, OUTDATED) for harm in preview["harm"])  # as for incomplete uploads
        outcome = "so no write is lost" if is_harmless else "but this site cannot take over without harm"
        return [f"planned switch: {preview['evidence']}, {outcome}", *[_UNCHECKED] * preview.get("is_unchecked", False)]
    complete = [f"every write before {iso_time(preview['complete_ms'])} is here"] if preview["complete_ms"] else []
    paused = [_PAUSED] if preview.get("pauses_lifecycle") else []  # releases up to 0.6.0 lack the field
    return [f"forced promotion: {preview['evidence']}", *complete, *paused]
