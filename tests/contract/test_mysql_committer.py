"""The committer of a gateway and its workers in one process, on a real MySQL or MariaDB server."""

from collections import Counter
from contextlib import ExitStack, closing
from pathlib import Path

import gevent
import pytest
from gevent import socket

from app.adapters.metadata import objects
from app.adapters.metadata.committer import messages
from app.adapters.metadata.committer.channel import Channel
from app.adapters.metadata.committer.client import SharedWrites
from app.adapters.metadata.committer.messages import WriteRequest
from app.adapters.metadata.mysql import MysqlStore, Pipeline
from app.adapters.metadata.mysql_committer import GatewayCommitter
from app.core.callbacks import do_nothing
from app.core.errors import Conflict, Missing, Unavailable, WrongDatabase
from app.core.partitions import partition_of
from tests.support import sql_server
from tests.support.metadata_values import BUCKET, bucket, chunked, entry, inline, marker, part, upload
from tests.support.waiting import until

pytestmark = pytest.mark.system

SOCKET = Path("committer")


class Gateway:
    """A database with one bucket. `outcomes` and `bugs`: as the committer reported them."""

    def __init__(self, stack):
        self._stack = stack
        self.outcomes, self.bugs = Counter(), []
        sql_server.shared().wipe()
        self.direct = stack.enter_context(closing(self._store()))
        self.direct.bucket_create(bucket())
        self.committers_store = self._store()
        self.committer = GatewayCommitter(self.committers_store, SOCKET, self._count, self.bugs.append)
        stack.enter_context(closing(self.committer))

    def _count(self, outcome):
        self.outcomes[outcome] += 1

    def _store(self):
        return MysqlStore(sql_server.shared().url(), 4)

    def worker(self, admit=do_nothing, *, always=True):
        store = self._stack.enter_context(closing(self._store()))
        store.shared = SharedWrites(SOCKET, 2, admit)
        if always:
            store.shared.payoff.is_positive = lambda: True
        return store

    def listed(self):
        return [listed.key for listed in self.direct.currents_scan(BUCKET, b"", True, None, 100)]


@pytest.fixture
def gateway(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # the path of a socket must be short
    with ExitStack() as stack:
        opened = Gateway(stack)
        yield opened
        assert opened.bugs == []


def test_writes_of_several_workers_share_transactions(gateway, monkeypatch):
    workers = [gateway.worker() for _ in range(8)]
    commit, commits = Pipeline.commit, []
    monkeypatch.setattr(Pipeline, "commit", lambda session: commits.append(commit(session)))
    writes = [gevent.spawn(each.commit, chunked(b"%d" % at, entry(f"c{at}"))) for at, each in enumerate(workers)]
    versions = [write.get() for write in writes]
    assert versions == [gateway.direct.current(BUCKET, key) for key in gateway.listed()]
    assert gateway.outcomes == {"committed": 8}
    assert len(commits) <= 4


def test_parts_deletions_and_store_errors_are_shared_too(gateway):
    worker, begun = gateway.worker(), upload(b"whole")
    worker.upload_create(begun)
    worker.part_commit(part(begun.upload_id, 1, entry("a")))
    written = worker.commit(inline(b"key"))
    assert worker.delete_current(BUCKET, b"key", marker(b"key")).removed == written
    with pytest.raises(Missing):
        worker.commit(inline(b"key", bucket_id=b"X" * 16))
    with pytest.raises(Conflict, match="garbage-collected"):
        worker.commit(chunked(b"key", entry("absent"), uploaded=False))
    assert (gateway.listed(), gateway.outcomes) == ([], {"committed": 3, "failed": 2})


def test_writes_with_checks_or_several_chunks_stay_in_the_worker(gateway):
    worker, seen = gateway.worker(), []
    worker.commit(inline(b"checked")._replace(check=seen.append))
    worker.commit(chunked(b"large", entry("a"), entry("b")))
    assert (gateway.listed(), seen, gateway.outcomes) == ([b"checked", b"large"], [None], {})


def test_only_writes_that_overlap_are_sent(gateway):
    worker = gateway.worker(always=False)

    def sent_alone():
        before = gateway.outcomes.total()
        for _ in range(12):
            worker.commit(inline(b"alone"))
        return gateway.outcomes.total() - before

    assert sent_alone() == 0
    gevent.joinall([gevent.spawn(worker.commit, inline(b"%d" % number)) for number in range(4)], raise_error=True)
    assert gateway.outcomes == {"committed": 3}
    assert 0 < sent_alone() < 12
    assert sent_alone() == 0


def test_worker_with_an_outdated_control_state_sends_nothing(gateway):
    def refuse():
        raise Unavailable("outdated")

    with pytest.raises(Unavailable, match="outdated"):
        gateway.worker(refuse).commit(inline(b"key"))
    assert (gateway.listed(), gateway.outcomes) == ([], {})


def test_worker_decides_for_itself_if_the_committer_refuses_the_database(gateway, monkeypatch):
    def refuse(*_):
        raise WrongDatabase("older")

    monkeypatch.setattr(gateway.committers_store, "write_for_worker", refuse)
    gateway.worker().commit(inline(b"key"))
    assert (gateway.listed(), gateway.outcomes) == ([b"key"], {"returned": 1})


def test_write_of_a_worker_that_exits_while_its_key_is_locked_is_dropped(gateway):
    with closing(sql_server.shared().connect()) as connection:
        holder = Pipeline(connection, partition=partition_of(BUCKET))
        holder.begin()
        holder.lock_keys(BUCKET, b"dead")
        holder.send()
        connected = socket.socket(socket.AF_UNIX)
        connected.connect(str(SOCKET))
        channel = Channel(connected)
        channel.send(0, messages.encode(WriteRequest(messages.OPERATIONS.index(objects.commit), [inline(b"dead")])))
        until(lambda: gateway.committer._running)
        channel.close()
        holder.rollback()
    until(lambda: gateway.outcomes)
    assert (gateway.listed(), gateway.outcomes) == ([], {"dropped": 1})
