"""Remotes (other S3 servers that this one copies from and to), and the storage classes whose data they store.

Names of classes and fields are part of stored formats.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

DAY_MINUTES: Final = 1_440
SEALED_AS: Final = "remote/"
"""What the name that a remote's secret is sealed under begins with. No access key has a slash."""


class RateWindow(NamedTuple):
    """At most `bytes_per_s` from minute `start` of the day to `end`, which may be on the next day; 0 is no limit."""

    start: int
    end: int
    bytes_per_s: int


@dataclass(frozen=True, slots=True)
class Remote:
    """Another S3 server, or one account on it.

    `url`: scheme, host and port. `region`: for signatures. `sealed_secret`: of the access key. `authorities`: further
    certificate authorities to trust, as PEM. `rates`: the first window that has the present minute limits what is
    transferred. `requests`: how many are under way at once.
    """

    name: str
    url: str
    region: str
    access_key: str
    sealed_secret: bytes
    created_ms: int
    authorities: str = ""
    rates: tuple[RateWindow, ...] = ()
    requests: int = 16

    @property
    def secret_name(self) -> str:
        """The name that the secret is sealed under."""
        return SEALED_AS + self.name


@dataclass(frozen=True, slots=True)
class Tier:
    """A storage class whose bytes are stored in a bucket of a remote, below `prefix`.

    `bucket`: "{bucket}" in it stands for the name of the bucket here. `archive`: an object must be restored before it
    can be read. `remote_class`: storage class of the objects there, "" for the remote's default. `keeps_names`: objects
    have their keys there, not ids. `hides_size`: HEAD reports a size of 0 while the data is at the remote.
    """

    storage_class: str
    remote: str
    bucket: str
    prefix: str
    archive: bool
    created_ms: int
    remote_class: str = ""
    keeps_names: bool = False
    hides_size: bool = False


def rate_at(rates: Sequence[RateWindow], minute: int) -> int:
    """Bytes a second at a minute of the day; 0 is no limit."""
    for start, end, bytes_per_s in rates:
        if start <= minute < end or (end <= start and (minute >= start or minute < end)):
            return bytes_per_s
    return 0
