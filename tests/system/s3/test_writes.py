"""Each writing operation does with each attribute, event and task what the table in app.core.s3.inheritance says.

The console's row is checked in tests/console/test_moves.py.
"""

import urllib.request
from typing import Any, NamedTuple

import pytest
from urllib3 import encode_multipart_formdata

from app.core.s3.inheritance import CONSOLE_MOVE, WRITES, Rule
from tests.chaos.sites.servers import site_of
from tests.support.remotes.webhook import Hook
from tests.support.server import Server
from tests.support.waiting import eventually

QUEUE = "arn:zapfs:sqs:us-east-1:000000000000:hook"
ENABLED = {"Status": "Enabled"}
UNTIL = "2099-01-01T00:00:00Z"
PLAIN = {
    "ContentType": "text/x-source",
    "Metadata": {"colour": "blue"},
    "Tagging": "a=b",
    "GrantRead": "uri=http://acs.amazonaws.com/groups/s3/LogDelivery",
    "StorageClass": "STANDARD_IA",
    "ChecksumAlgorithm": "CRC32",
}
ENCRYPTED = PLAIN | {"ServerSideEncryption": "aws:kms"}
LOCKED = ENCRYPTED | {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": UNTIL}
EVENTS = ["s3:ObjectCreated:*", "s3:ObjectRemoved:*", "s3:ObjectRestore:Completed", "s3:LifecycleTransition"]


class Written(NamedTuple):
    """The result of a write under test.

    `source`: the attributes of the source, or of the object that the write replaces.
    """

    source: dict[str, Any]
    bucket: str
    key: str


def attributes(s3, bucket, key):
    place = {"Bucket": bucket, "Key": key}
    head = s3.head_object(**place, ChecksumMode="ENABLED")
    return {
        "headers": head["ContentType"],
        "metadata": head["Metadata"],
        "tags": s3.get_object_tagging(**place)["TagSet"],
        "acl": s3.get_object_acl(**place)["Grants"],
        "lock": head.get("ObjectLockMode"),
        "encryption": head.get("ServerSideEncryption"),
        "storage_class": head.get("StorageClass"),
        "checksum": "ChecksumCRC32" in head,
        "parts": s3.head_object(**place, PartNumber=1).get("PartsCount"),
    }


class Writer:
    """Performs each operation on a source that has every attribute, with a request that names none."""

    def __init__(self, server, other, hook):
        self.s3, _, _, self.admin = site_of(server)
        self.other, self.hook = other.client(), hook
        keys = {"access_key": other.credentials.access_key, "secret_key": other.credentials.secret_key}
        self.admin.request("POST", "/v1/remotes", {"name": "other", "url": other.endpoint, **keys})
        self.other.create_bucket(Bucket="tier")
        tier = {"storage_class": "VAULT", "remote": "other", "bucket": "tier", "archive": True}
        self.admin.request("POST", "/v1/tiers", tier)

    def create(self, s3, name, *, lock=True):
        s3.create_bucket(Bucket=name, ObjectOwnership="ObjectWriter", ObjectLockEnabledForBucket=lock)
        return name

    def watch(self, bucket, *, replicates=True):
        """Send the bucket's events to the webhook, and its new versions to BUCKET-copy."""
        rules = {"QueueConfigurations": [{"QueueArn": QUEUE, "Events": EVENTS}]}
        self.s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration=rules)
        if replicates:
            target = {"Bucket": f"arn:aws:s3:::{self.create(self.s3, bucket + '-copy')}"}
            criteria = {"SourceSelectionCriteria": {"SseKmsEncryptedObjects": ENABLED}}
            rule = {"Prefix": "", "Destination": target, **criteria, **ENABLED}
            configuration = {"Role": "arn:aws:iam::111111111111:role/any", "Rules": [rule]}
            self.s3.put_bucket_replication(Bucket=bucket, ReplicationConfiguration=configuration)

    def upload(self, s3, bucket, key, options):
        place = {"Bucket": bucket, "Key": key}
        place["UploadId"] = s3.create_multipart_upload(**place, **options, ChecksumType="FULL_OBJECT")["UploadId"]
        part = s3.upload_part(**place, PartNumber=1, Body=b"data", ChecksumAlgorithm="CRC32")
        listed = {"PartNumber": 1, "ETag": part["ETag"], "ChecksumCRC32": part["ChecksumCRC32"]}
        s3.complete_multipart_upload(**place, MultipartUpload={"Parts": [listed]})
        return attributes(s3, bucket, key)

    def _source(self, bucket, options=LOCKED):
        """An object that is written before the bucket is watched."""
        source = self.upload(self.s3, self.create(self.s3, bucket), "source", options)
        self.watch(bucket)
        return source

    def put(self, bucket):
        source = self._source(bucket)
        self.s3.put_object(Bucket=bucket, Key="source", Body=b"new", ChecksumAlgorithm="SHA256")
        return Written(source, bucket, "source")

    def post(self, bucket):
        source, form = self._source(bucket), self.s3.generate_presigned_post(bucket, "source")
        body, kind = encode_multipart_formdata({**form["fields"], "file": ("file", b"new")})
        urllib.request.urlopen(urllib.request.Request(form["url"], body, {"Content-Type": kind})).close()
        return Written(source, bucket, "source")

    def copy(self, bucket):
        source = self._source(bucket)
        self.s3.copy_object(Bucket=bucket, Key="k", CopySource=f"{bucket}/source")
        return Written(source, bucket, "k")

    def rename(self, bucket):
        self.watch(self.create(self.s3, bucket))
        source = self.upload(self.s3, bucket, "source", ENCRYPTED)
        assert eventually(lambda: self.status(bucket, "source") == "COMPLETED")
        default = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}}
        self.s3.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration=default)
        self.s3.rename_object(Bucket=bucket, Key="k", RenameSource="source")
        assert eventually(lambda: self.events(bucket, "source") >= {"ObjectRemoved:DeleteMarkerCreated"})
        return Written(source, bucket, "k")

    def append(self, bucket):
        self.s3.put_object(Bucket=self.create(self.s3, bucket, lock=False), Key="k", Body=b"data", **PLAIN)
        source = attributes(self.s3, bucket, "k")
        self.watch(bucket, replicates=False)
        self.s3.put_object(Bucket=bucket, Key="k", Body=b"more", WriteOffsetBytes=4)
        return Written(source, bucket, "k")

    def complete(self, bucket):
        self.s3.put_object(Bucket=self.create(self.s3, bucket), Key="same", Body=b"data", **LOCKED)
        self.watch(bucket)
        self.upload(self.s3, bucket, "k", LOCKED)
        return Written(attributes(self.s3, bucket, "same") | {"checksum": None}, bucket, "k")

    def transition(self, bucket):
        source = self._source(bucket)
        rule = {"Filter": {"ObjectSizeGreaterThan": 1}, "Transitions": [{"Days": 1, "StorageClass": "VAULT"}]}
        self.s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule | ENABLED]})
        assert eventually(lambda: self.s3.head_object(Bucket=bucket, Key="source")["StorageClass"] == "VAULT")
        return Written(source, bucket, "source")

    def restore(self, bucket):
        self.transition(bucket)
        source = attributes(self.s3, bucket, "source")
        assert eventually(lambda: self.events(bucket, "source"))
        self.hook.records.clear()
        self.s3.restore_object(Bucket=bucket, Key="source", RestoreRequest={"Days": 1000})
        return Written(source, bucket, "source")

    def snapshot_restore(self, bucket):
        source = self.upload(self.s3, self.create(self.s3, bucket), "k", LOCKED)
        self.admin.request("POST", f"/v1/buckets/{bucket}/snapshots", {"name": "before"})
        self.s3.delete_object(Bucket=bucket, Key="k")
        self.watch(bucket)
        job = self.admin.request("POST", f"/v1/buckets/{bucket}/restore", {"snapshot": "before"})
        assert eventually(lambda: self.admin.request("GET", f"/v1/jobs/{job['id']}")["state"] == "succeeded")
        return Written(source, bucket, "k")

    def migrate(self, bucket):
        source = self.upload(
            self.other, self.create(self.other, bucket), "k", LOCKED | {"ServerSideEncryption": "AES256"}
        )
        self.admin.request(
            "POST", "/v1/migrations", {"name": bucket, "remote": "other", "buckets": [bucket], "paused": True}
        )
        self.watch(bucket)
        assert self.s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"data"
        return Written(source, bucket, "k")

    def replicate(self, bucket):
        self.watch(self.create(self.s3, bucket))
        self.watch(f"{bucket}-copy")
        source = self.upload(self.s3, bucket, "k", LOCKED)
        assert eventually(lambda: self.status(bucket, "k") == "COMPLETED")
        return Written(source, f"{bucket}-copy", "k")

    def status(self, bucket, key):
        return self.s3.head_object(Bucket=bucket, Key=key).get("ReplicationStatus")

    def events(self, bucket, key):
        own = (record for record in self.hook.records if record["s3"]["bucket"]["name"] == bucket)
        return {record["eventName"] for record in own if record["s3"]["object"]["key"] == key}


