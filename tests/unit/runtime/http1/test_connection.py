"""Whole connections over a real socket: whatever the bytes and however they are split, the same requests are served."""

import contextlib
import itertools
import logging
import re
import socket

import gevent
import pytest
from gevent import monkey
from hypothesis import given, settings
from hypothesis import strategies as st

from app.core.errors import S3Error
from app.runtime.http1.connection import ClientConnection, WireLimits
from app.runtime.http1.worker import HttpSession, WorkerState

LIMITS = WireLimits(
    head_bytes_max=1024,
    head_fields_max=8,
    target_bytes_max=256,
    head_seconds_max=30,
    idle_seconds_max=30,
    stall_seconds_max=30,
    stall_bytes_min=8,
    drain_bytes_max=256,
    drain_seconds_max=30,
    chunk_head_bytes_max=32,
    trailer_bytes_max=64,
)
SILENT = logging.getLogger("http1.session.test")
SILENT.setLevel(logging.CRITICAL)


class Exchange:
    """One connection served to its end. `served`: (method, target, body or the code it failed with) in order."""

    def __init__(self, pieces, *, read=True, zapfs=None):
        self.served = []
        self._read = read
        ours, theirs = monkey.get_original("socket", "socketpair")()
        theirs.setblocking(False)
        self.zapfs = zapfs or WorkerState(self._application, LIMITS, SILENT, lambda: None, 100)
        session = HttpSession(self.zapfs, ClientConnection(ours, LIMITS), {"REMOTE_ADDR": ""})
        greenlet = gevent.spawn(session.run)
        with theirs:
            for piece in pieces:
                with contextlib.suppress(OSError):
                    theirs.send(piece)
                gevent.sleep(0)
            with contextlib.suppress(OSError):
                theirs.shutdown(socket.SHUT_WR)
            greenlet.join(5)
            self.ended = greenlet.successful()
            self.heard = b""
            with contextlib.suppress(OSError):
                while fresh := theirs.recv(1 << 20):
                    self.heard += fresh

    def _application(self, environ, start_response):
        body = b""
        if self._read:
            body = self._receive(environ["zapfs.body"])
        self.served.append((environ["REQUEST_METHOD"], environ["RAW_URI"], body))
        start_response("200 OK", [("Content-Length", "2")])
        return [b"ok"]

    def _receive(self, body):
        received, view = bytearray(), memoryview(bytearray(13))
        try:
            while count := body.receive(view):
                received += view[:count]
        except S3Error as error:
            return error.code
        return bytes(received)


WORDS = st.sampled_from(
    [
        *(
            b"GET /a HTTP/1.1\r\n",
            b"PUT /b HTTP/1.1\r\n",
            b"HEAD /c HTTP/1.1\r\n",
            b"POST /d HTTP/1.0\r\n",
            b"Host: h\r\n",
        ),
        *(
            b"\r\n",
            b"\r\n",
            b"\n",
            b"\r",
            b"Content-Length: 5\r\n",
            b"Content-Length: 0\r\n",
            b"Content-Length: 300\r\n",
        ),
        *(b"Transfer-Encoding: chunked\r\n", b"Connection: close\r\n", b"Connection: keep-alive\r\n", b"X: y\r\n"),
        *(
            b"Expect: 100-continue\r\n",
            b"hello",
            b"5\r\n",
            b"0\r\n\r\n",
            b"0\r\n",
            b"5\r\nhello\r\n0\r\n\r\n",
            b"\0",
            b" ",
        ),
        *(b"GET /e HTTP/1.1\r\nHost: h\r\n\r\n", b"PUT /f HTTP/1.1\r\nHost: h\r\nContent-Length: 5\r\n\r\nhello"),
        b"PUT /g HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n",
    ]
)
SOUP = st.lists(WORDS, max_size=16).map(b"".join)
CUTS = st.lists(st.integers(min_value=0, max_value=2000), max_size=10)


def split(raw, cuts):
    places = [0, *sorted({cut % (len(raw) + 1) for cut in cuts}), len(raw)]
    return [raw[start:end] for start, end in itertools.pairwise(places) if start < end]


@settings(deadline=None, max_examples=150)
@given(SOUP, CUTS, st.booleans())
def test_the_requests_served_do_not_depend_on_how_the_bytes_are_split(raw, cuts, read):
    whole, parts = Exchange([raw], read=read), Exchange(split(raw, cuts), read=read)
    assert whole.ended
    assert parts.ended
    assert whole.served == parts.served
    statuses = [status for status in re.findall(rb"HTTP/1\.1 (\d{3}) ", whole.heard) if status != b"100"]
    assert statuses[: len(whole.served)] == [b"200"] * len(whole.served)
    assert len(statuses) <= len(whole.served) + 1


