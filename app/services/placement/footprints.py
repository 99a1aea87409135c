"""How much of a blob the devices hold, without knowing its chunk. See ChunkStore.footprints."""

from collections import defaultdict
from collections.abc import Callable, Sequence

from gevent.pool import Pool

from app.core import limits
from app.core.errors import StoreError
from app.core.model import BlobId
from app.core.placement.cluster_map import Placement, fragment_id
from app.ports.storage import BlobFootprint
from app.services.placement.fragments import PlacementDeps, is_in_service, member_devices


def footprints_on_devices(deps: PlacementDeps, blob_ids: Sequence[BlobId]) -> list[BlobFootprint]:
    """Every device is asked, since fragments may be away from their homes. A blob is incomplete only if all devices
    are in service and have responded."""
    placement = deps.placement()
    wanted = [(blob_id, index) for blob_id in blob_ids for index in range(_width(placement, blob_id))]
    fragments, numbers = [fragment_id(*each) for each in wanted], member_devices(placement)
    pool = Pool(limits.LOCATE_DEVICES_AT_ONCE)
    responses = pool.map(lambda number: _held_on(deps, number, fragments), numbers)
    certain = None not in responses and all(is_in_service(placement, number) for number in placement.devices)
    places: dict[BlobId, list[tuple[int, int]]] = defaultdict(list)
    for number, held in zip(numbers, responses, strict=True):
        for at in held or ():
            places[wanted[at][0]].append((wanted[at][1], number))

    def measure(blob_id: BlobId) -> BlobFootprint:
        profile, found = placement.profile(blob_id), places.get(blob_id, [])
        if profile is None or not found:
            return BlobFootprint(0)
        incomplete = certain and len({index for index, _ in found}) < profile.needed
        return BlobFootprint(_fragment_bytes(deps, blob_id, found) * len(found), incomplete)

    return list(pool.map(measure, blob_ids))


def find_fragments(
    deps: PlacementDeps, blob_id: BlobId, *, everywhere: bool = False
) -> tuple[dict[int, set[int]], set[int]]:
    """The devices that have each fragment, and those that were not reached. Without `everywhere`, other devices are
    asked only if the homes lack a fragment."""
    placement = deps.placement()
    fragments = [fragment_id(blob_id, index) for index in range(_width(placement, blob_id))]
    members, pool = set(member_devices(placement)), Pool(limits.LOCATE_DEVICES_AT_ONCE)
    homes = members.intersection(placement.homes(blob_id))
    where: dict[int, set[int]] = {}
    silent = {number for number in members if not deps.is_node_up(number)}
    for numbers in (sorted(homes - silent), sorted(members - homes - silent)):
        for number, held in zip(numbers, pool.map(lambda one: _held_on(deps, one, fragments), numbers), strict=True):
            silent.update([number] if held is None else [])
            for index in held or ():
                where.setdefault(index, set()).add(number)
        if len(where) == len(fragments) and not everywhere:
            break
    return where, silent


def has_all_fragments(deps: PlacementDeps, blob_id: BlobId) -> bool:
    """Whether every fragment is on a device that responds."""
    return 0 < len(find_fragments(deps, blob_id)[0]) == _width(deps.placement(), blob_id)


def fragment_length(deps: PlacementDeps, blob_id: BlobId, may_ask: Callable[[int], bool]) -> int | None:
    """The length that all fragments of a blob have, from one of its home devices; None if none of them tells it."""
    placement = deps.placement()
    for index, number in enumerate(placement.homes(blob_id)):
        try:
            if is_in_service(placement, number) and deps.is_node_up(number) and may_ask(number):
                with deps.device(number).open(fragment_id(blob_id, index)) as fragment:
                    return fragment.length
        except StoreError:  # another fragment is tried, and the callers only estimate
            continue
    return None


def _width(placement: Placement, blob_id: BlobId) -> int:
    profile = placement.profile(blob_id)
    return 0 if profile is None else profile.width


def _held_on(deps: PlacementDeps, number: int, fragments: Sequence[BlobId]) -> list[int] | None:
    """The positions of the fragments that a device has; None when it does not respond."""
    held: list[bool] = []
    try:
        for start in range(0, len(fragments), limits.SWEEP_ROWS):
            held += deps.device(number).has_many(fragments[start : start + limits.SWEEP_ROWS])
    except StoreError:
        return None
    return [at for at, is_held in enumerate(held) if is_held]


def _fragment_bytes(deps: PlacementDeps, blob_id: BlobId, places: Sequence[tuple[int, int]]) -> int:
    """The size that all fragments of a blob have; 1 when none can be opened, since 0 would mean absent."""
    for index, number in places:
        try:
            with deps.device(number).open(fragment_id(blob_id, index)) as reader:
                return reader.length
        except StoreError:  # every other fragment has the same size
            continue
    return 1
