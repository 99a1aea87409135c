"""The commands of `zapfs admin` that start and follow durable jobs, among them restores and clones."""

from collections.abc import Callable, Mapping
from os.path import commonprefix
from typing import Any, Final

from app.cli.admin.search_commands import FILTER_HELPS, FILTER_OPTIONS, filter_fields
from app.cli.admin.spec import (
    AdminCommand,
    Arguments,
    RequestBody,
    given_fields,
    key_value_options,
    number_field,
    preview_fields,
)
from app.cli.output import format_harm, format_table

Job = Mapping[str, Any]

JOB_ARGUMENTS: Final[Mapping[str, str]] = {
    "job": "ID of the job (zapfs admin job list)",
    "object": "key of an object; can be repeated",
    "all": "every object of the bucket",
    "all_versions": "permanently delete all versions and delete markers, instead of only the current objects",
    "restorable": "skip each key whose deletion would be permanent, because versioning is not enabled",
    "keep_undo": "first take a snapshot that expires after this time, such as 1d; it holds the space until then",
    "keys_per_s": "maximum keys per second (default: no limit)",
    "detach": "print the job's ID and return, instead of waiting for the job",
    "to_bucket": "bucket of the new objects (default: the same bucket)",
    "to_prefix": "replaces the prefix, or the folder that the selected keys and prefixes share, in each new key",
    "overwrite": "replace existing objects, instead of skipping them",
    "defaults": "use the destination bucket's encryption, storage class, ACL and lock, instead of the object's",
    "untag": "key of a tag to remove; can be repeated",
    "unfinished": "only jobs that are queued or running",
    "time": "the point in time, with a zone, such as 2026-01-31T08:00:00Z",
    "delete_newer": "also delete the keys that did not exist then",
    "new_bucket": "name of the bucket to create",
}
_JOBS: Final = "/v1/jobs"
_SELECTING: Final = ("prefix*", "object*")
_PACING: Final = ("keys_per_s", "detach!")
_FILTER_HELPS: Final = {name.replace("tag", "has_tag"): text for name, text in FILTER_HELPS.items()}
_FILTERING: Final = tuple(f"{name}*" for name in _FILTER_HELPS)
_SINGLE_CONDITIONS: Final = tuple(option for option in FILTER_OPTIONS if not option.endswith("*"))
_PROBLEMS: Final = ("skipped", "failed")


def _selection(given: Arguments) -> dict[str, Any]:
    """An empty prefix is rejected, because an unset shell variable would select the whole bucket."""
    keys, prefixes = given.get("object") or [], given.get("prefix") or []
    if "" in (*keys, *prefixes):
        raise ValueError("--prefix and --object must not be empty")
    if "all" in given and bool(given["all"]) == bool(keys or prefixes):
        raise ValueError("specify either --prefix and --object, or --all for the whole bucket")
    selected = {"keys": keys, "prefixes": [""] if given.get("all") else prefixes}
    return selected | dict(number_field(given, "keys_per_s", "rate"))


def _filter(given: Arguments) -> RequestBody:
    """A repeated condition is rejected, because using only the last one would select more objects than intended."""
    single = {}
    for name in _SINGLE_CONDITIONS:
        single[name], *others = given.get(name) or [None]
        if others:
            raise ValueError(f"--{name.replace('_', '-')} can be given only once")
    return filter_fields({**given, **single}, tag_option="has_tag")


def _new_job(operation: str, options: Callable[[Arguments], RequestBody]) -> Callable[[Arguments], RequestBody]:
    def content(given: Arguments) -> RequestBody:
        wanted = _filter(given)
        selected = _selection(given) | ({"filter": wanted} if wanted else {})
        return {
            "operation": operation,
            "bucket": given["bucket"],
            **selected,
            **options(given),
            **preview_fields(given),
        }

    return content


def _destination(given: Arguments) -> RequestBody:
    to = given.get("to_prefix")
    if to is None and not given.get("to_bucket"):
        raise ValueError("specify the destination with --to-bucket, --to-prefix or both")
    keys, prefixes = given.get("object") or [], given.get("prefix") or []
    base = commonprefix([*keys, *prefixes])  # noqa: RUF071 -- keys are not paths
    if keys or len(prefixes) > 1:
        base = base[: base.rfind("/") + 1]
    renaming = {} if to is None else {"base": base, "to": to}
    return {"target_bucket": given.get("to_bucket") or "", **renaming, **given_fields("overwrite", "defaults")(given)}


def _tags(given: Arguments) -> RequestBody:
    return {"tags": key_value_options(given, "tag"), "remove_tags": given.get("untag") or []}


def _restore(given: Arguments) -> RequestBody:
    return {**_selection(given), **given_fields("snapshot", "time", "delete_newer")(given), **preview_fields(given)}


def _clone(given: Arguments) -> RequestBody:
    rate = number_field(given, "keys_per_s", "rate")
    return {"snapshot": given["snapshot"], "target_bucket": given["new_bucket"], **rate}


def _progress(job: Job) -> str:
    done = "counting keys" if job["total"] is None else f"{job['processed']} of {job['total']} keys"
    done += "; verifying the objects that already match" if job.get("verifying") else ""
    waiting = "" if job["finished"] or not job["error"] else f"; {job['error']}"
    return f"job {job['id']}: {'cancelling' if job['cancelling'] else job['state']}, {done}{waiting}"


