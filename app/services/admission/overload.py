"""What operators see of admission control: the uploads that wait, and overload that lasts."""

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from app.core.health import codes
from app.core.health.conditions import Condition
from app.ports.admission import DELETION, DOWNLOAD, NEW_UPLOAD, PROCESSORS, Overload, SharedLoad

LOAD_FRESH_MS: Final = 3_000  # a worker with uploads publishes ten times a second, unless it was killed or stopped
_LONG_WAIT_SECONDS: Final = 10.0  # a shorter wait is the normal queue of a client with many parallel uploads
_PAUSE_MS_MAX: Final = 60_000  # without a long wait; then an overload has ended
_LASTING_MS: Final = 300_000


def extended_overload(known: Overload, waited_s: float, now_ms: int) -> Overload:
    """The latest overload, after an upload was seen that has waited for `waited_s`."""
    if waited_s < _LONG_WAIT_SECONDS:
        return known
    continues = known.until_ms and now_ms - known.until_ms <= _PAUSE_MS_MAX
    return Overload(known.since_ms if continues else now_ms, now_ms)


class Waiting(NamedTuple):
    """The requests that wait at a node."""

    uploads: int
    resource: str  # the one of RESOURCES that limits them; "" while none waits
    refused: int  # since the node was started
    downloads: int = 0
    deletions: int = 0


class OverloadReport:
    """Of one node, for its agent. `now_s`: the machine's monotonic clock."""

    def __init__(self, shared: SharedLoad, now_s: Callable[[], float]) -> None:
        self._shared = shared
        self._now_s = now_s

    def waiting(self) -> Waiting:
        """Never waits."""
        now_ms = self._now_s() * 1000
        uploads = sum(each.waiting for each in self._shared.others() if now_ms - each.at_ms < LOAD_FRESH_MS)
        new = self._shared.count_waiting(NEW_UPLOAD)
        resource = PROCESSORS if new > uploads else self._shared.resource if uploads else ""
        downloads, deletions = map(self._shared.count_waiting, (DOWNLOAD, DELETION))
        return Waiting(uploads + new, resource, self._shared.refusals(), downloads, deletions)

    def conditions(self) -> Iterator[Condition]:
        """Never waits."""
        since_ms, until_ms = self._shared.overload
        if until_ms - since_ms >= _LASTING_MS and self._now_s() * 1000 - until_ms <= _PAUSE_MS_MAX:
            minutes = (until_ms - since_ms) // 60_000
            yield codes.OVERLOADED(
                f"for {minutes} minutes, uploads have had to wait {_LONG_WAIT_SECONDS:g} s or more; "
                f"the limiting resource is: {self._shared.resource}"
            )
