"""Which of several servers a gateway uses, and when it moves the writer of a Galera cluster."""

from types import SimpleNamespace

import gevent
import pytest

from app.adapters.metadata import mysql_writer
from app.adapters.metadata.mysql_address import parse_mysql_url
from app.adapters.metadata.mysql_errors import MachineExcluded, ReadOnlyServer, UnsupportedServer
from app.adapters.metadata.mysql_fence import Fence
from app.adapters.metadata.mysql_writer import WriterLocator, _Candidate
from app.core.errors import Unavailable
from app.core.limits import SQL_TAKEOVER_SECONDS


class Gateway:
    """Cannot reach the writer a. `members`: how each other member appears to it."""

    def __init__(self, monkeypatch, **members):
        self.now_s = 0.0
        self.commits = 0
        self.moved_to = []
        self._members = members
        self._locator = WriterLocator(parse_mysql_url("mysql://user:secret@a,b,c/zapfs"), None)
        monkeypatch.setattr(self._locator, "_probe", self._probe)
        monkeypatch.setattr(mysql_writer, "monotonic", lambda: self.now_s)
        monkeypatch.setattr(mysql_writer, "drop_connection", lambda _: None)
        monkeypatch.setattr(mysql_writer, "_take_over", lambda candidate: self.moved_to.append(candidate.name))

    def _probe(self, server):
        found = self._members.get(server.host, Unavailable("no response"))
        if isinstance(found, Unavailable):
            return found
        return _Candidate(server, server.host, False, server.host, Fence("a", self.commits), **found)

    def search(self):
        """The new writer, if any. Afterwards the delay of a takeover passes."""
        try:
            self._locator.connect()
        except ReadOnlyServer:
            assert not self.moved_to
        self.now_s += SQL_TAKEOVER_SECONDS
        return "".join(self.moved_to)


def test_a_writer_in_the_cluster_is_replaced_only_when_no_gateway_commits(monkeypatch):
    gateway = Gateway(monkeypatch, b={})
    for _ in range(3):
        gateway.commits += 1
        assert not gateway.search()
    assert gateway.search() == "b"


def test_a_doubtful_member_never_replaces_a_writer_in_the_cluster(monkeypatch):
    gateway = Gateway(monkeypatch, b={"is_doubtful": True})
    assert [gateway.search() for _ in range(3)] == [""] * 3


def test_a_doubtful_member_is_the_last_resort_after_the_writer_has_left(monkeypatch):
    doubtful = {"is_orphaned": True, "is_doubtful": True}
    assert Gateway(monkeypatch, b=doubtful, c={"is_orphaned": True}).search() == "c"
    gateway = Gateway(monkeypatch, b=doubtful)
    assert [gateway.search(), gateway.search()] == ["", "b"]


def test_the_gateway_of_an_excluded_machine_uses_no_member(monkeypatch):
    gateway = Gateway(monkeypatch, b={"is_orphaned": True, "is_doubtful": True}, c=MachineExcluded("excluded"))
    with pytest.raises(MachineExcluded):
        gateway.search()


class Servers:
    """Servers without replication. `kinds`: vtgate or mysql, for those that respond. The last responds first."""

    def __init__(self, monkeypatch, **kinds):
        self.kinds = kinds
        self._locator = WriterLocator(parse_mysql_url("mysql://user:secret@a:15306,b:15306/zapfs"), self._connect)
        monkeypatch.setattr(mysql_writer, "drop_connection", lambda _: None)

    def _connect(self, server):
        if server.host == "a":
            gevent.idle()
        if server.host not in self.kinds:
            raise Unavailable("refused")
        return SimpleNamespace(host=server.host, is_vitess=self.kinds[server.host] == "vtgate", replication=None)

    def used(self):
        return self._locator.connect().host


def test_another_vtgate_replaces_one_that_fails(monkeypatch):
    servers = Servers(monkeypatch, a="vtgate")
    assert servers.used() == "a"
    servers.kinds = {"b": "vtgate"}
    assert servers.used() == "b"
    servers.kinds = {"a": "vtgate", "b": "vtgate"}
    assert servers.used() == "b"


def test_a_vtgate_never_replaces_a_database_server(monkeypatch):
    servers = Servers(monkeypatch, a="mysql", b="vtgate")
    assert servers.used() == "a"
    del servers.kinds["a"]
    with pytest.raises(UnsupportedServer, match="also lists a database server"):
        servers.used()
