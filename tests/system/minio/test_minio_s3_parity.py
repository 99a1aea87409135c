"""`mc`, minio-py and boto3 do the same against MinIO and against ZapFS with `minio_compatibility`, on the S3 API."""

import io
import json
import subprocess
import urllib.error
import urllib.request
from contextlib import closing, contextmanager

import pytest
from botocore.exceptions import ClientError
from minio import Minio
from minio.commonconfig import SnowballObject
from minio.credentials import AssumeRoleProvider
from minio.error import S3Error

from tests.support.minio.minio_server import ROOT_KEYS
from tests.support.minio.parity import running_pair
from tests.support.remotes.webhook import Hook
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials

TARGET = "arn:minio:sqs::PRIMARY:webhook"
CHANGES = ["s3:ObjectCreated:*", "s3:ObjectRemoved:*"]


@pytest.fixture(scope="module")
def hook():
    with closing(Hook()) as receiver:
        yield receiver


@pytest.fixture(scope="module")
def pair(tmp_path_factory, hook):
    of_minio = {"MINIO_NOTIFY_WEBHOOK_ENABLE_PRIMARY": "on", "MINIO_NOTIFY_WEBHOOK_ENDPOINT_PRIMARY": hook.url}
    directory = tmp_path_factory.mktemp("parity")
    with running_pair(directory, of_minio, ZAPFS_NOTIFICATION_TARGETS=f"{TARGET} {hook.url}") as both:
        yield both


def bucket_with(side, name, *keys):
    s3 = side.boto3()
    s3.create_bucket(Bucket=name)
    for key in keys:
        s3.put_object(Bucket=name, Key=key, Body=b"data")
    return s3


def keys_of(s3, bucket):
    return [entry["Key"] for entry in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]


def outcome(call, **arguments):
    try:
        call(**arguments)
    except ClientError as error:
        return error.response["Error"]["Code"]
    except S3Error as error:
        return error.code
    return "ok"


def anonymous(side, method, path, headers=None):
    body = b"data" if method == "PUT" else None
    try:
        response = urllib.request.urlopen(
            urllib.request.Request(side.endpoint + path, body, headers or {}, method=method)
        )
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.status, response.headers


def allow(actions, *resources, **more):
    return {"Effect": "Allow", "Action": actions, "Resource": [f"arn:aws:s3:::{each}" for each in resources], **more}


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def user_with(side, name, *statements):
    keys = Credentials(name, f"{name}-secret-0123456789")
    side.mc("admin", "user", "add", "store", name, keys.secret_key)
    (side.directory / "policy.json").write_text(policy(*statements))
    side.mc("admin", "policy", "create", "store", name, "policy.json")
    side.mc("admin", "policy", "attach", "store", name, "--user", name)
    return keys


@contextmanager
def background_mc(side, *words):
    """Yields a function for the output so far."""
    environment, output = side.mc_environment(), side.directory / "output"
    with output.open("w") as file:
        process = subprocess.Popen(["mc", *words], env=environment, cwd=side.directory, stdout=file, stderr=file)
    try:
        yield output.read_text
    finally:
        process.kill()
        process.wait()


def until_watching(s3, bucket, is_seen):
    """A client does not report when its stream has begun, so a key is written until it reports that."""
    wait_until(lambda: is_seen() or not s3.put_object(Bucket=bucket, Key="ready", Body=b""))


def test_anonymous_set_grants_the_same_and_get_reads_it_back(pair):
    def script(side):
        bucket_with(side, "open", "pub/a", "other")
        found = {}
        for access in ("download", "upload", "public", "none"):
            side.mc("anonymous", "set", access, "store/open/pub")
            requests = [("GET", "/open/pub/a"), ("PUT", "/open/pub/b"), ("GET", "/open/other"), ("GET", "/open")]
            statuses = [anonymous(side, *each)[0] for each in (*requests, ("GET", "/open?prefix=pub"))]
            found[side.mc_json("anonymous", "get", "store/open/pub")[0]["permission"]] = statuses
        return found

    assert pair.same(script) == {
        "download": [200, 403, 403, 403, 200],
        "upload": [403, 200, 403, 403, 403],
        "public": [200, 200, 403, 403, 200],
        "private": [403, 403, 403, 403, 403],
    }


