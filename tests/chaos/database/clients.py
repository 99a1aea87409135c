"""The clients of a database run. They pause between requests, because the members need the processors too."""

import random
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress

from app.cli.admin.client import AdminClient, AdminCredentials, RequestRefused
from app.cli.serve.role_plan import GATEWAY
from tests.chaos.cluster.under_test import ClusterUnderTest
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


class DeletingClient(Client):
    """Produces garbage without a pause: it writes objects with chunks of their own, and deletes the oldest."""

    def __init__(self, scene: Scene, name: str, seed: int) -> None:
        super().__init__(scene, name, seed)
        self._targets: deque[str] = deque()

    def _moves(self) -> list[tuple[Callable[[str], None], int]]:
        return [(self._replace_oldest, 1)]

    def _replace_oldest(self, _: str) -> None:
        self._targets.append(f"/{self.scene.bucket}-ledger/garbage/{self.name}.{self._next()}")
        self._call("PUT", self._targets[-1], self.dice.randbytes(len(SHARED[0])))
        if len(self._targets) > 5:
            self._call("DELETE", self._targets.popleft())


class CollectingClient(Client):
    """Repeats the request of `zapfs admin gc run`, on each gateway, because only the one with the lease collects.

    `removed`: the blobs that those runs have deleted.
    """

    def __init__(self, scene: Scene, cluster: ClusterUnderTest) -> None:
        super().__init__(scene, "collector", 0)
        plan = cluster.cluster.plan
        root = AdminCredentials(plan.access_key, plan.secret_key)
        urls = (f"http://{gateway.settings['ops_bind']}" for gateway in plan.of_kind(GATEWAY))
        self._admins = [AdminClient(url, root, "us-east-1") for url in urls]
        self.removed = 0

    def _moves(self) -> list[tuple[Callable[[str], None], int]]:
        return [(self._collect, 1)]

    def _collect(self, _: str) -> None:
        with suppress(RequestRefused):
            self.removed += self.dice.choice(self._admins).request("POST", "/v1/gc")["blobs_removed"]


class LedgerClient(Client):
    """Creates new keys conditionally through one gateway. `acknowledged`: key -> when its request began and ended.

    All of these clients write at the same moments, so that the gateways commit in batches. Without `is_paced`, they
    pause only after a failure.
    """

    def __init__(self, scene: Scene, gateway: int, lane: int, seed: int, *, is_paced: bool = True) -> None:
        own = Scene([scene.gateways[gateway]], scene.credentials, scene.bucket, stop=scene.stop, wrong=scene.wrong)
        super().__init__(own, f"ledger{gateway}.{lane}", seed)
        self._is_paced = is_paced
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
        if self._is_paced or key not in self.acknowledged:
            time.sleep(-time.monotonic() % PAUSE_SECONDS)
