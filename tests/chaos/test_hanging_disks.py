"""The disk of the database and that of a standby hang at the same time, under load. It needs root."""

import random
import time
from pathlib import Path

import pytest

from tests.chaos.accidents.client import CHUNKED, INLINE, Client
from tests.chaos.accidents.layouts import DISKS
from tests.chaos.accidents.sandbox import call, run_in_sandbox
from tests.chaos.disk_pairs import ServerOnLoopDevices
from tests.support.server import ROOT
from tests.support.waiting import eventually


def hang(directory: Path) -> str:
    """In a sandbox. Killed workers cannot end while they wait for a frozen file system, and keep their locks."""
    server = ServerOnLoopDevices(directory, ROOT, DISKS)
    client = Client(server, random.Random(1))
    server.install()
    client.write_first_half()
    frozen = [server.disks / disk for disk in DISKS[:2]]
    try:
        with client.load(keys=20):
            time.sleep(1)
            for path in frozen:
                call("fsfreeze", "--freeze", path)
            time.sleep(1)
        assert eventually(lambda: client.put("small", INLINE), 150), server.last_words()
        assert eventually(lambda: client.put("large", CHUNKED)), server.last_words()
        assert eventually(lambda: not client.read_everything()), server.last_words()
    finally:
        for path in frozen:
            call("fsfreeze", "--unfreeze", path)
    server.stop("server")
    server.start()
    assert (client.read_everything(), client.findings) == ({}, [])
    return "served"


@pytest.mark.timeout(400)
def test_a_server_fails_over_while_two_of_its_disks_hang(tmp_path: Path) -> None:
    assert run_in_sandbox(hang, tmp_path) == "served"