def test_bucket_policy_governs_only_anonymous_requests_and_list_buckets_is_filtered(pair):
    def script(side):
        s3 = bucket_with(side, "site", "index", "private/a")
        bucket_with(side, "mine")
        public = allow(["s3:GetObject"], "site/*", Principal="*")
        denial = allow(["s3:GetObject"], "site/private/*", Principal="*") | {"Effect": "Deny"}
        s3.put_bucket_policy(Bucket="site", Policy=policy(public, denial))
        user = side.boto3(user_with(side, "limited", allow(["s3:ListBucket"], "mine")))
        return [
            [anonymous(side, "GET", f"/site/{key}")[0] for key in ("index", "private/a", "private/a?versionId=null")],
            outcome(s3.get_object, Bucket="site", Key="private/a"),
            outcome(user.get_object, Bucket="site", Key="index"),
            [bucket["Name"] for bucket in user.list_buckets()["Buckets"]],
        ]

    assert pair.same(script) == [[200, 403, 403], "ok", "AccessDenied", ["mine"]]


def test_acl_headers_grant_nothing_and_any_region_and_origin_are_accepted(pair):
    def script(side):
        s3 = side.boto3()
        s3.create_bucket(Bucket="habits", ACL="public-read", CreateBucketConfiguration={"LocationConstraint": "mars-1"})
        writer = side.boto3(user_with(side, "writer", allow(["s3:PutObject"], "habits/*")))
        writer.put_object(Bucket="habits", Key="a", Body=b"", ACL="public-read")
        origin = {"Origin": "https://app.example"}
        asked = {"Access-Control-Request-Method": "PUT", "Access-Control-Request-Headers": "x-custom"}
        status, headers = anonymous(side, "GET", "/habits/a", origin)
        _, preflight = anonymous(side, "OPTIONS", "/habits/a", origin | asked)
        return [
            status,
            headers["Access-Control-Allow-Origin"],
            [preflight[f"Access-Control-Allow-{name}"] for name in ("Origin", "Headers", "Credentials")],
            s3.get_bucket_location(Bucket="habits")["LocationConstraint"],
            outcome(s3.create_bucket, Bucket="habits"),
            outcome(s3.put_object_acl, Bucket="habits", Key="a", ACL="private"),
            outcome(s3.put_bucket_acl, Bucket="habits", ACL="private"),
            outcome(s3.put_object_acl, Bucket="habits", Key="a", ACL="public-read") == "ok",
        ]

    origin = "https://app.example"
    expected = [403, origin, [origin, "x-custom", "true"], None, "BucketAlreadyOwnedByYou", "ok", "ok", False]
    assert pair.same(script) == expected


def test_leading_slashes_of_keys_are_dropped(pair):
    def script(side):
        s3 = bucket_with(side, "slashes", "//a", "b")
        s3.copy_object(Bucket="slashes", Key="/c", CopySource="slashes//a")
        s3.delete_objects(Bucket="slashes", Delete={"Objects": [{"Key": "/b"}]})
        return keys_of(s3, "slashes"), s3.get_object(Bucket="slashes", Key="/c")["Body"].read()

    assert pair.same(script) == (["a", "c"], b"data")


def session(side, keys, **options):
    provider = AssumeRoleProvider(
        sts_endpoint=side.endpoint, access_key=keys.access_key, secret_key=keys.secret_key, **options
    )
    return Minio(endpoint=f"127.0.0.1:{side.port}", secure=False, credentials=provider, region="us-east-1")


def test_assume_role_without_a_role_has_the_callers_permissions_until_the_user_is_disabled(pair):
    def readable(client):
        keys = ("ann/a", "ann/b", "bob/a")
        return [key for key in keys if outcome(client.stat_object, bucket_name="homes", object_name=key) == "ok"]

    def script(side):
        bucket_with(side, "homes", "ann/a", "ann/b", "bob/a")
        ann = user_with(side, "ann", allow(["s3:GetObject"], "homes/${aws:username}/*"))
        narrow = policy(allow(["s3:Get*"], "homes/*/a"))
        sessions = [
            session(side, ann),
            session(side, ann, role_arn="arn:xxx:xxx:xxx:xxxx", role_session_name="anything", policy=narrow),
            session(side, ROOT_KEYS, policy=narrow),
            session(side, ROOT_KEYS, duration_seconds=7 * 86_400),
        ]
        found = [readable(client) for client in sessions]
        side.mc("admin", "user", "disable", "store", "ann")
        wait_until(lambda: not readable(sessions[0]))
        return found

    assert pair.same(script) == [["ann/a", "ann/b"], ["ann/a"], ["ann/a", "bob/a"], ["ann/a", "ann/b", "bob/a"]]


