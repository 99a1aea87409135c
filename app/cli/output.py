"""Formats lines, tables, sizes and times, and shows progress while `zapfs admin` waits."""

import json
import os
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final, TextIO

from app.config import values
from app.core.foreign_text import Verbatim, printable
from app.core.harm import Harm, consent_flag
from app.core.health.causes import explain
from app.core.health.codes import DATA_DIR_SHARES_DISK, MORE_SPACE_POSSIBLE
from app.core.health.conditions import CRITICAL, READS, WRITES
from app.core.health.verdict import Verdict
from app.core.limits import TIB
from app.core.sizes import rounded_size
from app.runtime.processors import machine_budget
from app.services.cluster.redundancy_history import has_stalled

ProgressOf = Callable[[Any], tuple[float, str] | None]
"""Response of GET /v1/cluster -> share done (0..1) and a text on what is left; None when nothing is left."""


EXIT_INTERRUPTED: Final = 130  # as shells report SIGINT
EXIT_PIPE_CLOSED: Final = 141  # as shells report SIGPIPE


class OutputFailed(Exception):
    """Standard output cannot be written. `code`: the exit code; nothing is said about a closed pipe."""

    def __init__(self, code: int, reason: str) -> None:
        super().__init__(reason)
        self.code = code


class WorkFailed(Exception):
    """The work that a command waited for has ended without success."""


def replace_closed_streams() -> None:
    """Python has no object for a standard stream that was closed at the start, and the next file would get its number.

    Input is then empty, and errors are discarded. Writing output still fails, so that the command reports the loss.
    """
    for name, mode, flags in (("stdin", "r", os.O_RDONLY), ("stdout", "w", os.O_RDONLY), ("stderr", "w", os.O_WRONLY)):
        if getattr(sys, name) is None:
            descriptor = os.open(os.devnull, flags)
            os.set_inheritable(descriptor, True)
            setattr(sys, name, os.fdopen(descriptor, mode, errors="backslashreplace"))


def print_line(line: str) -> None:
    """Print a line on standard output. Unless it is Verbatim, no text in it can begin a line or control a terminal."""
    sys.stdout.write(printable(line) + "\n")
    sys.stdout.flush()


def print_lines(lines: Iterable[str]) -> None:
    """Print lines on standard output. Raises OutputFailed; what was not written is discarded then, or Python would try
    again at exit."""
    try:
        for line in lines:
            print_line(line)
    except OSError as error:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        if isinstance(error, BrokenPipeError):
            raise OutputFailed(EXIT_PIPE_CLOSED, "") from error
        raise OutputFailed(1, f"the output cannot be written: {error.strerror}") from error


def print_error(line: str, program: str = "zapfs") -> None:
    """Print a line on standard error, escaped as by `print_line`."""
    sys.stderr.write(f"{program}: {printable(line)}\n")
    sys.stderr.flush()


def format_json(value: Any, indent: int = 1) -> Verbatim:
    """The output of --json. JSON's own escapes leave only printable ASCII."""
    return Verbatim(json.dumps(value, indent=indent))


def format_harm(field: Iterable[Mapping[str, Any]], flag: str = "") -> list[str]:
    """The JSON field `harm`. `flag`: the option that gives consent, for a command without --allow."""
    harms, lines = [Harm.from_json(each) for each in field], []
    for each in harms:
        lines += [str(each), *(f"  {name}" for name in each.examples)]
    needed = consent_flag(harms)
    return [*lines, f"to accept this harm, add {flag or needed}"] if needed else lines


def format_table(rows: Sequence[Mapping[str, Any]], columns: Sequence[str] = ()) -> list[str]:
    """The lines of a table; "none" without rows. `columns`: () for all columns of the first row."""
    if not rows:
        return ["none"]
    names = [name for name in columns if name in rows[0]] or list(rows[0])
    titles = [_without_unit(name) if all(_is_number(row.get(name)) for row in rows) else name for name in names]
    cells = [[(title if titles.count(title) == 1 else name).upper() for name, title in zip(names, titles, strict=True)]]
    cells += [[printable(format_field(name, row.get(name))) for name in names] for row in rows]
    widths = [max(len(line[column]) for line in cells) for column in range(len(names))]
    return ["  ".join(one.ljust(width) for one, width in zip(line, widths, strict=True)).rstrip() for line in cells]


def _is_number(value: Any) -> bool:
    return value is None or (isinstance(value, int) and not isinstance(value, bool))


