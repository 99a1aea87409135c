"""A client with a rate limit accepts nothing for a long time. It keeps its download unless others need the place."""

import logging
from contextlib import ExitStack
from random import Random

import gevent
import pytest
from gevent import monkey, socket

from app.api.s3 import app
from app.core import limits
from app.core.auth import sigv4
from app.core.limits import MIB
from app.runtime.download_budget import PLACE_BYTES, DownloadBudget
from app.runtime.http1.connection import ClientConnection, WireLimits
from app.runtime.http1.worker import HttpSession, WorkerState
from app.services.storage import reader
from tests.support.in_process_s3 import InProcessS3
from tests.support.in_process_server import OWNER
from tests.support.job_server import JobServer
from tests.support.waiting import SECONDS_MAX, until

DATA = Random(1).randbytes(2 * MIB)
LIMITS = WireLimits(stall_seconds_max=0.01)


class Download:
    """A GET whose client has read nothing yet. `pauses`: their lengths, whenever the budget was asked."""

    def __init__(self, stack, server, monkeypatch):
        self.budget = DownloadBudget(8 * MIB, 3 * PLACE_BYTES)
        self.pauses = []
        may_pause = self.budget.may_pause
        monkeypatch.setattr(self.budget, "may_pause", lambda s: self.pauses.append(s) or may_pause(s))
        for module in (app, reader):
            monkeypatch.setattr(module, "DOWNLOADS", self.budget)
        ours, theirs = monkey.get_original("socket", "socketpair")()
        self.client = stack.enter_context(socket.socket(fileno=theirs.detach()))
        self.worker = WorkerState(InProcessS3(server).application, LIMITS, logging.getLogger(__name__), bool, 2)
        keys, now_s = sigv4.Credentials(OWNER.access_key_id, "secret"), server.zapfs.now_ms / 1000
        target = sigv4.presign(keys, "GET", "/bucket/k", {"host": "h"}, now_s, 60)
        self.client.sendall(f"GET {target} HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n".encode())
        self.session = gevent.spawn(HttpSession(self.worker, ClientConnection(ours, LIMITS), {"REMOTE_ADDR": ""}).run)
        stack.callback(self.session.kill)

    def is_complete(self):
        with self.client.makefile("rb") as stream:
            return stream.read().endswith(DATA)


@pytest.fixture
def download(tmp_path, monkeypatch):
    server = JobServer(tmp_path)
    with ExitStack() as stack:
        stack.callback(server.zapfs.close)
        server.put("k", DATA)
        download = Download(stack, server, monkeypatch)
        until(lambda: len(download.pauses) >= 3 or download.session.dead)
        assert not download.session.dead
        yield download


def test_download_continues_after_a_pause(download):
    assert download.is_complete()


@pytest.mark.parametrize("cause", ["time", "downloads", "connections"])
def test_paused_download_is_ended(download, monkeypatch, cause):
    if cause == "time":
        monkeypatch.setattr(limits, "DOWNLOAD_PAUSE_SECONDS_MAX", 10 * LIMITS.stall_seconds_max + download.pauses[-1])
    elif cause == "downloads":
        download.budget.places.take(PLACE_BYTES)
    else:
        download.worker.taken += 1
    download.session.get(timeout=SECONDS_MAX / 2)
    assert not download.is_complete()
