"""Moving, copying, restoring and editing an object keep all its attributes and never destroy another object."""

import base64
import re
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from app.api.console.context import ApiError
from app.api.console.objects import copies
from app.cli.admin.client import AdminClient, AdminCredentials
from app.core.s3.inheritance import CONSOLE_MOVE, Rule
from tests.support.console_user import Person
from tests.support.identity.iam_users import user_with_policy

CONTEXT = base64.b64encode(b'{"team":"a"}').decode()
UNTIL = (datetime.now(UTC) + timedelta(days=2)).replace(microsecond=0)
EVERYTHING = {
    "Body": b"content",
    "ContentType": "text/plain",
    "CacheControl": "no-cache",
    "Expires": UNTIL,
    "WebsiteRedirectLocation": "/other",
    "Metadata": {"subject": "=?windows-874?B?ysfRyrTV?=", "content-type": "user's", "empty": ""},
    "Tagging": "a%3Db=c",
    "ACL": "public-read",
    "ServerSideEncryption": "aws:kms",
    "SSEKMSEncryptionContext": CONTEXT,
    "StorageClass": "STANDARD_IA",
    "ChecksumAlgorithm": "SHA256",
    "ObjectLockMode": "GOVERNANCE",
    "ObjectLockRetainUntilDate": UNTIL,
    "ObjectLockLegalHoldStatus": "ON",
}


@pytest.fixture(scope="module")
def person(server):
    with Person(server) as person:
        yield person


@pytest.fixture(scope="module")
def s3(server):
    return server.client()


@pytest.fixture
def new_bucket(s3, request):
    def create(suffix: str = "a", **options) -> str:
        name = re.sub("[^a-z0-9]+", "-", request.node.name.lower())[-55:].strip("-") + f"-{suffix}"
        s3.create_bucket(Bucket=name, **({"ObjectOwnership": "ObjectWriter"} | options))
        s3.delete_public_access_block(Bucket=name)
        return name

    return create


def attributes(s3, bucket: str, key: str = "k") -> dict:
    """By the names in the table of app.core.s3.inheritance."""
    head = s3.head_object(Bucket=bucket, Key=key, ChecksumMode="ENABLED")

    def fields(*starts: str) -> dict:
        return {name: value for name, value in head.items() if name.startswith(starts)}

    return {
        "headers": fields("Content", "Cache", "Expires", "Website"),
        "metadata": head["Metadata"],
        "tags": s3.get_object_tagging(Bucket=bucket, Key=key)["TagSet"],
        "acl": s3.get_object_acl(Bucket=bucket, Key=key)["Grants"],
        "lock": fields("ObjectLock"),
        "encryption": fields("ServerSide", "SSE", "BucketKey"),
        "storage_class": head.get("StorageClass"),
        "checksum": fields("Checksum"),
    }


def contents(s3, bucket: str) -> dict[str, bytes]:
    keys = [each["Key"] for each in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]
    return {key: s3.get_object(Bucket=bucket, Key=key)["Body"].read() for key in keys}


def put(s3, bucket: str, *keys: str) -> dict[str, bytes]:
    for key in keys:
        s3.put_object(Bucket=bucket, Key=key, Body=key.encode())
    return contents(s3, bucket)


@pytest.mark.parametrize("operation", ["move", "copy", "restore", "metadata"])
def test_every_attribute_is_kept(person, s3, new_bucket, operation):
    bucket = target = new_bucket(ObjectLockEnabledForBucket=True)
    version = s3.put_object(Bucket=bucket, Key="k", **EVERYTHING)["VersionId"]
    expected = attributes(s3, bucket)
    assert set(expected) == {name for name, rule in CONSOLE_MOVE.rules.items() if rule is not Rule.NEW}
    assert all(expected.values())
    if operation == "restore":
        put(s3, bucket, "k")
        page = person.fill(f"{bucket}/object/restore", key="k", version=version)
    elif operation == "metadata":
        form = person.open_form(f"buckets/{bucket}/object?key=k", "/metadata")
        page = person.submit(form, name=[*form.fields["name"], "added"], value=[*form.fields["value"], "1"])
        expected["metadata"]["added"] = "1"
    else:
        target = new_bucket("b", ObjectLockEnabledForBucket=True)
        page = person.fill(f"{bucket}/copy/start", prefix="", key="k", to="k", bucket=target, do=operation)
        assert list(contents(s3, bucket)) == ([] if operation == "move" else ["k"])
    assert "done=" in page.url or "Job completed." in page.text, page.text
    assert attributes(s3, target) == expected


