"""The pool and the search for the writer, with three members whose logins and responses a test can hold up."""

from collections import Counter
from contextlib import closing
from unittest.mock import Mock

import gevent
import pytest
from gevent.event import Event

from app.adapters.metadata import mysql_pool, mysql_writer
from app.adapters.metadata.mysql_address import parse_mysql_url
from app.adapters.metadata.mysql_connection import ReplicationKind
from app.adapters.metadata.mysql_errors import ReadOnlyServer
from app.adapters.metadata.mysql_fence import Fence
from app.adapters.metadata.mysql_pool import ConnectionPool
from app.adapters.metadata.mysql_writer import WriterLocator, _Candidate
from app.core.errors import Unavailable
from app.runtime.transfer_activity import report_activity

PROBE_SECONDS = 0.3


class Link:
    def __init__(self, host):
        self.host = host
        self.replication = ReplicationKind.NONE
        self.is_dropped = False
        self.interrupted = Event()
        self._sock = Mock()


class Members:
    """a is the writer. The logins of those in `slow` advance but do not end; those of `silent` wait without a sign."""

    def __init__(self, monkeypatch):
        self.writer = "a"
        self.slow = set()
        self.silent = set()
        self.refusing = set()
        self.is_orphaned = False
        self.logins = Counter()
        self.links = []
        self.searches = 0
        locator = WriterLocator(parse_mysql_url("mysql://user:secret@a,b,c/zapfs"), self._log_in)
        self.pool = ConnectionPool(locator, 8)
        monkeypatch.setattr(locator, "_examine", self._examine)
        for module in (mysql_pool, mysql_writer):
            monkeypatch.setattr(module, "drop_connection", lambda link: setattr(link, "is_dropped", True))
            monkeypatch.setattr(module, "SQL_PROBE_SECONDS_MAX", PROBE_SECONDS)
        monkeypatch.setattr(mysql_writer, "SQL_TAKEOVER_SECONDS", 0.001)
        monkeypatch.setattr(mysql_writer, "recheck_session", Mock())
        monkeypatch.setattr(mysql_writer, "_take_over", lambda found: setattr(self, "writer", found.name))
        monkeypatch.setattr(mysql_pool, "SQL_PRIMARY_SECONDS", 600)
        monkeypatch.setattr(mysql_pool, "SQL_OVERDUE_SECONDS", 0.2)
        monkeypatch.setattr(mysql_pool, "SQL_READ_ONLY_RETRY_SECONDS", 0.02)
        monkeypatch.setattr(mysql_pool, "_poll", lambda: Mock(poll=lambda _: []))
        monkeypatch.setattr(mysql_pool, "limit_idle_transactions", Mock())
        monkeypatch.setattr(mysql_pool, "server_identity", lambda link: (link.host,))
        monkeypatch.setattr(mysql_pool, "interrupt_connection", lambda link: link.interrupted.set())

    def use(self, seconds=0.0):
        link = self.pool.take()
        Event().wait(seconds)
        self.pool.give(link, sound=True)
        return link

    def _log_in(self, server):
        self.logins[server.host] += 1
        if server.host in self.refusing:
            raise Unavailable("too many connections")
        while server.host in self.slow | self.silent:
            Event().wait(0.005)
            if server.host in self.slow:
                report_activity()
        self.links.append(Link(server.host))
        return self.links[-1]

    def _examine(self, server, link):
        self.searches += server.host == "b"
        is_orphaned = self.is_orphaned and self.writer == "a"
        return _Candidate(server, link, server.host == self.writer, server.host, Fence(self.writer), is_orphaned)


@pytest.fixture
def members(monkeypatch):
    members = Members(monkeypatch)
    with closing(members.pool):
        yield members
    assert all(link.is_dropped for link in members.links)


@pytest.fixture
def first(members):
    """The pool's only connection."""
    link = members.use()
    members.logins.clear()
    members.searches = 0
    return link


def test_a_burst_is_served_in_order_on_the_open_connection_while_one_slow_login_finishes(members, first):
    members.silent.add("a")
    order = []
    jobs = [gevent.spawn(lambda number=number: order.append((number, members.use(0.005)))) for number in range(200)]
    gevent.joinall(jobs, raise_error=True)
    assert order == [(number, first) for number in range(200)]
    assert (members.logins, members.searches, first.is_dropped) == ({"a": 1}, 0, False)
    members.silent.clear()
    members.pool._opener.join()
    assert (members.logins, len(members.pool._free)) == ({"a": 1}, 2)


