"""The limited layouts, their rows and goals, and the bytes that each kind of redundancy needs."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.bench.client import MIB

DISKS_EACH = 4
MEDIUM, LARGE = 100 << 10, 32 * MIB


class Traffic(NamedTuple):
    """Bytes read from disks, written to disks, and sent from one machine to another."""

    read: float
    written: float
    sent: float


class Profile(NamedTuple):
    """Copies have one data fragment."""

    data: int
    parity: int

    @classmethod
    def parse(cls, text: str) -> "Profile":
        """As ZapFS writes it: `3` for three copies, or `5+4`. Raises ValueError."""
        if not re.fullmatch(r"[1-9]\d*(\+[1-9]\d*)?", text):
            raise ValueError(text)
        data, _, parity = text.partition("+")
        return cls(int(data), int(parity)) if parity else cls(1, int(data) - 1)

    def __str__(self) -> str:
        return f"{self.parity + 1} copies" if self.data == 1 else f"{self.data}+{self.parity}"


COPIES, CODED = Profile(1, 2), Profile(5, 4)


@dataclass(frozen=True, slots=True)
class Row:
    """In a turn, each of `clients` sends `requests`, one after the other.

    `stored`: the objects through which the turns of a GET rotate. `goals`: ZapFS's rate relative to MinIO's.
    """

    name: str
    method: str
    size: int
    clients: int
    requests: int
    stored: int = 0
    is_cold: bool = False
    goals: Mapping[Profile, float] = field(default_factory=dict)

    def needed(self, profile: Profile, machines: int) -> Traffic:
        """Per byte of the objects, if fragments are spread evenly and a GET reads only data fragments."""
        width, remote = profile.data + profile.parity, (machines - 1) / machines
        if self.method == "PUT":
            return Traffic(0.0, width / profile.data, remote * width / profile.data)
        local = min(1.0, width / machines) if profile.data == 1 else 1 / machines
        return Traffic(float(self.is_cold), 0.0, 1 - local)


@dataclass(frozen=True, slots=True)
class Limited:
    """A layout. `link_bytes_per_s`: of each machine in each direction; 0 if the disks are the limit."""

    name: str
    title: str
    machines: int
    rows: tuple[Row, ...]
    link_bytes_per_s: int = 0

    def slowdown(self, row: Row) -> int:
        """How many times slower than real ones the disks are, so that two cores can keep all of them busy."""
        if self.link_bytes_per_s:
            return 0
        return 10 if row.size <= MIB else 3


def _goals(copies: float, coded: float) -> dict[Profile, float]:
    return {COPIES: copies, CODED: coded}


# Reads come first, so that there are few files to evict. A turn of the fastest store takes a second or more.
_DISK_ROWS = (
    Row("cold GET 100 KiB", "GET", MEDIUM, 24, 5, stored=360, is_cold=True),
    Row("cold GET 1 MiB", "GET", MIB, 18, 4, stored=144, is_cold=True),
    Row("one client, cold GET 32 MiB", "GET", LARGE, 1, 2, stored=10, is_cold=True, goals=_goals(0.8, 1.0)),
    Row("cold GET 32 MiB", "GET", LARGE, 6, 2, stored=12, is_cold=True, goals=_goals(1.15, 1.15)),
    Row("PUT 100 KiB", "PUT", MEDIUM, 24, 3),
    Row("PUT 1 MiB", "PUT", MIB, 18, 3),
    Row("one client, PUT 32 MiB", "PUT", LARGE, 1, 2, goals=_goals(0.55, 0.8)),
    Row("PUT 32 MiB", "PUT", LARGE, 6, 1),
)
_LINK_ROWS = (
    Row("GET 1 MiB", "GET", MIB, 12, 8, stored=24),
    Row("one client, cold GET 32 MiB", "GET", LARGE, 1, 1, stored=5, is_cold=True),
    Row("cold GET 32 MiB", "GET", LARGE, 6, 1, stored=6, is_cold=True),
    Row("one client, PUT 32 MiB", "PUT", LARGE, 1, 1, goals=_goals(0.5, 0.8)),
    Row("PUT 32 MiB", "PUT", LARGE, 6, 1, goals=_goals(0.62, 0.88)),
)
LIMITED = {
    layout.name: layout
    for layout in (
        Limited("disk-limit", "3 machines with 4 hard disks each", 3, _DISK_ROWS),
        Limited("link-limit", "3 machines with links of 200 Mbit/s", 3, _LINK_ROWS, link_bytes_per_s=25_000_000),
        Limited("server-disk-limit", "A server with 4 hard disks", 1, _DISK_ROWS),
    )
}
