"""The order in which the waiting uploads of one worker begin.

A flow is the small or the large uploads of one access key. The flow with the least load is served first, so each gets
an equal part of the window, however many requests it sends.
"""

from collections import deque
from typing import Final, NamedTuple

from gevent.event import Event

_CONTINUE_SECONDS_MAX: Final = 5.0  # then the next chunk of an admitted upload overtakes new uploads


class FlowName(NamedTuple):
    """Identifies a flow. `access_key`: "" for anonymous callers and for the server itself."""

    access_key: str
    is_large: bool


class Waiter:
    """A chunk that waits for its turn. `since_s` includes earlier attempts that were refused."""

    __slots__ = ("cost", "is_granted", "is_refused", "since_s", "woken")

    def __init__(self, cost: int, since_s: float) -> None:
        self.cost = cost
        self.since_s = since_s
        self.is_granted = False
        self.is_refused = False
        self.woken = Event()

    def grant(self) -> None:
        """Its cost is charged. This overrides a refusal that it has not seen yet."""
        self.is_granted = True
        self.woken.set()

    def refuse(self) -> None:
        """Let its wait end now."""
        self.is_refused = True
        self.woken.set()


class Flow:
    """Exists while it has chunks that wait or have a turn."""

    __slots__ = ("chunks", "continuing", "load", "name", "new", "newest_first_until_s", "served_s")

    def __init__(self, name: FlowName, now_s: float) -> None:
        self.name = name
        self.chunks = 0  # waiting or with a turn
        self.load = 0  # bytes of the window
        self.served_s = now_s
        self.new: deque[Waiter] = deque()
        self.continuing: deque[Waiter] = deque()  # further chunks of admitted uploads
        self.newest_first_until_s = 0.0

    @property
    def is_waiting(self) -> bool:
        """Whether a chunk waits."""
        return bool(self.new or self.continuing)

    def claim(self) -> tuple[int, float]:
        """The flow with the lowest claim is served next."""
        return self.load, self.served_s

    def take_next(self, now_s: float) -> Waiter:
        """Remove the waiter that is served next.

        That is the oldest one, except while clients are giving up. The oldest is then about to leave too, and would
        waste its turn.
        """
        if self.continuing and self._is_continuing_due(now_s):
            return self.continuing.popleft()
        return self.new.pop() if now_s < self.newest_first_until_s else self.new.popleft()

    def _is_continuing_due(self, now_s: float) -> bool:
        since_s = self.continuing[0].since_s
        return not self.new or since_s <= self.new[0].since_s or now_s - since_s >= _CONTINUE_SECONDS_MAX