@settings(deadline=None, max_examples=100)
@given(st.binary(max_size=300))
def test_any_input_leads_to_response_or_closed_connection(raw):
    exchange = Exchange([raw])
    assert exchange.ended
    assert exchange.heard == b"" or exchange.heard.startswith(b"HTTP/1.1 ")


@settings(deadline=None, max_examples=60)
@given(st.binary(max_size=200), st.booleans(), st.booleans())
def test_a_body_of_any_bytes_is_a_body_and_the_next_request_the_next(payload, chunked, read):
    if chunked:
        framing = b"Transfer-Encoding: chunked\r\n\r\n"
        framed = b"%x\r\n%s\r\n" % (len(payload), payload) if payload else b""
        framed += b"0\r\n\r\n"
    else:
        framing, framed = b"Content-Length: %d\r\n\r\n" % len(payload), payload
    exchange = Exchange(
        [b"PUT /x HTTP/1.1\r\nHost: h\r\n" + framing + framed + b"GET /next HTTP/1.1\r\nHost: h\r\n\r\n"], read=read
    )
    assert exchange.served == [("PUT", "/x", payload if read else b""), ("GET", "/next", b"")]


def test_every_connection_releases_its_slot():
    exchange = Exchange([b"GET /a HTTP/1.1\r\nHost: h\r\n\r\n"])
    assert (exchange.zapfs.taken, exchange.zapfs.idle) == (0, {})


@pytest.mark.parametrize("raw", [b"", b"\r\n", b"GET / HT", b"GET / HTTP/1.1\r\nHost: h\r\n"])
def test_connection_closed_during_request_gets_no_response(raw):
    exchange = Exchange([raw])
    assert (exchange.ended, exchange.heard, exchange.served) == (True, b"", [])


def test_stopping_worker_serves_pending_request_with_connection_close():
    zapfs = WorkerState(
        lambda environ, start: start("200 OK", [("Content-Length", "0")]) and [], LIMITS, SILENT, lambda: None, 9
    )
    zapfs.alive = False
    exchange = Exchange([b"GET /a HTTP/1.1\r\nHost: h\r\n\r\n" * 2], zapfs=zapfs)
    assert exchange.heard.count(b"HTTP/1.1 200 OK") == exchange.heard.count(b"Connection: close\r\n") == 1


def test_a_request_that_arrives_while_its_idle_connection_is_ended_is_served_whole():
    received = bytearray()

    def application(environ, start_response):
        view = memoryview(bytearray(4))
        while count := environ["zapfs.body"].receive(view):
            received.extend(view[:count])
        start_response("200 OK", [("Content-Length", "0")])
        return []

    zapfs = WorkerState(application, LIMITS, SILENT, lambda: None, 9)

    def pieces():
        yield b""
        assert zapfs.close_longest_idle()
        yield b"PUT /a HTTP/1.1\r\nHost: h\r\nContent-Length: 10\r\n\r\nhello"
        yield b"again"

    exchange = Exchange(pieces(), zapfs=zapfs)
    assert received == b"helloagain"
    assert exchange.heard.count(b"HTTP/1.1 200 OK") == exchange.heard.count(b"Connection: close\r\n") == 1


def test_an_idle_connection_can_be_ended():
    zapfs = WorkerState(lambda environ, start: [], LIMITS, SILENT, lambda: None, 9)
    ours, theirs = monkey.get_original("socket", "socketpair")()
    greenlet = gevent.spawn(HttpSession(zapfs, ClientConnection(ours, LIMITS), {"REMOTE_ADDR": ""}).run)
    gevent.sleep(0)
    assert zapfs.close_longest_idle()
    greenlet.join(LIMITS.idle_seconds_max / 2)
    assert greenlet.successful()
    theirs.close()


def test_connections_are_served_in_turn_even_when_the_next_request_is_here_already():
    served, clients = [], {}
    one = b"GET /%d HTTP/1.1\r\nHost: h\r\n\r\n"

    def application(environ, start_response):
        who = int(environ["RAW_URI"][1:])
        served.append(who)
        if served.count(who) < 20:
            clients[who].send(one % who)  # a client as fast as we are
        start_response("200 OK", [("Content-Length", "0")])
        return []

    zapfs = WorkerState(application, LIMITS, SILENT, lambda: None, 100)
    greenlets = []
    for who in range(5):
        ours, clients[who] = monkey.get_original("socket", "socketpair")()
        clients[who].send(one % who)
        greenlets.append(gevent.spawn(HttpSession(zapfs, ClientConnection(ours, LIMITS), {"REMOTE_ADDR": ""}).run))
    gevent.joinall(greenlets, timeout=5)
    for client in clients.values():
        client.close()
    rounds = [served[start : start + 5] for start in range(0, 100, 5)]
    assert [sorted(each) for each in rounds] == [[0, 1, 2, 3, 4]] * 20
