"""Scheduled backups of the control state, in a directory and in a bucket, and the scheduler that all kinds share."""

import os
import resource
from io import BytesIO
from unittest.mock import Mock
from urllib.parse import parse_qsl

import pytest
from urllib3 import HTTPResponse

from app.adapters.cluster.local import run_in_this_thread as run
from app.adapters.node_http import KeptConnections
from app.backup.procedures import control_backups
from app.backup.procedures.control_backups import ControlBackups, ControlSource, ControlTarget
from app.backup.procedures.destinations import BucketLogin
from app.backup.rules.control_backups import KeptBackup, backup_name, expired_backups
from app.backup.rules.retention import Retention
from app.backup.rules.schedule import Timing
from app.backup.services.scheduler import BackupScheduler
from app.backup.stores.files import DirectoryFiles
from app.core.errors import DestinationOutage, Unavailable
from app.core.trusted_date import TrustedDate
from app.operations.remotes import CLOCKS
from app.runtime import outage_retries
from tests.support.backup.scheduling import step

HOUR, DAY, NOW = 3_600_000, 86_400_000, 1_800_000_000_000


class Schedule:
    """Hourly backups, of which two are kept."""

    def __init__(self, directory, monkeypatch):
        self.directory = directory
        self.now_ms = NOW
        self.leads = True
        self.is_trusted = True
        source = ControlSource(lambda: (7, b"a whole document"), lambda: self.leads, None)
        self.backups = ControlBackups(ControlTarget.of_directory(directory, run), source, 3_600, Retention(2, 0, 0))
        monkeypatch.setattr(control_backups, "now_ms", lambda: self.now_ms)
        monkeypatch.setattr(control_backups, "trusted_date", lambda: TrustedDate(1, self.is_trusted))

    def run(self, hours=1):
        for _ in range(hours):
            step(self.backups, lambda: self.now_ms)
            step(self.backups, lambda: self.now_ms)
            self.now_ms += HOUR

    def files(self):
        return {path.name for path in self.directory.iterdir()}


@pytest.fixture
def schedule(tmp_path, monkeypatch):
    return Schedule(tmp_path / "made" / "at-need", monkeypatch)


def test_leader_writes_one_private_backup_per_interval_and_keeps_foreign_files(schedule):
    schedule.leads = False
    schedule.run()
    assert not schedule.directory.exists()
    schedule.leads = True
    schedule.run()
    (schedule.directory / "foreign.partial").touch()
    schedule.run(3)
    names = {backup_name(7, NOW + hour * HOUR) for hour in (3, 4)}
    assert schedule.files() == {"foreign.partial", *names}
    assert {(schedule.directory / name).stat().st_mode & 0o777 for name in names} == {0o600}
    status = schedule.backups.status()
    assert (status.last_ms, status.failures, status.reason, len(status.kept)) == (NOW + 4 * HOUR, 0, "", 2)


def test_failing_target_is_counted_reported_and_retried(schedule):
    schedule.directory.parent.touch()
    for _ in range(2):
        with pytest.raises(Unavailable, match="at-need"):
            schedule.run()
    assert (schedule.backups.status().failures, len(list(schedule.backups.conditions()))) == (2, 1)
    schedule.directory.parent.unlink()
    schedule.run()
    assert schedule.backups.status()[1:4] == (NOW, 2, "")


@pytest.mark.parametrize("jump_days", [-1_100, 1_100])
def test_a_wrong_date_deletes_no_backup_and_does_not_suspend_the_schedule(schedule, jump_days):
    schedule.run(2)
    good = schedule.files()
    schedule.now_ms += jump_days * DAY
    schedule.is_trusted = False
    schedule.run(3)
    assert len(schedule.files() - good) == len(schedule.files()) - 2 == 3
    schedule.now_ms -= jump_days * DAY
    schedule.is_trusted = True
    schedule.run(2)
    assert {backup_name(7, NOW + hour * HOUR) for hour in (5, 6)} <= schedule.files()


