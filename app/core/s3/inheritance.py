"""What each writing operation does with each attribute of a version, and which events and tasks it queues.

This table is the one place where that is decided. Tests fail for a field of Attributes without a rule, for a service
that commits versions without being listed here, and for an operation that behaves otherwise than its row says. See
docs/internals/writes.md.
"""

from collections.abc import Collection, Mapping
from dataclasses import fields, replace
from enum import Enum
from typing import Final, NamedTuple

from app.core.model import Attributes


class Rule(Enum):
    """Where an attribute of the written version comes from. The source is the version that is copied, renamed,
    extended or moved; for a completion it is the upload."""

    REQUEST = "request"
    """From the request, else the bucket's default. The source's value has no effect."""
    KEEP = "keep"
    """The source's value."""
    DIRECTIVE = "directive"
    """The source's value, unless the request asks to replace it."""
    EQUIVALENT = "equivalent"
    """Derived from the source's value and at least as protective, such as the same encryption with a new data key."""
    NEW = "new"
    """Determined for the new version by the server."""


class Write(NamedTuple):
    """A writing operation. `rules`: by field of Attributes, and for `checksum` and `parts`. `event`: the notification
    for the written version, "" for none. `replicates`: the bucket's replication rules queue the version."""

    name: str
    rules: Mapping[str, Rule]
    event: str
    replicates: bool


ATTRIBUTES: Final = (
    "headers",
    "metadata",
    "tags",
    "acl",
    "lock",
    "encryption",
    "storage_class",
    "checksum",
    "parts",
    "replication",
    "tier",
)
_R, _K, _D, _E, _N = Rule.REQUEST, Rule.KEEP, Rule.DIRECTIVE, Rule.EQUIVALENT, Rule.NEW


def _write(name: str, rules: tuple[Rule, ...], event: str = "", *, replicates: bool = True) -> Write:
    return Write(name, dict(zip(ATTRIBUTES, rules, strict=True)), event, replicates)


PUT: Final = _write("put", (_R, _R, _R, _R, _R, _R, _R, _R, _N, _N, _N), "ObjectCreated:Put")
POST: Final = PUT._replace(name="post", event="ObjectCreated:Post")
COPY: Final = _write("copy", (_D, _D, _D, _R, _R, _R, _R, _D, _N, _N, _N), "ObjectCreated:Copy")
RENAME: Final = _write("rename", (_K, _K, _K, _K, _R, _E, _K, _K, _N, _N, _N), "ObjectCreated:Copy")
"""A locked version cannot be renamed. The old key gets the events and tasks of a deletion."""
APPEND: Final = _write("append", (_K, _K, _K, _K, _K, _K, _K, _E, _N, _K, _K), "ObjectCreated:Put", replicates=False)
"""Only in buckets without versioning, which have no replication."""
COMPLETE: Final = _write(
    "complete", (_K, _K, _K, _K, _K, _K, _K, _R, _R, _N, _K), "ObjectCreated:CompleteMultipartUpload"
)
RESTORE: Final = _write(
    "restore", (_K, _K, _K, _K, _K, _K, _D, _K, _K, _K, _N), "ObjectRestore:Completed", replicates=False
)
TRANSITION: Final = _write(
    "transition", (_K, _K, _K, _K, _K, _K, _R, _K, _K, _K, _N), "LifecycleTransition", replicates=False
)
MIGRATE: Final = _write("migrate", (_K, _K, _K, _N, _K, _E, _E, _E, _K, _N, _N))
REPLICATE: Final = _write("replicate", (_K, _K, _K, _E, _E, _E, _D, _K, _K, _N, _N), replicates=False)
CONSOLE_MOVE: Final = _write("console move", (_K, _K, _K, _E, _E, _E, _K, _E, _N, _N, _N), "ObjectCreated:Copy")
"""A copy that requests every attribute of its source, followed by a deletion. Jobs copy and move in this way."""
SNAPSHOT_RESTORE: Final = _write("snapshot restore", (_K, _K, _K, _E, _R, _E, _E, _K, _K, _N, _N), "ObjectCreated:Copy")
"""Also a restore to a point in time, a clone, and a restore from a backup, which requests the source's lock."""

WRITES: Final = (
    PUT,
    POST,
    COPY,
    RENAME,
    APPEND,
    COMPLETE,
    RESTORE,
    TRANSITION,
    MIGRATE,
    REPLICATE,
    CONSOLE_MOVE,
    SNAPSHOT_RESTORE,
)

_FIELDS: Final = tuple(field.name for field in fields(Attributes))


def inherit(write: Write, source: Attributes, new: Attributes, replaced: Collection[str] = ()) -> Attributes:
    """The attributes of the written version: those of `new`, except for the ones that `write` takes from `source`.
    `replaced`: the fields that the request asks to replace."""
    kept = {
        name: getattr(source, name)
        for name in _FIELDS
        if write.rules[name] is Rule.KEEP or (write.rules[name] is Rule.DIRECTIVE and name not in replaced)
    }
    return replace(new, **kept)
