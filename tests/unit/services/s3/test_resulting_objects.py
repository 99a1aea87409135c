"""Policy conditions and key restrictions see the object that a write produces, whatever its headers claim."""

import pytest

from app.core.checksums import NOTHING_DECLARED
from app.core.cluster.restrictions import Restrictions
from app.core.s3 import acl
from app.core.s3.headers import parse_write_options
from app.core.s3.multipart import RequestedPart
from app.services.context import ObjectRef, UploadBody
from app.services.s3.copy import CopyRequest, RenameRequest
from app.services.s3.multipart import UploadTarget
from app.services.s3.objects import WHOLE_OBJECT
from tests.support.identity.identities import refused, text
from tests.support.in_process_server import BytesBody
from tests.support.job_server import SSE_KMS, JobServer

TAGGED = {"x-amz-tagging": "class=a"}
TAG = {"s3:RequestObjectTag/class": "a"}
NEW = ObjectRef("bucket", b"new")


@pytest.fixture
def server(tmp_path):
    server = JobServer(tmp_path)
    server.put("plain")
    server.put("tagged", headers=TAGGED)
    yield server
    server.zapfs.close()


def deny_writes(server, **condition):
    denial = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": "arn:aws:s3:::bucket/*"}
    server.configure(**{**server.bucket().configs, "policy": text(denial | {"Condition": condition}).encode()})


def body():
    return UploadBody(BytesBody(b"data"), NOTHING_DECLARED)


def rename(server, key, headers=None):
    return server.zapfs.renaming.rename(server.call(headers), RenameRequest(NEW, key))


@pytest.mark.parametrize(
    ("operator", "allowed", "denied"), [("StringEquals", b"plain", b"tagged"), ("StringNotEquals", b"tagged", b"plain")]
)
def test_copy_is_authorized_with_the_tags_that_it_inherits(server, operator, allowed, denied):
    def copy(key):
        return server.zapfs.copying.copy(server.call(TAGGED), CopyRequest(ObjectRef("bucket", key), WHOLE_OBJECT, NEW))

    deny_writes(server, **{operator: TAG})
    assert refused(copy, denied) == "AccessDenied"
    assert copy(allowed)


def test_append_is_authorized_with_the_tags_that_the_object_keeps(server):
    def append(key):
        options = parse_write_options(TAGGED, 0)
        return server.zapfs.appends.append(server.call(TAGGED), ObjectRef("bucket", key), options, body(), len(key))

    deny_writes(server, StringNotEquals=TAG)
    assert refused(append, b"plain") == "AccessDenied"
    assert append(b"tagged")


@pytest.mark.parametrize(
    ("headers", "required"), [(TAGGED, TAG), (SSE_KMS, {"s3:x-amz-server-side-encryption": "aws:kms"})]
)
def test_parts_and_completion_are_authorized_with_the_attributes_of_their_upload(server, headers, required):
    multipart = server.zapfs.multipart
    plain = UploadTarget(NEW, multipart.create(server.call(), NEW, parse_write_options({}, 0), "", "").upload_id.hex())
    parts = [RequestedPart(1, multipart.upload_part(server.call(), plain, 1, body()).part.etag)]
    deny_writes(server, StringNotEquals=required)
    assert refused(multipart.complete, server.call(headers), plain, parts) == "AccessDenied"
    created = multipart.create(server.call(headers), NEW, parse_write_options(headers, 0), "", "")
    upload = UploadTarget(NEW, created.upload_id.hex())
    parts = [RequestedPart(1, multipart.upload_part(server.call(), upload, 1, body()).part.etag)]
    assert multipart.complete(server.call(), upload, parts)


@pytest.mark.parametrize("name", ["public-read", "public-read-write", "authenticated-read"])
def test_denial_of_a_canned_acl_applies_to_an_object_that_keeps_it(server, name):
    server.configure(**{acl.OWNERSHIP_CONFIG: acl.ownership_document(acl.OBJECT_WRITER)})
    server.put("public", headers={"x-amz-acl": name})
    deny_writes(server, StringEquals={"s3:x-amz-acl": name})
    assert refused(rename, server, b"public", {"x-amz-acl": "private"}) == "AccessDenied"
    assert server.run("copy", keys=("public", "plain"), to="to/").counts == {"copied": 1, "failed": 1}


@pytest.mark.parametrize(
    ("name", "value"),
    [("x-amz-acl", "bucket-owner-full-control"), ("x-amz-acl", "private"), ("x-amz-storage-class", "STANDARD")],
)
def test_rename_can_state_a_default_that_a_policy_requires(server, name, value):
    deny_writes(server, StringNotEquals={f"s3:{name}": value})
    assert rename(server, b"plain", {name: value})


def test_restricted_key_protects_no_new_object_but_its_objects_are_restored(server, monkeypatch):
    server.put("sealed", headers=SSE_KMS)
    server.snapshot()
    monkeypatch.setattr(server.zapfs.sealing._keyring, "_restrictions", Restrictions(["named another-account"]))
    assert refused(rename, server, b"sealed") == "AccessDenied"
    assert server.run("clone", snapshot="before", target_bucket="clone").counts == {"cloned": 2, "failed": 1}
    server.delete("sealed")
    server.run("restore", snapshot="before")
    assert server.get("sealed") == b"sealed"


def test_policy_that_names_a_key_by_its_id_allows_the_parts(server):
    key = "s3:x-amz-server-side-encryption-aws-kms-key-id"
    deny_writes(server, StringNotEquals={key: "named"}, Null={key: "false"})
    server.put("parts", [b"data"], SSE_KMS)
    assert server.get("parts") == b"data"
