"""`zapfs backup status`, which shows all kinds of backup of a server or cluster, and `zapfs checkpoint status`."""

from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from app.cli.admin.client import AdminClient, RequestRefused
from app.cli.backup.site import site_status, status_lines
from app.cli.output import format_fields, format_json, format_table, print_lines
from app.core.error_details import NO_GATEWAY

_JOB_COLUMNS: Final = ("kind", "started_ms", "state", "phase", "done_bytes", "total_bytes", "destination", "error")
_NO_PHASE: Final = dict.fromkeys(("phase", "done_bytes", "total_bytes"))  # these describe only the last phase
_UNSCHEDULED: Final = "not scheduled"
Json = Mapping[str, Any]


class _Schedule(NamedTuple):
    """An element of the JSON field `kinds`."""

    kind: str
    destination: str = ""
    interval_s: int = 0
    last_ms: int | None = None
    note: str = ""


def backup_status(client: AdminClient) -> Json:
    """The status of server backups, if there are any, and the field `kinds`. Raises RequestRefused."""
    try:
        status = client.request("GET", "/v1/server-backups")
    except RequestRefused as error:
        if error.code != "NoSuchPath" and error.detail != NO_GATEWAY:
            raise
        status, kinds = {}, [_Schedule("objects", note=f"unknown: {error}"), *_database(client)]
    else:
        kinds = [_of_server("objects", status), *_checkpoints(client)]
    second_site = site_status(client)
    status = {**status, "kinds": [each._asdict() for each in (*kinds, *_control_state(client))]}
    return {**status, "site": second_site} if second_site else status


def print_status(status: Json, *, as_json: bool) -> None:
    """The fields, the tables, and what needs attention in the newest job."""
    if as_json:
        print_lines([format_json(status)])
        return
    fields = {name: value for name, value in status.items() if name not in ("jobs", "kinds", "site")}
    if disk_warning := fields.pop("disk_warning", ""):
        fields["warning"] = "; ".join(filter(None, (fields["warning"], disk_warning)))
    print_lines(format_fields(fields) if fields else [])
    if jobs := status.get("jobs"):
        newest = {job["kind"] == "drill": job for job in reversed(jobs)}.values()  # a drill hides no backup
        rows = [{**job, **_NO_PHASE} if job["state"] == "done" else job for job in jobs]
        print_lines(["", *format_table(rows, _JOB_COLUMNS), *(line for job in newest for line in attention_lines(job))])
    if "kinds" in status:
        print_lines([*([""] if fields else []), *format_table(status["kinds"])])
    if "site" in status:
        print_lines(["", "second site", *status_lines(status["site"])])


def attention_lines(job: Json) -> Iterator[str]:
    """A job's outage, warnings and damaged objects. Servers of 0.3.0 send none of these fields."""
    if job.get("waiting"):
        yield f"the {job['kind']} is {job['waiting']}"
    yield from (f"warning: {text}" for text in job["result"].get("warnings", ()))
    if names := job["result"].get("damaged_names"):
        yield f"the damaged objects include {names}"


def _of_server(kind: str, status: Json) -> _Schedule:
    note = status["warning"] or ("" if status["interval_s"] else _UNSCHEDULED)
    return _Schedule(kind, status["destination"], status["interval_s"], status["last_ms"], note)


def _checkpoints(client: AdminClient) -> list[_Schedule]:
    """A cluster has database backups instead."""
    try:
        return [_of_server("checkpoint", client.request("GET", "/v1/checkpoints"))]
    except RequestRefused as error:
        return _database(client) if error.code == "NoSuchPath" else _unknown("checkpoint", error)


def _unknown(kind: str, error: RequestRefused) -> list[_Schedule]:
    """Each kind has its own permission, and a gateway of 0.4.0 serves only one kind."""
    return [] if error.code == "NoSuchPath" else [_Schedule(kind, note=f"unknown: {error}")]


def _control_state(client: AdminClient) -> list[_Schedule]:
    try:
        found = client.request("GET", "/v1/backups")
    except RequestRefused as error:
        return _unknown("control state", error)
    return [
        _Schedule("control state", each["target"], found["interval_s"], each["last_ms"], each["reason"])
        for each in found["targets"]
    ] or [_Schedule("control state", note=_UNSCHEDULED)]


def _database(client: AdminClient) -> list[_Schedule]:
    try:
        found = client.request("GET", "/v1/cluster").get("metadata", {}).get("backup")
    except RequestRefused as error:
        return _unknown("database", error)
    if found is None:
        return [_Schedule("database", note="unknown: no gateway reports on it")]
    note = found["error"] or ("" if found["destination"] else _UNSCHEDULED)
    return [_Schedule("database", found["destination"], found["interval_s"], found["last_ms"], note)]
