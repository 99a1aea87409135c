"""Policies that protect versions, keys and tags hold for every request that could get around them."""

import re
from dataclasses import replace
from uuid import UUID

import pytest

from app.core.s3.versions import version_text
from tests.support.identity.identities import text
from tests.support.in_process_s3 import InProcessS3
from tests.support.in_process_server import OWNER
from tests.support.job_server import SSE_KMS, JobServer

EVERYTHING = {"Action": "s3:*"}
OBJECTS = "arn:aws:s3:::bucket/*"
ABAC = b"<AbacStatus><Status>%s</Status></AbacStatus>"
TAGS = b"<Tagging><TagSet><Tag><Key>env</Key><Value>dev</Value></Tag></TagSet></Tagging>"


@pytest.fixture
def server(tmp_path):
    server = JobServer(tmp_path)
    server.enable_versioning()
    server.fill("k", "tmp")
    yield server
    server.zapfs.close()


def sender(server, *statements, minio=False):
    """Sends requests as a user with these statements."""
    access_key = server.user("user", *statements).access_key_id
    s3 = InProcessS3(server, minio=minio)
    return lambda request, headers=None, body=b"": s3.send(access_key, *request.split(), headers, body)


def deny(action, **condition):
    return {"Effect": "Deny", "Action": action} | ({"Condition": condition} if condition else {})


def delete_many(send, entry, headers=None):
    """Whether the entry for the key "k" is allowed."""
    reply = send("POST /bucket?delete", headers, f"<Delete><Object><Key>k</Key>{entry}</Object></Delete>".encode())
    assert reply.status == 200
    return b"AccessDenied" not in reply.body


@pytest.mark.parametrize("name", [version_text, lambda version: str(UUID(bytes=version.version_id))])
def test_denied_version_is_neither_read_nor_changed_under_any_of_its_ids(server, name):
    protected = server.version("k")
    server.put("k", b"newer")
    send = sender(server, EVERYTHING, deny("s3:*", StringEquals={"s3:VersionId": version_text(protected)}))
    named = f"/bucket/k?versionId={name(protected)}"
    assert send("PUT /bucket/copy", {"x-amz-copy-source": named}).status == 403
    assert not delete_many(send, f"<VersionId>{name(protected)}</VersionId>")
    for request in (f"GET {named}", f"DELETE {named}", f"GET {named}&tagging", f"DELETE {named}&tagging"):
        assert send(request).status == 403
    assert (
        server.run(
            "delete-versions",
            server.user("user", EVERYTHING, deny("s3:*", StringEquals={"s3:VersionId": version_text(protected)})),
            keys=("k",),
        ).counts.get("deleted")
        is None
    )
    assert protected in server.versions()


def test_allowed_version_can_be_copied_and_deleted_in_bulk(server):
    version = version_text(server.version("k"))
    send = sender(
        server, {"Action": "s3:PutObject"}, EVERYTHING | {"Condition": {"StringEquals": {"s3:VersionId": version}}}
    )
    assert send("PUT /bucket/copy", {"x-amz-copy-source": f"bucket/k?versionId={version}"}).status == 200
    assert delete_many(send, f"<VersionId>{version}</VersionId>")


@pytest.mark.parametrize(("name", "weak"), [("if-none-match", '"x"'), ("if-match", "*"), ("if-match", '"x", *')])
def test_precondition_that_protects_nothing_does_not_satisfy_a_policy(server, name, weak):
    required = {"Action": "s3:PutObject", "Condition": {"Null": {f"s3:{name}": "false"}}}
    send = sender(server, required, {"Action": ["s3:GetObject", "s3:DeleteObject"]}, minio=True)
    assert send("PUT /bucket/k?renameObject", {"x-amz-rename-source": "tmp", name: weak}).status == 403
    assert send("PUT /bucket/k", {name: weak}, b"other").status == 403
    assert server.get("k") == b"k"


