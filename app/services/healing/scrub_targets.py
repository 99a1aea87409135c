"""The devices that are scrubbed, and how each kind handles a damaged fragment. Both implement scrub.ScrubTarget."""

from collections.abc import Callable, Sequence
from functools import partial
from itertools import dropwhile
from typing import cast

from app.core import limits
from app.core.errors import Corrupt, Missing, StoreError
from app.core.model import BlobId, ChunkId
from app.core.placement.cluster_map import blob_id_of, fragment_index, profile_number_of
from app.ports.storage import BlobName, ChunkStoreStats, DiskError, DiskPosition, ScrubbedDevice, ScrubPage
from app.services.healing.redundancy import (
    ClusterView,
    DeviceByNumber,
    FragmentLocations,
    every_fragment,
    find_blob,
    query_device,
)
from app.services.healing.repair import FragmentRepairer


class RedundantDevice:
    """A local device of a layout. A damaged fragment is replaced at once by one rebuilt from others; when too few
    others are readable it is kept and tried again."""

    damaged_max: int = limits.HEAL_DEVICE_ERRORS_MAX  # with more the device is failing; the next pass finds them again

    def __init__(self, view: ClusterView, number: int, device: DeviceByNumber, repairer: FragmentRepairer) -> None:
        self._view = view
        self._number = number
        self._device = device
        self._repairer = repairer

    def stats(self) -> ChunkStoreStats:
        """See ScrubTarget."""
        return self._device(self._number).stats()

    def scrub(self, start: DiskPosition, bytes_max: int) -> ScrubPage:
        """See ScrubTarget. Each pass counts the errors of the device from zero."""
        try:
            page = self._local().scrub(start, bytes_max)
        except StoreError as error:
            self._repairer.errors.note(self._number, error)
            raise
        if start == DiskPosition():
            self._repairer.errors.forgive(self._number)
        return page

    def resolve(self, name: BlobName) -> bool:
        """See ScrubTarget."""
        try:
            self._device(self._number).verify(name.blob_id)
        except Missing:
            pass  # deleted meanwhile
        except StoreError as error:
            self._repairer.errors.note(self._number, error, name.blob_id)
            return isinstance(error, Corrupt) and self._replace(name)
        return True

    def still_damaged(self, fragment_ids: Sequence[BlobId]) -> list[BlobId]:
        """See ScrubTarget. The other fragments of their blobs may be readable by now."""
        return [one for one in fragment_ids if not _resolve_id(self._local, self.resolve, one)]

    def _local(self) -> ScrubbedDevice:
        return cast("ScrubbedDevice", self._device(self._number))

    def _replace(self, name: BlobName) -> bool:
        """Find the blob's other fragments, and replace the damaged one by a copy or by one rebuilt from them."""
        view = self._view
        profile = view.placement.profiles.get(profile_number_of(name.blob_id))
        if profile is None:
            return False
        homes = {*view.placement.homes(name.blob_id), *view.placement.former_homes(name.blob_id)} & view.up
        batch = find_blob(self._device, sorted(homes), name.blob_id)
        known = FragmentLocations(BlobName(blob_id_of(name.blob_id), name.chunk_id, name.ref_id))
        blob = batch.blobs[0] if batch.blobs else known
        if blob.distinct_fragments <= profile.needed:
            for other in view.handoff_candidates(name.blob_id, homes):
                query_device(self._device, other, every_fragment([blob], profile.width))
        return self._repairer.replace_damaged(view, profile, blob, (fragment_index(name.blob_id), self._number))


class SingleDevice:
    """The device of a server without `devices`. A damaged chunk cannot be repaired, so `report` hands it to the census;
    that raises StoreError."""

    damaged_max: int = limits.HEAL_DAMAGED_KEPT_MAX

    def __init__(self, device: ScrubbedDevice, report: Callable[[ChunkId], None]) -> None:
        self._device = device
        self._report = report

    def stats(self) -> ChunkStoreStats:
        """See ScrubTarget."""
        return self._device.stats()

    def scrub(self, start: DiskPosition, bytes_max: int) -> ScrubPage:
        """See ScrubTarget."""
        return self._device.scrub(start, bytes_max)

    def resolve(self, name: BlobName) -> bool:
        """See ScrubTarget."""
        try:
            if not self._is_intact(name.blob_id):
                self._report(name.chunk_id)
        except StoreError:
            return False
        return True

    def still_damaged(self, fragment_ids: Sequence[BlobId]) -> list[BlobId]:
        """See ScrubTarget. These could not be reported yet."""
        return list(dropwhile(partial(_resolve_id, lambda: self._device, self.resolve), fragment_ids))

    def _is_intact(self, blob_id: BlobId) -> bool:
        """Verification also evicts the blob from the page cache, which could hide the damage from the census."""
        try:
            self._device.verify(blob_id)
        except (Missing, Corrupt, DiskError):
            return False
        return True


def _resolve_id(device: Callable[[], ScrubbedDevice], resolve: Callable[[BlobName], bool], fragment: BlobId) -> bool:
    try:
        page = device().list_fragments(fragment, None, b"", 1)
    except StoreError:
        return False
    return all(resolve(name) for name in page if name.blob_id == fragment)
