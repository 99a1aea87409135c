"""The alert rules, run by promtool on series of our own: each fires when it should, not earlier, and not for less.
The dashboards are current, and Prometheus understands their queries."""

import json
import re
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import yaml

from app.core.health.codes import KINDS
from deploy.grafana import generate
from tests.tidy.source import ROOT

RULES = ROOT / "deploy/prometheus/zapfs.rules.yml"
FIRING = 'group by (alertname) (ALERTS{alertstate="firing"})'


class Case(NamedTuple):
    """The test data for one alert.

    `minute`: when the alert fires at the earliest, with `wrong`; with `right` it never does. Both are series and
    their values, a minute apart: `a+bxn` begins at a and grows by b.
    """

    minute: int
    wrong: Mapping[str, str]
    right: Mapping[str, str]


def condition(code: str, minute: int) -> Case:
    """A health condition that lasts, and one that ends just before the alert would fire."""
    series = f'zapfs_condition{{code="{code}"}}'
    return Case(minute, {series: f"1+0x{minute}"}, {series: f"1+0x{minute - 1} stale"})


def certificate(lifetime_days: int, days_left: int) -> dict[str, str]:
    """It has so many days left shortly before minute 60."""
    return {
        "zapfs_tls_certificate_expiry_timestamp_seconds": f"{days_left * 86400 + 3570}+0x70",
        "zapfs_tls_certificate_lifetime_seconds": f"{lifetime_days * 86400}+0x70",
    }


def requests(failed: int, refused: int) -> dict[str, str]:
    """1,000 requests a minute, of which so many return 5xx, and so many of these by a rate limit."""
    return {
        'zapfs_requests_total{status="2xx"}': f"0+{1000 - failed}x60",
        'zapfs_requests_total{status="5xx"}': f"0+{failed}x60",
        'zapfs_requests_limited_total{of="requests"}': f"0+{refused}x60",
        'zapfs_requests_total{status="5xx", operation="blob GET fragment"}': "0+500x60",
        'zapfs_requests_limited_total{of="objects"}': "0+500x60",
    }


def chunks(redundancy: str, count: int, minutes: int) -> dict[str, str]:
    """What two managers say, and the profiles of one."""
    series = f'zapfs_cluster_chunks{{redundancy="{redundancy}", instance="%s", profile="%s"}}'
    return {series % ("a", "4+2"): f"{count}+0x{minutes}", series % ("b", "3 copies"): f"0+0x{minutes}"}


