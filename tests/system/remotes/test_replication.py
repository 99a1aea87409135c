"""Replication as clients see it: to buckets of the same server, to another ZapFS, and to an S3 server that is none."""

import http.client
import http.server
import itertools
import json
import os
import threading
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from typing import Any
from urllib.parse import urlsplit

import pytest
from botocore.exceptions import ClientError

from tests.support.remotes.replication_rules import rules
from tests.support.server import DEVELOPMENT, Server
from tests.support.waiting import wait_until

MIB = 1 << 20
KEY = "Ümläute & <K>/1 +%\n😀.txt"
UNTIL = datetime(2099, 1, 1, tzinfo=UTC)
_OWN = "ResponseMetadata", "ReplicationStatus"  # differ between a version and its replica
_names = itertools.count(1)


class Plain(http.server.BaseHTTPRequestHandler):
    """Passes everything on, but for the header by which a ZapFS is known. `asked`: the names of headers that came."""

    protocol_version = "HTTP/1.1"
    target: str
    asked: set[str]

    def _pass(self) -> None:
        self.asked |= {name.lower() for name in self.headers}
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        upstream = http.client.HTTPConnection(urlsplit(self.target).netloc, timeout=60)
        upstream.putrequest(self.command, self.path, skip_host=True, skip_accept_encoding=True)
        for name, value in self.headers.items():
            upstream.putheader(name, value)
        upstream.endheaders(body)
        response = upstream.getresponse()
        data = response.read()
        self.send_response_only(response.status)
        for name, value in response.getheaders():
            if name.lower() not in ("x-amz-zapfs-replicas", "transfer-encoding"):
                self.send_header(name, value)
        self.end_headers()
        self.wfile.write(data)
        upstream.close()

    do_GET = do_PUT = do_POST = do_DELETE = do_HEAD = _pass  # noqa: N815 -- http.server's names

    def log_message(self, *_: Any) -> None: ...


@pytest.fixture(scope="module")
def remotes(server: Server, tmp_path_factory: pytest.TempPathFactory) -> Iterator[set[str]]:
    """The server knows itself as the remote "mirror", and as "plain" through a proxy that hides what it is. The headers
    that "plain" got."""
    kind = type("Plain", (Plain,), {"target": server.endpoint, "asked": set[str]()})
    proxy = http.server.ThreadingHTTPServer(("127.0.0.1", 0), kind)
    threading.Thread(target=proxy.serve_forever, daemon=True).start()
    secret = tmp_path_factory.mktemp("secret") / "key"
    secret.write_text(DEVELOPMENT.secret_key)
    keys = "--access-key", DEVELOPMENT.access_key, "--secret-key-file", str(secret)
    for name, url in (("mirror", server.endpoint), ("plain", f"http://127.0.0.1:{proxy.server_port}")):
        server.admin("remote", "add", name, url, *keys)
    yield kind.asked
    for name in ("mirror", "plain"):
        server.admin("remote", "remove", name)
    proxy.shutdown()
    proxy.server_close()


@pytest.fixture
def new_bucket(s3: Any) -> Callable[..., str]:
    def create(**more: Any) -> str:
        name = f"replicated-{next(_names)}"
        s3.create_bucket(Bucket=name, **more)
        s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
        return name

    return create


def versions(s3: Any, bucket: str) -> list[Any]:
    """Everything about every version that a client can see."""
    found = []
    for page in s3.get_paginator("list_object_versions").paginate(Bucket=bucket):
        for one in page.get("Versions", []):
            named = {"Bucket": bucket, "Key": one["Key"], "VersionId": one["VersionId"]}
            head = s3.head_object(**named, ChecksumMode="ENABLED")
            reported = {
                name: value for name, value in head.items() if name not in ("ResponseMetadata", "ReplicationStatus")
            }
            tags = sorted((tag["Key"], tag["Value"]) for tag in s3.get_object_tagging(**named)["TagSet"])
            found.append((one["Key"], one["VersionId"], one["IsLatest"], one["Owner"]["ID"], reported, tags))
        found += [
            (one["Key"], one["VersionId"], one["IsLatest"], "marker", one["LastModified"])
            for one in page.get("DeleteMarkers", [])
        ]
    return sorted(found, key=lambda one: one[:2])


