"""The truth, from a client that reads every object, and the claims that ZapFS makes."""

import random
from contextlib import suppress
from hashlib import sha256
from typing import Any, NamedTuple

from tests.chaos.operators.installations import Installation

BUCKET = "ledger"


class Ledger:
    """The acknowledged writes, as hashes by key. The outcome of a failed change is unknown, so its key is dropped."""

    def __init__(self, site: Installation, chance: random.Random) -> None:
        self._site, self._chance, self._written = site, chance, 0
        self.hashes: dict[str, bytes] = {}

    def write(self, count: int, size: int = 0) -> int:
        """Write new objects; returns how many were acknowledged."""
        self._written += count
        return sum(self.put(f"key-{number}", size) for number in range(self._written - count, self._written))

    def put(self, key: str, size: int = 0) -> bool:
        body = self._chance.randbytes(size or self._chance.choice([900, 30_000, 30_000, 200_000]))
        headers = {"x-amz-server-side-encryption": "AES256"} if self._chance.random() < 0.3 else {}
        self.hashes.pop(key, None)
        with suppress(OSError):
            if self._site.s3().call("PUT", f"/{BUCKET}/{key}", body, headers).status == 200:
                self.hashes[key] = sha256(body).digest()
        return key in self.hashes

    def change_some(self) -> set[str]:
        """Overwrite two objects and delete two."""
        keys = self._chance.sample(sorted(self.hashes), 4)
        for key in keys[:2]:
            self.put(key)
        for key in keys[2:]:
            self.delete(key)
        return set(keys)

    def delete(self, key: str) -> None:
        self.hashes.pop(key, None)
        assert self._site.s3().call("DELETE", f"/{BUCKET}/{key}").status == 204

    def unreadable(self) -> set[str]:
        """Read every object."""
        return {key for key in self.hashes if not self._is_readable(key)}

    def _is_readable(self, key: str) -> bool:
        try:
            response = self._site.s3().call("GET", f"/{BUCKET}/{key}")
        except OSError:
            return False
        assert response.status != 200 or sha256(response.body).digest() == self.hashes[key], f"{key} has wrong bytes"
        return response.status == 200


class Claims(NamedTuple):
    """The status. `is_whole`: it says `healed` or `redundancy full`. `up`: the nodes that it counts as up."""

    state: str
    is_whole: bool
    up: set[str]
    conditions: list[dict[str, Any]]


def claims_of(site: Installation) -> Claims:
    """Releases before 0.4.0 have no verdict, so it is derived from their other fields."""
    status = site.get("/v1/cluster")
    if status is None:
        return Claims("unknown", False, set(), [])
    level, up = status["redundancy"]["level"], {name for name, state in status["nodes"].items() if state == "up"}
    state = {"full": "warning" if status["warnings"] else "healthy", "reduced": "warning", "lost": "critical"}
    health = status.get("health") or {"state": state.get(level, level), "conditions": []}
    problems = [one for one in health["conditions"] if one["severity"] != "info"]
    return Claims(health["state"], status["healed"] or level == "full", up, problems)
