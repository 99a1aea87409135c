"""Turns a gateway's observations of the database members' disks into conditions, and into a signal for its workers."""

from collections.abc import Callable, Iterator

from app.core.health.conditions import Condition
from app.core.health.database_space import MemberDisks, member_conditions
from app.core.limits import DATABASE_OBSERVATION_SECONDS_MAX
from app.operations.node.data_dir import DataDir


class MemberSpace:
    """Uploads are rejected while any reachable member is full, because every member stores every row."""

    def __init__(self, directory: DataDir, monotonic: Callable[[], float]) -> None:
        self._flag = directory.database_full
        self._monotonic = monotonic
        self._disks: MemberDisks = {}
        self._observed_s = 0.0

    def record(self, disks: MemberDisks) -> None:
        """Take a new observation. Unknown space does not end a rejection. Raises OSError."""
        self._disks, self._observed_s = disks, self._monotonic()
        if any(disk and disk.is_full for disk in disks.values()):
            self._flag.touch()
        elif None not in disks.values() and self._flag.exists():
            self._flag.unlink()

    def conditions(self) -> Iterator[Condition]:
        """The conditions of the last observation, which is unknown once it is old."""
        is_recent = self._monotonic() - self._observed_s <= DATABASE_OBSERVATION_SECONDS_MAX
        return member_conditions(self._disks if is_recent else dict.fromkeys(self._disks))