def settled(s3: Any, bucket: str, key: str, version: str) -> str:
    """The replication status of a version once it is no longer pending."""

    def status() -> str:
        found = s3.head_object(Bucket=bucket, Key=key, VersionId=version).get("ReplicationStatus", "")
        return "" if found == "PENDING" else str(found)

    return str(wait_until(status))


def test_two_zapfs_hold_the_same_versions(s3: Any, new_bucket: Callable[..., str], remotes: set[str]) -> None:
    here, there = (new_bucket(ObjectLockEnabledForBucket=True) for _ in "ab")
    s3.put_bucket_replication(Bucket=here, ReplicationConfiguration=rules(f"arn:aws:s3:mirror::{there}"))
    s3.put_bucket_replication(Bucket=there, ReplicationConfiguration=rules(f"arn:aws:s3:mirror::{here}"))
    options = {"CacheControl": "no-cache", "ContentType": "text/plain", "Metadata": {"name": "v"}, "Tagging": "a=b%20c"}
    first = s3.put_object(Bucket=here, Key=KEY, Body=b"one", ChecksumAlgorithm="SHA256", **options)["VersionId"]
    assert s3.head_object(Bucket=here, Key=KEY)["ReplicationStatus"] in ("PENDING", "COMPLETED")
    locked = {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": UNTIL, "ObjectLockLegalHoldStatus": "ON"}
    second = s3.put_object(Bucket=there, Key="from there", Body=os.urandom(2 * MIB), **locked)["VersionId"]
    upload = s3.create_multipart_upload(Bucket=here, Key="large", StorageClass="STANDARD")["UploadId"]
    parts = []
    for number, data in enumerate((os.urandom(5 * MIB), b"end"), 1):
        part = s3.upload_part(Bucket=here, Key="large", UploadId=upload, PartNumber=number, Body=data)
        parts.append({"PartNumber": number, "ETag": part["ETag"]})
    made = s3.complete_multipart_upload(Bucket=here, Key="large", UploadId=upload, MultipartUpload={"Parts": parts})
    assert settled(s3, here, KEY, first) == settled(s3, here, "large", made["VersionId"]) == "COMPLETED"
    assert settled(s3, there, "from there", second) == "COMPLETED"
    s3.delete_object(Bucket=there, Key=KEY)
    wait_until(lambda: versions(s3, here) == versions(s3, there))
    assert s3.head_object(Bucket=there, Key=KEY, VersionId=first)["ReplicationStatus"] == "REPLICA"

    # Changes go both ways, also those of replicas.
    s3.put_object_tagging(Bucket=there, Key=KEY, VersionId=first, Tagging={"TagSet": [{"Key": "n", "Value": "ü"}]})
    s3.put_object_legal_hold(Bucket=here, Key="from there", VersionId=second, LegalHold={"Status": "OFF"})
    wait_until(lambda: s3.get_object_tagging(Bucket=here, Key=KEY, VersionId=first)["TagSet"])
    wait_until(lambda: versions(s3, here) == versions(s3, there))
    head = s3.head_object(Bucket=there, Key="from there")
    assert (head["ObjectLockLegalHoldStatus"], head["ObjectLockMode"]) == ("OFF", "GOVERNANCE")

    # What is deleted permanently here stays there, as on AWS.
    s3.delete_object(Bucket=here, Key=KEY, VersionId=first)
    last = s3.put_object(Bucket=here, Key=KEY, Body=b"last")["VersionId"]
    assert settled(s3, here, KEY, last) == "COMPLETED"
    assert s3.get_object(Bucket=there, Key=KEY, VersionId=first)["Body"].read() == b"one"


def test_a_lost_site_is_filled_from_the_other(
    server: Server, s3: Any, new_bucket: Callable[..., str], remotes: set[str]
) -> None:
    here, lost, recreated = new_bucket(), new_bucket(), new_bucket()
    s3.put_bucket_replication(Bucket=lost, ReplicationConfiguration=rules(f"arn:aws:s3:mirror::{here}"))
    version = s3.put_object(Bucket=lost, Key="theirs", Body=b"data", Tagging="a=b")["VersionId"]
    assert settled(s3, lost, "theirs", version) == "COMPLETED"
    s3.delete_object(Bucket=lost, Key="theirs")
    s3.put_object(Bucket=here, Key="ours", Body=b"data")
    s3.put_bucket_replication(Bucket=here, ReplicationConfiguration=rules(f"arn:aws:s3:mirror::{recreated}"))
    wait_until(lambda: s3.list_object_versions(Bucket=here).get("DeleteMarkers"))
    server.admin("replication", "resync", here)
    wait_until(lambda: versions(s3, here) == versions(s3, recreated))
    assert len(versions(s3, recreated)) == 3


def test_another_s3_server_gets_plain_requests(s3: Any, new_bucket: Callable[..., str], remotes: set[str]) -> None:
    here, there = new_bucket(), new_bucket()
    remotes.clear()
    s3.put_bucket_replication(Bucket=here, ReplicationConfiguration=rules(f"arn:aws:s3:plain::{there}"))
    made = [s3.put_object(Bucket=here, Key="k", Body=b"%d" % n, Metadata={"n": f"{n}"})["VersionId"] for n in range(5)]
    assert {settled(s3, here, "k", version) for version in made} == {"COMPLETED"}
    theirs = s3.list_object_versions(Bucket=there)["Versions"]
    bodies = [s3.get_object(Bucket=there, Key="k", VersionId=one["VersionId"])["Body"].read() for one in theirs]
    assert bodies == [b"4", b"3", b"2", b"1", b"0"]
    assert not {one["VersionId"] for one in theirs} & {*made}
    s3.put_object_tagging(Bucket=here, Key="k", VersionId=made[1], Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    of_second = {"Bucket": there, "Key": "k", "VersionId": theirs[3]["VersionId"]}
    wait_until(lambda: s3.get_object_tagging(**of_second)["TagSet"] == [{"Key": "a", "Value": "b"}])
    s3.delete_object(Bucket=here, Key="k")
    wait_until(lambda: s3.list_object_versions(Bucket=there).get("DeleteMarkers"))
    assert len(s3.list_object_versions(Bucket=there)["Versions"]) == 5
    assert remotes >= {"authorization", "content-md5"}
    assert not [name for name in remotes if "zapfs" in name]


def test_rules_choose_by_prefix_tag_and_priority(s3: Any, new_bucket: Callable[..., str]) -> None:
    here, one, two = new_bucket(), new_bucket(), new_bucket()

    def rule(priority: int, target: str, chosen: dict[str, Any], **more: Any) -> dict[str, Any]:
        made: dict[str, Any] = rules(f"arn:aws:s3:::{target}", ID=f"r{priority}", Priority=priority, Filter=chosen)
        return made["Rules"][0] | {"DeleteMarkerReplication": {"Status": "Disabled"}} | more

    tagged = {"And": {"Prefix": "a/", "Tags": [{"Key": "keep", "Value": "yes"}]}}
    off = rule(4, one, {"Prefix": "a/off"}, Status="Disabled")
    configuration = rules("")
    configuration["Rules"] = [rule(1, one, {"Prefix": "a/"}), rule(3, two, tagged), off]
    s3.put_bucket_replication(Bucket=here, ReplicationConfiguration=configuration)
    keys = {"a/1": "", "a/2": "keep=yes", "b/1": "keep=yes", "a/off": ""}
    made = {key: s3.put_object(Bucket=here, Key=key, Body=b"", Tagging=tags)["VersionId"] for key, tags in keys.items()}
    assert {settled(s3, here, key, made[key]) for key in ("a/1", "a/2", "a/off")} == {"COMPLETED"}
    assert "ReplicationStatus" not in s3.head_object(Bucket=here, Key="b/1")
    listed = [[found["Key"] for found in s3.list_objects_v2(Bucket=name)["Contents"]] for name in (one, two)]
    assert listed == [["a/1", "a/2", "a/off"], ["a/2"]]
    s3.delete_object(Bucket=here, Key="a/1")
    s3.put_object(Bucket=here, Key="a/9", Body=b"")
    wait_until(lambda: "a/9" in [found["Key"] for found in s3.list_objects_v2(Bucket=one)["Contents"]])
    assert s3.head_object(Bucket=one, Key="a/1")


def test_a_replica_has_the_class_the_key_and_the_owner_of_its_rule(
    server: Server, s3: Any, new_bucket: Callable[..., str], remotes: set[str]
) -> None:
    here, there = new_bucket(), f"replicated-{next(_names)}"
    theirs = server.client(server.create_account("replicas"))
    theirs.create_bucket(Bucket=there, ObjectOwnership="ObjectWriter")
    theirs.put_bucket_versioning(Bucket=there, VersioningConfiguration={"Status": "Enabled"})
    owners = [client.list_buckets()["Owner"]["ID"] for client in (s3, theirs)]
    account = json.loads(server.admin("account", "show", "replicas", "--json"))["account_id"]
    everything = {
        "Effect": "Allow",
        "Principal": "*",
        "Action": "s3:*",
        "Resource": [f"arn:aws:s3:::{there}{end}" for end in ("", "/*")],
    }
    theirs.delete_public_access_block(Bucket=there)
    theirs.put_bucket_policy(Bucket=there, Policy=json.dumps({"Version": "2012-10-17", "Statement": [everything]}))
    server.admin("kms", "create", "--key-id", "for-replicas")
    key = "arn:aws:kms:us-east-1:000000000000:key/for-replicas"
    configuration = rules("")
    target = {"Bucket": f"arn:aws:s3:mirror::{there}", "StorageClass": "STANDARD_IA"}
    given = {"Account": account, "AccessControlTranslation": {"Owner": "Destination"}}
    encrypted = {"SseKmsEncryptedObjects": {"Status": "Enabled"}}
    configuration["Rules"] = [
        rules("", ID="kept", Filter={"Prefix": "kept"}, Destination=target)["Rules"][0],
        rules(
            "",
            ID="given",
            Priority=2,
            Filter={"Prefix": "given"},
            Destination=target | given | {"EncryptionConfiguration": {"ReplicaKmsKeyID": key}},
            SourceSelectionCriteria=encrypted,
        )["Rules"][0],
    ]
    s3.put_bucket_replication(Bucket=here, ReplicationConfiguration=configuration)
    for name, owner, sealing in (("kept", owners[0], {}), ("given", owners[1], {"ServerSideEncryption": "aws:kms"})):
        version = s3.put_object(Bucket=here, Key=name, Body=b"data", **sealing)["VersionId"]
        assert settled(s3, here, name, version) == "COMPLETED", server.admin("replication", "status", "--bucket", here)
        (replica,) = theirs.list_object_versions(Bucket=there, Prefix=name)["Versions"]
        assert (replica["Owner"]["ID"], replica["StorageClass"]) == (owner, "STANDARD_IA")
        head = s3.head_object(Bucket=there, Key=name, VersionId=version)
        assert ("for-replicas" in head.get("SSEKMSKeyId", "")) == bool(sealing)
        assert s3.get_object(Bucket=there, Key=name)["Body"].read() == b"data"


def test_version_rejected_by_destination_stays_failed_until_resync(
    server: Server, s3: Any, new_bucket: Callable[..., str]
) -> None:
    here, there = new_bucket(), new_bucket()
    s3.put_object(Bucket=here, Key="older", Body=b"older")
    s3.put_bucket_replication(Bucket=here, ReplicationConfiguration=rules(f"arn:aws:s3:::{there}"))
    denied = {"Effect": "Deny", "Principal": "*", "Action": "s3:ReplicateObject", "Resource": f"arn:aws:s3:::{there}/k"}
    s3.put_bucket_policy(Bucket=there, Policy=json.dumps({"Version": "2012-10-17", "Statement": [denied]}))
    version = s3.put_object(Bucket=here, Key="k", Body=b"data")["VersionId"]
    assert settled(s3, here, "k", version) == "FAILED"
    assert "AccessDenied" in server.admin("replication", "status", "--bucket", here)
    s3.delete_bucket_policy(Bucket=there)
    server.admin("replication", "resync", here, "--failed")
    wait_until(lambda: s3.head_object(Bucket=here, Key="k")["ReplicationStatus"] == "COMPLETED")
    assert [found["Key"] for found in s3.list_objects_v2(Bucket=there)["Contents"]] == ["k"]
    server.admin("replication", "resync", here)
    wait_until(lambda: s3.list_objects_v2(Bucket=there)["KeyCount"] == 2)


def test_a_destination_must_exist_and_keep_versions(s3: Any, new_bucket: Callable[..., str], remotes: set[str]) -> None:
    here = new_bucket()
    s3.create_bucket(Bucket=f"{here}-plain")
    for arn in (f"arn:aws:s3:mirror::{here}-plain", f"arn:aws:s3:unknown::{here}", "arn:aws:s3:mirror::no-such-bucket"):
        with pytest.raises(ClientError, match="InvalidRequest"):
            s3.put_bucket_replication(Bucket=here, ReplicationConfiguration=rules(arn))
    with pytest.raises(ClientError, match="ReplicationConfigurationNotFoundError"):
        s3.get_bucket_replication(Bucket=here)
