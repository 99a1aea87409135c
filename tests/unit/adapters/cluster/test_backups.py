"""The form of backups, where they are kept, and which of them stay."""

import os
import resource
from collections.abc import Callable, Sequence
from dataclasses import replace
from hashlib import sha256
from io import BytesIO
from pathlib import Path
from urllib.parse import parse_qsl

import pytest
from urllib3 import HTTPResponse

from app.adapters.backup.control_targets import BucketAddress, BucketTarget, DirectoryTarget
from app.adapters.cluster import backups
from app.adapters.cluster.backups import BackupFormat
from app.adapters.kms.local import Sealer, key_id_of
from app.adapters.node_http import KeptConnections
from app.core.errors import Corrupt, Unavailable
from app.ports.cluster import BackupFile
from app.services.cluster.backups import BackupSchedule, KeptBackup, ScheduledBackups, backup_name, expired_backups
from tests.support.cluster.control_states import full_state

KEY, OTHER = bytes(range(32)), bytes(32)
DAY, NOW = 86_400_000, 1_800_000_000_000


def form(*keys: bytes) -> BackupFormat:
    return BackupFormat(Sealer(keys[0], os.urandom, keys[1:]))


def test_a_backup_holds_the_state_and_nothing_of_its_managers() -> None:
    state = replace(full_state(), managers={"m": "127.0.0.1:1"}, cluster_id="ab" * 16, restored="1" * 32)
    opened = form(OTHER, KEY).decode(form(KEY).encode(state, NOW))
    assert opened == replace(state, managers={}, outcomes={}, restored="", staged=None)


@pytest.mark.parametrize("piece_bytes", [100, 1 << 20])
def test_no_altered_moved_missing_or_further_byte_goes_unnoticed(
    monkeypatch: pytest.MonkeyPatch, piece_bytes: int
) -> None:
    monkeypatch.setattr(backups, "BACKUP_PIECE_BYTES", piece_bytes)
    document = form(KEY).encode(full_state(), NOW)
    assert form(KEY).decode(document).version == full_state().version
    for at in range(0, len(document), 7):
        with pytest.raises(Corrupt):
            form(KEY).decode(document[:at] + bytes([document[at] ^ 1]) + document[at + 1 :])
        with pytest.raises(Corrupt):
            form(KEY).decode(document[:at])
    for more in (b"\x00", document[-140:]):
        with pytest.raises(Corrupt):
            form(KEY).decode(document + more)


def test_each_reason_is_one_clear_line() -> None:
    document = form(KEY).encode(full_state(), NOW)
    with pytest.raises(Corrupt, match=f"with master key {key_id_of(KEY)}; this process has {key_id_of(OTHER)}"):
        form(OTHER).decode(document)
    for wrong, said in (
        (b"", "not a backup"),
        (b"zapfs-cluster 4", "not a backup"),
        (document.replace(b"zapfs-backup 1", b"zapfs-backup 2", 1), r"later release \(format 2\)"),
        (document[:-1], "incomplete"),
        (b"zapfs-backup 1 {]\n", "first line is damaged"),
        (b"zapfs-backup 1 []\n", "first line is damaged"),
    ):
        with pytest.raises(Corrupt, match=said) as caught:
            form(KEY).decode(wrong)
        assert "\n" not in str(caught.value)


class Shelf:
    """A target in memory. `broken`: it does not respond."""

    name = "shelf"

    def __init__(self) -> None:
        self.there: dict[str, bytes] = {"somebody-elses": b""}
        self.broken = False

    def put(self, name: str, document: bytes) -> None:
        if self.broken:
            raise Unavailable("the shelf does not answer")
        self.there[name] = document

    def list_backups(self) -> Sequence[BackupFile]:
        return [BackupFile(name, len(document)) for name, document in self.there.items()]

    def remove(self, name: str) -> None:
        del self.there[name]