def test_session_of_a_service_account_is_limited_by_both_policies(pair):
    side = pair.zapfs  # MinIO refuses AssumeRole for service accounts
    bucket_with(side, "served", "a", "b", "c")
    user_with(side, "parent", allow(["s3:GetObject"], "served/*"))
    (side.directory / "own.json").write_text(policy(allow(["s3:GetObject"], "served/a", "served/b")))
    keys = Credentials("service", "service-secret-0123456789")
    given = ("--access-key", keys.access_key, "--secret-key", keys.secret_key, "--policy", "own.json")
    side.mc("admin", "user", "svcacct", "add", "store", "parent", *given)
    client = session(side, keys, policy=policy(allow(["s3:GetObject"], "served/b", "served/c")))
    assert [key for key in "abc" if outcome(client.stat_object, bucket_name="served", object_name=key) == "ok"] == ["b"]


def test_event_add_with_default_events_sends_minios_payload(pair, hook):
    def script(side):
        s3, before = bucket_with(side, "hooked"), len(hook.messages)
        side.mc("event", "add", "store/hooked", TARGET)
        s3.put_object(Bucket="hooked", Key="a b", Body=b"data", ContentType="text/plain", Metadata={"my-key": "v"})
        s3.get_object(Bucket="hooked", Key="a b")["Body"].read()
        s3.delete_object(Bucket="hooked", Key="a b")

        def received():
            return {message["EventName"]: message for message in hook.messages[before:] if message}

        wait_until(lambda: len(received()) == 3)
        message = received()["s3:ObjectCreated:Put"]
        (record,) = message["Records"]
        described = {name: value for name, value in record["s3"]["object"].items() if name != "sequencer"}
        return sorted(received()), message["Key"], record["eventName"], record["eventSource"], sorted(record), described

    events, key, *_, described = pair.same(script)
    assert events == ["s3:ObjectAccessed:Get", "s3:ObjectCreated:Put", "s3:ObjectRemoved:Delete"]
    assert (key, described["key"], described["userMetadata"]["X-Amz-Meta-My-Key"]) == ("hooked/a b", "a+b", "v")


@pytest.mark.parametrize("target", ["store/watched", "store"])
def test_mc_watch_prints_the_same_events(pair, target):
    bucket = "watched" if "/" in target else "watched-too"

    def script(side):
        s3 = bucket_with(side, bucket)
        with background_mc(side, "--json", "watch", target) as output:
            until_watching(s3, bucket, lambda: "ready" in output())
            s3.put_object(Bucket=bucket, Key="a b+é", Body=b"data")
            s3.head_object(Bucket=bucket, Key="a b+é")
            s3.delete_object(Bucket=bucket, Key="a b+é")
            wait_until(lambda: output().endswith("\n") and output().count("é") == 3)
            events = [json.loads(line)["events"] for line in output().splitlines() if "é" in line]
        return sorted((event["type"], event["path"].removeprefix(side.endpoint), event["size"]) for event in events)

    kinds = [kind for kind, *_ in pair.same(script)]
    assert kinds == ["s3:ObjectAccessed:Head", "s3:ObjectCreated:Put", "s3:ObjectRemoved:Delete"]


def test_mirror_watch_follows_writes_and_deletions(pair):
    def script(side):
        s3, copy = bucket_with(side, "mirrored", "old"), side.directory / "copy"
        with background_mc(side, "mirror", "--watch", "--remove", "--overwrite", "store/mirrored", "copy"):
            wait_until((copy / "old").exists)
            until_watching(s3, "mirrored", (copy / "ready").exists)
            s3.put_object(Bucket="mirrored", Key="dir/new", Body=b"new")
            s3.delete_object(Bucket="mirrored", Key="old")
            wait_until(lambda: (copy / "dir/new").exists() and not (copy / "old").exists())
        return (copy / "dir/new").read_bytes()

    assert pair.same(script) == b"new"


def open_stream(side, bucket, keys=ROOT_KEYS):
    """minio-py's iterator of events, after it has connected. It would otherwise do so at the first `next`."""
    client = side.sdk(keys, region="us-east-1")
    events = client.listen_bucket_notification(bucket_name=bucket, suffix=".txt", events=CHANGES)
    events._response = events._func()
    return events


def key_of(event):
    return event["Records"][0]["s3"]["object"]["key"]


def test_listen_bucket_notification_filters_and_needs_its_own_permission(pair):
    def script(side):
        s3 = bucket_with(side, "listened")
        lister = user_with(side, "lister", allow(["s3:ListBucket"], "listened"))
        with open_stream(side, "listened") as events:
            for key in ("a.jpg", "a.txt"):
                s3.put_object(Bucket="listened", Key=key, Body=b"")
            return key_of(next(events)), outcome(open_stream, side=side, bucket="listened", keys=lister)

    assert pair.same(script) == ("a.txt", "AccessDenied")