@pytest.fixture(scope="module")
def writer(tmp_path_factory, server):
    hook = Hook()
    options = ["--notification-targets", f"{QUEUE} {hook.url}", "--lifecycle-day-s", "1"]
    with Server(tmp_path_factory.mktemp("writes") / "data", workers=1, dev=True, arguments=options) as own:
        yield Writer(own, server, hook)
    hook.server.shutdown()


@pytest.mark.parametrize("write", [each for each in WRITES if each is not CONSOLE_MOVE], ids=lambda write: write.name)
def test_operation_matches_its_inheritance_table_row(writer, write):
    source, bucket, key = getattr(writer, write.name.replace(" ", "_"))(f"write-{write.name}".replace(" ", "-"))
    s3 = writer.s3
    s3.put_object(Bucket=bucket, Key="later", Body=b"")  # its event and its replica follow those of the write
    assert eventually(lambda: writer.events(bucket, "later") and writer.status(bucket, "later") != "PENDING")
    expected = {write.event} if write.event else set()
    assert eventually(lambda: writer.events(bucket, key) == expected), writer.events(bucket, key)
    found = attributes(s3, bucket, key)
    kept = {name for name in found if write.rules[name] in (Rule.KEEP, Rule.DIRECTIVE, Rule.EQUIVALENT)}
    assert {name: found[name] for name in kept} == {name: source[name] for name in kept}
    assert [name for name in found if write.rules[name] is Rule.REQUEST and found[name] == source[name]] == []
    if write.replicates:
        assert eventually(lambda: writer.status(bucket, key) == "COMPLETED")
        assert s3.get_object(Bucket=f"{bucket}-copy", Key=key)["Body"].read() in (b"data", b"new")
    else:
        assert writer.status(bucket, key) in (None, "REPLICA")


def test_a_replica_gets_the_default_retention_of_its_bucket(writer):
    writer.watch(writer.create(writer.s3, "unlocked"))
    default = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}}
    writer.s3.put_object_lock_configuration(Bucket="unlocked-copy", ObjectLockConfiguration=default)
    writer.s3.put_object(Bucket="unlocked", Key="k", Body=b"data")
    assert eventually(lambda: writer.status("unlocked", "k") == "COMPLETED")
    writer.s3.put_object_tagging(Bucket="unlocked", Key="k", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    assert eventually(lambda: writer.status("unlocked", "k") == "COMPLETED")
    assert attributes(writer.s3, "unlocked-copy", "k")["lock"] == "GOVERNANCE"
