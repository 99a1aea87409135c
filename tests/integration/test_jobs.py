"""Jobs, restores and clones on a real server, by the commands of docs/reference/jobs.md and by the admin API."""

import json
import re
import shlex
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from tests.support.admin_api import ask
from tests.support.identity.iam_users import user_with_policy
from tests.support.server import ROOT, ServerFailed
from tests.support.waiting import wait_until


def contents(s3, bucket):
    keys = [each["Key"] for each in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]
    return {key: s3.get_object(Bucket=bucket, Key=key)["Body"].read() for key in keys}


def put(s3, bucket, *keys):
    for key in keys:
        s3.put_object(Bucket=bucket, Key=key, Body=key.encode())
    return contents(s3, bucket)


def run(server, path, **body):
    status, job = ask(server, "POST", path, json.dumps(body).encode())
    assert status == 201, job
    return wait_until(lambda: (found := ask(server, "GET", f"/v1/jobs/{job['id']}?wait=5")[1])["finished"] and found)


@pytest.mark.system
def test_the_commands_of_the_manual_work(server, s3):
    for bucket in ("photos", "archive"):
        s3.create_bucket(Bucket=bucket)
    monday = put(s3, "photos", "2025/a", "inbox/b", "sorted/c")
    server.admin("snapshot", "create", "photos", "monday")
    commands = re.findall(r"^zapfs admin (.*)$", (ROOT / "docs/reference/jobs.md").read_text(), re.MULTILINE)
    output = "".join(server.admin(*shlex.split(command)) for command in commands)
    assert "would be restored: inbox/b\n" in output
    assert (contents(s3, "photos"), contents(s3, "photos-test")) == (monday, monday)
    assert contents(s3, "archive") == {"2025/a": b"2025/a"}
    assert s3.get_object_tagging(Bucket="photos", Key="sorted/c")["TagSet"] == []


def test_a_command_fails_when_a_key_is_skipped_and_names_it(server, s3, bucket):
    put(s3, bucket, "a/1", "a/2", "b/1")
    with pytest.raises(ServerFailed, match=r"(?s): 1\n.*1 copied, 1 skipped\nskipped: a/1: The destination already"):
        server.admin("job", "copy", bucket, "--prefix", "a/", "--to-prefix", "b/")
    with pytest.raises(ServerFailed, match=r": 2\n.*must not be empty"):
        server.admin("job", "delete", bucket, "--prefix", "")
    with pytest.raises(ServerFailed, match=r": 2\n.*--name can be given only once"):
        server.admin("job", "delete", bucket, "--all", "--name", "*.tmp", "--name", "*")
    assert list(contents(s3, bucket)) == ["a/1", "a/2", "b/1", "b/2"]


def test_a_user_with_only_s3_permissions_runs_and_sees_only_own_jobs(server, s3, bucket):
    put(s3, bucket, "mine", "theirs")
    of_root = run(server, "/v1/jobs", operation="tag", bucket=bucket, prefixes=[""], tags={"a": "b"})
    allowed = {"Action": "s3:DeleteObject", "Resource": f"arn:aws:s3:::{bucket}/mine"}
    no_admin = {"Effect": "Deny", "Action": "admin:*", "Resource": "*"}
    user = replace(server, credentials=user_with_policy(server, f"jobs-{bucket}", allowed, no_admin))
    job = run(user, "/v1/jobs", operation="delete", bucket=bucket, keys=["mine", "theirs"])
    assert (job["state"], job["counts"], job["problems"][0]["key"]) == (
        "incomplete",
        {"deleted": 1, "failed": 1},
        "theirs",
    )
    assert [each["id"] for each in ask(user, "GET", f"/v1/jobs?bucket={bucket}")[1]["jobs"]] == [job["id"]]
    assert ask(user, "GET", f"/v1/jobs/{of_root['id']}")[0] == 404
    assert [ask(user, "POST", f"/v1/jobs/{each['id']}/cancel")[0] for each in (job, of_root)] == [200, 404]
    assert ask(user, "POST", f"/v1/buckets/{bucket}/restore", b'{"snapshot": "any"}')[0] == 403
    assert re.search(r"^zapfs_job_key_problems_total [1-9]", server.admin_get("/metrics")[1], re.MULTILINE)


def test_a_bucket_is_restored_to_a_time_that_has_a_zone(server, s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    before, moment = put(s3, bucket, "k"), datetime.now(UTC)
    wait_until(lambda: (datetime.now(UTC) - moment).total_seconds() > 0.002)
    s3.put_object(Bucket=bucket, Key="k", Body=b"damage")
    path = f"/v1/buckets/{bucket}/restore"
    status, error = ask(server, "POST", path, json.dumps({"time": moment.replace(tzinfo=None).isoformat()}).encode())
    assert (status, "zone" in error["message"]) == (400, True)
    assert (run(server, path, time=moment.isoformat())["state"], contents(s3, bucket)) == ("succeeded", before)


@pytest.mark.parametrize(
    "body",
    [
        {"operation": "delete"},
        {"operation": "delete", "keys": [""]},
        {"operation": "delete", "keys": ["k"], "to": "x"},
        {"operation": "tag", "keys": ["k"]},
        {"operation": "tag", "keys": ["k"], "tags": {"aws:x": "y"}},
        {"operation": "move", "keys": ["k"], "base": "other/", "to": "x"},
    ],
)
def test_an_invalid_job_is_rejected_and_not_queued(server, bucket, body):
    assert ask(server, "POST", "/v1/jobs", json.dumps({"bucket": bucket, **body}).encode())[0] == 400
    assert ask(server, "GET", f"/v1/jobs?bucket={bucket}")[1]["jobs"] == []
