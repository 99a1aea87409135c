"""The lean worker under a real gunicorn: flows, slow clients, failures of the application, and the end."""

import collections
import contextlib
import os
import signal
import time

import pytest

from tests.integration.wire import IMPATIENT, PATIENT, Gunicorn, hear, request
from tests.system.http.http1_cases import BodiesCases, KeepAliveCases, ResponseCases, SlowClientsCases, put


@pytest.fixture(scope="module")
def gunicorn(tmp_path_factory):
    served = Gunicorn(tmp_path_factory.mktemp("lean"), IMPATIENT)
    yield served
    served.close()


def begin_upload(client):
    """Send half of a body of ten bytes. On return, the worker is serving the request."""
    client.sendall(put(size=10, headers=b"Expect: 100-continue\r\n"))
    assert hear(client, answers=1).statuses == [100]
    client.sendall(b"hello")


class TestKeepAlive(KeepAliveCases):
    pass


class TestBodies(BodiesCases):
    pass


class TestSlowClients(SlowClientsCases):
    pass


class TestResponses(ResponseCases):
    pass


class TestSiblings:
    def test_connections_are_shared_by_the_workers(self, tmp_path):
        gunicorn = Gunicorn(tmp_path, PATIENT, "-w", "3")
        try:
            with contextlib.ExitStack() as stack:
                up, deadline = set[bytes](), time.monotonic() + 20
                while len(up) < 3 and time.monotonic() < deadline:  # all have to be up for a fair share
                    with gunicorn.connect() as probe:
                        probe.sendall(request("/pid"))
                        up.add(hear(probe, answers=1).answers[0].body)
                guests = []
                for _ in range(96):
                    guests.append(stack.enter_context(gunicorn.connect()))
                    time.sleep(0.005)
                for guest in guests:
                    guest.sendall(request("/pid"))
                shares = collections.Counter(hear(guest, answers=1).answers[0].body for guest in guests)
            assert len(shares) == 3
            assert min(shares.values()) >= 12
        finally:
            gunicorn.close()


class TestTheEnd:
    def test_a_stop_finishes_the_request_in_flight_and_closes_idle_connections_at_once(self, tmp_path):
        gunicorn = Gunicorn(tmp_path, PATIENT, "--graceful-timeout", "60")
        try:
            with gunicorn.connect() as idle, gunicorn.connect() as waiting, gunicorn.connect() as sending:
                idle.sendall(request("/ignore"))
                hear(idle, answers=1)
                waiting.sendall(request("/slow?0.8"))
                begin_upload(sending)  # connections are accepted in order
                gunicorn.terminate()
                assert hear(idle).closed  # before the graceful timeout, or the next request could not finish
                sending.sendall(b"world")
                finished = hear(sending)
                assert finished.statuses == [200]
                assert finished.answers[0].headers["connection"] == "close"
                assert hear(waiting).statuses == [200]
            assert gunicorn.process.wait(30) == 0
        finally:
            gunicorn.close()

    def test_a_stop_does_not_wait_for_ever(self, tmp_path):
        gunicorn = Gunicorn(tmp_path, PATIENT, "--graceful-timeout", "1")
        try:
            with gunicorn.connect(10) as client:
                begin_upload(client)
                gunicorn.terminate()
                assert gunicorn.process.wait(8) == 0
                assert not any(response.status == 200 for response in hear(client).answers)
        finally:
            gunicorn.close()

    def test_a_worker_is_replaced_after_its_last_request(self, tmp_path):
        gunicorn = Gunicorn(tmp_path, PATIENT, "--max-requests", "3")
        try:
            responses = [gunicorn.ask(request("/pid"), answers=1).answers[0] for _ in range(3)]
            assert len({response.body for response in responses}) == 1
            assert responses[2].headers["connection"] == "close"
            assert gunicorn.ask(request("/pid"), answers=1).answers[0].body != responses[0].body
        finally:
            gunicorn.close()

    def test_a_killed_worker_is_replaced(self, tmp_path):
        gunicorn = Gunicorn(tmp_path, PATIENT)
        try:
            first = gunicorn.ask(request("/pid"), answers=1).answers[0].body
            os.kill(int(first), signal.SIGKILL)
            assert gunicorn.ask(request("/pid"), answers=1).answers[0].body != first
        finally:
            gunicorn.close()

    def test_a_full_house_sheds_its_oldest_idle_guest(self, tmp_path):
        gunicorn = Gunicorn(tmp_path, PATIENT, "--worker-connections", "3")
        try:
            with contextlib.ExitStack() as stack:
                for _ in range(7):
                    guest = stack.enter_context(gunicorn.connect())
                    guest.sendall(request("/ignore"))
                    assert hear(guest, answers=1).statuses == [200]
        finally:
            gunicorn.close()

    def test_slow_new_client_keeps_last_connection_slot(self, tmp_path):
        gunicorn = Gunicorn(tmp_path, PATIENT, "--worker-connections", "3")
        try:
            with gunicorn.connect() as one, gunicorn.connect() as two:
                begin_upload(one)
                begin_upload(two)
                with gunicorn.connect() as newcomer:
                    time.sleep(0.3)
                    newcomer.sendall(request("/ignore"))
                    assert hear(newcomer, answers=1).statuses == [200]
                one.sendall(b"world")
                two.sendall(b"world")
                assert hear(one, answers=1).statuses == hear(two, answers=1).statuses == [200]
        finally:
            gunicorn.close()