def _without_unit(name: str) -> str:
    """The title of a column whose values `format_field` prints with a unit of their own, or as dates."""
    words = name.split("_")
    if "bytes" not in words:
        return name.removesuffix("_ms")
    if name.endswith("bytes_per_s"):
        return name.removesuffix("bytes_per_s") + "rate"
    if words[-1] == "bytes" and "size" not in words:
        return name.removesuffix("bytes") + "size"
    return "_".join(word for word in words if word != "bytes")


def format_fields(response: Mapping[str, Any], prefix: str = "") -> list[str]:
    """A line for each field, nested ones too. A list of objects becomes a table, a policy is printed as JSON."""
    lines = []
    for name, value in response.items():
        if name in ("document", "trust"):
            lines += [f"{prefix}{name}", *("  " + line for line in json.dumps(value, indent=2).splitlines())]
        elif isinstance(value, Mapping) and value:
            lines += format_fields(value, f"{prefix}{name}.")
        elif isinstance(value, list) and value and isinstance(value[0], Mapping):
            rows = (line for one in value for line in format_fields(one)) if _deep(value) else format_table(value)
            lines += [prefix + name, *("  " + line for line in rows)]
        else:
            lines.append(f"{prefix + name:28} {format_field(name, value)}")
    return lines


def _deep(rows: Sequence[Mapping[str, Any]]) -> bool:
    return any(isinstance(value, Mapping) and value for value in rows[0].values())


def format_field(name: str, value: Any) -> str:
    """A value by the name of its field: bytes as a size, milliseconds as a time."""
    if isinstance(value, int) and not isinstance(value, bool):
        if "bytes" in name.split("_"):
            return format_size(value) + ("/s" if name.endswith("_per_s") else "")
        if name.endswith("_ms"):
            return format_time(value)
    return format_cell(value)


def format_cell(value: Any) -> str:
    """One value; "-" for none."""
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, list):
        return ",".join(format_cell(one) for one in value) or "-"
    if isinstance(value, Mapping):
        return ",".join(f"{name}={format_cell(one)}" for name, one in value.items()) or "-"
    return "-" if value is None or value == "" else str(value)


# --- sizes and times


SIZE_TIB_MAX = 1 << 20  # in TiB: one exbibyte


def parse_size(text: str) -> int:
    """Bytes of "64MiB". Raises ValueError."""
    try:
        return values.size(0, SIZE_TIB_MAX * TIB)(text)
    except ValueError as error:
        raise ValueError(f'"{text}" {error}') from None


def describe_resources() -> str:
    """The cores and the memory from which this process derives its defaults."""
    cores, memory = machine_budget()
    return f"{format_size(memory)} of memory, {cores} {'core' if cores == 1 else 'cores'}"


def format_size(count: int | None) -> str:
    """Format a size: 12.5 GiB."""
    return "-" if count is None else rounded_size(count)


