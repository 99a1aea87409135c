"""Turns a gateway's observations of the database members' disks into conditions, and into a signal for its workers."""

from collections.abc import Callable, Iterator
from typing import Final

from app.core.health.conditions import Condition
from app.core.health.database_space import MemberDisks, has_ample_majority, member_conditions
from app.core.limits import DATABASE_OBSERVATION_SECONDS_MAX
from app.operations.node.data_dir import DataDir
from app.runtime.presence import exists

EXCLUSION_SECONDS_MAX: Final = 20.0
"""For the majority to exclude a full member, which takes about 6 s. Members of release 0.5.0 and older never do."""


class MemberSpace:
    """Uploads are rejected while a member is full and is not excluded, because every member stores every row."""

    def __init__(self, directory: DataDir, monotonic: Callable[[], float]) -> None:
        self._flag = directory.database_full
        self._monotonic = monotonic
        self._disks: MemberDisks = {}
        self._observed_s = 0.0
        self._full_since_s: float | None = None
        self._rejects_uploads = False

    def record(self, disks: MemberDisks, size: int) -> None:
        """Take a new observation of the members that are not excluded. `size`: the number of all members. Unknown space
        does not end a rejection. Raises OSError."""
        now_s = self._monotonic()
        self._disks = disks
        self._observed_s = now_s
        if any(disk and disk.is_full for disk in disks.values()):
            if self._full_since_s is None:
                self._full_since_s = now_s
            is_overdue = now_s - self._full_since_s >= EXCLUSION_SECONDS_MAX
            if is_overdue or not has_ample_majority(disks, size) or exists(self._flag):
                self._rejects_uploads = True
                self._flag.touch()
        elif None not in disks.values():
            self._full_since_s = None
            self._rejects_uploads = False
            if exists(self._flag):
                self._flag.unlink()

    def conditions(self) -> Iterator[Condition]:
        """The conditions of the last observation, which is unknown once it is old."""
        is_recent = self._monotonic() - self._observed_s <= DATABASE_OBSERVATION_SECONDS_MAX
        disks = self._disks if is_recent else dict.fromkeys(self._disks)
        return member_conditions(disks, rejects_uploads=self._rejects_uploads)
