"""Two sites of a release continue where they stopped: a follower that lags, and a pair after a forced promotion."""

import re
import time

import pytest
from botocore.exceptions import ClientError

from tests.released.comparing import admin_get, assert_same_fields, digest, digests, metrics
from tests.released.stores import METRICS_TOKEN, RELEASES, Stored, gate_marks, site_server, unpack
from tests.support.admin_api import ask
from tests.support.backup.backups import zapfs
from tests.support.waiting import wait_until

pytestmark = pytest.mark.system


def with_archive(archive):
    found = [Stored(release, archive) for release in RELEASES if (release / f"{archive}.tar.xz").exists()]
    return [pytest.param(each, marks=gate_marks(each), id=each.name()) for each in found]


def unpacked_sites(stored, root):
    unpack(stored.release / f"{stored.archive}.tar.xz", root)
    return site_server(root, "a"), site_server(root, "b")


def assert_has_exactly(client, objects):
    """Apart from the buckets whose contents were not recorded."""
    buckets = {bucket["Name"] for bucket in client.list_buckets()["Buckets"]} - {"versioned", "source", "replica"}
    read = {f"{bucket}/{key}": value for bucket in buckets for key, value in digests(client, bucket).items()}
    assert read == objects


def assert_read_only(client):
    with pytest.raises(ClientError, match="ReadOnlySite"):
        client.put_object(Bucket="followed", Key="refused")


def assert_keeps_what_was_deleted(follower, client, expected):
    for name, value in expected["kept"].items():
        assert digest(client, *name.split("/")) == value
    assert expected["retired"] in follower.admin("bucket", "list")
    for bucket, snapshot in expected["snapshots"].items():
        listed = admin_get(follower, f"/v1/buckets/{bucket}/snapshots")["snapshots"]
        assert_same_fields([each for each in listed if each["name"] == snapshot["name"]], [snapshot])


def confirm_date(server):
    """From 60 days after the release, the date is in doubt until it is confirmed."""
    assert ask(server, "POST", "/v1/gc/resume", b'{"clock": true}')[0] == 200


def upload_expiry_s(server):
    return float(re.search(r"^zapfs_upload_expiry_seconds (\S+)$", metrics(server, METRICS_TOKEN), re.MULTILINE)[1])


@pytest.mark.parametrize("stored", with_archive("sites"))
def test_follower_keeps_its_copy_and_receives_the_queued_changes(stored, tmp_path):
    (primary, follower), expected = unpacked_sites(stored, tmp_path), stored.expected()
    before = expected["follower"]
    with follower:
        client = follower.client(primary.credentials)
        assert_same_fields(
            [admin_get(follower, "/v1/site")], [before["status"] | {"complete_ms": before["complete_ms"]}]
        )
        assert_has_exactly(client, before["objects"])
        assert_keeps_what_was_deleted(follower, client, before)
        assert_read_only(client)
        assert "later" not in follower.admin("account", "list")
        confirm_date(follower)
        with primary:
            confirm_date(primary)
            assert_same_fields([admin_get(primary, "/v1/site")], [expected["status"]])
            started_ms = time.time() * 1000  # an earlier time covers only some of the queued changes
            wait_until(lambda: admin_get(follower, "/v1/site")["complete_ms"] > started_ms, describe=follower.log_tail)
            assert_has_exactly(client, expected["objects"] | expected["more_objects"])
            assert "later" in follower.admin("account", "list")
            assert admin_get(follower, "/v1/site")["differences"] == 0
            assert (upload_expiry_s(primary), upload_expiry_s(follower)) == (0, 86_400)


@pytest.mark.parametrize("stored", with_archive("failover"))
def test_promoted_site_takes_writes_and_the_former_primary_keeps_its_uncopied_changes(stored, tmp_path):
    (former, promoted), expected = unpacked_sites(stored, tmp_path), stored.expected()
    before = Stored(stored.release, "sites").expected()
    with former, promoted:
        assert_same_fields([admin_get(former, "/v1/site")], [expected["status"]])
        assert_has_exactly(former.client(), before["objects"] | before["more_objects"])
        assert_read_only(former.client())
        assert admin_get(promoted, "/v1/site")["role"] == ""  # it has no follower until the failback
        client = promoted.client(former.credentials)
        assert_has_exactly(client, expected["objects"])
        assert_keeps_what_was_deleted(promoted, client, before["follower"])
        client.put_object(Bucket="followed", Key="accepted")
        key = promoted.data_dir / "secrets/master.key"
        preview = zapfs(former, "backup", "follow", promoted.endpoint, "--master-key-file", key, "--dry-run", code=1)
        assert "followed/added-later" in preview.stdout + preview.stderr