def test_leader_writes_one_backup_per_interval_and_keeps_foreign_files() -> None:
    shelf, now, leads = Shelf(), [NOW], [False]
    plan = BackupSchedule(3_600, 2, 0)
    snapshots = ScheduledBackups(shelf, lambda: (7, b"document"), plan, lambda: now[0], lambda: leads[0])
    snapshots.step()
    assert set(shelf.there) == {"somebody-elses"}
    leads[0] = True
    for _ in range(4):
        snapshots.step()
        snapshots.step()
        now[0] += 3_600_000
    assert set(shelf.there) == {"somebody-elses", *(backup_name(7, NOW + hour * 3_600_000) for hour in (2, 3))}
    status = snapshots.status()
    assert (status.last_ms, status.failures, status.reason, len(status.kept)) == (NOW + 3 * 3_600_000, 0, "", 2)


def test_failing_target_is_counted_reported_and_retried() -> None:
    shelf = Shelf()
    snapshots = ScheduledBackups(shelf, lambda: (7, b"document"), BackupSchedule(3_600, 2, 0), lambda: NOW)
    shelf.broken = True
    for _ in range(2):
        with pytest.raises(Unavailable):
            snapshots.step()
    assert snapshots.status()[2:4] == (2, "the shelf does not answer")
    shelf.broken = False
    snapshots.step()
    assert snapshots.status()[1:4] == (NOW, 2, "")


