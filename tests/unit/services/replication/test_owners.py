"""Rules that an earlier release saved are bound to another account only on evidence."""

from contextlib import closing
from unittest.mock import Mock

import pytest

from app.core.model import Bucket, Versioning
from app.core.s3.buckets import REPLICATION_GRAMMAR
from app.core.s3.replication import ACTIVE_CONFIG, COMPLETED, SAME_ID, Destination, sent_to
from app.services.auth.authentication import AccountDirectory
from app.services.replication.owners import ExpectingOwner, bind_owners, stop_reason
from tests.support.in_process_server import OTHER, OWNER, InProcessServer

TARGET = Destination("", "target")
GRANT = {"policy": b'{"Statement": [{"Principal": {"AWS": "%s"}}]}' % OWNER.account_id.encode()}


@pytest.fixture
def zapfs(tmp_path):
    with closing(InProcessServer(tmp_path)) as server:
        yield server


def create(zapfs, name, owner, configs, age_ms=0):
    created_ms, enabled = zapfs.now_ms - age_ms, Versioning.ENABLED
    bucket = Bucket(zapfs.sources.new_id(), name, owner.canonical_id, created_ms, versioning=enabled, configs=configs)
    zapfs.store.bucket_create(bucket)
    return bucket


def create_source(zapfs, account=""):
    document = (
        "<ReplicationConfiguration><Role>arn:aws:iam::111111111111:role/r</Role><Rule><Prefix/><Status>Enabled</Status>"
        f"<Destination><Bucket>{TARGET.arn}</Bucket>{account and f'<Account>{account}</Account>'}</Destination></Rule>"
        "</ReplicationConfiguration>"
    )
    configs = {"replication": REPLICATION_GRAMMAR.canonical(document.encode()), ACTIVE_CONFIG: b"1"}
    return create(zapfs, "bucket", OWNER, configs, age_ms=10)


def is_stopped(zapfs):
    source = bind_owners(zapfs.store, zapfs.store.bucket_get("bucket"), AccountDirectory(zapfs.accounts).account_id)
    return bool(stop_reason(zapfs.store, source, TARGET))


@pytest.mark.parametrize(
    ("owner", "account", "configs", "age_ms", "stops"),
    [
        (OWNER, "", {}, 0, False),
        (OWNER, "999999999999", {}, 0, False),
        (OTHER, "", {}, 20, False),
        (OTHER, OTHER.account_id, {}, 0, False),
        (OTHER, "", GRANT, 0, False),
        (OTHER, "", {}, 0, True),
        (OTHER, OWNER.account_id, GRANT, 0, True),
    ],
)
def test_earlier_rule_continues_only_for_the_intended_owner(zapfs, owner, account, configs, age_ms, stops):
    create_source(zapfs, account)
    create(zapfs, "target", owner, configs, age_ms)
    assert is_stopped(zapfs) is stops


def test_earlier_rule_without_a_destination_is_bound_to_the_source_account(zapfs):
    create_source(zapfs)
    assert not is_stopped(zapfs)
    create(zapfs, "target", OTHER, GRANT)
    assert is_stopped(zapfs)


def test_earlier_rule_stops_if_it_replicated_to_a_previous_bucket_of_that_name(zapfs):
    source = create_source(zapfs)
    zapfs.put(b"key", b"data")
    version = zapfs.store.current(source.bucket_id, b"key")
    zapfs.store.replication_amend(version, lambda state: sent_to(state, TARGET, COMPLETED + SAME_ID), None)
    zapfs.later(1)
    create(zapfs, "target", OTHER, GRANT)
    assert is_stopped(zapfs)


def test_every_request_names_the_expected_owner():
    store = Mock()
    ExpectingOwner(store, OWNER.account_id).call("upload_part", {"a": "b"}, Bucket="target")
    headers = {"a": "b", "x-amz-expected-bucket-owner": OWNER.account_id}
    store.call.assert_called_once_with("upload_part", headers, Bucket="target")