def _format_job(job: Job) -> list[str]:
    lines = [_progress(job) if job["total"] is not None or not job["finished"] else f"job {job['id']}: {job['state']}"]
    counts = ", ".join(f"{count} {outcome}" for outcome, count in sorted(job["counts"].items()))
    lines += [f"{'dry run, nothing was changed: ' if job['dry_run'] else ''}{counts}"] if counts else []
    lines += [f"would be {each['outcome']}: {each['key']}" for each in job["changes"]]
    changes = (
        sum(job["counts"].get(outcome, 0) for outcome in ("restored", "deleted", "undeleted", "repaired"))
        if job["dry_run"]
        else 0
    )
    lines += [f"and {more} more changes"] if (more := changes - len(job["changes"])) > 0 else []
    lines += [f"{each['outcome']}: {each['key']}: {each['reason']}" for each in job["problems"]]
    lines += [f"and {more} more skipped or failed"] if (more := _problem_count(job) - len(job["problems"])) > 0 else []
    lines += format_harm(job.get("harm", ()))  # absent up to 0.3.0
    lines += [f"prefix: {prefix}" for prefix in job.get("prefixes", ()) if prefix]
    if job["counts"].get("kept"):
        lines.append("newer keys are kept; --delete-newer deletes them")
    if job["undo_snapshot"]:
        lines.append(f"the previous state is in the snapshot {job['undo_snapshot']}")
    return lines


def _problem_count(job: Job) -> int:
    return sum(job["counts"].get(outcome, 0) for outcome in _PROBLEMS)


def _failure(job: Job) -> str:
    return {
        "incomplete": f"the job is incomplete: {_problem_count(job)} of {job['processed']} keys were skipped or failed",
        "failed": f"the job failed: {job['error']}",
        "cancelled": "the job was cancelled; the changes that it had made remain",
    }.get(job["state"], "")


def _pending(job: Job) -> str:
    return "" if job["finished"] else f"{_JOBS}/{job['id']}?wait=5"


def _format_list(response: Mapping[str, Any]) -> list[str]:
    return format_table(
        response["jobs"], ("id", "operation", "bucket", "state", "processed", "total", "created", "submitter")
    )


def _require_job(given: Arguments) -> None:
    if not given["job"]:
        raise ValueError("JOB is empty")


_FOLLOWING: Final[Mapping[str, Any]] = {
    "shown": _format_job,
    "failure": _failure,
    "pending": _pending,
    "progress": _progress,
}


def _starting(text: str, content: Callable[[Arguments], RequestBody], *options: str) -> AdminCommand:
    return AdminCommand(
        text,
        "POST",
        _JOBS,
        ("bucket",),
        (*_SELECTING, "all!", *options, *_PACING),
        content,
        helps=_FILTER_HELPS,
        **_FOLLOWING,
    )


def _deletion(given: Arguments) -> RequestBody:
    operation = {"operation": "delete-versions"} if given.get("all_versions") else {}
    undo = {} if given.get("keep_undo") is None else {"keep_undo": given["keep_undo"]}
    return {**operation, **undo, **given_fields("restorable")(given)}


_TRANSFERRING: Final = ("to_bucket", "to_prefix", "overwrite!", "defaults!", *_FILTERING)
_RESTORING: Final = (*_SELECTING, "delete_newer!", "dry_run!", "allow*", *_PACING)
_RESTORE: Final = "/v1/buckets/{bucket}/restore"
_ONE: Final[Mapping[str, Any]] = {"names": ("job",), "check": _require_job}

JOB_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "delete": _starting(
        "delete many objects",
        _new_job("delete", _deletion),
        "all_versions!",
        "restorable!",
        "keep_undo",
        "dry_run!",
        *_FILTERING,
    ),
    "undelete": _starting(
        "remove the delete markers that hide objects", _new_job("undelete", given_fields()), "dry_run!", "allow*"
    ),
    "copy": _starting("copy many objects", _new_job("copy", _destination), *_TRANSFERRING),
    "move": _starting("move many objects", _new_job("move", _destination), *_TRANSFERRING, "allow*"),
    "tag": _starting("set or remove tags of many objects", _new_job("tag", _tags), "tag*", "untag*", *_FILTERING),
    "list": AdminCommand(
        "list your jobs, or all jobs that you may administer",
        "GET",
        _JOBS,
        options=("bucket", "unfinished!"),
        shown=_format_list,
        query=("bucket", "unfinished"),
    ),
    "status": AdminCommand(
        "show the progress of a job and the keys that were skipped or failed",
        "GET",
        _JOBS + "/{job}",
        shown=_format_job,
        failure=_failure,
        **_ONE,
    ),
    "wait": AdminCommand(
        "wait until a job finishes; fails unless it succeeds", "GET", _JOBS + "/{job}", **_ONE, **_FOLLOWING
    ),
    "cancel": AdminCommand(
        "stop a job; the changes that it has made remain",
        "POST",
        _JOBS + "/{job}/cancel",
        shown=_format_job,
        pending=_pending,
        progress=_progress,
        **_ONE,
    ),
}
SNAPSHOT_JOB_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "restore": AdminCommand(
        "restore a bucket, or some of its keys, from a snapshot; takes another snapshot first",
        "POST",
        _RESTORE,
        ("bucket", "snapshot"),
        _RESTORING,
        _restore,
        **_FOLLOWING,
    ),
    "clone": AdminCommand(
        "create a bucket with the objects of a snapshot, without copying their data",
        "POST",
        "/v1/buckets/{bucket}/clone",
        ("bucket", "snapshot", "new_bucket"),
        _PACING,
        _clone,
        **_FOLLOWING,
    ),
}
RESTORE_TO_TIME: Final = AdminCommand(
    "restore a versioned bucket, or some of its keys, to a point in time; takes a snapshot first",
    "POST",
    _RESTORE,
    ("bucket", "time"),
    _RESTORING,
    _restore,
    **_FOLLOWING,
)
