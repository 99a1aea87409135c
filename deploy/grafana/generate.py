"""Generates the dashboards in this directory: `python deploy/grafana/generate.py`.

A panel takes a line or two here, and sixty in Grafana's format. Thresholds match the alerts in
deploy/prometheus/zapfs.rules.yml. Like the alerts, queries use the worst value that any node reports.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

HERE: Final = Path(__file__).parent
SOURCE: Final = {"type": "prometheus", "uid": "${datasource}"}
GREEN, ORANGE, RED = "green", "orange", "red"

Json = dict[str, Any]
Steps = Sequence[tuple[float, str]]
"""(from this value on, colour), in order; below the first everything is green."""


@dataclass(frozen=True)
class Panel:
    """A panel of a Grafana dashboard.

    `queries`: legend -> PromQL. `kind`: timeseries, stat, bargauge or table. `size`: width, of 24, and height.
    `words`: value -> what is shown instead. `nothing`: shown where no series is. `named`: a
    stat shows its legend too. `colors`: regular expression for legends -> colour.
    """

    title: str
    queries: Mapping[str, str]
    about: str = ""
    unit: str = "short"
    kind: str = "timeseries"
    size: tuple[int, int] = (12, 8)
    steps: Steps = ()
    words: Mapping[float, tuple[str, str]] = field(default_factory=dict)
    range: tuple[float | None, float | None] = (0, None)
    stacked: bool = False
    nothing: str = "-"
    named: bool = False
    colors: Mapping[str, str] = field(default_factory=dict)

    def as_json(self, number: int, place: tuple[int, int]) -> Json:
        """In Grafana's format."""
        return {
            "id": number,
            "type": self.kind,
            "title": self.title,
            "description": self.about,
            "datasource": SOURCE,
            "gridPos": {"x": place[0], "y": place[1], "w": self.size[0], "h": self.size[1]},
            "targets": [
                self._target(letter, *each) for letter, each in zip("ABCDEF", self.queries.items(), strict=False)
            ],
            "fieldConfig": {"defaults": self._field(), "overrides": self._overrides()},
            "options": _OPTIONS[self.kind] | ({"textMode": "value_and_name"} if self.named else {}),
            **({"transformations": _NODE_COLUMNS} if self.kind == "table" else {}),
        }

    def _overrides(self) -> list[Json]:
        return [
            {
                "matcher": {"id": "byRegexp", "options": f"/{legend}/"},
                "properties": [{"id": "color", "value": {"mode": "fixed", "fixedColor": color}}],
            }
            for legend, color in self.colors.items()
        ]

    def _target(self, letter: str, legend: str, query: str) -> Json:
        is_now = self.kind != "timeseries"
        return {
            "refId": letter,
            "datasource": SOURCE,
            "expr": query,
            "legendFormat": legend,
            "instant": is_now,
            "range": not is_now,
            "format": "table" if self.kind == "table" else "time_series",
        }

    def _field(self) -> Json:
        steps = [{"value": None, "color": GREEN}, *({"value": value, "color": color} for value, color in self.steps)]
        words = {f"{value:g}": {"text": text, "color": color} for value, (text, color) in self.words.items()}
        found: Json = {
            "unit": self.unit,
            "noValue": self.nothing,
            "thresholds": {"mode": "absolute", "steps": steps},
            "mappings": [{"type": "value", "options": words}] if words else [],
            "color": {"mode": "palette-classic" if self.kind == "timeseries" else "thresholds"},
        }
        found |= {name: value for name, value in zip(("min", "max"), self.range, strict=True) if value is not None}
        if self.kind == "timeseries":
            lines = {"mode": "line" if self.steps else "off"}
            stacking = {"mode": "normal" if self.stacked else "none"}
            fill = 40 if self.stacked else 10
            found["custom"] = {
                "fillOpacity": fill,
                "showPoints": "never",
                "stacking": stacking,
                "thresholdsStyle": lines,
            }
        return found


