"""Which response of a Galera member confirms a commit, and when a last member may be read."""

from types import SimpleNamespace

import gevent
import gevent.event
import pytest

from app.adapters.metadata import mysql_confirmation
from app.adapters.metadata.mysql_address import parse_mysql_url
from app.adapters.metadata.mysql_confirmation import Confirmations, Receipt, receipt_of, require_second_member
from app.adapters.metadata.mysql_errors import ReadOnlyServer
from app.core.database_majority import ABSENT_SECONDS
from app.core.errors import OutcomeUnknown, Unavailable
from app.core.limits import SQL_READ_LEASE_SECONDS

RECEIPT = Receipt("a:1", "first", 3, 10)


class Server:
    """A member, and a connection to it."""

    is_supervised = True

    def __init__(self, name, counter=10, cluster_name="first", is_alone=False, size=3):
        self.member_name, self.counter, self.cluster_name = name, counter, cluster_name
        self.is_alone, self.size, self.supported_s = is_alone, size, -1e9
        self.flushed = gevent.event.Event()
        self.flushed.set()
        self.queries = 0

    def run(self, text, statements):
        if "wsrep_cluster_size" in text:
            return [([("", str(self.size))], 1), ([(int(self.is_alone),)], 1)]
        if "wsrep_incoming_addresses" in text:
            return [([("", "a:1,b:1,c:1,")], 1)]
        self.queries += 1
        self.flushed.wait()
        return [([(3, self.counter, self.is_alone and "alone" in text)], 1)]


@pytest.fixture
def confirmations(monkeypatch):
    def connect(server, _):
        if server.name not in running:
            raise Unavailable(f"{server.name} refuses connections")
        return running[server.name]

    def start(*servers, listed="a:1,b:1,c:1"):
        running.update((server.member_name, server) for server in servers)
        opened.append(Confirmations(parse_mysql_url(f"mysql://user:secret@{listed}/zapfs")))
        return opened[-1]

    running, opened = {}, []
    monkeypatch.setattr(mysql_confirmation, "connect_server", connect)
    monkeypatch.setattr(mysql_confirmation, "drop_connection", lambda _: None)
    monkeypatch.setattr(mysql_confirmation, "run_statements", Server.run)
    yield start
    for each in opened:
        each.close()


@pytest.mark.parametrize(
    "servers",
    [
        pytest.param([], id="only the writer"),
        pytest.param([Server("b:1", counter=9)], id="a follower that is cut off"),
        pytest.param([Server("b:1", counter=99, cluster_name="second")], id="another branch"),
    ],
)
def test_these_members_confirm_nothing(confirmations, monkeypatch, servers):
    monkeypatch.setattr(mysql_confirmation, "SQL_RETRY_SECONDS_MAX", 0.3)
    with pytest.raises(OutcomeUnknown, match=r"no second database member confirmed it.*c:1 refuses connections"):
        confirmations(Server("a:1"), *servers).wait(RECEIPT)


def test_a_writer_that_has_begun_to_acknowledge_alone_confirms_a_waiting_commit(confirmations):
    writer = Server("a:1", is_alone=True)
    confirmations(writer).wait(RECEIPT)
    assert writer.queries == 1


def test_a_member_that_is_not_listed_is_found_through_the_writer(confirmations):
    added = Server("c:1")
    confirmations(Server("a:1"), added, listed="a:1").wait(RECEIPT)
    assert added.queries == 1


def test_commits_share_a_query_and_avoid_a_slow_follower(confirmations, monkeypatch):
    monkeypatch.setattr(mysql_confirmation, "_RACE_SECONDS", 1e9)
    b, c = Server("b:1"), Server("c:1")
    waiting = confirmations(Server("a:1"), b, c)
    waiting.wait(RECEIPT)
    b.flushed.clear()
    waiting.wait(RECEIPT)
    monkeypatch.setattr(mysql_confirmation, "_HEDGE_SECONDS", 60)
    before = b.queries, c.queries
    gevent.joinall([gevent.spawn(waiting.wait, RECEIPT) for _ in range(20)], raise_error=True)
    assert (b.queries, c.queries) == (before[0], before[1] + 1)


def test_only_a_writer_that_acknowledges_alone_needs_no_confirmation():
    assert [receipt_of(Server("a:1"), (3, 10, is_alone)) for is_alone in (0, 1)] == [RECEIPT, None]
    with pytest.raises(OutcomeUnknown):
        receipt_of(Server("a:1"), None)


def test_a_last_member_is_refused_before_the_others_can_restart(monkeypatch):
    clock, server = SimpleNamespace(now_s=0.0), Server("a:1", size=2)
    monkeypatch.setattr(mysql_confirmation, "monotonic", lambda: clock.now_s)
    monkeypatch.setattr(mysql_confirmation, "run_statements", Server.run)
    require_second_member(server)
    server.size, clock.now_s = 1, SQL_READ_LEASE_SECONDS - 1
    require_second_member(server)
    clock.now_s = ABSENT_SECONDS * 0.75
    with pytest.raises(ReadOnlyServer, match="last running member"):
        require_second_member(server)
    server.is_alone = True
    require_second_member(server)
