"""A start that is making progress is not ended, and a worker without disks leaves connections to the others."""

import socket
import subprocess
import sys
from contextlib import closing
from unittest.mock import Mock

import pytest
from gevent.queue import Queue

from app.cli.admin.client import _first_ready
from app.cli.serve import starting, supervisor
from app.cli.serve.probes import Probe
from app.config.settings import Settings
from app.ports.storage import DEVICE_DOWN, DeviceHealth
from app.runtime.http1.listener import Listener
from roles.file_agent import FileHost
from roles.node import tls
from tests.support.certificates import certificate
from tests.support.waiting import wait_until


@pytest.mark.parametrize("encrypted", [False, True])
def test_a_long_start_is_alive_but_not_ready(monkeypatch, tmp_path, encrypted):
    monkeypatch.setattr(starting, "_QUIET_SECONDS", 0)
    settings = Settings()
    if encrypted:
        certificate(tmp_path / "own.pem")
        (tmp_path / "own.pem").chmod(0o600)
        settings = Settings(tls_certificates=(str(tmp_path / "own.pem"),))
    with (
        socket.create_server(("127.0.0.1", 0)) as port,
        starting.responding_to_probes(settings, tls.ADMIN, lambda: port),
    ):
        socket.create_connection(port.getsockname()).close()
        assert Probe(port.getsockname(), "/health", encrypted).reason() is None
        assert "starting" in str(Probe(port.getsockname(), "/ready", encrypted).reason())


def test_commands_prefer_an_unready_node_to_one_that_is_starting():
    waiting, unready = (Mock(readiness=Mock(return_value=(503, has_verdict))) for has_verdict in (False, True))
    assert (_first_ready([waiting, unready]), _first_ready([waiting])) == (unready, waiting)


def test_the_time_limit_counts_from_the_last_progress(monkeypatch):
    clock = iter(range(0, 10_000, 20))
    monkeypatch.setattr(supervisor, "time", Mock(monotonic=clock.__next__))
    monkeypatch.setattr(supervisor, "_PROBE_SECONDS", 0)
    monkeypatch.setattr(supervisor, "reap_orphans", Mock())
    monkeypatch.setattr(starting.ChildProgress, "has_advanced", Mock(side_effect=[True] * 50 + [False] * 4))
    with pytest.raises(supervisor.ServerFailed, match="no progress for 60 seconds: slow"):
        supervisor.Supervisor([], 1)._wait_ready([Mock(reason=lambda: "slow")])
    assert next(clock) == 55 * 20


def test_a_child_makes_progress_until_it_blocks(monkeypatch):
    progress = starting.ChildProgress()
    with subprocess.Popen([sys.executable, "-c", "open(0).read()"], stdin=subprocess.PIPE) as child:
        monkeypatch.setattr(starting, "descendants", lambda: [child.pid])
        wait_until(lambda: progress.has_advanced(0))
        wait_until(lambda: not progress.has_advanced(0))


@pytest.mark.parametrize("recovering", [False, True])
def test_a_host_without_working_devices_sends_heartbeats_while_it_recovers(recovering):
    cluster = Mock(is_current=lambda: False)
    cluster.state().placement = Mock(nodes={"one": Mock()}, devices={1: Mock(device_id="disk", node_id="one")})
    config = Mock(settings=Settings(node_id="one", advertise="one:1"))
    host = FileHost(Mock(config=config, conditions=[], tasks={}, unfinished_tasks=dict), cluster)
    host._opened["disk"] = Mock(health=lambda: DeviceHealth(DEVICE_DOWN, 0, "40 %", recovering), backing=None)
    host._beat()
    assert [call.args[0].devices[0].recovery for call in cluster.send_heartbeat.call_args_list] == ["40 %"] * recovering


def test_an_impaired_worker_accepts_only_when_no_other_does():
    served: Queue = Queue()

    def listen(name: str) -> Listener:
        return Listener(port.dup(), lambda client, _: served.put((name, client)), Mock(), slots=9, siblings=True)

    def connect() -> str:
        with socket.create_connection(port.getsockname()):
            name, client = served.get(timeout=30)
            client.close()
            return str(name)

    with socket.create_server(("127.0.0.1", 0)) as port:
        port.setblocking(False)
        with closing(listen("impaired")) as impaired:
            impaired.is_impaired = lambda: True
            with closing(listen("sound")):
                assert {connect() for _ in range(5)} == {"sound"}
            assert connect() == "impaired"