def test_the_newest_stay_and_one_of_each_day():
    kept = [KeptBackup(backup_name(1, at), 1, at) for at in range(NOW, NOW - 5 * DAY, -DAY // 4)]
    staying = [backup for backup in kept if backup not in expired_backups(kept, Retention(3, 3, 0))]
    assert staying[:3] == kept[:3]
    assert len(staying) == 3 + 1  # the third is the newest of the day before
    assert expired_backups(kept, Retention(0, 0, 0)) == kept[1:]


def test_half_written_backups_are_removed(schedule):
    schedule.directory.mkdir(parents=True)
    for suffix in (".zapfs-half", ".partial"):
        (schedule.directory / f"{backup_name(1, 0)}{suffix}").write_bytes(b"half")
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (10, limits[1]))  # whose signal Python ignores
    try:
        with pytest.raises(Unavailable, match="too large"):
            schedule.run()
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert schedule.files() == set()


def test_a_backup_waits_out_an_outage(schedule, monkeypatch):
    write = Mock(side_effect=[*[DestinationOutage("503")] * 10, None])
    monkeypatch.setattr(DirectoryFiles, "write", write)
    monkeypatch.setattr(outage_retries, "sleep", Mock())
    step(schedule.backups)
    assert (write.call_count, schedule.backups.status()[2:4]) == (11, (0, ""))


def test_a_file_that_disappears_during_a_listing_hides_no_other_backup(tmp_path, monkeypatch):
    for name in ("kept", "pruned"):
        (tmp_path / name).touch()
    entries = list(os.scandir(tmp_path))
    (tmp_path / "pruned").unlink()
    with monkeypatch.context() as patch:
        patch.setattr(os, "scandir", lambda _: Mock(__enter__=lambda _: entries, __exit__=lambda *_: None))
        assert DirectoryFiles(tmp_path, run).scan_names("") == [("kept", 0)]


def test_after_a_failure_only_this_process_waits_and_at_least_as_long_as_the_attempt_took():
    seconds = [0.0]

    def fail_slowly(_):
        seconds[0] += 900
        raise Unavailable("no response")

    kind = Mock(timing=lambda: Timing(HOUR, 0), back_up_if=Mock(side_effect=fail_slowly))
    scheduler = BackupScheduler(kind, lambda: NOW, lambda: seconds[0], retry_s=600)
    with pytest.raises(Unavailable):
        scheduler.step()
    seconds[0] += 899
    scheduler.step()
    seconds[0] += 1
    with pytest.raises(Unavailable):
        scheduler.step()
    assert kind.back_up_if.call_count == 2


def mock_bucket(monkeypatch, respond, host="127.0.0.1:1", region="us-east-1"):
    """Files whose requests go to `respond(method, target, headers)` instead of the network."""

    def send(_, __, method, target, headers, body):
        status, text = respond(method, target, headers)
        return HTTPResponse(BytesIO(text.encode()), status=status, preload_content=False)

    monkeypatch.setattr(KeptConnections, "send", send)
    monkeypatch.setattr(CLOCKS, "pause", Mock())
    return ControlTarget.of_bucket(f"http://{host}/backups/zapfs", BucketLogin(region, "key", "sesame"), run).open()


@pytest.mark.parametrize(
    ("status", "text", "message"),
    [
        (404, "<Error><Code>NoSuchBucket</Code></Error>", "NoSuchBucket$"),
        (502, "<html><body>Bad Gateway</body></html>", "returned 502"),
        (200, "<html>Welcome</html>", "not from an S3 server"),
    ],
)
def test_an_unusable_response_is_not_an_empty_bucket(monkeypatch, status, text, message):
    with pytest.raises(Unavailable, match=message) as caught:
        mock_bucket(monkeypatch, lambda *_: (status, text)).scan_names("")
    assert "sesame" not in str(caught.value)


@pytest.mark.parametrize("region", ["eu.1", "1", "eu-1"])
def test_unusual_hosts_and_regions_work_and_variables_of_the_sdk_are_ignored(monkeypatch, region):
    monkeypatch.setenv("AWS_PROFILE", "absent")
    monkeypatch.setenv("AWS_RETRY_MODE", "invalid")
    respond = Mock(return_value=(200, ""))
    mock_bucket(monkeypatch, respond, "backup_store:9000", region).write("one", b"data")
    method, target, headers = respond.call_args.args
    assert (method, target, headers["host"]) == ("PUT", "/backups/zapfs/one", "backup_store:9000")
    assert f"/{region}/s3/aws4_request," in headers["authorization"]


def test_backups_beyond_the_first_page_of_a_bucket_are_listed_too(monkeypatch):
    keys = [f"zapfs/{number:03}" for number in range(5)]

    def respond(_method, target, _headers):
        after = dict(parse_qsl(target.partition("?")[2])).get("continuation-token", "")
        rest = [key for key in keys if key > after]
        entries = "".join(f"<Contents><Key>{key}</Key><Size>7</Size></Contents>" for key in rest[:2])
        more = f"<IsTruncated>true</IsTruncated><NextContinuationToken>{rest[:2][-1]}</NextContinuationToken>"
        return 200, f"<ListBucketResult>{more if len(rest) > 2 else ''}{entries}</ListBucketResult>"

    files = mock_bucket(monkeypatch, respond)
    assert [name for name, _ in files.scan_names("")] == ["000", "001", "002", "003", "004"]
    monkeypatch.setattr("app.backup.stores.bucket_files.BACKUPS_LISTED_MAX", 4)
    with pytest.raises(Unavailable, match="use another prefix"):
        files.scan_names("")