@pytest.mark.parametrize("algorithm", ["SHA256", "CRC32", "CRC64NVME"])
def test_copy_in_parts_keeps_every_attribute(server, s3, new_bucket, monkeypatch, algorithm):
    bucket = new_bucket(ObjectLockEnabledForBucket=True)
    s3.put_object(Bucket=bucket, Key="k", **EVERYTHING | {"ChecksumAlgorithm": algorithm})
    monkeypatch.setattr(copies, "PUT_BYTES_MAX", 1)
    raw = server.raw()

    def send_to_s3(method, target, headers=None, body=b""):
        response = raw.call(method, target, headers=headers or {}, body=body)
        assert response.status < 400, response.body
        return SimpleNamespace(headers=response.headers, read=lambda: response.body, close=lambda: None)

    copies.copy_object(SimpleNamespace(send_to_s3=send_to_s3), (bucket, "k", ""), (bucket, "copy"))
    expected, found = attributes(s3, bucket), attributes(s3, bucket, "copy")
    assert found.pop("checksum").keys() == expected.pop("checksum").keys()
    assert found == expected


def test_move_is_refused_if_the_destination_cannot_keep_an_attribute(person, s3, new_bucket):
    bucket, target = new_bucket(ObjectLockEnabledForBucket=True), new_bucket("b")
    s3.put_object(Bucket=bucket, Key="k", Body=b"held", ObjectLockLegalHoldStatus="ON")
    form = {"prefix": "", "key": "k", "to": "k", "bucket": target, "do": "move"}
    assert "attributes of the object: legal hold" in person.fill(f"{bucket}/copy/start", **form).text
    assert (contents(s3, bucket), contents(s3, target)) == ({"k": b"held"}, {})
    person.fill(f"{bucket}/copy/start", **form, defaults="on")
    assert (contents(s3, bucket), contents(s3, target)) == ({}, {"k": b"held"})


def test_move_is_refused_if_the_user_may_not_read_an_attribute(server, s3, new_bucket):
    bucket, target = new_bucket(ObjectLockEnabledForBucket=True), new_bucket("b", ObjectLockEnabledForBucket=True)
    put(s3, bucket, "plain")
    s3.put_object(Bucket=bucket, Key="acl", ACL="public-read")
    s3.put_object(Bucket=bucket, Key="hold", ObjectLockLegalHoldStatus="ON")
    s3.put_object(Bucket=bucket, Key="retention", ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=UNTIL)
    actions = ["s3:ListBucket", "s3:GetObject", "s3:PutObject", "s3:DeleteObject"]
    limited = Person(server, user_with_policy(server, "mover", {"Action": actions, "Resource": "*"}))
    keys = ["acl", "hold", "plain", "retention"]
    page = limited.fill(f"{bucket}/copy/start", prefix="", key=keys, to="", bucket=target, do="move")
    assert set(re.findall(r"permission s3:GetObject(\w+)", page.text)) == {"Acl", "LegalHold", "Retention"}
    assert (list(contents(s3, bucket)), list(contents(s3, target))) == (["acl", "hold", "retention"], ["plain"])


def test_copy_fails_if_its_response_is_cut_off():
    def send_to_s3(method, target, headers=None, body=b""):
        found = {"content-length": "1", "etag": "e", "x-zapfs-attributes": "none"}
        return SimpleNamespace(headers=found, read=lambda: b"  ", close=lambda: None)

    with pytest.raises(ApiError, match="before the copy was confirmed"):
        copies.copy_object(SimpleNamespace(send_to_s3=send_to_s3), ("a", "k", ""), ("b", "k"))


@pytest.mark.parametrize("action", ["move", "copy"])
@pytest.mark.parametrize(
    ("keys", "form"),
    [
        (["p/p/src/x", "p/src/x"], {"prefix": "p/", "folder": ["p/", "src/"], "to": ""}),
        (["p/p/x", "p/x"], {"prefix": "p/", "folder": "p/", "key": "x", "to": ""}),
        (["a/b/b/x", "a/b/x"], {"prefix": "a/", "folder": "b/", "to": "a"}),
    ],
    ids=range(3),
)
def test_destination_within_the_selection_is_refused(person, s3, new_bucket, keys, form, action):
    bucket = new_bucket()
    before = put(s3, bucket, *keys)
    assert "which is also selected" in person.fill(f"{bucket}/copy/start", **form, do=action, replace="on").text
    assert contents(s3, bucket) == before


def test_folder_moves_up_when_nothing_overlaps(person, s3, new_bucket):
    bucket = new_bucket()
    put(s3, bucket, "a/b/x", "a/b/c/y")
    person.fill(f"{bucket}/copy/start", prefix="a/", folder="b/", to="a/", do="move")
    assert contents(s3, bucket) == {"a/x": b"a/b/x", "a/c/y": b"a/b/c/y"}


