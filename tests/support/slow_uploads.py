"""Uploads of clients with slow links of their own, which do not catch up after a wait."""

import os
import socket
import threading
import time
from collections import Counter
from contextlib import suppress
from types import TracebackType

from tests.support.wire.connection import Closed, Connection, RawClient

_STEP_SECONDS = 0.2
_SILENCE_SECONDS_MAX = 120.0
_SEND_BUFFER_BYTES = 32 * 1024


class SlowUploads:
    """Runs each upload in a thread. Leaving the block abandons those that have not ended.

    `waits_s`: for each upload that may send its body, how long it has waited for 100 Continue. `results`: the status or
    kind of failure of each that has ended.
    """

    def __init__(self, client: RawClient, prefix: str) -> None:
        self.waits_s: list[float] = []
        self.results: list[int | str] = []
        self._client = client
        self._prefix = prefix
        self._hurry = threading.Event()
        self._uploads: list[tuple[Connection, threading.Thread]] = []

    def __enter__(self) -> "SlowUploads":
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        for connection, _ in self._uploads:
            with suppress(OSError):  # the server has closed it
                connection.sock.shutdown(socket.SHUT_RDWR)
        self.finish()
        for connection, _ in self._uploads:
            connection.close()

    def begin(self, size: int, bytes_per_s: float) -> None:
        """Add an upload."""
        connection = self._client.connect(_SILENCE_SECONDS_MAX)
        connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SEND_BUFFER_BYTES)
        target = f"{self._prefix}{len(self._uploads)}"
        thread = threading.Thread(target=self._run, args=(connection, target, size, int(bytes_per_s * _STEP_SECONDS)))
        self._uploads.append((connection, thread))
        thread.start()

    def finish(self) -> Counter[int | str]:
        """Send the rest of each body at full speed, and count the results."""
        self._hurry.set()
        for _, thread in self._uploads:
            thread.join()
        return Counter(self.results)

    def _run(self, connection: Connection, target: str, size: int, step_bytes: int) -> None:
        try:
            self.results.append(self._upload(connection, target, size, step_bytes))
        except (Closed, OSError) as error:
            self.results.append(type(error).__name__)

    def _upload(self, connection: Connection, target: str, size: int, step_bytes: int) -> int:
        began = time.monotonic()
        headers = {"content-length": str(size), "expect": "100-continue"}
        connection.send_head("PUT", target, self._client.head("PUT", target, headers))
        if (status := connection.interim()) != 100:
            return status
        self.waits_s.append(time.monotonic() - began)
        for start in range(0, size, step_bytes):
            connection.send(os.urandom(min(step_bytes, size - start)))
            self._hurry.wait(_STEP_SECONDS)
        return connection.answer().status
