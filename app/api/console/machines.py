"""The Nodes section: the status of disks, hosts and managers, and the redundancy of stored objects.

For a cluster it shows zones, hosts and disks. For a single server it shows the disks.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple
from urllib.parse import quote

from flask import request
from werkzeug.wrappers import Response

from app.api.console import edits
from app.api.console.context import ApiError, ConsoleContext
from app.api.console.texts import say, texts_below
from app.core.errors import Unavailable
from app.core.health import codes
from app.core.health.causes import PlacedCondition, explain
from app.core.health.conditions import CRITICAL
from app.core.health.verdict import HEALTHY, Verdict, kind_of
from app.core.limits import MIB
from app.core.sizes import parse_size

Row = Mapping[str, Any]
_HOME: Final = "/machines"
_DISKS_LARGE: Final = 60  # from more disks on, the picture is drawn smaller
_CAUSES_MAX: Final = 3  # in the banner
_BADGE_KINDS: Final = {"full": "good", "reduced": "warn", "critical": "bad", "lost": "bad", "unknown": "plain"}
"""Level of redundancy -> the colour that goes with its word."""


_TITLES: Final = {
    codes.NO_DEVICES: "empty",
    codes.OBJECTS_LOST: "lost",
    codes.DATABASE_STOPPED: "database_stopped",
    codes.NO_GATEWAY: "not_serving",
    codes.NO_LEADER: "no_leader",
    codes.DATABASE_PROBLEM: "database",
    codes.READS_UNAVAILABLE: "unreadable",
    codes.WRITES_UNAVAILABLE: "unwritable",
    codes.REDUNDANCY_CRITICAL: "critical",
    codes.REDUNDANCY_REDUCED: "reduced",
    codes.REDUNDANCY_UNKNOWN: "unknown",
    codes.GATEWAY_UNREADY: "gateway",
    codes.GATEWAY_DOWN: "gateway",
    codes.DATABASE_MEMBER_DOWN: "database_warning",
    codes.DATABASE_BACKUP_FAILED: "database_warning",
    codes.NO_STANDBY: "single_metadata",
}
"""The conditions that have a title of their own, as keys of the texts `machines.verdict`."""


class Headline(NamedTuple):
    """The verdict in words. `kind`: the colour; good, warn, bad or plain. `next_failure`: the effect of another
    failure. `level`: the key of the title. `is_problem`: every page shows it as a banner."""

    kind: str
    title: str
    next_failure: str
    level: str
    is_problem: bool
    findings: Sequence[PlacedCondition] = ()

    @property
    def causes(self) -> str:
        """The first causes as a sentence; "" if no condition follows from another."""
        messages = [one.condition.message for one in self.findings if one.is_cause]
        more = len(messages) - _CAUSES_MAX
        listed = [*messages[:_CAUSES_MAX], *([say("machines.more_troubles", count=more)] if more > 0 else [])]
        return say("machines.causes", causes="; ".join(listed)) if listed else ""


class Status(NamedTuple):
    """What the overview, the Nodes page and the banner say. `report`: GET /v1/cluster in a cluster, otherwise
    /v1/disks. `nodes`, `devices`: of a cluster. `usable_bytes`: for objects, after redundancy; 0 if unknown."""

    verdict: Headline
    report: Row
    bytes_used: int
    bytes_total: int
    nodes: list[Row]
    devices: list[Row]
    usable_bytes: int = 0
    usable_free_bytes: int = 0


class DiskView(NamedTuple):
    """A device in the picture. `word`: "" for one that simply works."""

    number: int
    kind: str
    word: str
    filled_percent: int | None


class Host(NamedTuple):
    """A file host with its devices."""

    node_id: str
    kind: str
    word: str
    disks: list[DiskView]


def is_visible(console: ConsoleContext) -> bool:
    """Whether the person may see the machines."""
    return console.operator and (console.may("GetCluster") or console.may("ListDisks"))


def tabs(console: ConsoleContext) -> list[tuple[str, str]]:
    """The pages of this section, for a cluster or a server with disks of its own."""
    names = ["overview", "redundancy", "work", *(["managers"] if console.parts.cluster else [])]
    return [(_HOME if name == "overview" else f"{_HOME}/{name}", say(f"machines.tab.{name}")) for name in names]


# --- the overview


def show_overview(console: ConsoleContext) -> Response:
    """How everything is: in words, then as a picture."""
    return _show_cluster(console) if console.parts.cluster else _show_disks(console)


def status(console: ConsoleContext) -> Status:
    """Raises ApiError, Unavailable."""
    return _cluster_status(console) if console.parts.cluster else _server_status(console)


def _cluster_status(console: ConsoleContext) -> Status:
    summary = console.admin("GET", "/v1/cluster")
    nodes, devices = (console.admin("GET", f"/v1/cluster/{name}")[name] for name in ("nodes", "devices"))
    alone = len({device["node_id"] for device in devices if device["state"] == "in"}) < 2
    shown = headline(summary["health"], summary["redundancy"], "disks" if alone else "hosts", is_cluster=True)
    total, free = summary["devices"]["bytes_total"], summary["devices"]["bytes_free"]
    return Status(shown, summary, total - free, total, nodes, devices)


def _server_status(console: ConsoleContext) -> Status:
    report = console.admin("GET", "/v1/disks")
    shown = headline(report["health"], report, "disks", is_cluster=False)
    measured = [disk for disk in report["disks"] if disk["bytes_total"] and disk["status"] == "up"]
    total, free = (sum(disk[name] for disk in measured) for name in ("bytes_total", "bytes_free"))
    return Status(shown, report, total - free, total, [], [])


def _show_cluster(console: ConsoleContext) -> Response:
    found = _cluster_status(console)
    summary = found.report
    nodes = found.nodes
    devices = found.devices
    hosts = [node for node in nodes if node["role"] == "file" and node["devices"]]
    zones = _zones(hosts, devices)
    has_machines = "machines" in summary and console.may("ListMachines")
    return console.page(
        "machines/cluster.html",
        tabs=tabs(console),
        verdict=found.verdict,
        redundancy=summary["redundancy"],
        summary=summary,
        zones=zones,
        machines=console.admin("GET", "/v1/cluster/machines") if has_machines else None,
        troubles=_troubles(zones),
        removable=[] if summary["transition"] else [one["number"] for one in devices if _is_removable(one)],
        many=len(devices) > _DISKS_LARGE,
        hosts=hosts,
        gateways=[node for node in nodes if node["role"] != "file"],
        idle=[node["node_id"] for node in nodes if node["role"] == "file" and not node["devices"] and node["up"]],
    )


def _show_disks(console: ConsoleContext) -> Response:
    shown, report, *_ = _server_status(console)
    # otherwise objects are stored in the data directory
    several = bool(report["disks"] and report["disks"][0]["device_id"])
    return console.page(
        "machines/disks.html",
        tabs=tabs(console) if several else [],
        verdict=shown,
        redundancy=report,
        disks=[{**disk, "kind": _disk_badge(disk)[0], "word": _disk_badge(disk)[1]} for disk in report["disks"]],
        several=several,
        summary=console.admin("GET", "/v1/cluster") if several else None,
    )


def redundancy_level(console: ConsoleContext) -> str:
    """The worst level of all objects."""
    if console.parts.cluster:
        return str(console.admin("GET", "/v1/cluster")["redundancy"]["level"])
    return str(console.admin("GET", "/v1/disks")["redundancy"])


def headline(health: Row, redundancy: Row, unit: str, *, is_cluster: bool) -> Headline:
    """Put a verdict into words. `redundancy` has the number of hosts or disks (`unit`) that may fail."""
    verdict = Verdict.from_json(health)
    may_fail, data = redundancy[f"{unit}_may_fail"], redundancy[f"data_{unit}_may_fail"]
    if verdict.problems:
        general = "critical_problem" if verdict.state == CRITICAL else "warnings"
        general = "unready" if not verdict.ready else f"cluster_{general}" if is_cluster else general
        worst = min(verdict.problems, key=lambda problem: problem.severity != verdict.state)
        kind = "bad" if verdict.state == CRITICAL else "warn"
        level = _TITLES.get(kind_of(worst), general)
    elif verdict.state != HEALTHY:
        kind, level = "plain", _TITLES.get(kind_of(verdict.conditions[0]), "unreported")
    else:
        kind = "good"  # as `zapfs admin check` says; the title still names a missing redundancy
        level = "full" if may_fail else "healthy_single_metadata" if data else "single"
    text = texts_below("machines.verdict_more").get(level)
    if not text and not redundancy["may_fail_known"]:
        text = say("machines.may_fail.unknown")
    elif not text:
        count = {0: "none", 1: "one"}.get(may_fail, "many")
        text = say(f"machines.may_fail.{unit}_{count}", count=may_fail)
        if may_fail and unit == "disks" and redundancy.get("unverified_disks"):
            text += " " + say("machines.may_fail.unverified")
        if data > may_fail:
            text += " " + say("machines.may_fail.metadata", count=data)
    return Headline(
        kind, say(f"machines.verdict.{level}"), text, level, bool(verdict.problems), explain(verdict.conditions)
    )


def _zones(hosts: Iterable[Row], devices: Iterable[Row]) -> dict[str, list[Host]]:
    """The hosts of each zone, with their disks."""
    disks: dict[str, list[DiskView]] = {}
    for device in devices:
        kind, word = _disk_badge(device)
        disks.setdefault(device["node_id"], []).append(DiskView(device["number"], kind, word, device["filled_percent"]))
    zones: dict[str, list[Host]] = {}
    for host in sorted(hosts, key=lambda each: _by_number(each["node_id"])):
        kind, word = _host_badge(host)
        zones.setdefault(host["zone"], []).append(Host(host["node_id"], kind, word, disks.get(host["node_id"], [])))
    return dict(sorted(zones.items()))


def _is_removable(device: Row) -> bool:
    """Whether nothing is on a device any more that has its place there."""
    empty = device["state"] == "draining" and device["fragments"] == 0
    return not device["groups"] and (empty or device["state"] == "out")


def _troubles(zones: Mapping[str, list[Host]]) -> list[tuple[str, str]]:
    """(host, what is wrong there), for hosts and disks that do not work."""
    found = []
    for host in (host for hosts in zones.values() for host in hosts):
        if host.kind == "bad":
            found.append((host.node_id, host.word))
        else:
            found += [
                (host.node_id, f"{say('machines.disk_number', number=disk.number)} {disk.word}")
                for disk in host.disks
                if disk.kind == "bad"
            ]
    return found


def _by_number(name: str) -> list[tuple[int, str]]:
    """Sorts file-10 behind file-9."""
    return [(int(part), "") if part.isdigit() else (-1, part) for part in re.split(r"(\d+)", name)]


def _host_badge(host: Row) -> tuple[str, str]:
    if host["up"] is None:
        return "plain", say("machines.state.unknown")
    return ("good", "") if host["up"] else ("bad", say("machines.state.down"))


def _disk_badge(disk: Row) -> tuple[str, str]:
    """(colour, word) of a device."""
    state = disk["state"].partition(" ")[0]
    if disk.get("groups") == 0 and state == "draining" and _is_removable(disk):
        return "accent", say("machines.state.empty")
    if disk["status"] in ("down", "failing"):
        return "bad", say(f"machines.state.{disk['status']}")
    if state != "in":
        return {"waiting": "accent", "draining": "accent"}.get(state, "warn"), say(f"machines.state.{state}")
    return ("good", "") if disk["status"] == "up" else ("plain", say("machines.state.unknown"))


def show_host(console: ConsoleContext, node_id: str) -> Response:
    """A file host with its disks, and what can be done with them."""
    node = next((one for one in console.admin("GET", "/v1/cluster/nodes")["nodes"] if one["node_id"] == node_id), None)
    if node is None:
        raise ApiError(404, "NoSuchEntity", say("machines.no_such_host", name=node_id[:80]))
    devices = [one for one in console.admin("GET", "/v1/cluster/devices")["devices"] if one["node_id"] == node_id]
    rows = [{**one, "kind": _disk_badge(one)[0], "word": _disk_badge(one)[1]} for one in devices]
    return console.page("machines/host.html", tabs=tabs(console), node=node, badge=_host_badge(node), devices=rows)


# --- redundancy


def show_redundancy(console: ConsoleContext) -> Response:
    """Every profile, and the buckets, whose chunks are counted on demand."""
    summary = console.admin("GET", "/v1/cluster")
    counts = {profile["number"]: profile for profile in summary["profiles"]}
    rows = [
        {**counts[one["number"]], **one, "kind": _BADGE_KINDS[one["level"]]}
        for one in summary["redundancy"]["profiles"]
    ]
    listed, why_none = {"buckets": [], "next": ""}, ""
    try:
        listed = console.admin("GET", f"/v1/buckets?after={quote(request.args.get('after', ''), safe='')}")
    except (Unavailable, ApiError) as error:
        why_none = getattr(error, "message", str(error))
    chosen = request.args.get("bucket", "")
    return console.page(
        "machines/redundancy.html",
        tabs=tabs(console),
        profiles=sorted(rows, key=lambda row: (not row["in_force"], row["storage_class"])),
        buckets=listed["buckets"],
        more=listed.get("next") or "",
        why_none=why_none,
        chosen=chosen,
        counted=_count(console, chosen) if chosen else None,
        texts=texts_below("machines.count") | texts_below("machines.script"),
    )


def count_bucket(console: ConsoleContext) -> Any:
    """For scripts: the redundancy of a bucket's next chunks, as JSON."""
    return _count(console, request.args.get("bucket", ""), request.args.get("after", ""))