_NOW: Final[Json] = {"calcs": ["lastNotNull"], "fields": "", "values": False}
_OPTIONS: Final[Mapping[str, Json]] = {
    "timeseries": {
        "legend": {"displayMode": "list", "placement": "bottom", "showLegend": True},
        "tooltip": {"mode": "multi", "sort": "desc"},
    },
    "stat": {
        "reduceOptions": _NOW,
        "colorMode": "value",
        "graphMode": "none",
        "textMode": "auto",
        "text": {"valueSize": 40},
    },
    "bargauge": {
        "reduceOptions": _NOW,
        "orientation": "horizontal",
        "displayMode": "basic",
        "text": {"titleSize": 13, "valueSize": 16},
    },
    "table": {"showHeader": True, "cellHeight": "sm"},
}
_NODE_COLUMNS: Final = [
    {
        "id": "organize",
        "options": {
            "excludeByName": {"Time": True, "__name__": True, "job": True},
            "indexByName": {"role": 0, "instance": 1, "release": 2, "Value": 3},
            "renameByName": {"Value": "ready"},
        },
    }
]


@dataclass(frozen=True)
class Variable:
    """A choice above the panels: the values of a label."""

    name: str
    label: str
    query: str

    def as_json(self) -> Json:
        """In Grafana's format."""
        return {
            "name": self.name,
            "label": self.label,
            "type": "query",
            "datasource": SOURCE,
            "query": {"query": self.query, "refId": self.name},
            "definition": self.query,
            "refresh": 2,
            "sort": 1,
        }


JOB: Final = Variable("job", "Cluster or server", "label_values(zapfs_ready, job)")
NODE: Final = Variable("instance", "Node", 'label_values(zapfs_ready{job="$job"}, instance)')


def dashboard(name: str, title: str, variables: Sequence[Variable], panels: Sequence[Panel]) -> Json:
    """A dashboard; its panels fill one line after another."""
    placed, x, y = [], 0, 0
    for number, panel in enumerate(panels, start=1):
        if x + panel.size[0] > 24:
            x, y = 0, y + panels[number - 2].size[1]
        placed.append(panel.as_json(number, (x, y)))
        x += panel.size[0]
    source = {"name": "datasource", "label": "Prometheus", "type": "datasource", "query": "prometheus"}
    others = {"title": "ZapFS", "type": "dashboards", "tags": ["zapfs"], "includeVars": True, "keepTime": True}
    others |= {"icon": "external link", "asDropdown": False, "targetBlank": False, "tooltip": "", "url": ""}
    return {
        "uid": f"zapfs-{name}",
        "title": title,
        "tags": ["zapfs"],
        "schemaVersion": 39,
        "refresh": "30s",
        "time": {"from": "now-6h", "to": "now"},
        "links": [others],
        "templating": {"list": [source, *(each.as_json() for each in variables)]},
        "panels": placed,
    }


# --- what is shown

STAT: Final[Json] = {"kind": "stat", "size": (4, 4)}


def worst(levels: Mapping[str, float]) -> str:
    """PromQL: those of these numbers whose level of redundancy a status shows."""
    series = 'zapfs_redundancy{{job="$job", level="{}"}}'
    return " or ".join(f"{series.format(level)} * {number}" for level, number in levels.items())


DISKS: Final[Json] = {
    "unit": "percentunit",
    "kind": "bargauge",
    "steps": [(0.85, ORANGE)],
    "range": (0, 1),
    "words": {-1: ("down", RED)},
}


def filled(labels: str, chosen: str = "{}") -> str:
    """PromQL: how full each disk is, of those that `chosen` takes; -1 for those that do not work."""
    share = f"zapfs_device_used_bytes{{{labels}}} / (zapfs_device_size_bytes{{{labels}}} > 0)"
    return f"(zapfs_device_up{{{labels}}} == 0) - 1 or {chosen.format(share)}"


