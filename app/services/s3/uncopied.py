"""How GET and HEAD reach a version that a migration has not copied yet."""

from collections.abc import Callable, Iterator
from typing import NamedTuple, Protocol, runtime_checkable

from app.core.errors import RemoteUnavailable
from app.core.model import Bucket, Part, Version, VersionRef


class UncopiedVersion(NamedTuple):
    """A version or delete marker that is read where it is. The functions raise Unavailable."""

    version: Version
    part: Callable[[int], Part | None]  # by number
    read: Callable[
        [int, int], Iterator[bytes]
    ]  # the bytes [start, start + length), verified as far as the source allows


class NoRoomForCopy(RemoteUnavailable):
    """A version cannot be copied for lack of space. `find()`: the version, None if that has changed meanwhile."""

    def __init__(self, text: str, find: Callable[[], UncopiedVersion | None]) -> None:
        super().__init__(text)
        self.find = find


@runtime_checkable
class UncopiedVersions(Protocol):
    """A metadata store whose buckets may have such versions."""

    def uncopied(self, bucket: Bucket, key: bytes, place: VersionRef | None) -> UncopiedVersion | None:
        """The named or the newest version. None if the store's other methods must be used. Raises Unavailable."""
        ...
