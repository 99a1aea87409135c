"""The checksums of requests to other S3 servers, and the advice after a refusal."""

import hashlib
from base64 import b64encode
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from app.adapters.s3_client import S3Clients
from app.backup.procedures.lock_renewal import renew_object_locks
from app.core.errors import DestinationRefusal
from app.ports.nodes import NodeAddress


@pytest.mark.parametrize(
    ("operation", "parameters"),
    [
        ("put_object_retention", {"Key": "k", "Retention": {"Mode": "GOVERNANCE"}}),
        ("put_object_retention", {"Key": "k", "Retention": {}}),
        ("put_object_legal_hold", {"Key": "k", "LegalHold": {"Status": "ON"}}),
        ("put_object_tagging", {"Key": "k", "Tagging": {"TagSet": [{"Key": "é", "Value": "b"}]}}),
        ("put_object_acl", {"Key": "k", "ACL": "private"}),
        ("delete_objects", {"Delete": {"Objects": [{"Key": "k"}]}}),
        ("put_bucket_policy", {"Policy": '{"Id": "é"}'}),
        ("put_bucket_versioning", {"VersioningConfiguration": {"Status": "Enabled"}}),
    ],
)
def test_request_that_requires_a_checksum_has_a_signed_content_md5_and_no_other(operation, parameters):
    send = Mock(return_value=SimpleNamespace(status=200, headers={}, stream=lambda: [b"<Result/>"]))
    client = S3Clients(SimpleNamespace(send=send), "us-east-1").client(NodeAddress("http://127.0.0.1"), "key", "secret")
    getattr(client, operation)(Bucket="bucket", **parameters)
    *_, headers, body = send.call_args.args
    assert headers["content-md5"] == b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()
    assert "content-md5" in headers["authorization"]
    assert not [name for name in headers if "checksum" in name]


@pytest.mark.parametrize(("code", "is_denied"), [("AccessDenied", True), ("MissingContentMD5", False)])
def test_failed_renewal_of_locks_advises_permissions_only_if_they_are_missing(code, is_denied):
    job = Mock()
    locks = Mock(of=Mock(side_effect=DestinationRefusal(code, is_denied=is_denied)))
    renew_object_locks(job, locks, Mock(), 0, Mock())
    (warning,) = job.warn.call_args.args
    assert (code in warning, "allow s3:" in warning) == (True, is_denied)