REDUNDANCY: Final = Panel(
    "Redundancy",
    {"": f"max({worst({'full': 0, 'unknown': 0.5, 'reduced': 1, 'critical': 2, 'lost': 3})})"},
    "Critical: the next failure can lose objects. Checking: fragments are being compared or moved.",
    words={
        0: ("full", GREEN),
        0.5: ("checking", ORANGE),
        1: ("reduced", ORANGE),
        2: ("critical", RED),
        3: ("lost", RED),
    },
    nothing="unknown",
    **STAT,
)
CLUSTER: Final = [
    REDUNDANCY,
    Panel(
        "Failures tolerated",
        {
            "disks": 'min(zapfs_disk_losses_survived{job="$job"})',
            "hosts": 'min(zapfs_host_losses_survived{job="$job"})',
            "metadata": 'min(zapfs_metadata_losses_survived{job="$job"})',
        },
        "How many disks or hosts can fail simultaneously without the loss of objects or metadata. The metadata value "
        "covers only the database and the control state.",
        nothing="none",
        named=True,
        **STAT,
    ),
    Panel(
        "Nodes down",
        {"": 'count(up{job="$job"}) - (sum(zapfs_ready{job="$job"}) or vector(0))'},
        "Nodes that Prometheus cannot scrape or that are not ready.",
        steps=[(1, RED)],
        **STAT,
    ),
    Panel(
        "Failed disks",
        {"": 'count(zapfs_device_up{job="$job"} == 0) or vector(0)'},
        steps=[(1, RED)],
        **STAT,
    ),
    Panel(
        "Free space",
        {
            "": 'max(zapfs_cluster_free_bytes{job="$job"} / zapfs_cluster_size_bytes{job="$job"}) '
            'or min(zapfs_data_dir_free_bytes{job="$job"} / zapfs_data_dir_size_bytes{job="$job"})'
        },
        unit="percentunit",
        steps=[(0, RED), (0.15, GREEN)],
        **STAT,
    ),
    Panel(
        "Control state backup age",
        {"": 'min(zapfs_backup_age_seconds{job="$job"})'},
        "Age of the newest backup of accounts, policies, keys and the layout. Orange after two default intervals.",
        unit="s",
        steps=[(7200, ORANGE)],
        nothing="none",
        **STAT,
    ),
    Panel(
        "Chunks without full redundancy",
        {
            "{{redundancy}}": "max by (redundancy) (sum by (instance, redundancy) "
            '(zapfs_cluster_chunks{job="$job", redundancy!="full"}))'
        },
        stacked=True,
        colors={"reduced": ORANGE, "critical": RED, "lost": "purple"},
        nothing="objects have 1 copy",
    ),
    Panel(
        "Repair, rebalance and scrub throughput",
        {"{{kind}}": 'max by (kind) (zapfs_cluster_healing_bytes_per_second{job="$job"})'},
        "Repair rebuilds missing fragments, rebalance moves data to its assigned disks, and scrub verifies all data.",
        unit="binBps",
        nothing="objects have 1 copy",
    ),
    Panel(
        "Failed and fullest disks",
        {"{{instance}} {{path}}": filled('job="$job"', "topk(8, {})")},
        nothing="objects are in the data directory",
        **DISKS,
    ),
    Panel("Nodes", {"": 'zapfs_ready{job="$job"}'}, kind="table", words={1: ("yes", GREEN), 0: ("no", RED)}),
    Panel(
        "Used space",
        {"{{category}}": 'max by (category) (zapfs_space_bytes{job="$job"})'},
        "The used space of the reachable devices. Other: files of other programs, and the file systems themselves.",
        unit="bytes",
        stacked=True,
    ),
    Panel(
        "Awaiting deletion or held",
        {"{{reason}}": 'max by (reason) (zapfs_space_pending_bytes{job="$job"})'},
        "Deleted data that still occupies space, including its redundancy.",
        unit="bytes",
        stacked=True,
    ),
    Panel(
        "Background queues",
        {
            "events": 'max(zapfs_notifications_waiting{job="$job"})',
            "deleted chunks": 'max(zapfs_gc_waiting_blobs{job="$job"})',
            "deleted objects": 'max(zapfs_gc_waiting_contents{job="$job"})',
            "fragments to repair": 'max(zapfs_cluster_healing_waiting{job="$job", kind="repair"})',
            "fragments to move": 'max(zapfs_cluster_healing_waiting{job="$job", kind="rebalance"})',
        },
        "Deleted chunks remain until their grace period ends.",
    ),
    Panel(
        "Capacity",
        {
            "used": 'max(zapfs_cluster_size_bytes{job="$job"} - zapfs_cluster_free_bytes{job="$job"}) '
            'or max(zapfs_data_dir_size_bytes{job="$job"} - zapfs_data_dir_free_bytes{job="$job"})',
            "size": 'max(zapfs_cluster_size_bytes{job="$job"}) or max(zapfs_data_dir_size_bytes{job="$job"})',
        },
        "Raw capacity of the working disks. It includes copies and parity, so an object uses more than its size.",
        unit="bytes",
        colors={"size": "text"},
    ),
    Panel(
        "Database members",
        {"{{state}}": 'max by (state) (zapfs_database_members{job="$job"}) > 0'},
        "Members of Galera or Group Replication by state. Only synced members count as replicas.",
        stacked=True,
        colors={"synced": GREEN, "joining|donor|unknown": ORANGE, "unreachable|partitioned|unusable": RED},
        nothing="the database is not replicated",
    ),
    Panel(
        "Database lag",
        {"transactions": 'max(zapfs_database_lag_transactions{job="$job"})'},
        "Transactions that the slowest member has received but not applied.",
    ),
    Panel(
        "Database writer",
        {"{{member}}": 'max by (member) (zapfs_database_writer{job="$job"}) > 0'},
        kind="stat",
        size=(8, 4),
        words={1: ("writer", GREEN)},
        named=True,
    ),
    Panel(
        "Database backup age",
        {"": 'min(zapfs_database_backup_age_seconds{job="$job"})'},
        "Age of the newest verified database backup. Orange after two default intervals.",
        unit="s",
        kind="stat",
        size=(8, 4),
        steps=[(43_200, ORANGE)],
        nothing="none",
    ),
    Panel(
        "Single points of failure",
        {"{{component}}": 'max by (component) (zapfs_single_point_of_failure{job="$job"})'},
        "`zapfs admin cluster status` describes each one.",
        kind="stat",
        size=(8, 4),
        words={0: ("no", GREEN), 1: ("yes", ORANGE)},
        named=True,
    ),
]

