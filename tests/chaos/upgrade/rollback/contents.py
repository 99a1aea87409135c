"""Uses the features of ZapFS in each state of an upgrade, and checks what the earlier states have left.

A feature that stores something belongs here, because only then does the latest release get to read it.
"""

import hashlib
import json
import random
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import pytest
from botocore.exceptions import ClientError

from tests.chaos.upgrade.clients import PART_BYTES, client_of
from tests.chaos.upgrade.rollback.view import CHANGING, CUSTOMER_KEY, View, differences, read_view
from tests.released.comparing import admin_get, digests
from tests.support.admin_api import ask
from tests.support.backup.backups import server_at
from tests.support.remotes.replication_rules import rules
from tests.support.remotes.webhook import Hook
from tests.support.server import Server
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials

NEW_ROUTES = {"POST /v1/upgrade/finalize", "POST /v1/upgrade/hold", "POST /v1/upgrade/resume", "PUT /v1/site/address"}
"""The admin requests that change something, and that the latest release lacks. Add one together with its use in
`Contents`, or with the check that it is refused until the finalization."""

_WEBHOOK = "arn:aws:sqs:us-east-1:000000000000:hook"
_SOURCE, _REPLICA, _COPIES, _LOGS = (f"{CHANGING}{name}" for name in ("source", "replica", "copies", "logs"))
_QUEUED_KEYS = 8
_WORK_SECONDS_MAX = 600  # the pause after refused events, and the lease of a killed worker


def call(server: Server, method: str, path: str, **fields: Any) -> Any:
    status, content = ask(server, method, f"/v1/{path}", json.dumps(fields).encode() if fields else b"")
    assert status < 300, f"{method} {path}: {status} {content}"
    return content


