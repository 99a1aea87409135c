"""Every condition code reaches every view of health."""

import html
import re
from time import monotonic

import pytest
import yaml
from prometheus_client import CollectorRegistry

from app.api.admin.probes import Probes
from app.api.minio.app import MinioApplication
from app.api.wsgi import Request
from app.cli.output import format_disks, format_status
from app.core.health.census_report import CensusReport
from app.core.health.codes import DATA_DIR_SHARES_DISK, KINDS, MORE_SPACE_POSSIBLE
from app.core.health.conditions import INFO, READINESS, READS, WRITES, Condition
from app.core.health.verdict import judge
from app.core.placement.cluster_map import NodeReport
from app.proto.control import report_message, report_value
from app.runtime.telemetry.metrics import Gauges
from app.services.cluster.availability import Availability
from app.services.cluster.conditions import for_heartbeat
from app.services.cluster.disk_status import server_status, single_disk_summary
from app.services.cluster.metadata_status import MetadataStatus
from app.services.health import HealthRegistry
from roles.admin.minio import with_verdict
from roles.admin.node_metrics import health_gauges
from tests.support.console_cluster import ConsoleCluster
from tests.tidy.source import ROOT, files

MESSAGE = "7 <things> broke"
PUBLIC_CODES = {
    *("database_problem", "not_joined", "database_unavailable", "workers_unavailable", "not_responding"),
    *("objects_unreadable", "integrity_check_failed", "too_many_orphans", "check_failed", "managers_unreachable"),
    *("disk_down", "disk_full", "disk_nearly_full", "server_isolated", "clock_jumped"),
    *("repair_paused", "maintenance_paused"),
}
"""Before you add a code, read every message and remedy that it can have: anyone can request /ready."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = ConsoleCluster(tmp_path_factory.mktemp("health"), hosts=3, disks=1)
    cluster.add_all()
    yield cluster
    cluster.writer.close()


@pytest.fixture(scope="module")
def alerts():
    (group,) = yaml.safe_load((ROOT / "deploy/prometheus/zapfs.rules.yml").read_text())["groups"]
    return [selector for rule in group["rules"] for selector in re.findall(r"zapfs_condition\{(.*?)\}", rule["expr"])]


@pytest.mark.parametrize("code", KINDS)
def test_condition_reaches_every_view(code, cluster, alerts):
    kind = KINDS[code]
    condition = kind(MESSAGE, subject="disk-1")
    state = "healthy" if kind.severity == INFO else kind.severity
    is_problem = kind.severity != INFO and not kind.is_routine
    health = HealthRegistry(list, monotonic, pytest.fail)
    health.add("component", lambda: [condition])
    cluster.status.verdict = health.verdict

    status, text, headers = Probes(health.verdict, None).readiness()
    assert status == (503 if READINESS in kind.blocks else 200)
    assert dict(headers) == {"X-Zapfs-Health": state, "X-Zapfs-Conditions": code}
    assert ((MESSAGE if code in PUBLIC_CODES else kind.summary) in text) == is_problem

    disk = single_disk_summary(
        {"path": "/d", "why": "", "bytes_total": 2, "bytes_free": 1}, MetadataStatus("/d", 0), CensusReport()
    )
    for summary, render in (
        (cluster.status.summary(), format_status),
        (server_status(health.verdict(), disk), format_disks),
    ):
        assert [each["code"] for each in summary["health"]["conditions"]] == [code]
        output = "\n".join(render(summary))
        assert re.search(rf"^health +{state} \({code}\)$", output, re.MULTILINE)
        is_advice = kind in (DATA_DIR_SHARES_DISK, MORE_SPACE_POSSIBLE)
        assert (MESSAGE in output and kind.remedy in output) == (is_problem or is_advice)

    client = cluster.flask.test_client()
    client.set_cookie("zapfs-console", "signed in")
    page = client.get("/console/machines").text
    assert f'data-code="{code}">{html.escape(MESSAGE)}' in page
    assert kind.remedy in html.unescape(re.sub("</?code>", "`", re.sub("<a .*?>|</a>", "", page)))
    assert "`" not in page
    assert ("notice verdict bad" in page) == (state == "critical")

    minio = MinioApplication(lambda: with_verdict(Availability(), health.verdict()), pytest.fail)
    for check, needs in ("ready", READINESS), ("cluster", WRITES), ("cluster/read", READS):
        response = minio.health(Request("GET", f"/minio/health/{check}", {}, None, "", False))
        assert response.status == (503 if kind.blocks & (READINESS | needs) else 200)
        assert dict(response.headers)["X-Zapfs-Health"] == state

    metrics = CollectorRegistry()
    metrics.register(Gauges(lambda: health_gauges(health.verdict())))
    assert (
        metrics.get_sample_value("zapfs_condition", {"code": code, "severity": kind.severity, "subject": "disk-1"}) == 1
    )
    assert metrics.get_sample_value("zapfs_health", {"state": state}) == 1

    assert sum(code in re.findall(r"\w+", selector) for selector in alerts) == (kind.severity != INFO)
    assert report_value(report_message(NodeReport("g", "metadata", 0, conditions=(condition,)))).conditions == (
        condition,
    )


@pytest.mark.parametrize("code", [*sorted(KINDS.keys() - PUBLIC_CODES), "code_of_a_later_release"])
def test_ready_shows_nothing_but_the_summary_of_a_kind_that_is_not_declared_public(code):
    severity = KINDS[code].severity if code in KINDS else "warning"
    verdict = judge([Condition(code, severity, "secret subject", "secret message", "secret remedy")])
    assert "secret" not in str(Probes(lambda: verdict, None).readiness())


@pytest.mark.parametrize(
    ("code", "subject", "ready", "readable", "writable"),
    [
        ("shard_unavailable", "80-", True, False, False),
        ("check_failed", "shards", True, False, False),
        ("no_gateway", "", True, False, False),
        ("database_unknown", "", True, False, False),
        ("database_disk_full", "", True, True, False),
        ("database_unavailable", "", False, False, False),
        ("workers_unavailable", "", False, False, False),
        ("master_key_mismatch", "", False, False, False),
        ("control_state_outdated", "", False, False, False),
        ("not_responding", "", False, False, False),
        ("no_leader", "", False, True, True),
    ],
)
def test_verdict_is_readable_and_writable_only_while_requests_can_succeed(code, subject, ready, readable, writable):
    verdict = judge([KINDS[code](subject=subject)])
    assert (verdict.ready, verdict.readable, verdict.writable) == (ready, readable, writable)


def test_stopped_shard_and_full_database_disk_remain_in_the_warnings_and_the_disk_in_heartbeats():
    verdict = judge([KINDS[code](code) for code in ("shard_unavailable", "database_disk_full", "writes_unavailable")])
    assert verdict.warnings == ["shard_unavailable", "database_disk_full"]
    assert [each.code for each in for_heartbeat(verdict, "gateway")] == ["database_disk_full"]


def test_every_code_has_a_publisher():
    source = "".join(path.read_text() for path in files() if not {"api", "cli"} & set(path.relative_to(ROOT).parts))
    assert {name.lower() for name in re.findall(r"\bcodes\.([A-Z_]+)", source)} == KINDS.keys()