RATE: Final = "[$__rate_interval]"


def slowest(share: float, operations: str, also: str = "") -> str:
    """PromQL: this quantile of the request latency."""
    series = f'zapfs_request_seconds_bucket{{job="$job", operation=~"{operations}"{also}}}'
    return f"histogram_quantile({share}, sum by (le) (rate({series}{RATE})))"


CLIENTS: Final = 'job="$job", operation!~"blob .*"'
"""Requests of clients, not those between the nodes of a cluster."""
ANSWERED: Final = f"sum(rate(zapfs_requests_total{{{CLIENTS}}}{RATE}))"
FAILED: Final = (
    f'(sum(rate(zapfs_requests_total{{{CLIENTS}, status="5xx"}}{RATE})) or vector(0)) '
    f'- (sum(rate(zapfs_requests_limited_total{{job="$job", of="requests"}}{RATE})) or vector(0))'
)
BY_OPERATION: Final = f"sum by (operation) (rate(zapfs_requests_total{{{CLIENTS}}}{RATE})) > 0"
UNSUCCESSFUL: Final = (
    f'sum by (operation, status) (rate(zapfs_requests_total{{{CLIENTS}, status=~"4xx|5xx"}}{RATE})) > 0'
)
S3: Final = [
    Panel("Requests", {"": ANSWERED}, unit="reqps", **STAT),
    Panel(
        "Error rate",
        {"": f"clamp_min(round(({FAILED}) / {ANSWERED}, 0.0001), 0)"},
        "Share of 5xx responses, excluding requests rejected by a rate limit.",
        unit="percentunit",
        steps=[(0.01, RED)],
        **STAT,
    ),
    Panel("Download latency (p99)", {"": slowest(0.99, "GetObject")}, unit="s", **STAT),
    Panel("Upload latency (p99)", {"": slowest(0.99, "PutObject|UploadPart")}, unit="s", **STAT),
    Panel("Sent", {"": f"sum(rate(zapfs_sent_bytes_total{{{CLIENTS}}}{RATE}))"}, unit="binBps", **STAT),
    Panel("Received", {"": f"sum(rate(zapfs_received_bytes_total{{{CLIENTS}}}{RATE}))"}, unit="binBps", **STAT),
    Panel(
        "Requests by operation",
        {"{{operation}}": BY_OPERATION},
        unit="reqps",
        stacked=True,
    ),
    Panel(
        "Errors by operation",
        {"{{operation}} {{status}}": UNSUCCESSFUL},
        "4xx responses are client errors, including missing objects. 5xx responses are server errors.",
        unit="reqps",
        stacked=True,
        nothing="none",
        colors={"5xx": RED},
    ),
    Panel(
        "Download latency",
        {"median": slowest(0.5, "GetObject"), "p95": slowest(0.95, "GetObject"), "p99": slowest(0.99, "GetObject")},
        unit="s",
    ),
    Panel(
        "Upload latency",
        {
            "median": slowest(0.5, "PutObject|UploadPart"),
            "p95": slowest(0.95, "PutObject|UploadPart"),
            "p99": slowest(0.99, "PutObject|UploadPart"),
        },
        unit="s",
    ),
    Panel(
        "Request time by stage",
        {"{{stage}}": f'sum by (stage) (rate(zapfs_stage_seconds_total{{job="$job"}}{RATE})) / scalar({ANSWERED}) > 0'},
        "Average time per request.",
        unit="s",
        stacked=True,
    ),
    Panel(
        "Rejected by quotas and rate limits",
        {"{{scope}}: {{of}}": f'sum by (scope, of) (rate(zapfs_requests_limited_total{{job="$job"}}{RATE})) > 0'},
        unit="reqps",
        stacked=True,
        nothing="none",
    ),
]

