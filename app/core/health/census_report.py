"""The result of the census, which checks that the objects in the database can be read."""

from collections.abc import Iterator
from dataclasses import dataclass

from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.limits import LOSSES_COUNTED_MAX


@dataclass(frozen=True, slots=True)
class CensusReport:
    """Sent in the heartbeats of gateways, so its fields cannot be renamed.

    - `unreadable`, `acknowledged`: object versions, each counted up to LOSSES_COUNTED_MAX.
    - `is_identifying`: data is lost, and not all objects that use it are known yet.
    - `unconfirmed`: why other objects may be unreadable too; "" if there is no such reason.
    - `basis`: identifies the removed devices, restores and destroyed keys that the result takes into account.
    - `swept_lost`: how many of the lost blobs that sweeps count are taken into account.
    - `checked_ms`: the end of the last complete pass, 0 without one. `running`: the progress of an unscheduled pass.
    - `behind`: the devices that still hold fragments of deleted blobs, which sweeps must not count. Since 0.5.0.
    """

    unreadable: int = 0
    acknowledged: int = 0
    is_identifying: bool = False
    unconfirmed: str = ""
    basis: str = ""
    swept_lost: int = 0
    checked_ms: int = 0
    running: str = ""
    behind: tuple[int, ...] = ()

    @property
    def loss(self) -> str:
        """Describe the loss that is not acknowledged; "" without any."""
        if self.is_identifying:
            return f"object data is unreadable; the objects are being identified, {self.unreadable} so far"
        return f"unreadable object versions: {_count(self.unreadable)}" if self.unreadable else ""

    def conditions(self) -> Iterator[Condition]:
        """The conditions of this result."""
        if self.loss:
            yield codes.OBJECTS_UNREADABLE(self.loss)
        if self.unconfirmed:
            yield codes.CENSUS_INCOMPLETE(f"objects are not confirmed to be readable: {self.unconfirmed}")
        elif self.running:
            yield codes.CENSUS_RUNNING(f"{codes.CENSUS_RUNNING.summary}: {self.running}")
        if self.acknowledged:
            yield codes.LOSS_ACKNOWLEDGED(f"object versions whose loss was acknowledged: {_count(self.acknowledged)}")


def _count(count: int) -> str:
    return f"at least {count}" if count >= LOSSES_COUNTED_MAX else str(count)
