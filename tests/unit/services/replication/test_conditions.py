"""What the verdict says about replicas."""

import pytest

from app.core.errors import Unavailable
from app.core.s3.versions import version_ref_of
from app.services.context import ObjectRef
from app.services.s3.objects import DeleteRequest
from tests.support.remotes.replicating_server import Sites


@pytest.fixture
def sites(tmp_path):
    made = Sites(tmp_path)
    yield made
    made.replicator.close()
    made.zapfs.close()


def codes(sites):
    sites.status.measure()
    return [condition.code for condition in sites.status.conditions]


def test_unreachable_destination_is_reported_after_five_minutes(sites):
    sites.remote.errors["put_object"] = lambda **_: Unavailable("no response")
    sites.zapfs.put(b"k", b"data")
    sites.work()
    assert codes(sites) == []
    sites.zapfs.later(300)
    sites.work()
    assert codes(sites) == ["replication_behind"]
    assert "no response" in sites.status.conditions[0].message
    sites.remote.errors.clear()
    sites.zapfs.later(60)
    sites.work()
    assert codes(sites) == []


def test_backlog_without_errors_is_reported_after_an_hour(sites):
    sites.zapfs.put(b"k", b"data")
    sites.zapfs.later(3_500)
    assert codes(sites) == []
    sites.zapfs.later(200)
    assert codes(sites) == ["replication_behind"]


def test_rejected_version_is_reported_until_it_is_retried(sites):
    sites.remote.refuses.add("k")
    sites.zapfs.put(b"k", b"data")
    sites.work()
    assert codes(sites) == ["replication_failed"]
    sites.remote.refuses.clear()
    sites.status.resync("bucket", only_failed=True)
    sites.work()
    assert codes(sites) == []


@pytest.mark.parametrize(
    ("history", "removed", "is_sent", "differs"),
    [
        ("vv", 1, True, True),
        ("v", 0, True, True),
        ("vm", 1, True, True),
        ("vv", 0, True, False),
        ("vmm", 2, True, False),
        ("vv", 1, False, False),
    ],
)
def test_deleting_the_current_version_is_reported(sites, history, removed, is_sent, differs):
    zapfs = sites.zapfs
    for kind in history:
        sites.work()
        zapfs.put(b"k", b"data") if kind == "v" else zapfs.delete(b"k")
    if is_sent:
        sites.work()
    version = zapfs.store.versions_scan(zapfs.store.bucket_get("bucket").bucket_id, b"", None, None, 9)[::-1][removed]
    zapfs.deleting.delete(zapfs.call(), DeleteRequest(ObjectRef("bucket", b"k", version_ref_of(version))))
    assert codes(sites) == ["replica_differs"] * differs
    assert sites.status.status("bucket")[0].diverged == differs
    zapfs.check()
    sites.status.resync("bucket", only_failed=True)
    assert codes(sites) == []
