"""The clients of a database run. They pause between requests, because the members need the processors too."""

import random
import time
from collections.abc import Callable

from tests.chaos.cluster.workload import Client, Scene
from tests.support.wire.connection import Answer

PAUSE_SECONDS = 0.25
READ_SECONDS_MAX = 300.0
SHARED = [random.Random(number).randbytes(40_000) for number in range(2)]
"""Too large to be stored inline, so that all objects with one of these share a chunk."""


class ConditionalClient(Client):
    """Reads and conditional writes of small objects on all gateways, for the linearizability check."""

    def _moves(self) -> list[tuple[Callable[[str], None], int]]:
        return [(self.read, 8), (self.listing, 1), (self.put, 2), (self.delete, 1), (self.create, 2), (self.replace, 4)]

    def _value(self) -> str:
        return f"{self.name}.{self._next()}.{self.dice.choice((60, 4_000, 20_000))}"

    def _call(self, *arguments, **named) -> Answer | None:
        response = super()._call(*arguments, **named)
        time.sleep(PAUSE_SECONDS)
        return response


class SharingClient(Client):
    """Writes, reads and deletes objects with shared content, so that uploads race with garbage collection."""

    def _moves(self) -> list[tuple[Callable[[str], None], int]]:
        return [(self._cycle, 1)]

    def _cycle(self, _: str) -> None:
        target, content = f"/{self.scene.bucket}-ledger/shared/{self.name}.{self._next()}", self.dice.choice(SHARED)
        response = self._call("PUT", target, content)
        if response is not None and response.status == 200:
            time.sleep(self.dice.uniform(0, 1.5))
            assert self.read_back(target) == content, f"{target} has other content"
        while (response := self._call("DELETE", target)) is None or response.status != 204:
            time.sleep(PAUSE_SECONDS)
        time.sleep(self.dice.uniform(0, 3))

    def read_back(self, target: str) -> bytes:
        """A missing chunk is a 503 like an outage, but it does not pass."""
        deadline = time.monotonic() + READ_SECONDS_MAX
        while (response := self._call("GET", target)) is None or response.status >= 500:
            assert time.monotonic() < deadline, f"{target} was acknowledged, but cannot be read"
            time.sleep(PAUSE_SECONDS)
        assert response.status == 200, f"{target} was acknowledged, but a read returns {response.status}"
        return response.body


class LedgerClient(Client):
    """Creates new keys conditionally through one gateway. `acknowledged`: key -> when its request began and ended.

    All of these clients write at the same moments, so that the gateways commit in batches.
    """

    def __init__(self, scene: Scene, gateway: int, lane: int, seed: int) -> None:
        own = Scene([scene.gateways[gateway]], scene.credentials, scene.bucket, stop=scene.stop, wrong=scene.wrong)
        super().__init__(own, f"ledger{gateway}.{lane}", seed)
        self.acknowledged: dict[str, tuple[float, float]] = {}

    def resumed_at(self, since: float) -> float | None:
        """When the first write that began after `since` was acknowledged."""
        return next((end for begin, end in list(self.acknowledged.values()) if begin > since), None)

    def _moves(self) -> list[tuple[Callable[[str], None], int]]:
        return [(self._append, 1)]

    def _append(self, _: str) -> None:
        key, begin = f"{self.name}/{self._next():06}", time.monotonic()
        response = self._call("PUT", f"/{self.scene.bucket}-ledger/{key}", key.encode(), {"if-none-match": "*"})
        assert response is None or response.status != 412, f"{key} was written twice"
        if response is not None and response.status == 200:
            self.acknowledged[key] = begin, time.monotonic()
        time.sleep(-time.monotonic() % PAUSE_SECONDS)
