"""Decides when a moved fragment may be deleted at its old place, and which fragments must move together.

The fragments of a blob move independently. If the hosts of a group change from (A, D, B) to (C, A, B), and fragment 1
reaches A before fragment 0 has left it, A holds two of three fragments. With 2+1, the blob then depends on A, although
both layouts survive any host. So fragment 1 stays on D until fragment 0 is on C.

The rule: after a deletion, a blob survives as many failures of hosts, disks and zones as it did before, or as it will
at its homes, whichever is less. See docs/internals/cluster.md.
"""

from collections.abc import Collection, Container, Iterable
from functools import partial
from itertools import compress
from typing import NamedTuple

from app.core.placement.cluster_map import Placement, Profile
from app.core.placement.margins import (
    DISK,
    HOST,
    ZONE,
    Margin,
    Where,
    counted_devices,
    domains_of,
    largest_margin_of,
    margin_at_home,
    margin_of,
)


class MoveRule(NamedTuple):
    """The rule for the blobs of one profile and group. `is_exhaustive`: no device has a fragment that `where` omits."""

    placement: Placement
    profile: Profile
    homes: tuple[int, ...]

    def home(self, index: int) -> int:
        return self.homes[index % len(self.homes)]

    def allows_deletion(self, where: Where, *, is_exhaustive: bool) -> bool:
        """Whether the misplaced fragments that are at their homes too may be deleted.

        The answer is for all of them, because several nodes may each delete one on the same evidence.
        """
        required = margin_at_home(*self)
        after = margin_of(self.placement, self.profile, where, self.homes)
        if is_exhaustive and not after.covers(required):
            required = required.at_most(largest_margin_of(self.placement, self.profile, where))
        return after.covers(required)

    def can_move(self, where: Where, indexes: Iterable[int], *, is_exhaustive: bool) -> bool:
        """Whether the deletion would be allowed once these fragments are copied to their homes."""
        return self.allows_deletion(self._copied_home(where, indexes), is_exhaustive=is_exhaustive)

    def moved_with(self, index: int, where: Where, movable: Collection[int], *, is_exhaustive: bool) -> set[int]:
        """The fragments that the holder of the misplaced fragment `index` moves; none if it has to wait.

        A fragment whose move weakens the blob is moved together with the first one that can move alone, or else with
        the first of all. Two devices that exchange fragments therefore never wait for each other, and nothing is copied
        long before it can be deleted. `movable`: the other misplaced fragments whose homes can take them.
        """
        can_move = partial(self.can_move, where, is_exhaustive=is_exhaustive)
        misplaced = {index, *movable}
        alone = {one for one in misplaced if can_move([one])}
        together = {index} | (misplaced - alone)
        if index == min(alone or misplaced) and can_move(together):
            return together
        return alone & {index}

    def copied_by_repair(
        self, where: Where, misplaced: Collection[int], with_room: Container[int], *, is_exhaustive: bool
    ) -> tuple[list[int], list[int]]:
        """Those of the `misplaced` fragments that are worth copying to their homes: the ones that can move alone or
        protect the blob better, and the ones that can then move together. The latter are in the order of their homes.

        Any other copy could not be deleted at its old place, and may take the space that the blob is waiting for.
        """
        now = largest_margin_of(self.placement, self.profile, where).at_most(margin_at_home(*self))
        alone = [
            index
            for index in misplaced
            if self.can_move(where, [index], is_exhaustive=is_exhaustive)
            or not now.covers(self._margin_with(where, [index]))
        ]
        movable = sorted((index for index in misplaced if self.home(index) in with_room), key=self.home)
        together = [index for index in movable if index not in alone]
        if together and self.can_move(where, movable, is_exhaustive=is_exhaustive):
            return alone, together
        needs_several = not alone and not now.covers(self._margin_with(where, misplaced))
        return list(misplaced) if needs_several else alone, []

    def _copied_home(self, where: Where, indexes: Iterable[int]) -> Where:
        return {**where, **{index: {*where[index], self.home(index)} for index in indexes}}

    def _margin_with(self, where: Where, indexes: Iterable[int]) -> Margin:
        copied = self._copied_home(where, indexes)
        return largest_margin_of(self.placement, self.profile, copied).at_most(margin_at_home(*self))

    def handoffs_for(self, index: int, where: Where, candidates: Iterable[int]) -> list[int]:
        """The devices for a fragment whose home is full, those that share the fewest failure domains first. If it is on
        a device already, only those that spread the blob further where it is weaker than at its homes."""
        domains = partial(domains_of, self.placement)
        others = counted_devices({one: each for one, each in where.items() if one != index}, self.homes, domains)

        def crowding(number: int) -> list[int]:
            return [sum(domains(number)[kind] == domains(one)[kind] for one in others) for kind in (ZONE, HOST, DISK)]

        ranked = sorted(candidates, key=crowding)
        if not where.get(index):
            return ranked
        now, aim = margin_of(self.placement, self.profile, where, self.homes), margin_at_home(*self)
        is_weak = [now[kind] < aim[kind] for kind in (ZONE, HOST, DISK)]
        best = min(list(compress(crowding(number), is_weak)) for number in where[index])
        return [number for number in ranked if list(compress(crowding(number), is_weak)) < best]
