"""What the front process says to systemd, heard on a socket of the test's own, and the sockets it gets back."""

import os
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from app.cli.serve import listeners
from app.cli.serve.watchdog import Watchdog
from app.config.values import Bind
from app.operations.node.data_dir import CannotStart, InvalidSetting
from app.runtime import service_manager
from tests.support.waiting import SECONDS_MAX

BACKLOG = 16


@pytest.fixture(params=["path", "abstract"])
def manager(request, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[socket.socket]:
    """The service manager's socket, at both kinds of address."""
    address = str(tmp_path / "notify") if request.param == "path" else f"@zapfs-test-{os.getpid()}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as ours:
        ours.bind(address.replace("@", "\0"))
        ours.settimeout(10)
        monkeypatch.setenv("NOTIFY_SOCKET", address)
        yield ours


def heard(manager: socket.socket) -> tuple[list[str], list[int]]:
    """The lines of the next message, and the descriptors that came with it."""
    text, descriptors, _, _ = socket.recv_fds(manager, 4096, 8)
    return text.decode().split("\n"), descriptors


def test_status_is_one_line_for_any_remote_response(manager: socket.socket) -> None:
    service_manager.show_status("waiting: no leader\nMAINPID=1")
    assert heard(manager) == (["STATUS=waiting: no leader MAINPID=1"], [])


def test_a_long_step_extends_the_time_limit_before_it_begins(manager: socket.socket) -> None:
    with service_manager.long_step("checking the data directory"):
        assert heard(manager) == (["STATUS=checking the data directory"], [])
        assert heard(manager) == (["EXTEND_TIMEOUT_USEC=60000000"], [])


def test_without_a_service_manager_or_with_one_that_is_gone_nothing_happens(monkeypatch: pytest.MonkeyPatch) -> None:
    for address in ("", "vsock:2:1234", "/nowhere/notify", "@nobody-listens"):
        monkeypatch.setenv("NOTIFY_SOCKET", address)
        service_manager.notify("READY=1")


def test_a_kept_socket_is_sent_with_its_name(manager: socket.socket) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        service_manager.keep_socket("S3", listener)
        fields, (copy,) = heard(manager)
        assert fields == ["FDSTORE=1", "FDNAME=S3"]
        with socket.socket(fileno=copy) as same:
            assert same.getsockname() == listener.getsockname()


def test_a_socket_is_forgotten_once_the_manager_has_closed_its_end_of_the_barrier(manager: socket.socket) -> None:
    program = "from app.runtime import service_manager; service_manager.forget_socket('S3'); print('free')"
    with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE, text=True) as process:
        assert heard(manager) == (["FDSTOREREMOVE=1", "FDNAME=S3"], [])
        fields, (barrier,) = heard(manager)
        assert fields == ["BARRIER=1"]
        assert process.poll() is None
        os.close(barrier)
        assert process.communicate(timeout=SECONDS_MAX)[0] == "free\n"


# --- sockets that are passed on


class Start:
    """Calls `open_listeners` in a process that gets sockets as systemd passes them: from descriptor 3 on."""

    PROGRAM = """
import os, sys
from app.cli.serve.listeners import open_listeners
from app.config.values import Bind
from app.operations.node.data_dir import CannotStart
binds = {name: Bind("127.0.0.1", int(port)) for name, port in (one.split("=") for one in sys.argv[1:])}
os.environ["LISTEN_PID"] = str(os.getpid())
try:
    found = open_listeners(binds, 16, os.environ)
except CannotStart as refusal:
    sys.exit(f"{refusal.code} {refusal}")
print(*(f"{one.fileno()}:{one.getsockname()[1]}" for one in found))
"""

    def __init__(self, names: str, *passed: socket.socket) -> None:
        self.names, self.passed = names, passed

    def run(self, **binds: int) -> subprocess.CompletedProcess[str]:
        shell = " ".join(f"{3 + place}<&{one.fileno()}" for place, one in enumerate(self.passed))
        words = [f"{name}={port}" for name, port in binds.items()]
        return subprocess.run(
            ["bash", "-c", f'exec "$@" {shell}', "bash", sys.executable, "-c", self.PROGRAM, *words],
            pass_fds=[one.fileno() for one in self.passed],
            env=os.environ | {"LISTEN_FDS": str(len(self.passed)), "LISTEN_FDNAMES": self.names, "NOTIFY_SOCKET": ""},
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )


def port_of(listener: socket.socket) -> int:
    port: int = listener.getsockname()[1]
    return port


def test_inherited_socket_is_matched_by_address_only() -> None:
    with socket.create_server(("127.0.0.1", 0)) as one, socket.create_server(("127.0.0.1", 0)) as other:
        done = Start("admin:zapfs-server.socket", one, other).run(S3=port_of(other), admin=port_of(one))
        assert done.stdout.split() == [f"4:{port_of(other)}", f"3:{port_of(one)}"], done.stderr


def test_a_kept_socket_of_another_address_is_closed_and_the_new_one_opened() -> None:
    with socket.create_server(("127.0.0.1", 0)) as old, socket.create_server(("127.0.0.1", 0)) as free:
        wanted = port_of(free)
        free.close()
        done = Start("S3", old).run(S3=wanted)
        assert done.stdout.split()[0].endswith(f":{wanted}"), done.stderr


def test_a_socket_unit_for_another_address_is_refused_for_good() -> None:
    with socket.create_server(("127.0.0.1", 0)) as passed:
        done = Start("zapfs-server.socket", passed).run(S3=0)
        assert done.stderr.startswith(f"2 systemd passed a socket for 127.0.0.1:{port_of(passed)}"), done.stderr


def test_sockets_meant_for_another_process_are_not_touched() -> None:
    environ = {"LISTEN_FDS": "1", "LISTEN_PID": str(os.getpid() + 1), "LISTEN_FDNAMES": "S3"}
    assert service_manager.passed_sockets(environ) == []


def test_address_in_use_is_transient_and_not_a_settings_error() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken, pytest.raises(CannotStart, match="in use") as caught:
        listeners.open_listeners({"S3": Bind("127.0.0.1", port_of(taken))}, BACKLOG, {})
    assert not isinstance(caught.value, InvalidSetting)


# --- the watchdog


def test_the_watchdog_is_for_the_process_it_names() -> None:
    own, other = str(os.getpid()), str(os.getpid() + 1)
    assert service_manager.watchdog_seconds({"WATCHDOG_USEC": "120000000", "WATCHDOG_PID": own}) == 120
    assert service_manager.watchdog_seconds({"WATCHDOG_USEC": "120000000", "WATCHDOG_PID": other}) == 0
    assert service_manager.watchdog_seconds({}) == 0


def test_a_child_that_never_runs_hangs_and_one_that_wakes_up_does_not(manager: socket.socket) -> None:
    sleeper = "import time\nwhile True: time.sleep(%s)"
    with (
        subprocess.Popen([sys.executable, "-c", sleeper % 0.01]) as alive,
        subprocess.Popen([sys.executable, "-c", sleeper % 1_000]) as hanging,
    ):
        try:
            watchdog = Watchdog(1.0)
            deadline = time.monotonic() + 60
            while (found := watchdog.poll([alive.pid, hanging.pid])) is None and time.monotonic() < deadline:
                time.sleep(0.05)
            assert found == hanging.pid
            assert heard(manager) == (["WATCHDOG=1"], [])
        finally:
            alive.kill()
            hanging.kill()


# --- commands of root beside a server of another user


def test_root_switches_to_owner_of_data_directory(tmp_path: Path) -> None:
    marker = tmp_path / "zapfs.json"
    marker.touch()
    if os.geteuid() == 0:
        os.chown(marker, 65_534, 65_534)
    program = (
        "import os, sys; from pathlib import Path; from app.runtime.process import act_as_owner;"
        "act_as_owner(Path(sys.argv[1])); print(os.getuid(), os.getgid())"
    )
    done = subprocess.run([sys.executable, "-c", program, marker], capture_output=True, text=True, check=True)
    found = marker.stat()
    assert done.stdout.split() == [str(found.st_uid), str(found.st_gid)]
