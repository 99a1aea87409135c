"""Decides whether the digests of a placement group are enough to count its blobs, or which devices must be listed."""

from collections.abc import Mapping, Sequence
from typing import Final

from app.core import limits
from app.services.healing.digests import AgreeingBlobs, HeldDigests, agreeing_blobs, devices_to_compare, known_digests
from app.services.healing.group_walk import WRITE_SECONDS, GroupWalk, WalkResult
from app.services.healing.handed_off import check_handoffs
from app.services.healing.ledger import GroupState, Prefetched, group_signature
from app.services.healing.redundancy import ClusterView, DeviceByNumber, GroupKey, TimeDeps

_DIGEST_TRIES: Final = 4
_PREFETCH_MS: Final = 5_000  # digests that were fetched together are used for this long


class DigestComparer:
    """The first step of a walk over a group."""

    def __init__(self, device: DeviceByNumber, clocks: TimeDeps) -> None:
        self._device = device
        self._clocks = clocks

    def prefetch(self, view: ClusterView, groups: Mapping[GroupKey, GroupState]) -> None:
        """Fetch the digests for the next comparison of these groups, with one request to each device."""
        asked = {
            key: devices_to_compare(view, key, asks_all=state.asks_handoffs(view, key)) for key, state in groups.items()
        }
        found = known_digests(self._device, view, asked)
        until_ms = self._clocks.monotonic_ms() + _PREFETCH_MS
        for key, state in groups.items():
            state.prefetched = Prefetched(group_signature(view, key), until_ms, frozenset(asked[key]), found[key])

    def compare(self, walk: GroupWalk, found: WalkResult) -> list[AgreeingBlobs] | None:
        """None if the group must be listed. Digests also differ during each write, so those of a large group are
        compared several times, unless it is known to need repair."""
        view, key, state = walk.view, walk.key, walk.state
        if walk.verifies_moves():
            return None
        is_handed_off = view.is_handed_off(key)
        numbers = devices_to_compare(view, key, asks_all=is_handed_off)
        known = None if walk.repairs else state.prefetched
        if walk.repairs and walk.is_moving():
            numbers = walk.devices_to_ask()
        elif not is_handed_off and state.asks_handoffs(view, key):
            known = self._fetch(walk, devices_to_compare(view, key, asks_all=True), known)
            if self._must_list_handoffs(walk, known.held, found):
                return None
        for _ in range(_DIGEST_TRIES):
            fetched, known = self._fetch(walk, numbers, known).held, None
            held = {number: fetched[number] for number in numbers if number in fetched}
            if is_handed_off:
                walk.handoffs.update(number for number in numbers if held.get(number, True))
            if len(held) < len(set(numbers)):
                return None
            agreeing = agreeing_blobs(view, key, held, is_handed_off=is_handed_off)
            is_large = any(one.count > limits.HEAL_PAGE_NAMES for each in held.values() for one in each.values())
            reachable = view.up.intersection(walk.homes)
            is_explained = not state.counts.not_full or len(reachable) < len(set(walk.homes))
            if agreeing is not None or not (is_large and is_explained and all(held[home] for home in reachable)):
                return agreeing
            self._clocks.pause(WRITE_SECONDS)
        return None

    def _must_list_handoffs(self, walk: GroupWalk, held: HeldDigests, found: WalkResult) -> bool:
        """If one does not respond, the group is counted by the other devices, and reported as not swept."""
        check = check_handoffs(self._device, walk.view, walk.key, held)
        if check.is_partial:
            found.uses_handoffs = found.has_young = found.doubts.is_partial = True
        walk.handoffs.update(check.to_list)
        return bool(check.to_list)

    def _fetch(self, walk: GroupWalk, numbers: Sequence[int], known: Prefetched | None) -> Prefetched:
        """Reuse `known` if all these devices were asked for it. It can lack some, for example since a home is
        full."""
        if known is not None and known.asked.issuperset(numbers):
            return known
        held = known_digests(self._device, walk.view, {walk.key: numbers})[walk.key]
        return Prefetched(group_signature(walk.view, walk.key), walk.at_ms, frozenset(numbers), held)
