"""The commands of `zapfs admin migrate` (bucket migration) and their output."""

from collections.abc import Mapping
from hashlib import sha256
from typing import Any, Final

from app.cli.admin.spec import AdminCommand, Arguments, RequestBody
from app.cli.output import format_size, format_table
from app.core.s3.migration import DIFFERS

_ALL: Final = "/v1/migrations"
_ONE: Final = _ALL + "/{name}"
_COLUMNS: Final = ("bucket", "passes", "versions", "bytes", "copied", "removed", "failed", "finished")
_INEXACT: Final = {
    "estimate": "its size is that of MinIO's last scan",
    "minimum": "it is larger than shown, because it was not listed completely; check its size at the source",
    "unknown": "its size is unknown, because it was not listed in time; check its size at the source",
}
_RARE_COUNTS: Final = {  # a report without them keeps the text and the digest that 0.6.0 printed
    "removed": "  removed           {} copies, because they were deleted at the source",
    "reread": "  read twice        {} versions, because their ETag at the source is not their MD5",
}


def new_migration(given: Arguments) -> RequestBody:
    """The request that starts a migration. Raises ValueError."""
    if not given.get("from"):
        raise ValueError("--from is missing: specify the name of a remote (see `zapfs admin remote list`)")
    chosen = {"buckets": given.get("bucket") or [], **{name: bool(given.get(name)) for name in ("dry_run", "paused")}}
    chosen |= {name: True for name in ("force", "use_empty_buckets") if given.get(name)}
    return {"name": given["name"], "remote": given["from"], "account": given.get("owner") or "", **chosen}


def format_migration(report: Mapping[str, Any]) -> list[str]:
    """A line for the migration, a table of its buckets, then what is wrong and what did not come along."""
    lines = [f"{report['name']}: {report['state']}, from {report['remote']}"]
    lines += format_table(report["buckets"], _COLUMNS)
    for bucket in report["buckets"]:
        name = bucket["bucket"]
        lines += [f"{name}: {bucket['problem']}"] if bucket["problem"] else []
        lines += [f"{name}: {_format_failure(each)}" for each in bucket["failures"]]
        more = bucket["failed"] - len(bucket["failures"])
        lines += [f"{name}: {more} more keys were not copied or differ"] if more > 0 else []
        lines += [f"note: {name}: {remark}" for remark in bucket["remarks"]]
    return [*lines, *(f"note: {remark}" for remark in report.get("remarks", ())), *_format_space(report)]


def _format_space(plan: Mapping[str, Any]) -> list[str]:
    """Only a dry run has these fields."""
    buckets = plan["buckets"]
    lines = [f"note: {each['bucket']}: {text}" for each in buckets if (text := _INEXACT.get(each.get("accuracy")))]
    if plan.get("room_bytes") is not None:
        size = format_size(sum(each["bytes"] for each in buckets))
        lines.append(f"space: {size} to copy, room for {format_size(plan['room_bytes'])}")
    return [*lines, f"warning: {plan['warning']}"] if plan.get("warning") else lines


def _format_failure(failure: Mapping[str, str]) -> str:
    reason = failure["reason"]
    return f"{failure['key']} {reason if reason.startswith(DIFFERS) else f'was not copied: {reason}'}"


def _format_list(report: Mapping[str, Any]) -> list[str]:
    rows = [
        {
            "name": each["name"],
            "remote": each["remote"],
            "state": each["state"],
            "buckets": len(each["buckets"]),
            "copied": sum(bucket["copied"] for bucket in each["buckets"]),
            "failed": sum(bucket["failed"] for bucket in each["buckets"]),
            "created": each["created"],
        }
        for each in report["migrations"]
    ]
    return format_table(rows, ())


