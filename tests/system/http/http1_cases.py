"""Tests of the HTTP worker that apply with and without TLS. A subclass supplies the fixture `gunicorn`."""

import contextlib
import hashlib
import json
import os
import signal
import socket
import time

import pytest

from tests.integration.wire import hear, request

PIPELINED = 50


def echoed(response):
    return json.loads(response.body)


def put(target="/echo", size=0, *, headers=b"", body=b""):
    return request(target, "PUT", b"Content-Length: %d\r\n%s" % (size, headers), body)


class KeepAliveCases:
    def test_pipelined_requests_get_responses_in_order(self, gunicorn):
        raw = b"".join(request(f"/echo?n={number}") for number in range(50))
        responses = gunicorn.ask(raw, answers=50).answers
        assert [echoed(response)["QUERY_STRING"] for response in responses] == [f"n={number}" for number in range(50)]

    def test_a_pipelining_client_does_not_keep_others_waiting(self, gunicorn):
        with gunicorn.connect() as one, gunicorn.connect() as two:
            for client in (one, two):
                client.sendall(request("/pid"))
                worker = int(hear(client, answers=1).answers[0].body)
            os.kill(worker, signal.SIGSTOP)  # so that all requests are waiting when it reads the first one
            try:
                for client in (one, two):
                    client.sendall(request("/turn") * PIPELINED)
            finally:
                os.kill(worker, signal.SIGCONT)
            turns = [[int(response.body) for response in hear(each, answers=PIPELINED).answers] for each in (one, two)]
        assert [len(own) for own in turns] == [PIPELINED, PIPELINED]
        assert max(own[0] for own in turns) < min(own[-1] for own in turns), "one client was served to the end first"

    def test_idle_connection_is_closed_without_response(self, gunicorn):
        with gunicorn.connect() as client:
            begin = time.monotonic()
            client.sendall(request("/ignore"))
            hear(client, answers=1)
            heard = hear(client)
            assert (heard.closed, heard.answers) == (True, [])
            assert time.monotonic() - begin > 0.5

    def test_head_has_no_body_and_the_next_request_is_served(self, gunicorn):
        heard = gunicorn.ask(request("/ignore", "HEAD") + request("/ignore"), methods=("HEAD", "GET"), answers=2)
        assert heard.statuses == [200, 200]
        assert heard.answers[0].headers["content-length"] == heard.answers[1].headers["content-length"] == "7"

    @pytest.mark.parametrize(("target", "status"), [("/none", 204), ("/not-modified", 304)])
    def test_statuses_without_body_have_none(self, gunicorn, target, status):
        heard = gunicorn.ask(request(target) + request("/ignore"), answers=2)
        assert heard.statuses == [status, 200]
        assert "content-length" not in heard.answers[0].headers
        assert "transfer-encoding" not in heard.answers[0].headers