def test_a_queue_that_advances_has_no_deadline_and_one_that_does_not_has(members, first, monkeypatch):
    monkeypatch.setattr(mysql_pool, "SQL_POOL_SECONDS_MAX", 0.3)
    gevent.joinall([gevent.spawn(members.use, 0.02) for _ in range(240)], raise_error=True)
    taken = [members.pool.take() for _ in range(8)]
    with pytest.raises(Unavailable, match="no database connection") as raised:
        members.pool.take()
    assert raised.type is Unavailable
    assert len(set(taken)) == 8


def test_a_search_that_times_out_discards_no_connection(members, first):
    members.silent |= set("abc")
    held = members.pool.take()
    with pytest.raises(ReadOnlyServer):
        members.pool.take()
    members.pool.give(held, sound=True)
    assert members.use() is first
    assert not first.is_dropped


def test_a_slow_writer_is_not_replaced_and_each_member_gets_one_login(members):
    members.slow.add("a")
    for _ in range(3):
        with pytest.raises(ReadOnlyServer, match="responds slowly"):
            members.use()
    members.slow.clear()
    assert members.use().host == "a"
    assert members.logins == dict.fromkeys("abc", 1)


@pytest.mark.parametrize(("state", "is_orphaned"), [("silent", False), ("silent", True), ("slow", True)])
def test_operations_leave_a_writer_that_hangs_or_was_evicted(members, first, state, is_orphaned):
    getattr(members, state).add("a")
    members.is_orphaned = is_orphaned
    waiting = members.pool.take()
    assert waiting.interrupted.wait(60)
    members.pool.give(waiting, sound=False)
    assert members.use().host == members.writer != "a"
    assert (members.logins["b"], members.logins["c"]) == (1, 1)


def test_refused_logins_are_repeated_with_a_backoff_and_fail_no_operation(members, first, monkeypatch):
    monkeypatch.setattr(mysql_pool, "SQL_OVERDUE_SECONDS", 600)  # a pause of this process is no silent database
    members.refusing |= set("abc")
    gevent.joinall([gevent.spawn(members.use, 0.002) for _ in range(200)], raise_error=True)
    assert members.logins["b"] < 40
    assert not first.is_dropped


def test_a_caller_that_is_killed_leaves_its_connection_to_the_next(members, first):
    members.silent.add("a")
    held = members.pool.take()
    killed, following = (gevent.spawn(members.use) for _ in range(2))
    gevent.idle()
    killed.kill(block=False)
    members.pool.give(held, sound=True)
    assert following.get(timeout=60) is first


def test_a_slow_confirmation_of_the_writer_keeps_its_connection(members, first, monkeypatch):
    monkeypatch.setattr(mysql_pool, "SQL_PRIMARY_SECONDS", 0)
    monkeypatch.setattr(mysql_pool, "SQL_OVERDUE_SECONDS", 600)
    members.pool._watcher.kill()
    mysql_writer.recheck_session.side_effect = lambda *_: Event().wait(2 * PROBE_SECONDS)
    assert members.use() is first
    assert not members.logins


@pytest.fixture
def idle(first, monkeypatch):
    """The pool's only connection, which counts as idle for long at each use."""
    monkeypatch.setattr(mysql_pool, "SQL_PRIMARY_SECONDS", 0)
    monkeypatch.setattr(mysql_pool, "SQL_IDLE_SECONDS_MAX", 0)
    monkeypatch.setattr(mysql_pool, "SQL_OVERDUE_SECONDS", 600)
    return first


def test_a_request_after_a_pause_needs_no_login(members, idle, monkeypatch):
    monkeypatch.setattr(mysql_pool, "_IDLE_CHECK_SECONDS", 600)
    assert [members.use() for _ in range(3)] == [idle] * 3
    assert not members.logins
    assert mysql_writer.recheck_session.call_count == 3


def test_an_idle_connection_that_was_lost_without_notice_delays_no_request(members, idle):
    members.pool._watcher.kill()
    mysql_writer.recheck_session.side_effect = lambda *_: Event().wait()
    with gevent.Timeout(60):
        assert members.use() is not idle
    assert members.logins == {"a": 1}


def test_an_idle_connection_that_the_server_has_closed_causes_no_search(members, idle, monkeypatch):
    monkeypatch.setattr(mysql_pool, "_is_closed_by_server", lambda link: link is idle)
    assert members.use() is not idle
    assert (members.logins, idle.is_dropped) == ({"a": 1}, True)