def _count(console: ConsoleContext, bucket: str, after: str = "") -> Any:
    return console.admin("GET", f"/v1/cluster/redundancy?bucket={quote(bucket, safe='')}&after={quote(after, safe='')}")


# --- work under way


def show_work(console: ConsoleContext) -> Response:
    """What moves, heals and is verified: how fast, until when."""
    summary = console.admin("GET", "/v1/cluster")
    edits.remember(_rates(summary))
    return console.page("machines/work.html", tabs=tabs(console), summary=summary, rates=_rates(summary))


def _rates(summary: Row) -> dict[str, str]:
    """The limit of each kind of work, as `_rate` reads it back exactly."""
    limits = {work["kind"]: work["limit_bytes_per_s"] or 0 for work in summary["work"]}
    return {kind: f"{rate} B" if rate % MIB else str(rate // MIB or "") for kind, rate in limits.items()}


def change_work(console: ConsoleContext) -> Response:
    """Pause or resume one kind of work, or limit its rate."""
    form = request.form
    kind = form.get("kind", "")
    if kind not in ("repair", "rebalance", "scrub"):
        raise ApiError(400, "InvalidInput", say("machines.form_too_old"))
    content: dict[str, Any] = {}
    if form.get("do") in ("pause", "resume"):
        content["paused"] = form["do"] == "pause"
    elif form.get("do") == "now":
        content["now"] = True
    else:
        edits.require_unchanged(_rates(console.admin("GET", "/v1/cluster")))
        content["rate"] = _rate(form.get("rate", ""))
    console.admin("POST", f"/v1/cluster/{kind}", content)
    return console.go("/console/machines/work", "machines_work")


def _rate(text: str) -> int:
    """Bytes per second of a size, which is in MiB if it has no unit; "" is 0, the setting of each host."""
    with suppress(ValueError):
        if (rate := parse_size(text if text.strip()[-1:].isalpha() else f"{text.strip() or 0} MiB")) < MIB * MIB:
            return rate
    raise ApiError(400, "InvalidInput", say("machines.wrong_rate"))


# --- managers and releases


def show_managers(console: ConsoleContext) -> Response:
    """The managers, and the release of every node."""
    report, summary = console.admin("GET", "/v1/cluster/managers"), console.admin("GET", "/v1/cluster")
    releases = summary["releases"]
    newest = max((text for text in releases.values() if text != "unknown"), key=_by_number, default="")
    leader = next((one for one in report["managers"] if one["leader"]), None)
    return console.page(
        "machines/managers.html",
        tabs=tabs(console),
        managers=report["managers"],
        releases=releases,
        newest=newest,
        behind=sorted((name for name, text in releases.items() if text != newest), key=_by_number),
        join=_join_line(report["managers"], leader) if leader and "machines" not in summary else "",
        is_removable="machines" not in summary,  # under `zapfs node`, a manager leaves with its machine
    )


def _join_line(managers: list[Row], leader: Row) -> str:
    numbers = [int(found[1]) for one in managers if (found := re.search(r"(\d+)$", one["node_id"]))]
    name = f"manager-{max(numbers, default=len(managers)) + 1}"
    return (
        f"zapfs manager --join-manager {leader['grpc_address']} --node-id {name} --data-dir /var/lib/zapfs "
        "--raft-dir /var/lib/zapfs/raft --grpc-bind ADDRESS:8050 --raft-bind ADDRESS:8051 --admin-bind ADDRESS:8060"
    )


def remove_manager(console: ConsoleContext) -> Response:
    """Take a manager out of the cluster."""
    console.admin("POST", "/v1/cluster/managers/remove", {"node_id": request.form.get("node_id", "")})
    return console.go("/console/machines/managers", "machines_manager")
