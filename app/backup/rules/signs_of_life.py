"""Decides from the files at a backup destination whether the original of a restored copy may still be running.

The original dated those files, and its clock may differ from the copy's. So the copy also measures with its own clock
how long it has seen each file unchanged. See docs/internals/backup.md.
"""

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from app.core.limits import CLOCK_SKEW_SECONDS_MAX

HEARTBEAT: Final = "heartbeat"
LOCK: Final = "lock"
BACKUP: Final = "backup"


class SignOfLife(NamedTuple):
    """A file that only a running installation writes."""

    kind: str
    destination: str
    identity: str  # changes whenever the file is written again
    written_ms: int  # by the writer's clock; 0 if unknown
    lifetime_ms: int  # a running original replaces it within this time

    @property
    def token(self) -> str:
        """Names this state of the file, under every name of its destination."""
        return f"{self.kind} {self.identity}"


class Observations(NamedTuple):
    """What a copy has seen of its original, with the times of its own clock. Field names are a stored format."""

    began_ms: Mapping[str, int]  # by destination: its first observation, usually at the start of the restore
    first_seen_ms: Mapping[str, int]  # by token

    def updated(self, destinations: Iterable[str], signs: list[SignOfLife], now_ms: int) -> "Observations":
        """Add the signs of the destinations that were read. After the clock has gone back, times begin again."""
        seen = {sign.token: min(self.first_seen_ms.get(sign.token, now_ms), now_ms) for sign in signs}
        began = {name: min(self.began_ms.get(name, now_ms), now_ms) for name in (*self.began_ms, *destinations)}
        return Observations(began, seen)

    def is_new(self, sign: SignOfLife) -> bool:
        """Whether the original wrote it after the first observation."""
        return self.first_seen_ms[sign.token] > self.began_ms[sign.destination]

    def remaining_ms(self, sign: SignOfLife, now_ms: int) -> int:
        """How long the sign still counts, 0 if it has expired."""
        age_ms = now_ms - self.first_seen_ms[sign.token]
        dated_age_ms = now_ms - sign.written_ms if sign.written_ms else 0
        if self.is_new(sign):
            dated_age_ms = min(dated_age_ms, now_ms - self.began_ms[sign.destination])
        if sign.kind == HEARTBEAT:
            # S3 accepts only requests whose clock is close to its own. Nothing limits the error in a directory.
            is_directory = sign.destination.startswith("/")
            dated_age_ms = 0 if is_directory else dated_age_ms - 2 * CLOCK_SKEW_SECONDS_MAX * 1000
        return max(0, sign.lifetime_ms - max(age_ms, dated_age_ms))


def decisive_signs(signs: list[SignOfLife]) -> list[SignOfLife]:
    """A heartbeat expires much sooner than the other signs. It replaces them, unless their writer did not renew it."""
    covered_ms = max((sign.written_ms + sign.lifetime_ms for sign in signs if sign.kind == HEARTBEAT), default=0)
    return [sign for sign in signs if sign.kind == HEARTBEAT or sign.written_ms > covered_ms]