def format_report(report: Mapping[str, Any]) -> list[str]:
    """The comparison as a text that people can sign: its last line has a digest of everything above."""
    if not report["ended"]:
        done = sum(bucket["listed"] for bucket in report["buckets"])
        return [
            (
                f"still comparing, {done} versions so far; for the result, run `zapfs admin migrate report "
                f"{report['migration']}`"
            )
        ]
    lines = [
        f"Migration {report['migration']} from {report['remote']}, compared {report['begun']} to {report['ended']}"
    ]
    for bucket in report["buckets"]:
        lines += [
            "",
            f"bucket {bucket['bucket']}",
            f"  at the source     {bucket['listed']} versions, {format_size(bucket['listed_bytes'])}",
            f"  identical         {bucket['same']} versions, {format_size(bucket['same_bytes'])}",
            f"  changed locally   {bucket['changed_here']} removed or changed, {bucket['written_here']} written",
            f"  mismatched        {bucket['missing']} missing, {bucket['different']} different",
            f"  local only        {bucket['gone']} deleted at the source",
            *(text.format(bucket[name]) for name, text in _RARE_COUNTS.items() if bucket.get(name)),
            f"  bucket settings   {bucket.get('different_settings', 0)} different",
            f"  not checked       {bucket.get('unchecked', 0)} versions and settings",
            f"  combined SHA-256  {bucket['digest']}",
            *(f"  {difference}" for difference in bucket["differences"]),
            *(f"  note: {note}" for note in bucket.get("notes", ())),
        ]
    for name in report.get("unmigrated_buckets", ()):
        lines += [
            "",
            f"bucket {name} was created at the source after the migration started; migrate it with --bucket {name}",
        ]
    lines += ["", _verdict(report) or "Everything was migrated."]
    return [*lines, f"SHA-256 of this report: {sha256(chr(10).join(lines).encode()).hexdigest()}"]


def _verdict(report: Mapping[str, Any]) -> str:
    """Why a report does not prove the migration complete; "" if it does."""
    if not report["ended"]:
        return "The comparison has not finished yet."
    if report["problem"]:
        return f"Stopped early: {report['problem']}"
    counts = ("missing", "different", "gone", "different_settings")
    if report.get("unmigrated_buckets") or any(bucket.get(name) for bucket in report["buckets"] for name in counts):
        return "Some data or settings are missing or different."
    return "" if report.get("complete") else "Some data or settings could not be checked."


def _pending_report(report: Mapping[str, Any]) -> str:
    return "" if report["ended"] else f"{_ALL}/{report['migration']}/report"


def _command(text: str, method: str, path: str, **more: Any) -> AdminCommand:
    return AdminCommand(text, method, path, ("name",), **{"shown": format_migration, **more})


MIGRATION_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "start": _command(
        "start migrating buckets from another S3 server; they can be used locally immediately",
        "POST",
        _ALL,
        options=("from", "bucket*", "owner", "paused!", "dry_run!", "force!", "use_empty_buckets!"),
        helps={"use_empty_buckets": "also migrate into local buckets that exist but are empty"},
        content=new_migration,
    ),
    "list": AdminCommand("list bucket migrations", "GET", _ALL, shown=_format_list),
    "status": _command("show the progress of a migration and the objects that could not be copied", "GET", _ONE),
    "pause": _command("pause copying until `migrate resume`", "POST", _ONE + "/pause"),
    "resume": _command("resume copying and check the source for changes immediately", "POST", _ONE + "/resume"),
    "verify": _command(
        "compare everything with the source; fails if anything differs or cannot be checked",
        "POST",
        _ONE + "/verify",
        shown=format_report,
        failure=_verdict,
        pending=_pending_report,
    ),
    "report": _command(
        "show the result of the last verification", "GET", _ONE + "/report", shown=format_report, failure=_verdict
    ),
    "finish": _command(
        "copy the final changes and stop using the source; stop all writes to the source first",
        "POST",
        _ONE + "/finish",
        options=("force!",),
        content=lambda given: {"force": bool(given.get("force"))},
    ),
    "cancel": _command(
        "cancel a migration; its buckets keep only the objects that have been copied or written locally",
        "POST",
        _ONE + "/cancel",
        options=("force!",),
        helps={"force": "also cancel the takeover of a MinIO volume"},
        content=lambda given: {"force": True} if given.get("force") else {},
    ),
}
