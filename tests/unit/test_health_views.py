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
from app.core.health.codes import KINDS
from app.core.health.conditions import INFO, READS, SERVING, WRITES
from app.core.placement.cluster_map import NodeReport
from app.proto.control import report_message, report_value
from app.runtime.telemetry.metrics import Gauges
from app.services.cluster.availability import Availability
from app.services.cluster.disk_status import server_status, single_disk_summary
from app.services.cluster.metadata_status import MetadataStatus
from app.services.health import HealthRegistry
from roles.admin.minio import with_verdict
from roles.admin.node_metrics import health_gauges
from tests.support.console_cluster import ConsoleCluster
from tests.tidy.source import ROOT, files

MESSAGE = "7 <things> broke"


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
    assert status == (503 if kind.blocks == SERVING else 200)
    assert dict(headers) == {"X-Zapfs-Health": state, "X-Zapfs-Conditions": code}
    assert ((kind.summary if kind.is_private else MESSAGE) in text) == is_problem
    assert not (kind.is_private and MESSAGE in text)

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
        assert (MESSAGE in output and kind.remedy in output) == is_problem

    client = cluster.flask.test_client()
    client.set_cookie("zapfs-console", "signed in")
    page = client.get("/console/machines").text
    assert f'data-code="{code}">{html.escape(MESSAGE)}' in page
    assert kind.remedy in html.unescape(re.sub("</?code>", "`", page))
    assert "`" not in page
    assert ("notice verdict bad" in page) == (state == "critical")

    minio = MinioApplication(lambda: with_verdict(Availability(), health.verdict()), pytest.fail)
    for check, needs in ("ready", SERVING), ("cluster", WRITES), ("cluster/read", READS):
        response = minio.health(Request("GET", f"/minio/health/{check}", {}, None, "", False))
        assert response.status == (503 if kind.blocks in (SERVING, needs) else 200)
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


def test_manual_lists_every_code_with_its_severity():
    listed = re.findall(
        r"^\| `(\w+)` \| (critical|unknown|warning|info)\b", (ROOT / "docs/health.md").read_text(), re.M
    )
    assert listed == [(kind.code, kind.severity) for kind in KINDS.values()]


def test_every_code_has_a_publisher():
    source = "".join(path.read_text() for path in files() if not {"api", "cli"} & set(path.relative_to(ROOT).parts))
    assert {name.lower() for name in re.findall(r"\bcodes\.([A-Z_]+)", source)} == KINDS.keys()