OWN: Final = 'job="$job", instance="$instance"'
NODE_PANELS: Final = [
    Panel(
        "Ready", {"{{role}} {{release}}": f"zapfs_ready{{{OWN}}}"}, words={1: ("yes", GREEN), 0: ("no", RED)}, **STAT
    ),
    Panel(
        "Data directory free space",
        {"": f"zapfs_data_dir_free_bytes{{{OWN}}} / zapfs_data_dir_size_bytes{{{OWN}}}"},
        "Free space on the file system that holds the data directory.",
        unit="percentunit",
        steps=[(0, RED), (0.1, GREEN)],
        **STAT,
    ),
    Panel(
        "Database standby",
        {"": f"zapfs_database_copied{{{OWN}}}"},
        "Whether a second disk of this machine has a current copy of the database.",
        words={1: ("current", GREEN), 0: ("missing", RED)},
        nothing="none",
        **STAT,
    ),
    Panel(
        "Certificate expires in",
        {"": f"min(zapfs_tls_certificate_expiry_timestamp_seconds{{{OWN}}}) - time()"},
        unit="s",
        steps=[(0, RED), (14 * 86400, GREEN)],
        nothing="none",
        **STAT,
    ),
    Panel(
        "Time since manager contact",
        {"": f"zapfs_control_unconfirmed_seconds{{{OWN}}}"},
        unit="s",
        steps=[(300, RED)],
        nothing="none",
        **STAT,
    ),
    Panel(
        "Raft log lag",
        {"": f"zapfs_raft_entries_behind{{{OWN}}}"},
        "Log entries that this manager has not applied yet. A sustained lag of thousands indicates a slow disk.",
        steps=[(1000, RED)],
        nothing="none",
        **STAT,
    ),
    Panel(
        "Disk usage",
        {"{{path}}": filled(OWN)},
        nothing="no devices",
        **DISKS,
    ),
    Panel(
        "Disk faults",
        {"{{path}}": f"zapfs_device_faults{{{OWN}}}"},
        "Failed I/O operations and damaged fragments.",
        nothing="no devices",
    ),
    Panel(
        "Requests",
        {"{{operation}}": f"sum by (operation) (rate(zapfs_requests_total{{{OWN}}}{RATE})) > 0"},
        unit="reqps",
        stacked=True,
    ),
    Panel(
        "Throughput",
        {
            "sent": f"sum(rate(zapfs_sent_bytes_total{{{OWN}}}{RATE}))",
            "received": f"sum(rate(zapfs_received_bytes_total{{{OWN}}}{RATE}))",
        },
        unit="binBps",
    ),
    Panel(
        "Unfinished background tasks",
        {"{{task}}": f"zapfs_task_unfinished_seconds{{{OWN}}} > 60"},
        "How long a task has been working through a backlog, failing or hung.",
        unit="s",
        nothing="none",
    ),
    Panel(
        "Background task failures",
        {"{{task}}": f"increase(zapfs_task_failures_total{{{OWN}}}[5m]) > 0"},
        "Failed runs in the last 5 minutes.",
        nothing="none",
    ),
]

DASHBOARDS: Final = {
    "cluster": dashboard("cluster", "ZapFS: cluster", [JOB], CLUSTER),
    "s3": dashboard("s3", "ZapFS: S3", [JOB], S3),
    "node": dashboard("node", "ZapFS: node", [JOB, NODE], NODE_PANELS),
}


def texts() -> dict[str, str]:
    """File name -> its text."""
    return {f"{name}.json": f"{json.dumps(each, indent=1, ensure_ascii=False)}\n" for name, each in DASHBOARDS.items()}


if __name__ == "__main__":
    for file, text in texts().items():
        (HERE / file).write_text(text)
