"""The clients of a resharding run. None repeats a request, and each alternates between the gateways in use."""

import time
from collections import Counter
from collections.abc import Callable
from dataclasses import replace

from tests.chaos.cluster.workload import Client, Scene
from tests.support.wire.connection import Answer

_SIZES = {60: 5, 4_000: 3, 40_000: 2}  # bytes, with their weights; the last is chunked
_PAUSE_SECONDS = 0.5
_ERROR_PAUSE_SECONDS = 0.05


class AlternatingClient(Client):
    """Counts the requests that failed, by kind. The run may change the scene's list of gateways at any time."""

    def __init__(self, scene: Scene, name: str, seed: int) -> None:
        super().__init__(replace(scene), name, seed)
        self._gateways = scene.gateways
        self.errors: Counter[str] = Counter()
        self.requests = 0

    def _value(self) -> str:
        (size,) = self.dice.choices(list(_SIZES), list(_SIZES.values()))
        return f"{self.name}.{self._next()}.{size}"

    def _call(
        self, method: str, target: str, body: bytes = b"", headers: dict[str, str] | None = None
    ) -> Answer | None:
        gateways = list(self._gateways)
        self.requests += 1
        self.scene.gateways = [gateways[self.requests % len(gateways)]]
        response = super()._call(method, target, body, headers)
        if response is None or (response.status >= 400 and response.code not in ("NoSuchKey", "PreconditionFailed")):
            self.errors[f"{method} {f'{response.status} {response.code}' if response else 'without response'}"] += 1
            time.sleep(_ERROR_PAUSE_SECONDS)
        return response


class LedgerClient(AlternatingClient):
    """Creates keys with If-None-Match, replaces them with If-Match, and reads each change on the other gateway.

    `acknowledged`: when each successful conditional PUT ended.
    """

    def __init__(self, scene: Scene, name: str, seed: int) -> None:
        super().__init__(scene, name, seed)
        self.acknowledged: list[float] = []
        self._keys: list[str] = []

    def _moves(self) -> list[tuple[Callable[[str], None], int]]:
        return [(self._append, 12), (self._amend, 7), (self._remove, 1)]

    def _key(self) -> str:
        self.requests += self.dice.randrange(2)  # both gateways write
        return self.dice.choice(self._keys) if self._keys else f"{self.name}/first"

    def _append(self, _: str) -> None:
        key = f"{self.name}/{len(self._keys):06}"
        self._keys.append(key)
        self.create(key)
        self.read(key)

    def _amend(self, key: str) -> None:
        self.replace(key)
        self.read(key)

    def _remove(self, key: str) -> None:
        self.delete(key)
        self.read(key)

    def _call(
        self, method: str, target: str, body: bytes = b"", headers: dict[str, str] | None = None
    ) -> Answer | None:
        response = super()._call(method, target, body, headers)
        if method == "PUT" and response is not None and response.status == 200:
            self.acknowledged.append(time.monotonic())
        return response


class RacingClient(AlternatingClient):
    """Shares a few keys with others, and also lists them and uploads in parts."""

    def _moves(self) -> list[tuple[Callable[[str], None], int]]:
        changes = [(self.put, 4), (self.delete, 2), (self.create, 4), (self.replace, 8), (self.multipart, 1)]
        return [(self.read, 16), (self.listing, 2), *changes]

    def _key(self) -> str:
        time.sleep(_PAUSE_SECONDS)
        return super()._key()


class ExpiringClient(AlternatingClient):
    """Writes objects for a lifecycle rule to delete."""

    def _moves(self) -> list[tuple[Callable[[str], None], int]]:
        return [(self.put, 1)]

    def _key(self) -> str:
        time.sleep(2 * _PAUSE_SECONDS)
        return f"{self._next():06}"
