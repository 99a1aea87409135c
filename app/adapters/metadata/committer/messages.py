"""Requests and replies, in MessagePack. Only the operations and types that are listed here can be sent.

Both ends are processes of one server and one release, so the format is not stable.
"""

import dataclasses
from collections.abc import Callable, Iterable, Mapping
from operator import attrgetter
from typing import Any, Final, NamedTuple

import msgpack

from app.adapters.metadata import background, objects, references, uploads
from app.adapters.metadata.committer.rehearsal import RecordedCall, RecordedFunction
from app.core import errors, model
from app.ports import metadata

OPERATIONS: Final[tuple[Callable[..., object], ...]] = (
    objects.commit,
    objects.append,
    objects.version_amend,
    objects.delete_current,
    objects.delete_version,
    uploads.create_upload,
    uploads.part_commit,
    uploads.complete_upload,
    uploads.abort_upload,
    references.intent_open,
    references.intent_abort,
    references.pin,
    references.publish,
    background.tasks_put,
)
ERRORS: Final[tuple[type[errors.StoreError], ...]] = (  # subclasses first
    errors.Missing,
    errors.PlaceTaken,
    errors.Outdated,
    errors.Conflict,
    errors.Full,
    errors.Corrupt,
    errors.OutcomeUnknown,
    errors.ReadOnlySite,
    errors.Unavailable,
)

COMMITTED: Final = "committed"  # the value is the operation's result
FAILED: Final = "failed"  # the value is a position in ERRORS, and the error's text
REFUSED: Final = "refused"  # the value is the argument of rehearsal.RecordedRefusal
RETURNED: Final = "returned"  # nothing was written, and the worker must run the operation
DROPPED: Final = "dropped"  # the worker had exited, and nothing was written
OUTCOMES: Final = (COMMITTED, FAILED, REFUSED, RETURNED, DROPPED)


class WriteRequest(NamedTuple):
    """An operation for the next transaction."""

    operation: int  # position in OPERATIONS
    arguments: list[object]


class WriteReply(NamedTuple):
    """The outcome of a request, sent when its transaction is durable."""

    outcome: str
    value: Any = None
    saved_seconds: float = 0.0  # its share of the commits that the shared transaction made unnecessary


_RECORDS: Final[tuple[Any, ...]] = (
    *(WriteRequest, WriteReply, RecordedCall, RecordedFunction),
    *(metadata.Append, metadata.Commit, metadata.Completion, metadata.PartCommit),
    *(metadata.DeleteCurrent, metadata.DeleteVersion, metadata.Deletion),
    *(model.Attributes, model.Checksum, model.ChunkEntry, model.Content, model.Encryption, model.ObjectLock),
    *(model.Part, model.RemoteObject, model.Replication, model.SealOrigin, model.Task, model.TierState),
    *(model.Upload, model.Version, model.VersionRef),
)


class _Kind:
    """A type that MessagePack lacks. Its values are arrays that begin with the extension `tag`."""

    __slots__ = ("build", "items", "tag")

    def __init__(self, number: int, kind: Any) -> None:
        self.tag = msgpack.ExtType(number, b"")
        self.items: Callable[[Any], Iterable[object]] = iter
        self.build: Callable[[list[object]], object] = getattr(kind, "_make", kind)
        if isinstance(kind, type) and dataclasses.is_dataclass(kind):
            getters = [attrgetter(field.name) for field in dataclasses.fields(kind)]
            self.items = lambda value: [getter(value) for getter in getters]
            self.build = lambda items: kind(*items)


_KIND_OF_TYPE: Final = {kind: _Kind(number, kind) for number, kind in enumerate((tuple, frozenset, *_RECORDS))}
_KINDS: Final = tuple(_KIND_OF_TYPE.values())


def _to_array(value: object) -> object:
    kind = _KIND_OF_TYPE.get(type(value))
    if kind is not None:
        return [kind.tag, *kind.items(value)]
    if isinstance(value, Mapping):
        return dict(value)
    raise TypeError(f"a value of type {type(value).__name__} cannot be sent to or from the committer")


def _from_array(items: list[object]) -> object:
    if items and isinstance(kind := items[0], _Kind):
        return kind.build(items[1:])
    return items


def _kind_of_tag(number: int, _: bytes) -> _Kind:
    return _KINDS[number]


_packer: Final = msgpack.Packer(default=_to_array, strict_types=True, unicode_errors="surrogatepass")


def encode(message: WriteRequest | WriteReply) -> bytes:
    """For the main thread only. Raises TypeError for a value whose type is not listed."""
    return bytes(_packer.pack(message))


def decode(data: bytes) -> Any:
    """The request or reply. Raises IndexError, TypeError or ValueError if `encode` did not produce the data."""
    return msgpack.unpackb(data, ext_hook=_kind_of_tag, list_hook=_from_array, unicode_errors="surrogatepass")