def test_the_newest_stay_and_one_of_each_day() -> None:
    kept = [KeptBackup(backup_name(1, at), 1, at) for at in range(NOW, NOW - 5 * DAY, -DAY // 4)]
    staying = [one for one in kept if one not in expired_backups(kept, BackupSchedule(1, 3, 3), NOW)]
    assert staying[:3] == kept[:3]
    assert len(staying) == 3 + 1  # the third is the newest of the day before
    assert expired_backups(kept, BackupSchedule(1, 0, 0), NOW) == kept[1:]


def test_directory_stores_complete_files_with_owner_only_access(tmp_path: Path) -> None:
    target = DirectoryTarget(tmp_path / "made" / "at-need")
    assert list(target.list_backups()) == []
    target.put("one", b"document")
    assert [tuple(one) for one in target.list_backups()] == [("one", 8)]
    assert (tmp_path / "made" / "at-need" / "one").stat().st_mode & 0o777 == 0o600
    target.remove("one")
    target.remove("one")
    assert list(target.list_backups()) == []
    (tmp_path / "file").touch()
    with pytest.raises(Unavailable, match="file"):
        DirectoryTarget(tmp_path / "file").put("one", b"")


def test_half_a_backup_is_left_by_no_full_disk_and_by_no_kill_for_longer_than_until_the_next(tmp_path: Path) -> None:
    target, limits = DirectoryTarget(tmp_path), resource.getrlimit(resource.RLIMIT_FSIZE)
    (tmp_path / "killed.zapfs-half").write_bytes(b"half")
    (tmp_path / "others.tmp").touch()
    resource.setrlimit(resource.RLIMIT_FSIZE, (10, limits[1]))  # whose signal Python ignores
    try:
        with pytest.raises(Unavailable, match="too large"):
            target.put("one", b"more than that")
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert [one.name for one in tmp_path.iterdir()] == ["others.tmp"]


def test_a_buckets_secret_is_in_no_repr_and_no_error() -> None:
    address = BucketAddress("http://127.0.0.1:1/backups/x", "us-east-1", "AK", "open-sesame")
    assert "sesame" not in repr(address)
    with pytest.raises(Unavailable) as caught:
        BucketTarget(address).put("one", b"")
    assert "sesame" not in str(caught.value)


def mock_bucket(
    monkeypatch: pytest.MonkeyPatch,
    respond: Callable[..., tuple[int, str]],
    host: str = "127.0.0.1:1",
    region: str = "us-east-1",
) -> BucketTarget:
    """A target whose requests go to `respond(method, target, headers)` instead of the network."""

    def send(_: object, __: object, method: str, target: str, headers: dict[str, str], body: object) -> HTTPResponse:
        status, text = respond(method, target, headers)
        return HTTPResponse(BytesIO(text.encode()), status=status, preload_content=False)

    monkeypatch.setattr(KeptConnections, "send", send)
    return BucketTarget(BucketAddress(f"http://{host}/backups/zapfs", region, "key", "secret"))


def test_bucket_target_reports_unusable_responses_as_unavailable(monkeypatch: pytest.MonkeyPatch) -> None:
    response = (404, "<Error><Code>NoSuchKey</Code></Error>")
    target = mock_bucket(monkeypatch, lambda *_: response)
    target.remove("absent")
    for status, text, message in (
        (404, "<Error><Code>NoSuchBucket</Code></Error>", "GET failed: 404 NoSuchBucket$"),
        (502, "<html><body>Bad Gateway</body></html>", "GET failed: 502$"),
        (200, "<html>Welcome</html>", "not from an S3 server"),
        (200, " " * 3_000_000, "larger than"),
    ):
        response = (status, text)
        with pytest.raises(Unavailable, match=message):
            target.list_backups()


def test_bucket_target_accepts_underscore_in_host_and_ignores_aws_profile(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_PROFILE", "absent")
    sent = []

    def respond(method: str, target: str, headers: dict[str, str]) -> tuple[int, str]:
        sent.append((method, target, headers["host"], headers["x-amz-content-sha256"]))
        return 200, ""

    mock_bucket(monkeypatch, respond, "backup_store:9000").put("one", b"data")
    assert sent == [("PUT", "/backups/zapfs/one", "backup_store:9000", sha256(b"data").hexdigest())]


def test_backups_beyond_the_first_page_of_a_bucket_are_listed_too(monkeypatch: pytest.MonkeyPatch) -> None:
    keys = [f"zapfs/{number:03}" for number in range(5)]

    def respond(method: str, target: str, _: object) -> tuple[int, str]:
        path, _, query = target.partition("?")
        assert (method, path) == ("GET", "/backups")
        rest = [key for key in keys if key > dict(parse_qsl(query)).get("start-after", "")]
        entries = "".join(f"<Contents><Key>{key}</Key><Size>7</Size></Contents>" for key in rest[:2])
        truncated = f"<IsTruncated>{str(len(rest) > 2).lower()}</IsTruncated>"
        return 200, f"<ListBucketResult>{truncated}{entries}</ListBucketResult>"

    target = mock_bucket(monkeypatch, respond)
    assert [one.name for one in target.list_backups()] == ["000", "001", "002", "003", "004"]
    monkeypatch.setattr("app.adapters.backup.control_targets.BACKUPS_LISTED_MAX", 4)
    with pytest.raises(Unavailable, match="dedicated prefix"):
        target.list_backups()


@pytest.mark.parametrize("region", ["eu.1", "1", "eu-1"])
def test_bucket_target_signs_for_every_region_that_the_settings_accept(
    monkeypatch: pytest.MonkeyPatch, region: str
) -> None:
    signatures = []

    def respond(_: str, __: str, headers: dict[str, str]) -> tuple[int, str]:
        signatures.append(headers["authorization"])
        return 200, ""

    mock_bucket(monkeypatch, respond, region=region).put("one", b"data")
    assert f"/{region}/s3/aws4_request," in signatures[0]


def test_bucket_target_ignores_variables_of_the_aws_sdk(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_RETRY_MODE", "invalid")
    assert mock_bucket(monkeypatch, lambda *_: (200, "<ListBucketResult/>")).list_backups() == []


def test_a_file_that_disappears_during_a_listing_hides_no_other_backup(tmp_path, monkeypatch):
    for name in ("kept", "pruned"):
        (tmp_path / name).touch()
    entries = list(os.scandir(tmp_path))
    (tmp_path / "pruned").unlink()
    with monkeypatch.context() as patch:
        patch.setattr(os, "scandir", lambda _: entries)
        assert [each.name for each in DirectoryTarget(tmp_path).list_backups()] == ["kept"]
