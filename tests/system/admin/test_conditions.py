"""Faults outside the disks reach the verdict of a real server: certificates, tiers, replicas, keys and the clock."""

import json
import os
import time
from contextlib import closing
from email.utils import parsedate_to_datetime
from http.client import HTTPConnection
from pathlib import Path

from tests.chaos.accidents.sandbox import advance_clock, program, run_in_sandbox, set_clock_error
from tests.support.certificates import Authority
from tests.support.refusals import refusal
from tests.support.remotes.replication_rules import rules
from tests.support.server import DEVELOPMENT, ROOT, Server
from tests.support.waiting import wait_until

DAY_S = 86_400


def codes(server: Server) -> set[str]:
    return {line["code"] for line in json.loads(server.admin("status", "--json"))["health"]["conditions"]}


def test_certificate_tier_and_key_reach_the_verdict(server, s3, own_server, tmp_path):
    authority = Authority(tmp_path)
    certificate, key = authority.write(tmp_path, "operations", "localhost", days=(-90, -1))
    tls = {"ZAPFS_TLS_CERTIFICATES": str(certificate), "ZAPFS_TLS_KEYS": str(key), "ZAPFS_TLS_LISTENERS": "operations"}
    here = own_server(workers=1, environment=tls)
    assert "certificate_expired" in codes(here)
    authority.write(tmp_path, "operations", "localhost")

    s3.create_bucket(Bucket="watched-tier")
    (tmp_path / "secret").write_text(DEVELOPMENT.secret_key)
    secret = ["--access-key", DEVELOPMENT.access_key, "--secret-key-file", str(tmp_path / "secret")]
    here.admin("remote", "add", "there", server.endpoint, *secret)
    here.admin("tier", "add", "COLD", "--remote", "there", "--bucket", "watched-tier")
    client = here.client()
    client.create_bucket(Bucket="photos")
    for name in ("cat", "never-read"):
        client.put_object(Bucket="photos", Key=name, Body=os.urandom(100_000), StorageClass="COLD")
    wait_until(lambda: s3.list_objects_v2(Bucket="watched-tier")["KeyCount"] == 2)
    wait_until(lambda: not json.loads(here.admin("tier", "show", "COLD", "--json"))["waiting"])
    for stored in s3.list_objects_v2(Bucket="watched-tier")["Contents"]:
        s3.delete_object(Bucket="watched-tier", Key=stored["Key"])
    assert here.raw().call("GET", "/photos/cat").status == 503
    wait_until(lambda: "objects_unreadable" in codes(here), interval_s=0.5)
    assert "tier COLD" in here.admin("loss", "list")
    assert here.launch_raw(["fsck"], timeout_s=120).returncode == 1
    wait_until(lambda: "never-read" in here.launch_raw(["admin", "loss", "list"]).stdout, interval_s=0.5)

    here.admin("kms", "create", "--key-id", "old")
    assert "backup" in here.admin("kms", "delete", "old")
    assert "key_destruction_pending" in codes(here)
    wait_until(lambda: "certificate_expired" not in codes(here), interval_s=0.5)


def test_undelete_reaches_the_replica_and_a_deleted_current_version_is_reported(own_server):
    server = own_server(workers=1)
    s3 = server.client()
    for name in ("source", "replica"):
        s3.create_bucket(Bucket=name)
        s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
    s3.put_bucket_replication(Bucket="source", ReplicationConfiguration=rules("arn:aws:s3:::replica"))
    s3.put_object(Bucket="source", Key="k", Body=b"data", Tagging="a=b")
    s3.delete_object(Bucket="source", Key="k")
    wait_until(lambda: s3.list_object_versions(Bucket="replica").get("DeleteMarkers"))
    server.admin("job", "undelete", "source", "--all", "--dry-run")
    assert refusal(s3.get_object, Bucket="source", Key="k") == "NoSuchKey"
    server.admin("job", "undelete", "source", "--all")
    wait_until(lambda: s3.head_object(Bucket="source", Key="k")["ReplicationStatus"] == "COMPLETED")
    replica = s3.get_object(Bucket="replica", Key="k")
    assert (replica["Body"].read(), replica["TagCount"]) == (b"data", 1)

    s3.delete_object(Bucket="source", Key="k", VersionId=replica["VersionId"])
    wait_until(lambda: "replica_differs" in codes(server), interval_s=0.5)


def test_start_with_a_wrong_date_ends_no_lock_and_backdates_nothing(tmp_path):
    run_in_sandbox(_start_with_wrong_dates, tmp_path)


def _start_with_wrong_dates(directory: Path) -> None:
    """The client shares the server's date."""
    server = Server(directory / "data", workers=1, dev=True, zapfs=program(ROOT)).start()

    def call(method: str, target: str, body: bytes = b"", **headers: str):
        return server.raw().call(method, target, body, {name.replace("_", "-"): v for name, v in headers.items()})

    def put_locked():
        until = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 30 * DAY_S))
        lock = {"x_amz_object_lock_mode": "COMPLIANCE", "x_amz_object_lock_retain_until_date": until}
        return call("PUT", "/vault/k", **lock, content_md5="1B2M2Y8AsgTpgAmY7PhCfg==")

    assert call("PUT", "/vault", x_amz_bucket_object_lock_enabled="true").status == 200
    locked = f"/vault/k?versionId={put_locked().headers['x-amz-version-id']}"
    token = json.loads(server.admin("token", "--seconds", "900", "--json"))["token"]

    def status_with_token() -> int:
        with closing(HTTPConnection("127.0.0.1", server.admin_port, timeout=60)) as connection:
            connection.request("GET", "/v1/accounts", headers={"Authorization": f"Bearer {token}"})
            return connection.getresponse().status

    assert status_with_token() == 200
    advance_clock(2 * DAY_S)
    first_s = time.time()
    codes(server)  # the date is saved by then
    for days in (-1_100, 1_100):
        server.stop()
        set_clock_error(days * DAY_S)
        server.start()
        statuses = [call("DELETE", locked).status, put_locked().status, call("PUT", "/vault/free").status]
        assert statuses == [403, 503, 200], statuses
        assert parsedate_to_datetime(call("HEAD", "/vault/free").headers["last-modified"]).timestamp() > first_s - 60
        assert "clock_jumped" in codes(server)
        assert status_with_token() in (400, 401, 403)
    server.admin("gc", "resume", "--clock")
    wait_until(lambda: put_locked().status == 200)
    assert call("DELETE", locked).status == 403
    server.admin("gc", "resume", "--downtime", "--vm-paused")
    wait_until(lambda: call("DELETE", locked).status == 204)
    server.stop()