class BodiesCases:
    @pytest.mark.parametrize("target", ["/echo", "/echo?via-input"])
    @pytest.mark.parametrize("chunked", [False, True])
    def test_a_large_body_arrives_whole(self, gunicorn, target, chunked):
        body = os.urandom(2_000_003)
        if chunked:
            cut = [body[start : start + 65_537] for start in range(0, len(body), 65_537)]
            framed = b"".join(b"%x\r\n%s\r\n" % (len(piece), piece) for piece in cut) + b"0\r\n\r\n"
            raw = request(target, "PUT", b"Transfer-Encoding: chunked\r\n", framed)
        else:
            raw = put(target, len(body), body=body)
        response = gunicorn.ask(raw, answers=1).answers[0]
        assert echoed(response)["body"] == [len(body), hashlib.sha256(body).hexdigest()]

    def test_the_input_file_reads_lines(self, gunicorn):
        body = b"one\ntwo\nthree"
        response = gunicorn.ask(put("/lines", len(body), body=body), answers=1).answers[0]
        assert json.loads(response.body) == ["one\n", "two\n", "three"]

    def test_100_continue_is_sent_when_body_is_read(self, gunicorn):
        with gunicorn.connect() as client:
            client.sendall(put(size=5, headers=b"Expect: 100-Continue\r\n"))
            assert hear(client, answers=1).statuses == [100]
            client.sendall(b"hello" + request("/ignore"))
            assert hear(client, answers=2).statuses == [200, 200]

    def test_no_100_continue_is_sent_for_unread_body(self, gunicorn):
        with gunicorn.connect() as client:
            client.sendall(put("/ignore", 5, headers=b"Expect: 100-continue\r\n"))
            heard = hear(client)
            assert heard.statuses == [200]
            assert heard.answers[0].headers["connection"] == "close"

    def test_100_continue_precedes_response_to_empty_body(self, gunicorn):
        with gunicorn.connect() as client:
            for _ in range(2):
                client.sendall(put(headers=b"Expect: 100-continue\r\n"))
                assert hear(client, answers=2).statuses == [100, 200]

    def test_no_100_continue_comes_without_a_length_or_to_http_1_0(self, gunicorn):
        expecting = b"GET /ignore HTTP/1.1\r\nHost: h\r\nExpect: 100-continue\r\n\r\n"
        assert gunicorn.ask(expecting, answers=1).statuses == [200]
        old = b"PUT /echo HTTP/1.0\r\nExpect: 100-continue\r\nContent-Length: 5\r\n\r\nhello"
        assert gunicorn.ask(old).statuses == [200]

    def test_disconnect_during_body_does_not_affect_other_clients(self, gunicorn):
        with gunicorn.connect() as client:
            client.sendall(put(size=1000, body=b"half"))
        assert gunicorn.ask(request("/ignore"), answers=1).statuses == [200]

    def test_client_that_half_closes_during_body_gets_error(self, gunicorn):
        with gunicorn.connect() as client:
            client.sendall(put(size=1000, body=b"half"))
            client.shutdown(socket.SHUT_WR)
            heard = hear(client)
        assert heard.statuses == [400]
        assert b"<Code>IncompleteBody</Code>" in heard.answers[0].body