def test_required_conditional_deletion_is_judged_by_each_entry(server):
    required = {"Action": "s3:DeleteObject", "Condition": {"Null": {"s3:if-match": "false"}}}
    send = sender(server, required, {"Action": ["s3:GetObject", "s3:PutObject"]})
    assert not delete_many(send, "", {"if-match": '"nope"'})
    rename = {"x-amz-rename-source": "tmp"}
    assert send("PUT /bucket/k?renameObject", {**rename, "if-match": server.version("k").etag}).status == 403
    assert (
        send(
            "PUT /bucket/n?renameObject", {**rename, "x-amz-rename-source-if-match": server.version("tmp").etag}
        ).status
        == 200
    )
    assert delete_many(send, f"<ETag>{server.version('k').etag}</ETag>")


@pytest.mark.parametrize("denied", ["tmp", "new"])
def test_rename_needs_no_allow_but_is_stopped_by_a_deny_on_either_key(server, denied):
    allowed = {"Action": ["s3:GetObject", "s3:PutObject", "s3:DeleteObject"]}
    send = sender(server, allowed, deny("s3:RenameObject") | {"Resource": f"arn:aws:s3:::bucket/{denied}"})
    assert send("PUT /bucket/new?renameObject", {"x-amz-rename-source": "tmp"}).status == 403
    assert send("PUT /bucket/other?renameObject", {"x-amz-rename-source": "k"}).status == 200


@pytest.mark.parametrize("operator", ["StringLike", "ForAllValues:StringLike"])
@pytest.mark.parametrize("written", ["bucket/t*", "/bucket/t*"])
def test_copy_source_matches_however_it_is_spelled(server, operator, written):
    denial = deny("s3:PutObject", **{operator: {"s3:x-amz-copy-source": written}})
    send = sender(server, EVERYTHING, denial)
    for source in ("bucket/tmp", "/bucket/tmp", "bucket%2F%74mp"):
        assert send("PUT /bucket/copy", {"x-amz-copy-source": source}).status == 403
    assert send("PUT /bucket/copy", {"x-amz-copy-source": "bucket/k"}).status == 200


def test_kms_key_matches_by_any_of_its_names(server):
    key = "x-amz-server-side-encryption-aws-kms-key-id"
    send = sender(
        server, EVERYTHING, deny("s3:PutObject", StringEquals={f"s3:{key}": server.zapfs.accounts.key("named").arn})
    )
    assert send("PUT /bucket/new", SSE_KMS).status == 403
    send = sender(server, EVERYTHING, deny("s3:PutObject", Null={f"s3:{key}": "true"}))
    assert send("PUT /bucket/new", {**SSE_KMS, key: ""}).status == 403


def test_bucket_tags_change_only_through_s3_control_while_they_control_access(server):
    send = sender(server, EVERYTHING)
    assert send("PUT /bucket?abac", body=ABAC % b"Enabled").status == 200
    for reply in (send("PUT /bucket?tagging", body=TAGS), send("DELETE /bucket?tagging")):
        assert reply.status == 400
        assert b"TagResource" in reply.body
    tags = b"<TagResourceRequest><Tags><Tag><Key>env</Key><Value>prod</Value></Tag></Tags></TagResourceRequest>"
    assert (
        send("POST /v20180820/tags/arn%3Aaws%3As3%3A%3A%3Abucket", {"x-amz-account-id": OWNER.account_id}, tags).status
        == 204
    )
    assert send("PUT /bucket?abac", body=ABAC % b"Disabled").status == 200
    assert send("PUT /bucket?tagging", body=TAGS).status == 204


def test_abac_that_is_enabled_during_put_bucket_tagging_refuses_it(server):
    def enable():
        server.store.bucket_amend(
            server.bucket().bucket_id, lambda old: replace(old, configs={"abac": ABAC % b"Enabled"})
        )

    send = sender(server, EVERYTHING)
    server.before("bucket_amend", 1, enable)
    assert send("PUT /bucket?tagging", body=TAGS).status == 400
    assert "tagging" not in server.bucket().configs


