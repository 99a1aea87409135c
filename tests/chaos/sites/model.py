"""What a seed configures, and the versions that its bucket must have."""

import random
from dataclasses import dataclass, field
from typing import NamedTuple

EXPIRING = "tmp/"
"""Lifecycle rules may expire the keys with this prefix at the main site."""


class Plan(NamedTuple):
    """The features that one scenario combines.

    `migrated`: the bucket comes from MinIO. `replica`: "zapfs", "both" (two-way), "minio" or "". `late_rule`: the
    replication rule is added halfway, for existing objects too. `tier`: "read", "archive", "unreadable" or "".
    """

    migrated: bool
    versioned: bool
    lock: bool
    default_retention: bool
    default_encryption: bool
    replica: str
    late_rule: bool
    tier: str
    expires: bool

    @classmethod
    def drawn(cls, chance: random.Random) -> "Plan":
        versioned = chance.random() < 0.75
        lock = versioned and chance.random() < 0.35
        return cls(
            migrated=chance.random() < (0.35 if versioned else 0.7),
            versioned=versioned,
            lock=lock,
            default_retention=lock and chance.random() < 0.3,
            default_encryption=chance.random() < 0.25,
            replica=chance.choice(("zapfs", "both", "minio", "minio", "")) if versioned else "",
            late_rule=chance.random() < 0.3,
            tier=chance.choice(("read", "read", "archive", "archive", "unreadable", "", "")),
            expires=chance.random() < 0.6,
        )


@dataclass
class Entry:
    """An acknowledged version; a delete marker without `data`. `removed`: a client deleted it by its id."""

    version_id: str
    data: bytes | None
    encrypted: bool = False
    retained: bool = False
    held: bool = False
    tags: dict[str, str] = field(default_factory=dict)
    removed: bool = False

    @property
    def is_locked(self) -> bool:
        return self.retained or self.held


class Model:
    """The history of each key, oldest first."""

    def __init__(self, versioned: bool) -> None:
        self.versioned = versioned
        self.history: dict[str, list[Entry]] = {}

    def add(self, key: str, entry: Entry) -> None:
        if self.versioned:
            self.history.setdefault(key, []).append(entry)
        else:
            self.history[key] = [] if entry.data is None else [entry]

    def versions(self, key: str) -> list[Entry]:
        return [entry for entry in self.history.get(key, ()) if not entry.removed]

    def current(self, key: str) -> Entry | None:
        versions = self.versions(key)
        return versions[-1] if versions and versions[-1].data is not None else None

    def possible_at_replica(self, key: str) -> list[bytes | None]:
        """The data that may be current at a replica: removals of versions are not replicated."""
        possible: list[bytes | None] = []
        for entry in reversed(self.history[key]):
            possible.append(entry.data)
            if not entry.removed:
                return possible
        return [*possible, None]
