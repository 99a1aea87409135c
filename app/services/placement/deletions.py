"""Which devices must delete a blob, and the requests that make them do it. See docs/internals/storage.md."""

from collections import defaultdict
from collections.abc import Callable, Sequence

from gevent.pool import Pool

from app.core import limits
from app.core.errors import StoreError
from app.core.model import BlobId
from app.core.placement.cluster_map import DRAINING, Placement, fragment_id, group_of, group_range, profile_number_of
from app.core.placement.group_assignment import handoffs
from app.ports.storage import DeviceStore
from app.services.placement.fragments import PlacementDeps, is_in_service

DeleteFragments = Callable[[Sequence[BlobId]], list[bool]]


def delete_from_devices(deps: PlacementDeps, blob_ids: Sequence[BlobId]) -> list[bool]:
    """See ChunkStore.delete_many: True only for blobs deleted from every device that may hold a fragment."""
    placement = deps.placement()
    by_device = blobs_by_device(placement, blob_ids)

    def kept_on(number: int) -> list[BlobId]:
        try:
            return delete_fragments(placement, deps.device(number).delete_many, by_device[number])
        except StoreError:
            return by_device[number]

    deleted = {blob_id for assigned in by_device.values() for blob_id in assigned}
    deleted.difference_update(*Pool(limits.LOCATE_DEVICES_AT_ONCE).map(kept_on, list(by_device)))
    return [blob_id in deleted for blob_id in blob_ids]


def blobs_by_device(placement: Placement, blob_ids: Sequence[BlobId]) -> dict[int, list[BlobId]]:
    """The blobs of which each device in service may hold a fragment. A blob of an unknown profile is omitted.

    These are the home devices of all epochs, the first `width` handoff devices, and draining devices, which keep the
    damaged fragments that cannot be moved. For fragments elsewhere, see `in_groups_on_device`.
    """
    draining = [number for number, device in placement.devices.items() if device.state == DRAINING]
    by_device: dict[int, list[BlobId]] = defaultdict(list)
    for blob_id in blob_ids:
        profile = placement.profile(blob_id)
        if profile is None:
            continue
        numbers = {
            *placement.homes(blob_id),
            *placement.former_homes(blob_id),
            *(number for _, number in placement.interim_places(blob_id)),
            *handoffs(placement, blob_id, profile.width),
            *(draining if placement.previous is None else ()),  # until then they are former homes
        }
        for number in numbers:
            by_device[number].append(blob_id)
    return {number: by_device[number] for number in sorted(by_device) if is_in_service(placement, number)}


def in_groups_on_device(placement: Placement, device: DeviceStore, blob_ids: Sequence[BlobId]) -> list[BlobId]:
    """The blobs in whose group the device has any fragment of their profile. Its digests tell that without a seek.
    Raises StoreError."""
    groups = sorted({group_of(blob_id, placement.groups) for blob_id in blob_ids})
    digests = device.group_digests([group_range(group, placement.groups) for group in groups]) if groups else []
    held = {(group, profile) for group, each in zip(groups, digests, strict=True) for profile, _ in each or ()}
    return [one for one in blob_ids if (group_of(one, placement.groups), profile_number_of(one)) in held]


def delete_fragments(placement: Placement, delete: DeleteFragments, blob_ids: Sequence[BlobId]) -> list[BlobId]:
    """Delete every fragment of these blobs from one device; returns the blobs that it kept. Raises StoreError.

    Healing may have put any fragment there. The ids of one blob are neighbours in the device's index.
    """
    owners = {
        fragment_id(blob_id, index): blob_id
        for blob_id in blob_ids
        if (profile := placement.profile(blob_id)) is not None
        for index in range(profile.width)
    }
    outcomes = delete(list(owners)) if owners else []
    kept = {blob_id for blob_id, is_deleted in zip(owners.values(), outcomes, strict=True) if not is_deleted}
    return [blob_id for blob_id in blob_ids if blob_id in kept]