def test_bucket_policy_accepts_the_names_of_features_that_are_rejected(server):
    actions = ["s3:PutObjectAnnotation", "s3:ListObjectAnnotations", "s3:ReplicateObjectAnnotation"]
    denial = deny(actions, Null={"s3:object-lock-event-hold": "true"}) | {"Principal": "*", "Resource": OBJECTS}
    send = sender(server, EVERYTHING)
    assert send("PUT /bucket?policy", body=text(denial).encode()).status == 204
    assert send("GET /bucket/k?annotation").status == 403


def test_condition_on_a_document_is_decided_once_it_is_read(server):
    tagged = {"Action": "s3:*", "Condition": {"StringEquals": {"aws:RequestTag/env": "dev"}}}
    send = sender(server, tagged)
    document = (
        "<CreateBucketConfiguration><Tags><Tag><Key>env</Key><Value>%s</Value></Tag></Tags></CreateBucketConfiguration>"
    )
    assert send("PUT /first", {"x-amz-tagging": "env=dev"}, (document % "prod").encode()).status == 403
    assert send("PUT /first", body=(document % "dev").encode()).status == 200
    send = sender(server, EVERYTHING, deny("s3:*", StringEquals={"s3:x-amz-acl": "bucket-owner-full-control"}))
    assert send("PUT /bucket/k?acl", {"x-amz-acl": "bucket-owner-full-control"}).status == 403


def upload_in_parts(send, headers):
    """The statuses of the three requests. As with the SDKs, only the first has the headers."""
    created = send("POST /bucket/parts?uploads", headers)
    if created.status != 200:
        return [created.status]
    upload = re.search(rb"<UploadId>(.*)</UploadId>", created.body)[1].decode()
    part = send(f"PUT /bucket/parts?uploadId={upload}&partNumber=1", None, b"part")
    etag = next((value for name, value in part.headers.items() if name.lower() == "etag"), "")
    listed = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
    document = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()
    return [created.status, part.status, send(f"POST /bucket/parts?uploadId={upload}", None, document).status]


@pytest.mark.parametrize(
    ("name", "value", "more"),
    [
        ("x-amz-acl", "bucket-owner-full-control", {}),
        ("x-amz-acl", "private", {}),
        ("x-amz-storage-class", "STANDARD", {}),
        ("x-amz-server-side-encryption-aws-kms-key-id", "named", {"x-amz-server-side-encryption": "aws:kms"}),
    ],
)
def test_upload_in_parts_and_rename_satisfy_a_policy_that_requires_or_forbids_a_header(server, name, value, more):
    requiring = sender(server, EVERYTHING, deny("s3:PutObject", StringNotEquals={f"s3:{name}": value}))
    assert upload_in_parts(requiring, more) == [403]
    assert upload_in_parts(requiring, {name: value, **more}) == [200, 200, 200]
    assert requiring("PUT /bucket/renamed?renameObject", {"x-amz-rename-source": "parts"}).status == 200
    forbidding = sender(server, EVERYTHING, deny("s3:PutObject", Null={f"s3:{name}": "false"}))
    assert upload_in_parts(forbidding, {name: value, **more}) == [403]
    assert upload_in_parts(forbidding, more) == [200, 200, 200]


def test_part_of_an_upload_with_another_value_does_not_satisfy_a_policy(server):
    created = sender(server, EVERYTHING)("POST /bucket/parts?uploads", {"x-amz-storage-class": "STANDARD_IA"})
    upload = re.search(rb"<UploadId>(.*)</UploadId>", created.body)[1].decode()
    send = sender(server, EVERYTHING, deny("s3:PutObject", StringNotEquals={"s3:x-amz-storage-class": "STANDARD"}))
    decoy = {"x-amz-storage-class": "STANDARD"}
    assert send(f"PUT /bucket/parts?uploadId={upload}&partNumber=1", decoy, b"part").status == 403
