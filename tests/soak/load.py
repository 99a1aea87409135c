"""Clients that overwrite, read and delete a fixed set of keys, and know what each key must contain."""

import hashlib
import random
import threading
import time

from tests.bench.layouts.servers import Deployment

SNAPSHOTTED, VERSIONED = BUCKETS = ("snapshotted", "versioned")
KEYS = 100  # of each client and bucket
SIZES = {300: 30, 8_000: 30, 100_000: 30, 1_200_000: 9, 9_000_000: 1}  # with their weights
PAUSE_SECONDS = 0.05


class SoakClient:
    """Owns its keys, so every read has exactly one right result. No fault is injected, so no request may fail."""

    def __init__(self, server: Deployment, number: int, latencies: list[float]) -> None:
        self._client, self._number, self._latencies = server.raw(number), number, latencies
        self._dice = random.Random(number)
        self.ledger: dict[str, bytes | None] = {}

    def run(self, stop: threading.Event) -> None:
        """Sets `stop` if it fails."""
        try:
            while not stop.wait(PAUSE_SECONDS):
                self._step()
        finally:
            stop.set()

    def _step(self) -> None:
        dice = self._dice
        target = f"/{dice.choice(BUCKETS)}/{self._number}/{dice.randrange(KEYS)}"
        kind = dice.choices(("put", "get", "delete", "list", "expiring"), (4, 4, 1, 0.5, 0.5))[0]
        if kind == "put":
            body = dice.randbytes(dice.choices(list(SIZES), list(SIZES.values()))[0])
            self._call(200, "PUT", target, body, dice.choice([{}, {"x-amz-server-side-encryption": "AES256"}]))
            self.ledger[target] = hashlib.sha256(body).digest()
        elif kind == "get":
            self.verify(target)
        elif kind == "delete":
            self._call(204, "DELETE", target)
            self.ledger[target] = None
        elif kind == "list":
            self._call(200, "GET", f"/{VERSIONED}?versions&max-keys=100")
        else:
            self._call(200, "PUT", f"/{SNAPSHOTTED}/expiring/{dice.getrandbits(64)}", dice.randbytes(50_000))

    def verify(self, target: str) -> None:
        digest = self.ledger.get(target)
        body = self._call(200 if digest else 404, "GET", target)
        assert digest in (None, hashlib.sha256(body).digest()), f"{target} differs from the ledger"

    def _call(self, status: int, *request) -> bytes:
        begun = time.monotonic()
        response = self._client.call(*request)
        self._latencies.append(time.monotonic() - begun)
        assert response.status == status, f"{request[:2]}: {response.status} {response.body[:300]!r}"
        return response.body
