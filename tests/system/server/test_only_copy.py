"""A disk that may have the only copy of an object is replaced only on explicit request."""

import os

import pytest

from app.adapters.standby.inspection import read_only
from app.operations.storage.degraded_writes import NOTE
from tests.support.console_user import Person
from tests.support.disk_server import server_with
from tests.support.server import ServerFailed
from tests.support.waiting import wait_until


def test_disk_with_single_copies_is_replaced_only_with_lost(tmp_path):
    disk = tmp_path / "b"
    with server_with(tmp_path, "a", "b", "c", "d") as server:
        server.admin("cluster", "profile", "ONEZONE_IA", "1")
        s3 = server.client()
        s3.create_bucket(Bucket="single")
        for number in range(12):
            s3.put_object(Bucket="single", Key=str(number), Body=os.urandom(70_000), StorageClass="ONEZONE_IA")
        server.stop()
        disk.rename(tmp_path / "unmounted")
        disk.mkdir()
        server.start()
        wait_until(lambda: "b is down" in server.admin_get("/ready")[1])
        for flags in (["--dry-run"], []):
            with pytest.raises(ServerFailed, match=r"ONEZONE_IA .* may be lost.*--lost"):
                server.admin("disk", "replace", str(disk), *flags)
        assert not (disk / "device.json").exists()

        operator, step = Person(server), {"what": "disk-replace", "path": str(disk)}
        assert 'type="checkbox" name="lost"' in operator.get("machines/step", params=step).text
        preview = operator.get("machines/step", params=step | {"lost": "1"}).text
        assert 'type="hidden" name="lost"' in preview
        assert "may be lost" in preview

        server.admin("disk", "replace", str(disk), "--lost")
        assert (disk / "device.json").exists()


def test_disk_is_not_replaced_before_its_mirror_has_caught_up(tmp_path):
    with server_with(tmp_path, "a", "b") as server:
        (tmp_path / "b").rename(tmp_path / "old-b")
        with read_only(tmp_path / "data/metadata/zapfs.db", is_in_use=True) as db:
            recorded = "SELECT 1 FROM note WHERE name = ? AND document <> ?"
            wait_until(lambda: db.execute(recorded, (NOTE, b"[]")).fetchall())
        server.stop()
        (tmp_path / "old-b").rename(tmp_path / "b")
        (tmp_path / "a").rename(tmp_path / "old-a")
        (tmp_path / "a").mkdir()
        server.start()
        with pytest.raises(ServerFailed, match=r"written while other disks were down.*--lost"):
            server.admin("disk", "replace", str(tmp_path / "a"))
