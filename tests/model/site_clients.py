"""Random S3 requests that change a site. Many are refused, as those of real clients are."""

import random
import re
from collections import Counter
from collections.abc import Callable

from app.core.cluster import Limits, Scope, SetLimits
from app.core.model import Bucket, Version, iso_time
from app.core.site_changes import RETIRED_CONFIG
from tests.support.in_process_s3 import Reply
from tests.support.job_server import SSE_C, SSE_KMS, SSE_S3
from tests.support.sites.s3_view import bucket_names, customer_key, version_target
from tests.support.sites.site_server import SiteServer

PART_BYTES_MIN = 100
_LONG_RETENTION_S = 10 * 86_400
_BUCKETS = ("one", "two", "locked")
_KEYS = ("a", "b", "c/d")
_SIZES = (0, 1, 300, 300, 17_000, 17_000, 60_000)  # inline, a small transfer, a large one
_ENCRYPTIONS = ({}, {}, SSE_S3, SSE_KMS, SSE_C)
_WEIGHTS = {
    "put": 20,
    "put_parts": 6,
    "append": 12,
    "rename": 7,
    "copy": 7,
    "delete": 8,
    "delete_version": 10,
    "tag": 5,
    "retain": 5,
    "hold": 4,
    "set_versioning": 5,
    "configure": 4,
    "rotate_key": 1,
    "set_quota": 2,
    "create_bucket": 3,
    "delete_bucket": 2,
}


