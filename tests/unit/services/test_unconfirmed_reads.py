"""Nothing irreversible follows a read that a restart of the database may have undone."""

from collections.abc import Iterator
from contextlib import closing, suppress

import pytest

from app.core.errors import Unavailable
from app.core.s3.replication import REPLICA_HEADER, replica_header
from app.services.s3.buckets import NewBucket
from tests.support.in_process_s3 import InProcessS3
from tests.support.in_process_server import OWNER, noise
from tests.support.job_server import JobServer
from tests.support.remotes.memory_remote import MemoryRemote
from tests.support.remotes.replicating_server import Sites
from tests.support.remotes.tiered_server import Tiers
from tests.support.restarts import restarting_after


@pytest.fixture
def sites(tmp_path) -> Iterator[Sites]:
    made = Sites(tmp_path)
    with closing(made.zapfs), closing(made.replicator):
        yield made


@pytest.fixture
def tiers(tmp_path) -> Iterator[Tiers]:
    made = Tiers(tmp_path, MemoryRemote("cold", "frozen"))
    with closing(made.zapfs), closing(made.worker):
        yield made


def test_blobs_are_not_deleted(tiers):
    zapfs = tiers.zapfs
    zapfs.put(b"k", noise(100_000))
    zapfs.delete(b"k")
    zapfs.gc.run()
    zapfs.later(3_600)
    with restarting_after(zapfs.store, "blobs_due"), pytest.raises(Unavailable, match="restarted"):
        zapfs.gc.run(hurry=True)
    assert zapfs.blob_count() == 1
    zapfs.gc.run(hurry=True)
    assert zapfs.blob_count() == 0


def test_objects_of_a_tier_are_not_deleted(tiers):
    tiers.put(b"data")
    tiers.work()
    tiers.zapfs.delete(b"k")
    with restarting_after(tiers.zapfs.store, "tasks_due"), suppress(Unavailable):
        tiers.work()
    assert len(tiers.remote.buckets["cold"]) == 1
    tiers.work()
    assert not tiers.remote.buckets["cold"]


def test_a_tier_is_not_removed(tiers):
    admin = tiers.admin()
    with restarting_after(tiers.zapfs.store, "tasks_count"), pytest.raises(Unavailable, match="restarted"):
        admin.remove("COLD")
    admin.remove("COLD")


def test_a_version_is_not_replicated(sites):
    sites.zapfs.put(b"k", b"data")
    with restarting_after(sites.zapfs.store, "version"):
        sites.work()
    assert sites.remote.bodies() == []
    sites.zapfs.later(3_600)
    sites.work()
    assert sites.remote.bodies() == [b"data"]


def test_a_replica_is_not_reported_as_stored(tmp_path):
    server = JobServer(tmp_path)
    with closing(server.zapfs):
        server.enable_versioning()
        server.put("k")
        s3, headers = InProcessS3(server), {REPLICA_HEADER: replica_header(server.version("k"), gives_owner=False)}
        with restarting_after(server.store, "version"):
            assert s3.send(OWNER.access_key_id, "PUT", "/bucket/k", headers).status == 503
        assert s3.send(OWNER.access_key_id, "PUT", "/bucket/k", headers).status == 412


def test_a_bucket_is_not_reported_as_created(tiers):
    zapfs = tiers.zapfs
    with restarting_after(zapfs.store, "bucket_get"), pytest.raises(Unavailable, match="restarted"):
        zapfs.buckets.create(zapfs.call(), "bucket", NewBucket())
