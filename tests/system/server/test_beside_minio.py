"""A server whose disks are also MinIO's drives."""

import pytest

from tests.support.disk_server import fill, read, server_with
from tests.support.server import ServerFailed
from tests.support.waiting import wait_until


def metrics_of(server):
    return server.admin_get("/metrics")[1]


def test_devices_in_buckets_are_refused_or_reported_and_can_be_renamed(tmp_path):
    def server_in(name):
        return server_with(tmp_path, *(f"{disk}/{name}" for disk in "abcd"))

    with server_in("zapfs") as server:
        bodies = fill(server, "bucket")
    for disk in "abcd":
        (tmp_path / disk / ".minio.sys").mkdir()

    with server_in("zapfs") as server:
        assert read(server, "bucket", bodies) == bodies
        wait_until(lambda: 'zapfs_condition{code="in_minio_drive"' in metrics_of(server))

    for disk in "abcd":
        (tmp_path / disk / "zapfs").rename(tmp_path / disk / ".zapfs")
    with server_in(".zapfs") as server:
        assert read(server, "bucket", bodies) == bodies
        wait_until(lambda: "full (2+2)" in server.admin("status"), describe=lambda: server.admin("status"))
        assert "in_minio_drive" not in metrics_of(server)
    assert sorted(path.name for path in (tmp_path / "a").iterdir()) == [".minio.sys", ".zapfs"]

    (tmp_path / "new").mkdir()
    with (
        pytest.raises(ServerFailed, match="a drive of MinIO"),
        server_with(tmp_path / "new", "../a/zapfs", "../b/zapfs"),
    ):
        pass
    assert not (tmp_path / "a/zapfs").exists()