class SiteClients:
    """Sends them. `accepted`: counts the successful changes by kind. `changed()`: is called after every request."""

    def __init__(self, chance: random.Random, changed: Callable[[], object]) -> None:
        self._chance = chance
        self._changed = changed
        self.accepted = Counter[str]()

    def change(self, server: SiteServer) -> None:
        self._server = server
        buckets = [bucket for bucket in server.buckets() if RETIRED_CONFIG not in bucket.configs]
        (kind,) = self._chance.choices(list(_WEIGHTS), list(_WEIGHTS.values()))
        if not buckets:
            self._create_bucket(None, None)
            return
        bucket = self._chance.choice(sorted(buckets, key=lambda each: each.name))
        versions = server.versions(bucket)
        if kind == "set_versioning" and bucket.name == "one" and self._chance.random() < 0.8:
            kind = "append"  # which needs a bucket that never had versioning
        if not versions and kind not in ("set_versioning", "configure", "create_bucket", "delete_bucket"):
            kind = "put"
        reply = getattr(self, f"_{kind}")(bucket, self._chance.choice(versions) if versions else None)
        if reply is None or reply.status < 300:
            self.accepted[kind] += 1

    def put_large(self, server: SiteServer) -> None:
        self._server = server
        for name in bucket_names(server)[:1]:
            self._send("PUT", f"/{name}/{self._chance.choice(_KEYS)}", self._chance.randbytes(max(_SIZES)))

    def _send(self, method: str, target: str, body: bytes | str = b"", headers: dict[str, str] | None = None) -> Reply:
        reply = self._server.send(method, target, body.encode() if isinstance(body, str) else body, headers)
        assert reply.status < 500, reply.body
        self._changed()
        return reply

    def _any_target(self, bucket: Bucket) -> str:
        return f"/{bucket.name}/{self._chance.choice(_KEYS)}"

    def _data(self) -> bytes:
        """Few different values, so that chunks are shared."""
        return random.Random(self._chance.randrange(3)).randbytes(self._chance.choice(_SIZES))

    def _number(self) -> int:
        return self._chance.randrange(1_000)

    def _options(self, encryption: dict[str, str]) -> dict[str, str]:
        optional = {"x-amz-meta-n": str(self._number()), "x-amz-tagging": "t=1", "x-amz-storage-class": "STANDARD_IA"}
        return encryption | {name: value for name, value in optional.items() if self._chance.random() < 0.3}

    # --- objects

    def _put(self, bucket: Bucket, _: Version | None) -> Reply:
        headers = self._options(self._chance.choice(_ENCRYPTIONS))
        return self._send("PUT", self._any_target(bucket), self._data(), headers)

    def _put_parts(self, bucket: Bucket, _: Version) -> Reply:
        target = self._any_target(bucket)
        encryption = self._chance.choice(_ENCRYPTIONS)
        created = self._send("POST", f"{target}?uploads", b"", self._options(encryption))
        if created.status >= 300:
            return created
        (upload_id,) = re.findall("<UploadId>(.*?)</UploadId>", created.body.decode())
        headers = SSE_C if encryption is SSE_C else {}
        parts = ""
        for number in sorted(self._chance.sample(range(1, 6), self._chance.randint(1, 3))):
            data = self._data().ljust(PART_BYTES_MIN)
            reply = self._send("PUT", f"{target}?uploadId={upload_id}&partNumber={number}", data, headers)
            parts += f"<Part><PartNumber>{number}</PartNumber><ETag>{reply.headers.get('ETag')}</ETag></Part>"
        document = f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>"
        reply = self._send("POST", f"{target}?uploadId={upload_id}", document, headers)
        if reply.status >= 300:
            self._send("DELETE", f"{target}?uploadId={upload_id}")
        return reply

    def _append(self, bucket: Bucket, version: Version) -> Reply:
        if version.attributes.encryption is not None:  # it cannot grow
            return self._send("PUT", f"/{bucket.name}/{version.key.decode()}", self._data())
        headers = {"x-amz-write-offset-bytes": str(version.size)}
        return self._send("PUT", f"/{bucket.name}/{version.key.decode()}", self._data() or b"+", headers)

    def _rename(self, bucket: Bucket, version: Version) -> Reply:
        headers = {"x-amz-rename-source": version.key.decode()}
        return self._send("PUT", f"{self._any_target(bucket)}?renameObject", b"", headers)

    def _copy(self, bucket: Bucket, version: Version) -> Reply:
        headers = {name.replace("x-amz-", "x-amz-copy-source-"): value for name, value in customer_key(version).items()}
        headers |= self._chance.choice(_ENCRYPTIONS)
        headers["x-amz-copy-source"] = version_target(bucket.name, version)
        name = self._chance.choice(bucket_names(self._server))
        return self._send("PUT", f"/{name}/{self._chance.choice(_KEYS)}", b"", headers)

    def _delete(self, bucket: Bucket, version: Version) -> Reply:
        return self._send("DELETE", f"/{bucket.name}/{version.key.decode()}")

    def _delete_version(self, bucket: Bucket, version: Version) -> Reply:
        headers = {"x-amz-bypass-governance-retention": "true"} if bucket.object_lock else {}
        return self._send("DELETE", version_target(bucket.name, version), b"", headers)

    def _tag(self, bucket: Bucket, version: Version) -> Reply:
        return self._send("PUT", f"{version_target(bucket.name, version)}&tagging", self._tagging())

    def _tagging(self) -> str:
        return f"<Tagging><TagSet><Tag><Key>n</Key><Value>{self._number()}</Value></Tag></TagSet></Tagging>"

    def put_locked(self, server: SiteServer) -> None:
        self._server = server
        self._send("PUT", "/locked", b"", {"x-amz-bucket-object-lock-enabled": "true"})
        until = iso_time(server.local.now_ms() + _LONG_RETENTION_S * 1000)
        headers = {"x-amz-object-lock-mode": "COMPLIANCE", "x-amz-object-lock-retain-until-date": until}
        headers |= self._chance.choice(_ENCRYPTIONS)
        self._send("PUT", f"/locked/{self._chance.choice(_KEYS)}", self._data(), headers)

    def _retain(self, bucket: Bucket, version: Version) -> Reply:
        mode = self._chance.choice(("GOVERNANCE", "COMPLIANCE"))
        until = iso_time(self._server.local.now_ms() + self._chance.choice((5_000, 3_600_000)))
        document = f"<Retention><Mode>{mode}</Mode><RetainUntilDate>{until}</RetainUntilDate></Retention>"
        return self._send("PUT", f"{version_target(bucket.name, version)}&retention", document)

    def _hold(self, bucket: Bucket, version: Version) -> Reply:
        document = f"<LegalHold><Status>{self._chance.choice(('ON', 'OFF'))}</Status></LegalHold>"
        return self._send("PUT", f"{version_target(bucket.name, version)}&legal-hold", document)

    # --- buckets and keys

    def _set_versioning(self, bucket: Bucket, _: Version | None) -> Reply:
        status = self._chance.choice(("Enabled", "Suspended"))
        document = f"<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>"
        return self._send("PUT", f"/{bucket.name}?versioning", document)

    def _configure(self, bucket: Bucket, _: Version | None) -> Reply:
        statement = f'"Sid":"s{self._number()}","Effect":"Deny","Principal":"*","Action":"s3:GetBucketWebsite"'
        default = "<ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm>"
        documents = {
            "tagging": self._tagging(),
            "policy": f'{{"Statement":[{{{statement},"Resource":"arn:aws:s3:::{bucket.name}"}}]}}',
            "encryption": f"<ServerSideEncryptionConfiguration><Rule>{default}</ApplyServerSideEncryptionByDefault>"
            "</Rule></ServerSideEncryptionConfiguration>",
            "metrics&id=m": "<MetricsConfiguration><Id>m</Id></MetricsConfiguration>",
        }
        query, document = self._chance.choice(list(documents.items()))
        if self._chance.random() < 0.3:
            return self._send("DELETE", f"/{bucket.name}?{query}")
        return self._send("PUT", f"/{bucket.name}?{query}", document)

    def _rotate_key(self, *_: object) -> None:
        self._server.kms.rotate("named")

    def _set_quota(self, bucket: Bucket, _: Version | None) -> None:
        scope = self._chance.choice((Scope("bucket", bucket.name), Scope("account", "root")))
        self._server.submit(SetLimits, scope, Limits(bytes=self._chance.choice((400_000, 1_000_000))))

    def _create_bucket(self, *_: object) -> Reply:
        name = self._chance.choice(("one", *_BUCKETS))
        return self._send("PUT", f"/{name}", b"", {"x-amz-bucket-object-lock-enabled": str(name == "locked").lower()})

    def _delete_bucket(self, bucket: Bucket, _: Version | None) -> Reply:
        for version in self._server.versions(bucket):
            self._delete_version(bucket, version)
        reply = self._send("DELETE", f"/{bucket.name}")
        if self._chance.random() < 0.5:
            self._send("PUT", f"/{bucket.name}")
        return reply
