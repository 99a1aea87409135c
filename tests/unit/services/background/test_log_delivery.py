"""Access logs over a whole server in one process: who may have one written, and what is written where."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from app.core.model import Bucket
from app.core.s3 import access_log, acl
from app.core.s3.access_log import AccessLogEntry
from app.core.s3.acl import ACL_CONFIG
from app.services.auth.authentication import AccountDirectory
from app.services.background.access_logs import AccessLogWriter, may_deliver
from tests.support.in_process_server import OTHER, OWNER, Accounts, InProcessServer

SOURCE = Bucket(b"s" * 16, "source", OWNER.canonical_id, 0)


def policy(**conditions: Any) -> bytes:
    statement = {
        "Effect": "Allow",
        "Principal": {"Service": "logging.s3.amazonaws.com"},
        "Action": "s3:PutObject",
        "Resource": "arn:aws:s3:::logs/log/*",
    }
    if conditions:
        statement["Condition"] = conditions
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]}).encode()


def logs(owner: str = OWNER.canonical_id, **configs: bytes) -> Bucket:
    return Bucket(b"l" * 16, "logs", owner, 0, configs=configs)


@pytest.mark.parametrize(
    ("target", "key", "allowed"),
    [
        (logs(), "log/x", False),
        (logs(policy=policy()), "log/x", True),
        (logs(policy=policy()), "other/x", False),
        (logs(policy=policy(ArnLike={"aws:SourceArn": "arn:aws:s3:::source"})), "log/x", True),
        (logs(policy=policy(ArnLike={"aws:SourceArn": "arn:aws:s3:::another"})), "log/x", False),
        (logs(policy=policy(StringEquals={"aws:SourceAccount": OWNER.account_id})), "log/x", True),
        (logs(policy=policy(StringEquals={"aws:SourceAccount": OTHER.account_id})), "log/x", False),
        (logs(policy=b"{"), "log/x", False),
        (logs(OTHER.canonical_id, policy=policy()), "log/x", False),
    ],
)
def test_a_policy_lets_logs_be_delivered(target: Bucket, key: str, allowed: bool) -> None:
    assert may_deliver(AccountDirectory(Accounts()), SOURCE, target, key, 0) is allowed


def test_the_log_delivery_group_may_be_let_in() -> None:
    listed = acl.encode(acl.canned_grants("log-delivery-write", OWNER.canonical_id), OWNER.canonical_id).encode()
    assert may_deliver(AccountDirectory(Accounts()), SOURCE, logs(**{ACL_CONFIG: listed}), "any", 0)


@pytest.fixture
def zapfs(tmp_path: Path) -> Iterator[InProcessServer]:
    zapfs = InProcessServer(tmp_path)
    yield zapfs
    zapfs.close()


def entry(zapfs: InProcessServer) -> AccessLogEntry:
    fields = ("o", "source", "::1", "", "R", "GetObject", "GET", b"k", "/source/k", 200, "", 3, 1, *[""] * 7)
    return AccessLogEntry(zapfs.now_ms, *fields)  # type: ignore[arg-type]


def test_lines_are_kept_until_they_are_written_and_lost_with_the_permission(zapfs: InProcessServer) -> None:
    dropped: list[str] = []
    for name in ("source", "logs"):
        zapfs.store.bucket_create(Bucket(zapfs.sources.new_id(), name, OWNER.canonical_id, zapfs.now_ms))
    made = access_log.normalize_logging(
        b"<BucketLoggingStatus><LoggingEnabled><TargetBucket>logs</TargetBucket><TargetPrefix>log/</TargetPrefix>"
        b"<TargetGrants><Grant><Grantee xmlns:xsi='http://www.w3.org/2001/XMLSchema-instance' xsi:type='CanonicalUser'>"
        + f"<ID>{OTHER.canonical_id}</ID>".encode()
        + b"</Grantee><Permission>READ</Permission></Grant></TargetGrants></LoggingEnabled></BucketLoggingStatus>"
    )
    assert made is not None
    set_config(zapfs, "source", "logging", made[0])
    set_config(zapfs, "logs", "policy", policy())
    keeper = AccessLogWriter(
        zapfs.store, zapfs.objects, AccountDirectory(Accounts()), zapfs.sources, "r", dropped.append
    )
    source = keeper.logged_bucket("source")
    assert source is not None
    assert keeper.logged_bucket("logs") is None
    assert keeper.logged_bucket("nowhere") is None
    for _ in range(3):
        keeper.add(source, entry(zapfs))
    assert keeper.flush() == 1
    assert keeper.flush() == 0
    bucket_id = zapfs.store.bucket_get("logs").bucket_id
    [written] = zapfs.store.currents_scan(bucket_id, b"", True, None, 9)
    assert written.key.startswith(b"log/2027-")
    version = zapfs.store.current(bucket_id, written.key)
    assert written.owner == OWNER.canonical_id
    assert acl.Grant(OTHER.canonical_id, "READ") in acl.decode(version.attributes.acl, version.owner)
    set_config(zapfs, "logs", "policy", b"{}")
    keeper.add(source, entry(zapfs))
    assert keeper.flush() == 0
    assert len(dropped) == 1


def test_a_log_that_cannot_be_written_does_not_lose_the_others(
    zapfs: InProcessServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    dropped: list[str] = []
    made = access_log.normalize_logging(
        b"<BucketLoggingStatus><LoggingEnabled><TargetBucket>logs</TargetBucket><TargetPrefix>log/</TargetPrefix>"
        b"</LoggingEnabled></BucketLoggingStatus>"
    )
    assert made is not None
    for name in ("broken", "source", "logs"):
        configs = {"logging": made[0], "policy": policy()}
        zapfs.store.bucket_create(Bucket(zapfs.sources.new_id(), name, OWNER.canonical_id, 0, configs=configs))
    directory, get = AccountDirectory(Accounts()), zapfs.store.bucket_get
    writer = AccessLogWriter(zapfs.store, zapfs.objects, directory, zapfs.sources, "r", dropped.append)
    for name in ("broken", "source"):
        writer.add(get(name), entry(zapfs))
    monkeypatch.setattr(zapfs.store, "bucket_get", lambda name: {}[name] if name == "broken" else get(name))
    assert (writer.flush(), dropped) == (1, ["the log of broken: KeyError: 'broken'"])


def set_config(zapfs: InProcessServer, name: str, kind: str, document: bytes) -> None:
    bucket = zapfs.store.bucket_get(name)
    zapfs.store.bucket_amend(
        bucket.bucket_id,
        lambda now: Bucket(now.bucket_id, now.name, now.owner, now.created_ms, configs={**now.configs, kind: document}),
    )


def test_buffered_log_is_not_delivered_to_an_account_that_reuses_both_names(zapfs: InProcessServer) -> None:
    made = access_log.normalize_logging(
        b"<BucketLoggingStatus><LoggingEnabled><TargetBucket>logs</TargetBucket><TargetPrefix>log/</TargetPrefix>"
        b"</LoggingEnabled></BucketLoggingStatus>"
    )
    assert made is not None
    dropped: list[str] = []
    directory = AccountDirectory(Accounts())
    writer = AccessLogWriter(zapfs.store, zapfs.objects, directory, zapfs.sources, "r", dropped.append)
    writer.add(Bucket(b"s" * 16, "source", OTHER.canonical_id, 0, configs={"logging": made[0]}), entry(zapfs))
    for name in ("source", "logs"):
        configs = {"policy": policy()}
        zapfs.store.bucket_create(Bucket(zapfs.sources.new_id(), name, OWNER.canonical_id, 0, configs=configs))
    assert (writer.flush(), len(dropped)) == (0, 1)