CASES: Mapping[str, Case] = {
    "ZapfsNotServing": Case(
        2,
        {
            'up{instance="a"}': "1+0x9",
            'zapfs_ready{instance="a", role="manager"}': "1+0x9",
            'up{instance="b"}': "0+0x9",
        },
        {
            'up{instance="a"}': "1+0x9",
            'zapfs_ready{instance="a", role="metadata"}': "1+0x9",
            'up{job="other"}': "0+0x9",
        },
    ),
    "ZapfsRequestsFail": Case(11, requests(211, 200), requests(209, 200)),
    "ZapfsObjectsLost": Case(2, chunks("lost", 1, 9), chunks("lost", 0, 9)),
    "ZapfsRedundancyCritical": Case(10, chunks("critical", 1, 20), chunks("critical", 0, 20)),
    "ZapfsRedundancyReduced": Case(360, chunks("reduced", 1, 400), chunks("reduced", 1, 350)),
    "ZapfsDatabaseNotCopied": Case(30, {"zapfs_database_copied": "0+0x40"}, {"zapfs_database_copied": "1+0x40"}),
    "ZapfsObjectsLost while disks are down": Case(
        2, {'zapfs_redundancy{level="lost"}': "1+0x9"}, {'zapfs_redundancy{level="lost"}': "0+0x9"}
    ),
    "ZapfsMetadataProblem": Case(5, {"zapfs_metadata_problems": "1+0x9"}, {"zapfs_metadata_problems": "0+0x9"}),
    "ZapfsMetadataSingleCopy": Case(
        60,
        {"zapfs_metadata_losses_survived": "0+0x70", "zapfs_cluster_host_losses_survived": "2+0x70"},
        {"zapfs_metadata_losses_survived": "0+0x70", "zapfs_cluster_host_losses_survived": "0+0x70"},
    ),
    "ZapfsSinglePointOfFailure": Case(
        60,
        {'zapfs_single_point_of_failure{component="backup"}': "1+0x70"},
        {'zapfs_single_point_of_failure{component="gateway"}': "1+0x50 0+0x20"},
    ),
    "ZapfsDatabaseMemberDown": Case(
        10,
        {'zapfs_database_members{state="joining"}': "1+0x20"},
        {'zapfs_database_members{state="joining"}': "0+0x20", 'zapfs_database_members{state="synced"}': "3+0x20"},
    ),
    "ZapfsShardUnavailable": condition("shard_unavailable", 2),
    "ZapfsDatabaseLag": Case(
        10, {"zapfs_database_lag_transactions": "1001+0x20"}, {"zapfs_database_lag_transactions": "999+0x20"}
    ),
    "ZapfsDatabaseBackupOld": Case(
        30,
        {"zapfs_database_backup_age_seconds": "7260+0x40", "zapfs_database_backup_interval_seconds": "3600+0x40"},
        {"zapfs_database_backup_age_seconds": "1e99+0x40", "zapfs_database_backup_interval_seconds": "0+0x40"},
    ),
    "ZapfsDatabaseBackupFailing": Case(
        30, {"zapfs_database_backup_failed": "1+0x40"}, {"zapfs_database_backup_failed": "1+0x20 0+0x20"}
    ),
    "ZapfsBackupOld": Case(
        15,
        {'zapfs_backup_age_seconds{instance="a"}': "7260+0x20", "zapfs_backup_interval_seconds": "3600+0x20"},
        {'zapfs_backup_age_seconds{instance="a"}': "7140+0x20", 'zapfs_backup_age_seconds{instance="b"}': "1e99+0x20"}
        | {"zapfs_backup_interval_seconds": "3600+0x20"},
    ),
    "ZapfsServerBackupFailing": Case(
        30,
        {"zapfs_server_backup_age_seconds": "7260+0x40", "zapfs_server_backup_interval_seconds": "3600+0x40"},
        {"zapfs_server_backup_age_seconds": "1e99+0x40", "zapfs_server_backup_interval_seconds": "0+0x40"}
        | {"zapfs_server_backup_failed": "1+0x20 0+0x20"},
    ),
    "ZapfsCheckpointOld": Case(
        30,
        {"zapfs_checkpoint_age_seconds": "7260+0x40", "zapfs_checkpoint_interval_seconds": "3600+0x40"},
        {"zapfs_checkpoint_age_seconds": "1e99+0x40", "zapfs_checkpoint_interval_seconds": "0+0x40"},
    ),
    "ZapfsIntegrityCheckFailed": Case(
        1, {"zapfs_database_integrity_failed": "1+0x9"}, {"zapfs_database_integrity_failed": "0+0x9"}
    ),
    "ZapfsServerIsolated": Case(60, {"zapfs_server_isolated": "1+0x70"}, {"zapfs_server_isolated": "1+0x50 0+0x20"}),
    "ZapfsFollowerBehind": condition("follower_lagging", 5),
    "ZapfsFollowerBehind when it has stopped": condition("follower_stopped", 5),
    "ZapfsFollowerBehind with revocations": condition("follower_identities_outdated", 5),
    "ZapfsFollowerIncomplete": condition("follower_keys_failing", 15),
    "ZapfsFollowerIncomplete after a comparison": condition("follower_differs", 15),
    "ZapfsFollowerIncomplete when it is unfit": condition("follower_unfit", 15),
    "ZapfsFollowerIncomplete with another time": condition("site_clocks_differ", 15),
    "ZapfsFailoverUnfinished with two primaries": condition("two_primaries", 5),
    "ZapfsFailoverUnfinished": condition("former_primary_writable", 5),
    "ZapfsFailoverUnfinished at the former primary": condition("site_demoted", 5),
    "ZapfsDatabaseSuspect": Case(1, {"zapfs_gc_too_many_orphans": "1+0x9"}, {"zapfs_gc_too_many_orphans": "0+0x9"}),
    "ZapfsSnapshotOverdue": Case(
        5, {"zapfs_snapshot_schedules_overdue": "1+0x20"}, {"zapfs_snapshot_schedules_overdue": "1 1 0+0x20"}
    ),
    "ZapfsClockJumped": Case(1, {"zapfs_clock_jump_seconds": "400000+0x9"}, {"zapfs_clock_jump_seconds": "0+0x9"}),
    "ZapfsCollectionPaused": Case(360, {"zapfs_gc_paused": "1+0x400"}, {"zapfs_gc_paused": "1+0x350 0"}),
    "ZapfsDeletionBacklog": condition("deletion_backlog", 15),
    "ZapfsOldHold": condition("old_hold", 15),
    "ZapfsSpaceUnexplained": condition("space_unexplained", 15),
    "ZapfsNodeDown": Case(5, {'zapfs_ready{role="file"}': "0+0x9"}, {'up{job="other"}': "0+0x9"}),
    "ZapfsDiskFails": Case(
        6,
        {'zapfs_device_up{path="/a"}': "1+0x9", 'zapfs_device_faults{path="/a"}': "3 4+0x9"},
        {'zapfs_device_up{path="/a"}': "1+0x9", 'zapfs_device_faults{path="/a"}': "3 0+0x9"},
    ),
    "ZapfsSpaceLow": Case(
        15,
        {
            "zapfs_cluster_fullest_device_ratio": "0.86+0x20",
            "zapfs_cluster_free_bytes": "60+0x20",
            "zapfs_cluster_size_bytes": "100+0x20",
        },
        {
            "zapfs_cluster_fullest_device_ratio": "0.84+0x20",
            "zapfs_cluster_free_bytes": "16+0x20",
            "zapfs_cluster_size_bytes": "100+0x20",
        },
    ),
    "ZapfsDataDirFull": Case(
        15,
        {"zapfs_data_dir_free_bytes": "9+0x20", "zapfs_data_dir_size_bytes": "100+0x20"},
        {"zapfs_data_dir_free_bytes": "11+0x20", "zapfs_data_dir_size_bytes": "100+0x20"},
    ),
    "ZapfsCertificateExpires": Case(
        60,
        {"zapfs_tls_certificate_expiry_timestamp_seconds": f"{14 * 86400 + 3570}+0x70"},
        {"zapfs_tls_certificate_expiry_timestamp_seconds": f"{15 * 86400}+0x70"},
    ),
    "ZapfsCertificateExpires with a lifetime of 90 days": Case(60, certificate(90, 14), certificate(90, 15)),
    "ZapfsCertificateExpires with a lifetime of 6 days": Case(60, certificate(6, 1), certificate(6, 2)),
    "ZapfsManagersUnreachable": Case(
        6, {"zapfs_control_unconfirmed_seconds": "0+60x9"}, {"zapfs_control_unconfirmed_seconds": "0+60x5 0"}
    ),
    "ZapfsWarning": Case(60, {"zapfs_cluster_warnings": "1+0x70"}, {"zapfs_cluster_warnings": "1+0x50 0"}),
    "ZapfsCertificateExpired": condition("certificate_expired", 5),
    "ZapfsWritesUnavailable": condition("writes_unavailable", 5),
    "ZapfsHealthUnknown": condition("check_failed", 15),
    "ZapfsDataStillMoving": condition("converting", 1440),
    "ZapfsNodeDown by condition": condition("manager_down", 5),
    "ZapfsObjectsLost by condition": condition("objects_unreadable", 2),
    "ZapfsWarning by condition": condition("repair_paused", 60),
    "ZapfsTaskUnfinished": Case(
        61 + 15,
        {'zapfs_task_unfinished_seconds{task="gc"}': "0+60x80", 'zapfs_task_failures_total{task="gc"}': "0+1x80"},
        {'zapfs_task_unfinished_seconds{task="gc"}': "84000+60x40", 'zapfs_task_failures_total{task="gc"}': "9+0x40"}
        | {'zapfs_task_unfinished_seconds{task="former disk"}': "90000+60x40"},
    ),
    "ZapfsTaskUnfinished without a failure": Case(
        1 + 15, {'zapfs_task_unfinished_seconds{task="gc"}': "86400+60x20"}, {"zapfs_task_unfinished_seconds": "0+0x20"}
    ),
    "ZapfsEventsNotDelivered": Case(
        6,
        {"zapfs_notifications_waiting": "1+1x70", "zapfs_notification_failures_total": "0+1x70"},
        {"zapfs_notifications_waiting": "1+1x70", "zapfs_notification_failures_total": "9+0x70"},
    ),
    "ZapfsReplicationLate": Case(
        5, {"zapfs_replication_lag_seconds": "3601+60x9"}, {"zapfs_replication_lag_seconds": "3600+0x9"}
    ),
    "ZapfsReplicationRefused": Case(
        1, {"zapfs_replication_failed_total": "0 1+0x9"}, {"zapfs_replication_failed_total": "7+0x9"}
    ),
    "ZapfsKeyServiceTokenExpires": Case(
        30,
        {"zapfs_key_service_token_seconds": "7200-60x40"},
        {"zapfs_key_service_token_seconds": " ".join(["3600-60x9"] * 5)},
    ),
    "ZapfsTierFailing": Case(121, {"zapfs_tier_failures_total": "0+1x130"}, {"zapfs_tier_failures_total": "0 1+0x129"}),
    "ZapfsMigrationStalled": Case(
        15, {"zapfs_migration_buckets_stalled": "1+0x19"}, {"zapfs_migration_buckets_stalled": "0+0x19"}
    ),
    "ZapfsAuditLinesLost": Case(
        1, {'zapfs_audit_dropped_total{sink="file"}': "0 1+0x9"}, {'zapfs_audit_dropped_total{sink="file"}': "7+0x9"}
    ),
}


