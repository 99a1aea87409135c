"""Traffic that fills the link of one machine. Each kind is a context manager."""

import random
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial

from tests.chaos.cluster.workload import Scene
from tests.chaos.sick.machines import Machines
from tests.support.namespaces import in_network
from tests.support.waiting import wait_until
from tests.support.wire.connection import Closed, RawClient

_FLOWS = 48
_OBJECT_BYTES = 6_000_000
_SECONDS_MAX = 180.0


@contextmanager
def _repeating(step: Callable[[], object]) -> Iterator[None]:
    ended = threading.Event()

    def repeat() -> None:
        while not ended.is_set():
            step()

    threads = [threading.Thread(target=repeat, daemon=True) for _ in range(_FLOWS)]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        ended.set()
        for thread in threads:
            thread.join()


def _status(scene: Scene, machine: int, method: str, body: bytes = b"") -> int | None:
    """Only the traffic matters here. The other clients check the responses."""
    client = RawClient(*scene.gateways[machine], scene.credentials)
    with suppress(Closed, OSError), client.connect(_SECONDS_MAX) as connection:
        return client.on(connection, method, f"/{scene.bucket}-ledger/large", body).status
    return None


@contextmanager
def uploads(_: Machines, scene: Scene, machine: int) -> Iterator[None]:
    with _repeating(lambda: _status(scene, machine, "PUT", random.randbytes(_OBJECT_BYTES))):
        yield


@contextmanager
def downloads(_: Machines, scene: Scene, machine: int) -> Iterator[None]:
    wait_until(lambda: _status(scene, machine, "PUT", random.randbytes(_OBJECT_BYTES)) == 200, _SECONDS_MAX)
    with _repeating(partial(_status, scene, machine, "GET")):
        yield


@contextmanager
def another_program(machines: Machines, _: Scene, machine: int) -> Iterator[None]:
    host = machines.hosts[machine]
    with open(host.inside[-1].removeprefix("--net="), "rb") as network, in_network(network.fileno()):
        listener = socket.create_server((host.address, 0), backlog=_FLOWS)

    def receive() -> None:
        with listener.accept()[0] as connection:
            while connection.recv(1 << 20):
                pass

    def send() -> None:
        receiver = threading.Thread(target=receive, daemon=True)
        receiver.start()
        with socket.create_connection(listener.getsockname(), _SECONDS_MAX) as connection:
            connection.sendall(bytes(_OBJECT_BYTES // 4))
            connection.shutdown(socket.SHUT_WR)
            connection.recv(1)

    with listener, _repeating(send):
        yield


TRAFFIC = {kind.__name__: kind for kind in (another_program, downloads, uploads)}