def test_file_moved_to_a_folder_keeps_its_name(person, s3, new_bucket):
    bucket = new_bucket()
    put(s3, bucket, "d/one", "d/two", "d/top")
    for name, to in (("one", "archive/"), ("two", "archive/"), ("top", "/")):
        person.fill(f"{bucket}/copy/start", prefix="d/", key=name, to=to, do="move", replace="on")
    assert contents(s3, bucket) == {"archive/one": b"d/one", "archive/two": b"d/two", "top": b"d/top"}


def test_undelete_removes_every_marker_that_hides_the_object(person, s3, new_bucket):
    bucket = new_bucket(ObjectLockEnabledForBucket=True)
    before = put(s3, bucket, "d/a", "k", "single")
    newest = {key: s3.delete_object(Bucket=bucket, Key=key)["VersionId"] for key in [*before, "never"] * 2}["single"]
    page = person.fill(f"{bucket}/undelete", prefix="", key=["k", "never"], folder="d/")
    assert "no version to restore" in page.text
    assert "Object restored" in person.fill(f"{bucket}/object/erase", key="single", version=newest, marker="on").text
    assert contents(s3, bucket) == before


@pytest.mark.parametrize("operation", ["restore", "metadata", "restore by a limited user"])
def test_an_older_version_does_not_destroy_the_null_version(server, person, s3, new_bucket, operation):
    bucket = new_bucket()
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    old = s3.put_object(Bucket=bucket, Key="k", Body=b"old")["VersionId"]
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Suspended"})
    s3.put_object(Bucket=bucket, Key="k", Body=b"new")
    if "limited" in operation:
        person = Person(
            server, user_with_policy(server, "restorer", {"Action": ["s3:*Object*", "s3:List*"], "Resource": "*"})
        )

    def change():
        if operation != "metadata":
            return person.fill(f"{bucket}/object/restore", key="k", version=old)
        form = person.open_form(f"buckets/{bucket}/object?key=k&version={old}", "/metadata")
        return person.submit(form, name="added", value="1")

    assert "would overwrite the null version" in change().text
    assert contents(s3, bucket) == {"k": b"new"}
    s3.delete_object(Bucket=bucket, Key="k")
    assert "done=" in change().url
    assert contents(s3, bucket) == {"k": b"old"}


def test_an_unreadable_object_has_a_page_and_is_not_counted_as_moved(server, s3, new_bucket):
    bucket = new_bucket(ObjectLockEnabledForBucket=True)
    old = s3.put_object(Bucket=bucket, Key="k", Body=b"old")["VersionId"]
    server.admin("kms", "create", "--key-id", "retired")
    s3.put_object(Bucket=bucket, Key="k", Body=b"new", ServerSideEncryption="aws:kms", SSEKMSKeyId="retired")
    server.admin("kms", "disable", "retired")
    # S3 workers poll the control state independently, but each catches up with the state in which a session began.
    person = Person(server)
    page = person.get(f"buckets/{bucket}/object?key=k")
    assert (page.status_code, old in page.text, "retired is disabled" in page.text) == (200, True, True)
    assert 'value="retired"' not in person.get(f"buckets/{bucket}/settings/encryption").text
    page = person.fill(f"{bucket}/copy/start", prefix="", key="k", to="other", do="move")
    assert re.findall(r">(\d+ (?:of 1 succeeded|failed))<", page.text) == ["0 of 1 succeeded", "1 failed"]


def test_running_job_is_visible_only_to_admins_and_submitter_and_can_be_stopped(server, person, s3, new_bucket):
    bucket = new_bucket()
    keys = user_with_policy(server, "deleter", {"Action": "s3:*", "Resource": "*"})
    admin = AdminClient(server.console, AdminCredentials(keys.access_key, keys.secret_key), "us-east-1")
    slow = {"operation": "delete", "bucket": bucket, "keys": [str(number) for number in range(5_000)], "rate": 1}
    address = f"buckets/{bucket}/job?id={admin.request('POST', '/v1/jobs', slow)['id']}"
    submitter = Person(server, keys)
    assert address in submitter.get(f"buckets/{bucket}").text
    assert address not in person.get(f"buckets/{bucket}").text
    stranger = Person(server, user_with_policy(server, "stranger", {"Action": "s3:*", "Resource": "*"}))
    assert [each.get(address).status_code for each in (person, stranger)] == [200, 404]
    assert [address in each.get("jobs").text for each in (submitter, person, stranger)] == [True, True, False]
    assert 'id="progress"' in submitter.get(address).text
    assert "The job was stopped." in submitter.fill(address.removeprefix("buckets/").replace("job?", "job/stop?")).text
    assert address not in submitter.get(f"buckets/{bucket}").text
