"""Works off a long list of deletions in disk order, within the disk's budget and a limited time."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, Protocol

from app.adapters.storage.deletion import in_batches
from app.adapters.storage.disk_budget import DiskBudget
from app.core.errors import StoreError
from app.core.model import BlobId
from app.ports.storage import DiskPosition
from app.runtime.telemetry.tolerated import warn

_LOOKUP_IDS: Final = 128  # of one call; each costs a seek if the index is not in memory
_LOOKUP_S: Final = 2.0  # then no further ids are looked up
_START_S: Final = 3.0  # then no further batch begins; one takes up to about two seconds


class DeletingDevice(Protocol):
    """See DeviceStore and SegmentStore."""

    def positions(self, blob_ids: Sequence[BlobId], /) -> list[DiskPosition | None]: ...

    def delete_many(self, blob_ids: list[BlobId], /) -> list[bool]: ...

    def is_space_low(self) -> bool: ...


def delete_bulk(
    device: DeletingDevice, budget: DiskBudget, blob_ids: Sequence[BlobId], clock: Callable[[], float]
) -> list[bool]:
    """See DeviceStore. `clock`: monotonic seconds."""
    begun_s = clock()
    gone: set[BlobId] = set()
    stored: dict[BlobId, DiskPosition] = {}
    for at in range(0, len(blob_ids), _LOOKUP_IDS):
        if at and clock() > begun_s + _LOOKUP_S:
            break
        page = blob_ids[at : at + _LOOKUP_IDS]
        for blob_id, position in zip(page, device.positions(page), strict=True):
            if position is None:
                gone.add(blob_id)
            else:
                stored[blob_id] = position
    failure: StoreError | None = None
    for number, batch in enumerate(in_batches(stored)):
        if number and clock() > begun_s + _START_S:
            break
        delete = partial(device.delete_many, batch)
        try:
            deleted = delete() if device.is_space_low() else budget.run(delete)
        except StoreError as error:
            failure = failure or error
        else:
            gone.update(blob_id for blob_id, is_gone in zip(batch, deleted, strict=True) if is_gone)
    if failure is not None:
        if not gone:
            raise failure
        warn("some fragments could not be deleted", failure)
    return [blob_id in gone for blob_id in blob_ids]
