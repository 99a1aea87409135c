"""What the workers of a node share so that they admit uploads together. Nothing here waits or raises."""

from typing import Final, NamedTuple, Protocol

DISKS: Final = "disks"
NETWORK: Final = "network"
DATABASE: Final = "database"
PROCESSORS: Final = "processors"
MEMORY: Final = "memory"
RESOURCES: Final = (DISKS, NETWORK, DATABASE, PROCESSORS, MEMORY)
"""What can limit uploads. These are labels of metrics."""

UPLOAD: Final = "upload"
DOWNLOAD: Final = "download"
DELETION: Final = "deletion"
FIXED_LIMITS: Final = {DOWNLOAD: MEMORY, DELETION: DATABASE}
"""The other kinds of requests that can wait, and the resource that each waits for."""

NEW_UPLOAD: Final = "new upload"
"""An upload that waits for the processors before it is authenticated. Operators see it as an UPLOAD."""

NO_CLAIM: Final = -1


class WorkerLoad(NamedTuple):
    """What one worker has published. Times are milliseconds of the machine's monotonic clock."""

    at_ms: int
    load: int  # bytes of the window that its uploads occupy
    waiting: int = 0  # uploads
    claim: int = NO_CLAIM  # the load of the flow that it would serve next
    claim_since_ms: int = 0  # since when that flow has waited without being served


class Window(NamedTuple):
    """How much the workers may have in progress together."""

    size: int  # bytes; 0 before the first upload
    full_at_ms: int  # when uploads last waited for it


class Overload(NamedTuple):
    """The latest period in which uploads waited long. The times are 0 before the first."""

    since_ms: int
    until_ms: int


class SharedLoad(Protocol):
    """Each worker publishes its own load. Any worker may replace the other values, and the last one wins."""

    window: Window
    overload: Overload
    busy_at_ms: int  # since then, uploads have waited although no worker was storing or short of processor time
    resource: str  # the one of RESOURCES on which admitted uploads have lately spent most of their time

    def set_load(self, at_ms: int, load: int) -> None:
        """Replace these fields of this worker."""

    def keep_place(self, upload: int, since_ms: int) -> None:
        """Remember since when a refused upload has waited. `upload`: a positive hash. It may displace another."""

    def take_place(self, upload: int) -> int | None:
        """Forget and return what `keep_place` has remembered."""

    def publish(self, own: WorkerLoad) -> None:
        """Replace all fields of this worker."""

    def set_waiting(self, kind: str, count: int) -> None:
        """Replace this worker's number of waiting requests of a kind in FIXED_LIMITS, or of NEW_UPLOAD."""

    def count_waiting(self, kind: str) -> int:
        """The sum of those numbers."""

    def count_refusal(self) -> None:
        """Count an upload that this worker has refused."""

    def refusals(self) -> int:
        """Of all workers, since the node was started."""

    def totals(self) -> tuple[int, int]:
        """The sums of `load` and of `waiting`. Fast, but it includes what a killed worker has left behind."""

    def others(self) -> list[WorkerLoad]:
        """What every other worker has published, however long ago."""