def group(name: str, series: Mapping[str, str], expected: Mapping[int, list[str]]) -> dict[str, object]:
    """A test of promtool: the alerts that fire at these minutes. All series are of the job zapfs, unless they name
    another."""
    return {
        "name": name,
        "interval": "1m",
        "input_series": [{"series": with_job(each), "values": values} for each, values in series.items()],
        "promql_expr_test": [
            {
                "expr": FIRING,
                "eval_time": f"{minute}m",
                "exp_samples": [{"labels": f'{{alertname="{alert}"}}', "value": 1} for alert in alerts],
            }
            for minute, alerts in expected.items()
        ],
    }


def with_job(series: str) -> str:
    name, _, labels = series.partition("{")
    return series if 'job="' in labels else f'{name}{{job="zapfs", {labels or "}"}'


@pytest.mark.system
def test_each_alert_fires_when_it_should_and_only_then(tmp_path: Path) -> None:
    groups = []
    for alert, (minute, wrong, right) in CASES.items():
        groups.append(group(f"{alert} fires", wrong, {minute - 1: [], minute: [alert.split()[0]]}))
        last = max(int(re.findall(r"x(\d+)", values)[0]) for values in right.values())
        groups.append(group(f"{alert} stays silent", right, {minute: [], last: []}))
    document = {"rule_files": [str(RULES)], "evaluation_interval": "1m", "tests": groups}
    (file := tmp_path / "tests.yml").write_text(json.dumps(document))
    ran = subprocess.run(["promtool", "test", "rules", str(file)], capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr


def rules() -> list[dict[str, Any]]:
    """The alert rules, as Prometheus reads them."""
    (found,) = yaml.safe_load(RULES.read_text())["groups"]
    return list(found["rules"])


def test_each_alert_has_a_test_and_a_runbook_entry() -> None:
    names = [rule["alert"] for rule in rules()]
    assert sorted(names) == sorted({alert.split()[0] for alert in CASES})
    for rule in rules():
        page, _, anchor = rule["annotations"]["runbook_url"].partition("#")
        sections = re.split(r"^#+ (.+)$", (ROOT / page).read_text(), flags=re.MULTILINE)[1:]
        by_anchor = {
            title.lower().replace(" ", "-"): text for title, text in zip(sections[::2], sections[1::2], strict=True)
        }
        assert f"\n| `{rule['alert']}` |" in by_anchor[anchor]
        assert rule["labels"]["severity"] in {"critical", "warning"}
        assert rule["annotations"].keys() == {"summary", "description", "runbook_url"}


CONDITIONS_OF_METRIC_RULES: Mapping[str, str] = {
    "ZapfsMetadataSingleCopy": "single_point_of_failure",
    "ZapfsSinglePointOfFailure": "single_point_of_failure",
    "ZapfsDatabaseLag": "database_lagging",
    "ZapfsDatabaseBackupOld": "database_backup_failed",
    "ZapfsBackupOld": "control_backup_failed",
    "ZapfsCheckpointOld": "checkpoint_failed",
    "ZapfsSpaceLow": "disk_nearly_full",
    "ZapfsDataDirFull": "database_disk_nearly_full",
    "ZapfsCertificateExpires": "certificate_expiring",
    "ZapfsKeyServiceTokenExpires": "key_token_expiring",
    "ZapfsManagersUnreachable": "managers_unreachable",
    "ZapfsTaskUnfinished": "task_stalled",
    "ZapfsEventsNotDelivered": "events_undelivered",
    "ZapfsReplicationLate": "replication_behind",
    "ZapfsReplicationRefused": "replication_failed",
    "ZapfsTierFailing": "tier_failing",
    "ZapfsMigrationStalled": "migration_stalled",
    "ZapfsAuditLinesLost": "audit_incomplete",
}
"""For each rule that uses only other metrics, the condition that reports the same fault."""


def test_each_alert_has_a_condition() -> None:
    """An operator who uses only `zapfs admin check` learns of the same faults."""
    selected = {rule["alert"]: re.findall(r'zapfs_condition\{code=~?"(.*?)"', rule["expr"]) for rule in rules()}
    assert {alert for alert, codes in selected.items() if not codes} == CONDITIONS_OF_METRIC_RULES.keys()
    named = {code for selectors in selected.values() for selector in selectors for code in selector.split("|")}
    assert named | set(CONDITIONS_OF_METRIC_RULES.values()) <= KINDS.keys()


def test_the_dashboards_are_those_that_the_generator_writes() -> None:
    assert {path.stem for path in generate.HERE.glob("*.json")} == generate.DASHBOARDS.keys()
    for name, text in generate.texts().items():
        assert (generate.HERE / name).read_text() == text, "run python deploy/grafana/generate.py"


@pytest.mark.system
def test_prometheus_understands_each_query_of_the_dashboards(tmp_path: Path) -> None:
    queries = [
        target["expr"] for each in generate.DASHBOARDS.values() for one in each["panels"] for target in one["targets"]
    ]
    assert len(queries) > 40
    found = [{"record": f"query:{n}", "expr": each.replace("$__rate_interval", "1m")} for n, each in enumerate(queries)]
    (file := tmp_path / "queries.yml").write_text(json.dumps({"groups": [{"name": "queries", "rules": found}]}))
    ran = subprocess.run(["promtool", "check", "rules", str(file)], capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr
