"""The endpoint for the space that deduplication and compression save. Manual: docs/reference/managing-storage.md"""

from collections.abc import Callable
from dataclasses import asdict

from app.api.admin.endpoints import SYSTEM_SCOPE, AdminRequest, Endpoint, Shape
from app.core.placement.savings import Savings


class SavingsShape(Shape):
    """Bytes before redundancy. `object_bytes`: the size of all versions and parts, except those that are stored in the
    database or only in a tier. `deduplication_bytes`, `compression_bytes`: how much of it each saves. `estimated`:
    `compression_bytes` is extrapolated from a sample. `measured_ms`: the time of the measurement."""

    object_bytes: int
    deduplication_bytes: int
    compression_bytes: int
    estimated: bool
    measured_ms: int


class MeasuredSavingsShape(Shape):
    """The savings from compression and deduplication. `savings`: null until the first measurement has finished."""

    savings: SavingsShape | None


def savings_endpoint(current: Callable[[], Savings | None]) -> Endpoint:
    """Nodes with the metadata database serve it."""

    def get(_: AdminRequest) -> MeasuredSavingsShape:
        found = current()
        return MeasuredSavingsShape(savings=None if found is None else SavingsShape(**asdict(found)))

    summary = "Get the space that deduplication and compression save."
    return Endpoint("GET", "/savings", "GetSavings", summary, get, SYSTEM_SCOPE, response=MeasuredSavingsShape)
