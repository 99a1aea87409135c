"""Links between members pass bytes, and stop passing them on command, one way or both."""

import os
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator

import pytest

from tests.chaos.cluster.links import BREAK, DELAY, HOLD, Links
from tests.chaos.cluster.switchboard import OUTER
from tests.support.waiting import readable

QUIET_SECONDS = 0.3


@pytest.fixture
def echo() -> Iterator[int]:
    """A server that sends back what it gets; its port."""
    listener = socket.create_server(("127.0.0.1", 0))

    def answer(one: socket.socket) -> None:
        with one:
            try:
                while data := one.recv(65536):
                    one.sendall(data)
            except OSError:
                return

    def serve() -> None:
        while True:
            try:
                one, _ = listener.accept()
            except OSError:
                return
            threading.Thread(target=answer, args=(one,), daemon=True).start()

    threading.Thread(target=serve, daemon=True).start()
    yield listener.getsockname()[1]
    listener.close()


@pytest.fixture
def links(echo: int) -> Iterator[Links]:
    """Links to the echo, called "server"; this process's session is called "client"."""
    links = Links({echo: "server"})
    links.start()
    links.know({os.getsid(0): "client"})
    yield links
    links.close()


def opened(links: Links) -> socket.socket:
    (port,) = links.ports
    return socket.create_connection((OUTER, port), 30)


def is_quiet(one: socket.socket) -> bool:
    """Whether nothing arrives for QUIET_SECONDS."""
    return not readable([one], QUIET_SECONDS)


def echoed(one: socket.socket, data: bytes) -> bytes:
    one.sendall(data)
    return received(one, len(data))


def received(one: socket.socket, length: int) -> bytes:
    found = b""
    while len(found) < length:
        found += one.recv(length - len(found))
    return found


def refused(links: Links) -> bool:
    """Whether a new connection is reset, at whichever step."""
    try:
        with opened(links) as one:
            return not echoed(one, b"x")
    except ConnectionError:
        return True


def test_link_delivers_sent_data(links: Links) -> None:
    with opened(links) as one:
        data = bytes(range(256)) * 8_000
        sender = threading.Thread(target=one.sendall, args=(data,))
        sender.start()
        assert received(one, len(data)) == data
        sender.join()


@pytest.mark.parametrize("way", [("client", "server"), ("server", "client")])
def test_link_holds_one_direction_until_rule_is_removed(links: Links, way: tuple[str, str]) -> None:
    with opened(links) as one:
        assert echoed(one, b"before") == b"before"
        links.set([way[0]], [way[1]], HOLD)
        one.sendall(b"held")
        assert is_quiet(one)
        links.repair()
        assert received(one, 4) == b"held"


def test_others_pass_while_one_is_held(links: Links) -> None:
    links.part(["client"], ["server"])
    program = (
        "import socket,sys; s=socket.create_connection((sys.argv[1], int(sys.argv[2])), 30); s.send(b'x'); s.recv(1)"
    )
    (port,) = links.ports
    stranger = subprocess.run(
        [sys.executable, "-c", program, OUTER, str(port)], start_new_session=True, timeout=40, check=False
    )
    assert stranger.returncode == 0
    with opened(links) as one:
        one.sendall(b"x")
        assert is_quiet(one)


def test_a_broken_link_resets_connections_and_refuses_new_ones(links: Links) -> None:
    with opened(links) as one:
        assert echoed(one, b"x") == b"x"
        links.part(["client"], ["server"], BREAK)
        with pytest.raises(ConnectionResetError):
            one.recv(1)
    assert refused(links)
    links.clear(["server"], ["client"])
    with opened(links) as again:
        assert echoed(again, b"x") == b"x"


def test_a_slow_link_delays(links: Links) -> None:
    with opened(links) as one:
        assert echoed(one, b"x") == b"x"
        links.set(["client"], ["server"], DELAY, 5 * QUIET_SECONDS)
        one.sendall(b"y")
        assert is_quiet(one)
        assert one.recv(1) == b"y"


def test_connection_to_closed_port_is_refused(links: Links) -> None:
    with socket.create_server(("127.0.0.1", 0)) as dead:
        port = dead.getsockname()[1]
    other = Links({port: "nobody"})
    other.start()
    try:
        with pytest.raises(ConnectionResetError), socket.create_connection((OUTER, port), 5) as one:
            one.recv(1)
    finally:
        other.close()
