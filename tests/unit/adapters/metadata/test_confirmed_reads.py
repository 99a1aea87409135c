"""The confirmation of reads, on a server that is simulated."""

from types import SimpleNamespace

import gevent
import pytest
from gevent.event import Event

from app.adapters.metadata.sharded import ShardedStore
from app.adapters.metadata.shards import ShardRouter
from app.core.errors import OutcomeUnknown, Unavailable
from app.core.partitions import UNSHARDED


class Server:
    """A ShardDatabase, and the session of its operations."""

    def __init__(self, *, is_supervised: bool = True) -> None:
        self.connection = SimpleNamespace(is_supervised=is_supervised)
        self.started = 1
        self.statements = self.commits = 0
        self.has_peers = True
        self.flushed = Event()
        self.flushed.set()
        self.store = ShardedStore(ShardRouter([UNSHARDED], list, lambda _: self), None)

    def execute(self, statement):
        self.statements += 1
        return SimpleNamespace(fetchone=lambda: ("member", self.started))

    def read(self, partition, query):
        return query(self)

    def change(self, partition, operation):
        result = operation(self)
        self.commits += 1
        self.flushed.wait()
        if not self.has_peers:
            raise OutcomeUnknown("no second member has the commit")
        return result


def test_other_databases_get_no_statement():
    server = Server(is_supervised=False)
    server.store.begin_reads()()
    assert (server.statements, server.commits) == (0, 0)


def test_only_a_confirmation_commits():
    server = Server()
    confirm = server.store.begin_reads()
    assert server.commits == 0
    confirm()
    confirm()
    assert server.commits == 2


def test_a_commit_of_the_caller_is_enough():
    server = Server()
    server.store.begin_reads(caller_commits=True)()
    assert server.commits == 0


@pytest.mark.parametrize("caller_commits", [False, True])
def test_reads_before_a_restart_are_not_confirmed(caller_commits):
    server = Server()
    confirm = server.store.begin_reads(caller_commits=caller_commits)
    server.started += 1
    with pytest.raises(Unavailable, match="restarted"):
        confirm()
    server.store.begin_reads()()


def test_confirmations_share_only_a_commit_that_began_after_them():
    server = Server()
    server.flushed.clear()
    waiting = [gevent.spawn(server.store.begin_reads()) for _ in range(10)]
    gevent.idle()
    server.flushed.set()
    gevent.joinall(waiting, raise_error=True)
    assert server.commits == 2


def test_a_failed_commit_confirms_nothing():
    server = Server()
    confirm = server.store.begin_reads()
    confirm()
    server.has_peers = False
    server.flushed.clear()
    waiting = [gevent.spawn(pytest.raises, OutcomeUnknown, confirm) for _ in range(3)]
    gevent.idle()
    server.flushed.set()
    gevent.joinall(waiting, raise_error=True)