class SlowClientsCases:
    def test_a_head_byte_by_byte_has_its_time(self, gunicorn):
        with gunicorn.connect() as client:
            for byte in request("/ignore"):
                client.sendall(bytes([byte]))
            assert hear(client, answers=1).statuses == [200]

    def test_a_head_that_trickles_is_refused_in_time(self, gunicorn):
        with gunicorn.connect() as client:
            begin = time.monotonic()
            client.sendall(b"GET /echo HTTP/1.1\r\n")
            with contextlib.suppress(ConnectionError):
                while time.monotonic() - begin < 1.5:
                    client.sendall(b"X: y\r\n")
                    time.sleep(0.15)
            assert hear(client).statuses in ([408], [])

    def test_half_a_head_gets_a_timeout_and_the_end(self, gunicorn):
        with gunicorn.connect() as client:
            client.sendall(b"GET /echo HTTP/1.1\r\nHost: h\r\n")
            heard = hear(client)
        assert heard.statuses == [408]
        assert b"<Code>RequestTimeout</Code>" in heard.answers[0].body

    @pytest.mark.parametrize("size", [1000, 1_000_000])
    def test_a_stalled_body_gets_a_timeout_and_the_end(self, gunicorn, size):
        with gunicorn.connect() as client:
            begin = time.monotonic()
            client.sendall(put(size=size, body=b"half"))
            heard = hear(client)
        assert heard.statuses == [400]
        assert b"<Code>RequestTimeout</Code>" in heard.answers[0].body
        assert time.monotonic() - begin > 0.4

    def test_a_body_that_trickles_is_given_up_all_the_same(self, gunicorn):
        with gunicorn.connect() as client:
            begin = time.monotonic()
            client.sendall(put(size=1000))
            with contextlib.suppress(ConnectionError):
                while time.monotonic() - begin < 1.5:
                    client.sendall(b"x")
                    time.sleep(0.1)
            assert hear(client).statuses in ([400], [])

    def test_a_slow_but_steady_large_body_is_taken(self, gunicorn):
        with gunicorn.connect() as client:
            size = 200_000
            client.sendall(put(size=size))
            for _ in range(10):
                client.sendall(b"x" * (size // 10))
                time.sleep(0.15)
            assert hear(client, answers=1).statuses == [200]

    @pytest.mark.parametrize("target", ["/big?256", "/span"])
    def test_a_client_that_does_not_read_is_dropped(self, gunicorn, target):
        with gunicorn.connect(receive_buffer=4096) as client:
            client.sendall(request(target))
            time.sleep(2)
            heard = hear(client)
        assert heard.reset
        assert not any(response.whole for response in heard.answers)
        assert gunicorn.ask(request("/ignore"), answers=1).statuses == [200]


class ResponseCases:
    @pytest.mark.parametrize("target", ["/span", "/span-first"])
    def test_spans_of_a_file_arrive_whole(self, gunicorn, target):
        response = gunicorn.ask(request(target), answers=1).answers[0]
        content = gunicorn.span.read_bytes()
        assert response.body == (b"head:" + content if target == "/span" else content)

    def test_response_without_length_is_chunked_or_ends_with_connection(self, gunicorn):
        expected = b"".join(b"piece %d\n" % number for number in range(5))
        assert gunicorn.ask(request("/stream"), answers=1).answers[0].body == expected
        old = gunicorn.ask(b"GET /stream HTTP/1.0\r\nConnection: keep-alive\r\n\r\n")
        assert (old.closed, old.reset, old.answers[0].body) == (True, False, expected)

    @pytest.mark.parametrize("target", ["/fail", "/spoiled", "/no-start", "/long-at-once", "/reset-broken"])
    def test_a_failure_before_the_first_byte_is_a_500(self, gunicorn, target):
        heard = gunicorn.ask(request(target))
        assert heard.statuses == [500]
        assert b"<Code>InternalError</Code>" in heard.answers[0].body
        assert "set-cookie" not in heard.answers[0].headers

    @pytest.mark.parametrize("target", ["/fail-late", "/fail-stream", "/short", "/span-too-long"])
    def test_interrupted_response_never_appears_complete(self, gunicorn, target):
        heard = gunicorn.ask(request(target))
        assert heard.closed
        assert not any(response.whole for response in heard.answers)

    def test_more_than_the_promised_length_is_never_sent(self, gunicorn):
        heard = gunicorn.ask(request("/long"))
        assert heard.closed
        assert [response.body for response in heard.answers] in ([b"four"], [])

    def test_failing_close_does_not_affect_complete_response(self, gunicorn):
        heard = gunicorn.ask(request("/fail-close"))
        assert [response.body for response in heard.answers] == [b"fine"]
        assert (gunicorn.directory / "close-failed").exists()

    def test_close_is_called_when_the_client_is_gone(self, gunicorn):
        with gunicorn.connect() as client:
            client.sendall(request("/big?2048"))
            client.recv(1000)
        deadline = time.monotonic() + 3
        while not (gunicorn.directory / "closed").exists() and time.monotonic() < deadline:
            time.sleep(0.02)
        assert (gunicorn.directory / "closed").exists()

    def test_each_failure_of_the_application_is_logged_once(self, gunicorn):
        before = gunicorn.log.read_text().count("RuntimeError: the application fails before it answers")
        gunicorn.ask(request("/fail?X-Amz-Signature=secret"))
        assert "Error handling request /fail\n" in gunicorn.log.read_text()
        assert "secret" not in gunicorn.log.read_text()
        assert gunicorn.log.read_text().count("RuntimeError: the application fails before it answers") == before + 1

    @pytest.mark.parametrize(
        ("path", "cause"),
        [
            ("/span-unreadable", "a disk failed: Bad file descriptor"),
            ("/data-unavailable", "data cannot be read: device 2 is down"),
        ],
    )
    def test_storage_that_fails_during_a_response_is_logged_without_a_traceback(self, gunicorn, path, cause):
        before = gunicorn.log.read_text()
        heard = gunicorn.ask(request(path))
        assert heard.closed
        assert not any(response.whole for response in heard.answers)
        logged = gunicorn.log.read_text().removeprefix(before)
        assert f"{path} was cut short, because {cause}" in logged
        assert "Traceback" not in logged

    def test_client_address_comes_from_socket_and_ignores_headers(self, gunicorn):
        spoofed = request("/address", headers=b"X-Forwarded-For: 10.1.1.1\r\nForwarded: for=10.1.1.1\r\n")
        assert gunicorn.ask(spoofed, answers=1).answers[0].body == b"127.0.0.1 http"