def _policy(**statement: Any) -> dict[str, Any]:
    return {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", **statement}]}


class Contents:
    """What an installation has stored. `remote` keeps its tier, and `hook` receives its events."""

    def __init__(self, remote: Server, hook: Hook) -> None:
        self.notification_target = f"{_WEBHOOK} {hook.url}"
        self._remote = remote
        self._hook = hook
        self._dice = random.Random(1)
        self._states: list[str] = []
        self._digests: dict[tuple[str, str, str], str] = {}  # by bucket, key and version
        self._readers: dict[str, Credentials] = {}
        self._open_upload: tuple[dict[str, Any], bytes] | None = None
        self._job = ""
        self._view = View()

    def extend(self, server: Server, state: str) -> None:
        """Store things whose names contain `state`, and change those of the previous state."""
        s3 = server.client()
        if not self._states:
            self._prepare(server, s3)
        key_id = self._add_key_and_tier(server, state)
        self._add_identities(server, state)
        self._add_objects(s3, state, key_id)
        self._add_bucket(server, s3, state)
        if self._states:
            self._change(server, s3, self._states[-1])
        self._open_upload = self._upload(s3, f"{state}/open", [70_000])
        self._states.append(state)

    def record(self, server: Server) -> None:
        """Nothing may change afterwards, except in the buckets that the view leaves out."""
        self._view = read_view(server)

    def verify(self, server: Server) -> None:
        """The installation, or a restored copy, has exactly what was recorded, and enforces it."""
        found = read_view(server)
        changed = differences(self._view, found)
        assert not changed, "\n".join(line[:2000] for line in changed[:10])
        assert {name: found["/".join(name)]["Body"] for name in self._digests} == self._digests
        for state, keys in self._readers.items():
            reader = server.client(keys)
            assert reader.get_object(Bucket="plain", Key=f"{state}/inline")["Body"].read()
            with pytest.raises(ClientError, match="AccessDenied"):
                reader.get_object(Bucket="plain", Key=f"{state}/small")
        for bucket, key, version in self._digests:
            if bucket == "locked":
                with pytest.raises(ClientError, match="AccessDenied"):
                    server.client().delete_object(Bucket=bucket, Key=key, VersionId=version)

    # --- background work that one release begins and the next one finishes

    def begin_work(self, server: Server) -> None:
        """Leave events, replication and a job unfinished, once those of the last call have finished."""
        if self._job:
            self.await_work(server)
        s3, prefix = server.client(), f"{self._states[-1]}/"
        self._hook.refusing = True
        for number in range(_QUEUED_KEYS):
            s3.put_object(Bucket=_SOURCE, Key=f"{prefix}{number}", Body=self._dice.randbytes(30_000))
        job = call(
            server, "POST", "jobs", operation="copy", bucket=_SOURCE, prefixes=[prefix], target_bucket=_COPIES, rate=2
        )
        self._job = job["id"]

    def accept_events(self) -> None:
        """Call this as soon as the release that has queued them has stopped, because each refusal doubles the pause."""
        self._hook.refusing = False

    def await_work(self, server: Server) -> None:
        s3 = server.client()
        source = digests(s3, _SOURCE)

        def unfinished() -> list[str]:
            is_done = {
                "events": {unquote(key) for _, key in self._hook.names()} == set(source),
                "job": admin_get(server, f"/v1/jobs/{self._job}")["state"] == "succeeded",
                "replication": s3.list_objects_v2(Bucket=_REPLICA)["KeyCount"] == len(source),
            }
            return [name for name in is_done if not is_done[name]]

        wait_until(lambda: not unfinished(), _WORK_SECONDS_MAX, describe=unfinished, interval_s=0.3)
        assert digests(s3, _REPLICA) == digests(s3, _COPIES) == source

    # --- the features

    def _prepare(self, server: Server, s3: Any) -> None:
        for bucket in ("plain", "versioned", _SOURCE, _REPLICA, _COPIES, _LOGS):
            s3.create_bucket(Bucket=bucket)
        s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
        for bucket in ("versioned", _SOURCE, _REPLICA):
            s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
        logging = _policy(
            Principal={"Service": "logging.s3.amazonaws.com"}, Action="s3:PutObject", Resource=f"arn:aws:s3:::{_LOGS}/*"
        )
        s3.put_bucket_policy(Bucket=_LOGS, Policy=json.dumps(logging))
        self._remote.client().create_bucket(Bucket="tier")

    def _add_identities(self, server: Server, state: str) -> None:
        call(server, "POST", "accounts", name=f"account-{state}")
        call(server, "PUT", f"limits/account/account-{state}", bytes=1 << 30, requests_per_s=100)
        reading = _policy(Action="s3:GetObject", Resource=f"arn:aws:s3:::plain/{state}/inline")
        policy = call(server, "POST", "iam/policies", name=state, document=reading, tags={"state": state})
        call(server, "POST", "iam/groups", name=state, external=[f"ldap:groups=cn={state},dc=example"])
        user = call(server, "POST", "iam/users", username=state, tags={"state": state})
        iam = client_of(server.endpoint, server.credentials, "iam")
        # A gateway forwards admin requests to the managers, and learns of their changes a moment later, in order.
        wait_until(lambda: state in [each["UserName"] for each in iam.list_users()["Users"]])
        iam.attach_group_policy(GroupName=state, PolicyArn=policy["arn"])
        iam.add_user_to_group(GroupName=state, UserName=state)
        listing = _policy(Action="s3:ListBucket", Resource="*", Condition={"StringLike": {"s3:prefix": f"{state}/*"}})
        call(server, "PUT", f"iam/users/{state}/inline-policies/listing", document=listing)
        key = iam.create_access_key(UserName=state)["AccessKey"]
        self._readers[state] = Credentials(key["AccessKeyId"], key["SecretAccessKey"])
        trust = _policy(Action="sts:AssumeRole", Principal={"AWS": user["arn"]})
        call(server, "POST", "iam/roles", name=state, trust=trust, boundary=policy["arn"])
        call(
            server,
            "POST",
            "iam/oidc-providers",
            name=f"127.0.0.1:{self._remote.s3_port}/{state}",
            client_ids=["zapfs"],
            optional_claims=["groups"],
        )
        call(server, "POST", "health/silence", code="backup_outdated", subject=state, reason="a test")

    def _add_key_and_tier(self, server: Server, state: str) -> str:
        key_id: str = call(server, "POST", "kms/keys", alias=f"alias/{state}")["key_id"]
        keys, tier = self._remote.credentials, f"TIER_{state.upper()}"
        call(
            server,
            "POST",
            "remotes",
            name=state,
            url=self._remote.endpoint,
            access_key=keys.access_key,
            secret_key=keys.secret_key,
        )
        call(server, "POST", "tiers", storage_class=tier, remote=state, bucket="tier", prefix=f"{state}/")
        return key_id

    def _add_objects(self, s3: Any, state: str, key_id: str) -> None:
        tier = f"TIER_{state.upper()}"
        for name, (size, options) in {
            "empty": (0, {}),
            "inline": (100, {"Metadata": {"state": state}, "Tagging": "a=b", "ContentType": "text/plain"}),
            "small": (70_000, {"ChecksumAlgorithm": "SHA256", "CacheControl": "no-cache"}),
            "large": (9_000_000, {}),
            "infrequent": (200_000, {"StorageClass": "STANDARD_IA"}),
            "tiered": (200_000, {"StorageClass": tier}),
            "sse-s3": (70_000, {"ServerSideEncryption": "AES256"}),
            "sse-kms": (70_000, {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": key_id}),
            "sse-c": (70_000, CUSTOMER_KEY),
        }.items():
            self._put(s3, "plain", f"{state}/{name}", self._dice.randbytes(size), **options)
        self._put(s3, "plain", f"{state}/text", f"compressible in {state}\n".encode() * 20_000)
        for name in ("twin", "other-twin"):
            self._put(s3, "versioned", f"{state}/{name}", hashlib.shake_128(b"the same in all states").digest(100_000))
        self._complete(s3, *self._upload(s3, f"{state}/multipart", [PART_BYTES, 1000]))
        s3.copy_object(Bucket="versioned", Key=f"{state}/copy", CopySource=f"plain/{state}/small")
        for size in (10, 50_000):
            self._put(s3, "versioned", "stack", self._dice.randbytes(size))
        s3.delete_object(Bucket="versioned", Key="stack")
        until = datetime.now(UTC) + timedelta(days=30)
        self._put(s3, "locked", f"{state}/retained", b"1", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=until)
        self._put(s3, "locked", f"{state}/held", b"2", ObjectLockLegalHoldStatus="ON")

    def _add_bucket(self, server: Server, s3: Any, state: str) -> None:
        """One with every kind of configuration, and with snapshots."""
        name = f"of-{state}"
        bucket = {"Bucket": name}
        s3.create_bucket(**bucket, ObjectOwnership="ObjectWriter")
        user = admin_get(server, f"/v1/iam/users/{state}")["arn"]
        policy = _policy(Principal={"AWS": user}, Action="s3:GetObject", Resource=f"arn:aws:s3:::{name}/*")
        s3.put_bucket_policy(**bucket, Policy=json.dumps(policy))
        s3.put_bucket_tagging(**bucket, Tagging={"TagSet": [{"Key": "state", "Value": state}]})
        s3.put_bucket_cors(
            **bucket, CORSConfiguration={"CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}]}
        )
        s3.put_bucket_website(**bucket, WebsiteConfiguration={"IndexDocument": {"Suffix": "index.html"}})
        encryption = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms"}, "BucketKeyEnabled": True}
        s3.put_bucket_encryption(**bucket, ServerSideEncryptionConfiguration={"Rules": [encryption]})
        s3.put_public_access_block(**bucket, PublicAccessBlockConfiguration={"BlockPublicPolicy": True})
        s3.put_bucket_metrics_configuration(**bucket, Id="all", MetricsConfiguration={"Id": "all"})
        s3.put_bucket_logging(
            **bucket, BucketLoggingStatus={"LoggingEnabled": {"TargetBucket": _LOGS, "TargetPrefix": name}}
        )
        rule = {
            "Status": "Enabled",
            "Filter": {"Prefix": "kept"},
            "Expiration": {"Days": 90},
            "Transitions": [{"Days": 30, "StorageClass": "STANDARD_IA"}],
            "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 7},
        }
        s3.put_bucket_lifecycle_configuration(**bucket, LifecycleConfiguration={"Rules": [rule]})
        call(server, "PUT", f"limits/bucket/{name}", objects=1000)
        for key in ("kept", "deleted", "renamed"):
            s3.put_object(**bucket, Key=key, Body=self._dice.randbytes(40_000))
        call(server, "POST", f"buckets/{name}/snapshots", name="locked", lock="30d")
        s3.delete_object(**bucket, Key="deleted")
        call(server, "POST", f"buckets/{name}/snapshots", name="temporary", keep="30d")
        call(server, "PUT", f"buckets/{name}/snapshot-schedules/1d", keep="7d")
        s3.put_bucket_replication(Bucket=_SOURCE, ReplicationConfiguration=rules(f"arn:aws:s3:::{_REPLICA}", ID=state))
        events = {"Id": state, "QueueArn": _WEBHOOK, "Events": ["s3:ObjectCreated:*"]}
        s3.put_bucket_notification_configuration(
            Bucket=_SOURCE, NotificationConfiguration={"QueueConfigurations": [events]}
        )

    def _change(self, server: Server, s3: Any, state: str) -> None:
        """Continue with what the previous state has stored."""
        self._complete(s3, *self._open_upload)
        s3.delete_object(Bucket="plain", Key=f"{state}/large")
        del self._digests["plain", f"{state}/large", "null"]
        s3.put_object_tagging(Bucket="plain", Key=f"{state}/small", Tagging={"TagSet": [{"Key": "c", "Value": "d"}]})
        s3.rename_object(Bucket=f"of-{state}", Key="new-name", RenameSource=f"/of-{state}/renamed")
        call(server, "DELETE", f"buckets/of-{state}/snapshots/temporary")
        call(server, "POST", f"kms/keys/alias%2F{state}/rotate")
        call(server, "PATCH", f"accounts/account-{state}", disabled=True)
        call(
            server,
            "POST",
            f"iam/policies/{state}/versions",
            document=_policy(Action="s3:*", Resource="*"),
            default=False,
        )
        call(server, "DELETE", f"iam/roles/{state}")

    def _put(self, s3: Any, bucket: str, key: str, body: bytes, **options: Any) -> None:
        version = s3.put_object(Bucket=bucket, Key=key, Body=body, **options).get("VersionId", "null")
        self._digests[bucket, key, version] = hashlib.sha256(body).hexdigest()

    def _upload(self, s3: Any, key: str, sizes: list[int]) -> tuple[dict[str, Any], bytes]:
        """The arguments that complete the upload, and its data."""
        upload = {"Bucket": "plain", "Key": key}
        upload["UploadId"] = s3.create_multipart_upload(**upload, ChecksumAlgorithm="CRC32")["UploadId"]
        bodies, parts = [self._dice.randbytes(size) for size in sizes], []
        for number, body in enumerate(bodies, 1):
            part = s3.upload_part(**upload, PartNumber=number, Body=body)
            parts.append({"PartNumber": number, "ETag": part["ETag"], "ChecksumCRC32": part["ChecksumCRC32"]})
        return upload | {"MultipartUpload": {"Parts": parts}}, b"".join(bodies)

    def _complete(self, s3: Any, upload: dict[str, Any], body: bytes) -> None:
        s3.complete_multipart_upload(**upload)
        self._digests["plain", upload["Key"], "null"] = hashlib.sha256(body).hexdigest()


@contextmanager
def new_contents(root: Path) -> Iterator[Contents]:
    with server_at(root, "remote") as remote, closing(Hook()) as hook:
        yield Contents(remote, hook)