def test_watcher_sees_only_keys_that_it_may_list_until_it_is_disabled(pair):
    side = pair.zapfs
    s3 = bucket_with(side, "shared")
    listing = allow(["s3:ListBucket"], "shared", Condition={"StringLike": {"s3:prefix": ["own/*"]}})
    keys = user_with(side, "watcher", allow(["s3:ListenBucketNotification"], "shared"), listing)
    with open_stream(side, "shared", keys) as events:
        for key in ("secret.txt", "own/a.txt"):
            s3.put_object(Bucket="shared", Key=key, Body=b"", Metadata={"note": "private"})
        event = next(events)
        assert key_of(event) == "own/a.txt"
        assert "private" not in json.dumps(event)
        side.mc("admin", "user", "disable", "store", "watcher")
        with pytest.raises(KeyError, match="Records"):
            next(events)


def test_lifecycle_extensions_are_stored_and_refused_with_object_lock(pair):
    def script(side):
        bucket_with(side, "aging").put_bucket_versioning(Bucket="aging", VersioningConfiguration={"Status": "Enabled"})
        side.boto3().create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
        all_versions = ("--expire-days", "7", "--expire-all-object-versions")
        side.mc("ilm", "rule", "add", "store/aging", *all_versions)
        side.mc("ilm", "rule", "add", "store/aging", "--noncurrent-expire-newer", "2")
        rules = json.loads(side.mc("ilm", "rule", "export", "store/aging"))["Rules"]
        refused = side.run("mc", "ilm", "rule", "add", "store/locked", *all_versions)
        return [{name: value for name, value in rule.items() if name != "ID"} for rule in rules], refused.returncode

    (first, second), refusal = pair.same(script)
    assert first["Expiration"] == {"Days": 7, "ExpiredObjectAllVersions": True}
    assert second["NoncurrentVersionExpiration"] == {"NewerNoncurrentVersions": 2}
    assert refusal == 1


def test_listings_have_metadata_and_tags_for_authorized_callers(pair):
    def listed(client):
        found = client.list_objects(bucket_name="described", include_user_meta=True, prefix="red")
        return [(entry.metadata.get("X-Amz-Meta-Colour"), dict(entry.tags or {})) for entry in found]

    def script(side):
        s3 = bucket_with(side, "described", "plain")
        s3.put_object(Bucket="described", Key="red", Body=b"", Metadata={"colour": "<red>"}, Tagging="team=a")
        keys = user_with(side, "browser", allow(["s3:ListBucket", "s3:GetBucketLocation"], "described"))
        return [
            side.mc("find", "store/described", "--tags", "team=a").split(),
            side.mc("find", "store/described", "--metadata", "X-Amz-Meta-Colour=red").split(),
            [entry["key"] for entry in side.mc_json("find", "store/described", "--versions", "--tags", "team=a")],
            listed(side.sdk()),
            listed(side.sdk(keys)),
        ]

    assert pair.same(script) == [*[["store/described/red"]] * 3, [("<red>", {"team": "a"})], [(None, {})]]


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("sql --query select*from store/refusing/a.csv", "SelectObjectContent is not implemented"),
        ("version enable --excluded-prefixes tmp/ store/refusing", "cannot be excluded"),
        ("rm --force --purge store/refusing/a.csv", "Forced deletion is not supported"),
        ("ls --zip store/refusing/a.zip/", "ZIP archive is not supported"),
    ],
)
def test_unsupported_extension_fails_with_its_reason(pair, command, message):
    s3 = pair.zapfs.boto3()
    outcome(s3.create_bucket, Bucket="refusing")
    for key in ("a.csv", "a.zip"):
        s3.put_object(Bucket="refusing", Key=key, Body=b"a,b\n")
    done = pair.zapfs.run("mc", *command.split())
    assert message in done.stdout + done.stderr
    assert keys_of(s3, "refusing") == ["a.csv", "a.zip"]


def test_snowball_upload_is_refused_and_stores_nothing(pair):
    s3 = bucket_with(pair.zapfs, "snow")
    archive = [SnowballObject(object_name="a", data=io.BytesIO(b"data"), length=4)]
    with pytest.raises(S3Error, match="Snowball archives are not extracted"):
        pair.zapfs.sdk().upload_snowball_objects("snow", archive)
    assert keys_of(s3, "snow") == []


def test_server_stop_ends_a_stream_with_an_error_line(pair):
    bucket_with(pair.zapfs, "stopped")
    with open_stream(pair.zapfs, "stopped") as events:
        pair.server.stop()
        lines = events._response.read().splitlines()  # a connection that was cut would raise
    pair.server.start()
    assert json.loads(lines[-1])["Err"]["Message"] == "The server is stopping. Watch again."