def format_time(at_ms: int) -> str:
    """Milliseconds since 1970 as ISO 8601, "-" for never."""
    return datetime.fromtimestamp(at_ms / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ") if at_ms else "-"


# --- responses of `zapfs admin cluster`


Row = Mapping[str, Any]
_ADVICE: Final = (DATA_DIR_SHARES_DISK.code, MORE_SPACE_POSSIBLE.code)  # the notices that a status shows in full


def format_status(response: Row) -> list[str]:
    """The state of the whole cluster."""
    devices, transition = response["devices"], response["transition"]
    healed = "yes" if response["healed"] else "no: " + "; ".join(response["not_healed_because"])
    nodes = {state: [one for one, its in response["nodes"].items() if its == state] for state in _NODE_STATES}
    states = ", ".join(f"{devices[state]} {state}" for state in ("in", "waiting", "draining", "out") if devices[state])
    filled = f"{devices['filled_percent']} % of {format_size(devices['bytes_total'])} used"
    is_unreported = bool(devices["in"]) and not devices["bytes_total"]  # as without a leader
    lines = [
        f"cluster     {response['cluster_id'] or 'not bootstrapped yet'}",
        f"epoch       {response['epoch']}, control state version {response['version']}",
        f"healed      {healed}",
        *([f"machines    {response['machines']['summary']}"] if "machines" in response else []),
        *_redundancy_of_cluster(response.get("redundancy")),
        *_zones(response.get("zones")),
        *_metadata(response.get("metadata"), 12, problems=False),
        *format_health(response, 12),
        f"nodes       {_nodes(nodes)}",
        f"releases    {_releases(response.get('releases', {}))}",
        *_node_tls(response.get("node_tls")),
        f"devices     {states or 'none'}; {'their use is unknown' if is_unreported else filled}",
        *_capacity(devices, response, 12),
        *_space(response.get("space"), 12),
        *_savings(response, 12),
        f"transition  {_transition(transition)}",
        "",
    ]
    profiles = [_of(one, _PROFILE_COLUMNS) for one in response["profiles"]]
    work = [_of(one, _WORK_COLUMNS) | _pace(one) for one in response["work"]]
    if is_unreported:
        profiles = [one | dict.fromkeys(_CHUNK_COLUMNS, "unknown") for one in profiles]
        work = [one | dict.fromkeys((*_WORK_COLUMNS[1:], "rate", "eta"), "unknown") for one in work]
    return [*lines, *format_table(profiles), "", *format_table(work)]


def format_health(status: Row, width: int) -> list[str]:
    """The verdict, and each problem with its next step, causes first. Releases before 0.4.0 send only warnings."""
    if "health" not in status:
        return ["warning".ljust(width) + line for line in status.get("warnings", ())]
    verdict = Verdict.from_json(status["health"])
    lines = ["health".ljust(width) + verdict.state + (f" ({', '.join(verdict.codes)})" if verdict.codes else "")]
    lines += ["objects".ljust(width) + line for line in format_access(verdict)]
    for problem, _, is_consequence, next_step in explain(verdict.problems):
        label = CRITICAL if problem.severity == CRITICAL else "warning"
        if is_consequence:
            lines.append("  effect".ljust(width) + f"{label}: {problem.message}")
        else:
            lines.append(label.ljust(width) + problem.message)
        lines += ["  next step".ljust(width) + next_step] if next_step else []
    for advice in (each for each in verdict.conditions if each.code in _ADVICE):
        lines += ["advice".ljust(width) + advice.message, "  next step".ljust(width) + advice.remedy]
    return lines


def format_access(verdict: Verdict) -> list[str]:
    """A line on reads and writes, unless both are known to work."""
    reads, writes = verdict.access(READS), verdict.access(WRITES)
    return [] if reads == writes == "yes" else [f"readable: {reads}, writable: {writes}"]


def _capacity(capacity: Row, status: Row, width: int) -> list[str]:
    """The usable capacity and the conversions. Releases before 0.4.0 send neither."""
    if not capacity.get("bytes_usable") and not capacity.get("fullest_percent"):
        return []
    if "disks" not in status and capacity["fullest_device"] is None:
        return ["usable".ljust(width) + "unknown: no device has reported its free space"]
    room = f"{format_size(capacity['bytes_usable_free'])} of {format_size(capacity['bytes_usable'])} free for objects"
    name = "disk" if "disks" in status else f"device ({capacity['fullest_device']})"
    return [
        "usable".ljust(width) + f"{room}; the fullest {name} is {capacity['fullest_percent']} % full",
        *("conversion".ljust(width) + format_conversion(one) for one in status["conversions"]),
    ]


def format_conversion(row: Row) -> str:
    """The progress or the result of a conversion."""
    state = "running" if not row["finished"] else "incomplete" if row["problem"] else "finished"
    counts = (
        f"{row['checked']} objects checked, {format_size(row['converted_bytes'])} converted, {row['failed']} failed"
    )
    return f"{row['storage_class']} {state}: {counts}" + (f"; {row['problem']}" if row["problem"] else "")


def format_profile_change(response: Row | None) -> list[str]:
    """The result of `cluster profile`."""
    if response and response.get("dry_run"):
        return format_rehearsal(response)
    if not response or "conversion" not in response:
        return ["cluster profile: done"]
    return ["existing objects are being converted; `zapfs admin cluster status` shows the progress"]


def _space(summary: Row | None, width: int) -> list[str]:
    """None from an earlier release, and before the first measurement."""
    if summary is None:
        return []
    labels = {"live": "live", "overhead": "redundancy and overhead", "pending": "awaiting deletion"}
    labels |= {"metadata": "metadata", "unexplained": "unexplained"}
    text = ", ".join(f"{format_size(summary[name + '_bytes'])} {label}" for name, label in labels.items())
    if summary["unreachable_devices"]:
        text += f"; unknown on {summary['unreachable_devices']} unreachable device(s)"
    return ["space".ljust(width) + ("about " if summary["estimated"] else "") + text]


def _savings(response: Row, width: int) -> list[str]:
    if "savings" not in response:  # an earlier release
        return []
    report, text = response["savings"], "not measured yet"
    if report is not None:
        deduplicated, compressed = (format_size(report[f"{way}_bytes"]) for way in ("deduplication", "compression"))
        about = "about " if report["estimated"] else ""
        total = format_size(report["object_bytes"])
        text = f"{deduplicated} by deduplication and {about}{compressed} by compression, of {total}"
    return ["saved".ljust(width) + text]


def _node_tls(status: Row | None) -> list[str]:
    """Managers of older releases do not send it."""
    if status is None:
        return []
    if status["enforced"]:
        return ["node TLS    required by all gateways and file hosts"]
    modes = status["nodes"]
    groups = {mode: [node for node in modes if modes[node] == mode] for mode in sorted(set(modes.values()))}
    listed = [f"{mode} on {'all nodes' if len(groups) == 1 else ', '.join(nodes)}" for mode, nodes in groups.items()]
    state = "not confirmed" if groups.keys() <= {"require", "unknown"} else "not enforced"
    return ["node TLS    " + "; ".join([state, *listed])]


def _redundancy_of_cluster(report: Row | None) -> list[str]:
    """Managers of older releases do not send it."""
    if report is None:
        return []
    hosts = report["hosts_may_fail"]
    counted = f"{hosts} hosts" if hosts > 1 else "one host"
    fail = f"any {counted} may fail without data loss" if hosts else "no host may fail"
    data = report.get("data_hosts_may_fail", hosts)
    if not report.get("may_fail_known", True):
        fail = f"the number of hosts that may fail is {_UNKNOWN_MARGIN}"
    elif data > hosts:
        fail += f" (object data alone survives the loss of {data})"
    return [f"redundancy  {_since(report['level'], report['level'], report)}; {fail}"]


def _zones(report: Row | None) -> list[str]:
    """Nothing for a single zone. Managers before 0.5.0 do not send it."""
    if report is None or len(report["names"]) < 2:
        return []
    may_fail = {scope: "unknown" if count is None else count for scope, count in report["may_fail"].items()}
    lines = [
        "{names}; zone failures tolerated: {reads} for reads, {writes} for writes".format(
            names=", ".join(report["names"]), **may_fail
        ),
        "object data {data_reads} for reads and {data_writes} for writes, database {database}, gateways {gateways}, "
        "managers {managers}".format(**may_fail),
    ]
    if report["without_zone"]:
        lines.append(f"the zone of {', '.join(report['without_zone'])} is unknown; see docs/reference/zones.md")
    return [f"zones       {line}" for line in lines]


def _metadata(report: Row | None, width: int, *, problems: bool = True) -> list[str]:
    """Where the database and its standbys are, with labels of `width` characters. Older releases do not send it."""
    if report is None:
        return []
    lines = [("database", report["database"] or "not reported by any gateway")]
    lines += [("member", _member(one, report["replication"])) for one in report.get("members", ())]
    lines += [line for shard in report.get("shards", ()) for line in _shard(shard)]
    if (backup := report.get("backup")) and backup["destination"]:
        last = {None: "unknown", 0: "none yet"}.get(backup["last_ms"]) or format_time(backup["last_ms"])
        lines.append(("backup", f"{last}; every {backup['interval_s']} s to {backup['destination']}"))
    lines += [("standby", f"{one['path']} ({one['state']})") for one in report["standbys"]]
    lines += [("set aside", path) for path in report["set_aside"]]
    lines += [("risk", line) for line in report["single_points_of_failure"]]
    if not report["serving"]:
        lines.append(("serving", "no: every gateway is unreachable or rejects requests"))
    lines += [("warning", line) for line in report["problems"] if problems]
    return [f"{label:{width}}{text}" for label, text in lines]


def _shard(shard: Row) -> list[tuple[str, str]]:
    """The lines of the verdict show why a shard is not up."""
    size = shard["size"]
    if size is None:
        return [("shard", f"{shard['name']}: {shard['state']}; not measured yet")]
    counts = (f"{size[f'{unit}s']:,} {unit}{'s' * (size[f'{unit}s'] != 1)}" for unit in ("bucket", "object"))
    measured = f"{format_size(size['bytes'])}, {', '.join(counts)} at {format_time(size['measured_ms'])}"
    largest = ", ".join(f"{bucket['name']} ({bucket['objects']:,})" for bucket in size["largest"])
    return [("shard", f"{shard['name']}: {shard['state']}; {measured}"), *([("  largest", largest)] if largest else [])]


def _member(member: Row, replication: str) -> str:
    facts = [member["state"], *(["writer"] if member["is_writer"] else [])]
    if member["lag"] is not None:
        facts.append(f"lag {member['lag']}")
    if member.get("version"):
        facts.append(f"version {member['version']}")
    return f"{member['address']}{f' ({replication})' if replication else ''}: {', '.join(facts)}"


_UNKNOWN_MARGIN = "unknown until the fragments have been compared"
_NODE_STATES = ("up", "down", "unknown")


def _nodes(nodes: Mapping[str, Sequence[str]]) -> str:
    """The number of nodes by state, with the names of those that are not up."""
    pieces = [f"{len(nodes['up'])} up"]
    for state in ("down", "unknown"):
        names = nodes[state]
        if names or state == "down":
            pieces.append(f"{len(names)} {state}{': ' + ', '.join(names) if names else ''}")
    return ", ".join(pieces)


def _releases(releases: Mapping[str, str]) -> str:
    """The number of nodes by release. Managers of release 0.1.0 do not send this."""
    counts = Counter(releases.values())
    return ", ".join(f"{text} on {counts[text]}" for text in sorted(counts, reverse=True)) or "unknown"


_CHUNK_COLUMNS = ("full", "reduced", "critical", "lost", "unswept")
_PROFILE_COLUMNS = ("number", "storage_class", "in_force", "redundancy", *_CHUNK_COLUMNS)
_WORK_COLUMNS = ("kind", "done", "waiting", "errors")


def _of(row: Row, columns: Sequence[str]) -> dict[str, Any]:
    return {name: row[name] for name in columns}


def _transition(report: Row | None) -> str:
    if report is None:
        return "none"
    follows = "; another transition is queued" if report["another_follows"] else ""
    epochs = f"epoch {report['from_epoch']} to {report['to_epoch']}"
    outlook = "blocked" if report.get("blocked_by") else f"ETA {_eta(report['eta_s'])}"
    left = f"{report['groups_pending']} groups remaining, {outlook}"
    return f"{epochs}: {report['complete_percent']} % complete, {left}{follows}"


def _pace(work: Row) -> dict[str, str]:
    return {"rate": f"{format_size(work['bytes_per_s'])}/s", "limit": _limit(work), "eta": _eta(work["eta_s"])}


def _limit(work: Row) -> str:
    if work["paused"]:
        return "paused"
    return f"{format_size(work['limit_bytes_per_s'])}/s" if work["limit_bytes_per_s"] else "host setting"


def _eta(seconds: int | None) -> str:
    if seconds is None:
        return "?"
    hours, rest = divmod(seconds, 3_600)
    if hours:
        return f"{hours} h {rest // 60} min"
    return f"{rest // 60} min {rest % 60} s" if rest >= 60 else f"{rest} s"


def format_rows(response: Row) -> list[str]:
    """The only list of a response, as a table."""
    return format_table(next(iter(response.values())))


def format_disks(response: Row) -> list[str]:
    """The disks of a single machine, and how safe its objects are."""
    if response.get("dry_run"):
        return format_rehearsal(response)
    columns = ("path", "state", "status", "bytes_total", "bytes_free", "filled_percent", "errors")
    rows = [{name: one[name] for name in columns} for one in response["disks"]]
    reasons = [one["why"] for one in response["disks"] if one["why"]]
    heads = [f"redundancy    {_redundancy(response)}", f"next failure  {_next_failure(response)}"]
    if response.get("unready"):
        heads.insert(0, f"serving       no: {response['unready']}")
    return [
        *heads,
        *_metadata(response.get("metadata"), 14, problems="health" not in response),
        *_capacity(response.get("capacity", {}), response, 14),
        *_space(response.get("space"), 14),
        *_savings(response, 14),
        *format_health(response, 14),
        "",
        *format_table(rows),
        *reasons,
    ]


def _redundancy(response: Row) -> str:
    return _since(f"{response['redundancy']} ({response['kept_as']})", response["redundancy"], response)


def _since(text: str, level: str, response: Row) -> str:
    """Such as: reduced since 14:02, 81 % restored, ETA 15:10. Times are those of the reader's clock."""
    pieces = [text]
    if response["since_ms"]:
        pieces[0] += f" since {_clock(response['since_ms'])}"
    if response["restored_percent"] is not None:
        done = "checked" if level == "unknown" else "restored"
        pieces.append(f"{response['restored_percent']} % {done}")
    if response["done_ms"]:
        pieces.append(f"ETA {_clock(response['done_ms'])}")
    elif has_stalled(response["restored_percent"], response["done_ms"]):
        pieces.append("no progress: the remaining work may be waiting for a disk, a host or free space")
    return ", ".join(pieces)


def _next_failure(response: Row) -> str:
    spare = response["disks_may_fail"]
    data = response.get("data_disks_may_fail", spare)
    if response["redundancy"] == "lost":
        return "some objects are unreadable; `zapfs admin loss list` shows them"
    if response.get("converting"):
        return "objects that have not moved to the devices yet will be lost if the disk of the data directory fails"
    if not response.get("may_fail_known", True):
        return _UNKNOWN_MARGIN
    text = "any one disk may fail" if spare == 1 else f"any {spare} disks may fail at the same time"
    if unverified := response.get("unverified_disks"):
        text += f", if the disks are independent: the kernel cannot identify the hardware of {unverified} of them"
    text = text if spare else "objects will be lost if one disk fails"
    return f"{text} (limited by the database; object data alone survives {data})" if data > spare else text


def _clock(at_ms: int) -> str:
    return datetime.fromtimestamp(at_ms / 1000).astimezone().strftime("%H:%M")


def format_layout(response: Row) -> list[str]:
    """A line for each group of each width."""
    found = [
        {"width": width, "group": group, "devices": homes, "complete": "no" if group in moving else "yes"}
        for width, groups in response["maps"].items()
        for moving in [set(response["pending"].get(width, ()))]
        for group, homes in enumerate(groups)
    ]
    return [f"epoch {response['epoch']}, {response['groups']} groups", "", *format_table(found)]


def format_device_changes(response: Row) -> list[str]:
    """The new states of devices."""
    if response.get("dry_run"):
        return format_rehearsal(response)
    numbers = {what: found for what, found in response.items() if what != "effects"}
    lines = [f"{what}: {', '.join(map(str, found))}" for what, found in numbers.items() if found]
    lines += [f"note: {line}" for line in response.get("effects", ())]
    if response.get("out"):
        lines.append("Remove the devices that are out with `remove-devices` after the transition.")
    return lines or ["nothing changed"]


def format_rehearsal(response: Row) -> list[str]:
    """The effects that a change would have."""
    space, shown_as_harm = response["space"], response["risk_of_loss"] if response.get("harm") else ""
    changed = [f"{what}: {', '.join(map(str, found))}" for what, found in response.items() if _is_numbers(found)]
    lines = [
        "dry run: nothing was changed. The change would have these effects:",
        *changed,
        f"moves   about {format_size(space['bytes_to_move'])}"
        + (f", of which {format_size(rebuilt)} must be rebuilt" if (rebuilt := space.get("bytes_to_rebuild")) else ""),
        f"used    {space['filled_percent']} % now, {space['filled_percent_after']} % afterwards",
        *_capacity_change(space),
        *(f"note: {line}" for line in response["effects"] if line != shown_as_harm),
        *format_harm(response.get("harm", ()), "--lost"),
        "",
    ]
    columns = ["objects", "storage_class", "kept_as", "hosts_may_fail", "disks_may_fail"]
    if any(row.get("zones_may_fail") or row.get("zones_may_fail_after") for row in response["redundancy"]):
        columns.append("zones_may_fail")
    rows = [
        {name: _change(one[name], one.get(f"{name}_after", one[name])) for name in columns}
        for one in response["redundancy"]
    ]
    return lines + format_table(rows)


def _capacity_change(space: Row) -> list[str]:
    if "bytes_usable" not in space:  # a release before 0.4.0
        return []
    now, then = (format_size(space[name]) for name in ("bytes_usable_free", "bytes_usable_free_after"))
    fullest = f"{space['fullest_percent_after']} % afterwards ({space['fullest_name_after']})"
    return [f"fullest {space['fullest_percent']} % now, {fullest}", f"usable  {now} free now, {then} afterwards"]


def _is_numbers(value: Any) -> bool:
    return isinstance(value, list) and bool(value) and all(isinstance(one, int) for one in value)


def _change(now: Any, then: Any) -> str:
    return str(now) if now == then else f"{now} -> {then}"


def format_healing(response: Row) -> list[str]:
    """The settings of repair, rebalance or scrub."""
    limit = (
        f"{format_size(response['bytes_per_s'])}/s on each host"
        if response["bytes_per_s"]
        else "limited by the settings of each host"
    )
    lines = [f"{response['kind']}: {'paused' if response['paused'] else 'running'}, {limit}"]
    return [*lines, f"all data is verified every {response['days']} days"] if response["days"] else lines


# --- progress of work that continues after its command


_POLL_SECONDS: Final = 1.0
_CALM_POLLS: Final = 3  # hosts report with heartbeats, so one response without work may be older than the command
_WIDTH: Final = 30
ProgressReport = tuple[float, str] | None


def transition_progress(response: Any) -> ProgressReport:
    """Done when no transition is running."""
    transition = response["transition"]
    if transition is None:
        return None
    left = [f"{transition['groups_pending']} groups remaining", *transition.get("blocked_by", ())]
    return transition["complete_percent"] / 100, "; ".join(left)


def repair_progress(response: Any) -> ProgressReport:
    """Done when everything that can be repaired is. Lost data does not count."""
    sums = {name: sum(one[name] for one in response["profiles"]) for name in ("full", "reduced", "critical", "unswept")}
    short = sums["reduced"] + sums["critical"] + sums["unswept"]
    if not short:
        return None
    return sums["full"] / (sums["full"] + short), f"{short} remaining"


def scrub_progress(response: Any) -> ProgressReport:
    """Done when every host has finished its pass."""
    work = next(one for one in response["work"] if one["kind"] == "scrub")
    if not work["waiting"]:
        return None
    return work["done"] / (
        work["done"] + work["waiting"]
    ), f"{work['waiting']} remaining, {format_size(work['bytes_per_s'])}/s"


def wait_until_done(
    poll: Callable[[], Any], settled: ProgressOf, what: str, pause: Callable[[float], None] = time.sleep
) -> None:
    """Return when the work is done; `poll` gives a response of GET /v1/cluster. Shows the progress on stderr: a bar on
    a terminal, else a line for each step. Raises what `poll` raises, and KeyboardInterrupt."""
    steps, calm = ProgressDisplay(what, sys.stderr), 0
    try:
        while calm < _CALM_POLLS:
            report = settled(poll())
            calm = calm + 1 if report is None else 0
            if report is not None:
                steps.show(*report)
            if calm < _CALM_POLLS:
                pause(_POLL_SECONDS)
        steps.show(1.0, "done")
    finally:
        steps.close()


class ProgressDisplay:
    """Shows progress, once for each change."""

    def __init__(self, what: str, out: TextIO) -> None:
        self._what = what
        self._out = out
        self._bar = out.isatty()
        self._last = ""

    def show(self, share: float, left: str) -> None:
        """Display the progress. `share`: 0..1. `left`: describes the remaining work."""
        percent = f"{share * 100:3.0f} %  {printable(left)}"
        if percent == self._last:
            return
        self._last = percent
        if self._bar:
            filled = round(share * _WIDTH)
            self._out.write(f"\r{self._what}  [{'#' * filled}{'.' * (_WIDTH - filled)}] {percent}\033[K")
        else:
            self._out.write(f"{self._what}: {percent.strip()}\n")
        self._out.flush()

    def close(self) -> None:
        """End the line of the progress bar."""
        if self._bar and self._last:
            self._out.write("\n")
            self._out.flush()


def format_import(response: Mapping[str, Any]) -> list[str]:
    """The result of an identity import or of its dry run."""
    missing = response.get("incomplete", ())  # absent before 0.3.0
    lines = [
        *response["created"],
        *(f"not created: {line}" for line in response["refused"]),
        *(f"note: {line}" for line in response["remarks"] if line not in missing),
        *(f"incomplete: {line}" for line in missing),
    ]
    return [f"from {response['source']}:", *(lines or ["nothing new"])]


def import_failure(response: Mapping[str, Any]) -> str:
    """Why an import is incomplete; "" if it is complete."""
    count = len(response["refused"]) + len(response.get("incomplete", ()))
    return (
        f'the import is incomplete: see the {count} lines that begin with "not created" or "incomplete"'
        if count
        else ""
    )
