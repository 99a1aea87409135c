"""A balancer of TCP connections before the gateways, as docs/reference/cluster.md wants one: to those that say they are
ready."""

import socket
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import count

from app.cli.serve.role_processes import is_ready

Address = tuple[str, int]
CHECK_SECONDS = 0.5
HELD_SECONDS_MAX = 60.0
_BYTES = 1 << 16


class Balancer:
    """Between `start` and `close`. `gateways`: for each its S3 address and that of its /ready."""

    def __init__(self, gateways: Sequence[tuple[Address, Address]]) -> None:
        self._gateways = gateways
        self._ready = [address for address, _ in gateways]
        self._turns = count()
        self._ending = threading.Event()
        self._listener = socket.create_server(("127.0.0.1", 0), backlog=512)

    @property
    def endpoint(self) -> str:
        """The URL for clients."""
        return "http://{}:{}".format(*self._listener.getsockname())

    def start(self) -> "Balancer":
        """Accept connections."""
        self._run(self._accept)
        self._run(self._check)
        return self

    def close(self) -> None:
        """Accept no more."""
        self._ending.set()
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _run(self, target: Callable[..., None], *args: object) -> None:
        threading.Thread(target=target, args=args, daemon=True).start()

    def _check(self) -> None:
        while not self._ending.wait(CHECK_SECONDS):
            self._ready = [address for address, ready_at in self._gateways if is_ready(ready_at)]

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                self._run(self._serve, client)

    def _serve(self, client: socket.socket) -> None:
        """One that refuses is passed over. While none responds, the connection is held, as docs/reference/upgrading.md
        does it for the only gateway."""
        deadline = time.monotonic() + HELD_SECONDS_MAX
        while time.monotonic() < deadline:
            ready = self._ready or [address for address, _ in self._gateways]
            first = next(self._turns)
            for turn in range(len(ready)):
                with suppress(OSError):
                    gateway = socket.create_connection(ready[(first + turn) % len(ready)], 2.0)
                    gateway.settimeout(None)
                    self._run(_copy, client, gateway)
                    _copy(gateway, client)
                    return
            time.sleep(0.05)
        client.close()


def _copy(source: socket.socket, target: socket.socket) -> None:
    """Until either ends; then the other does."""
    with suppress(OSError):
        while data := source.recv(_BYTES):
            target.sendall(data)
    for one in (target, source):
        with suppress(OSError):
            one.shutdown(socket.SHUT_RDWR)
