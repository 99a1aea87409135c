"""Decides when a moved fragment may be deleted at its old place, and which fragments must move together.

The fragments of a blob move independently. If the hosts of a group change from (A, D, B) to (C, A, B), and fragment 1
reaches A before fragment 0 has left it, A holds two of three fragments. With 2+1, the blob then depends on A, although
both layouts survive any host. So fragment 1 stays on D until fragment 0 is on C.

The rule: after a deletion, a blob survives as many failures of hosts, disks and zones as it did before, or as it will
at its homes, whichever is less. See docs/internals/cluster.md.
"""

from collections.abc import Collection, Iterable
from functools import partial
from itertools import compress
from typing import NamedTuple

from app.core.placement.cluster_map import Placement, Profile
from app.core.placement.margins import (
    DISK,
    HOST,
    ZONE,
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

    def moved_with(self, index: int, where: Where, movable: Collection[int], *, is_exhaustive: bool) -> set[int]:
        """The fragments that the holder of the misplaced fragment `index` moves; none if it has to wait.

        A fragment whose move weakens the blob is moved together with the first one that can move alone, or else with
        the first of all. Two devices that exchange fragments therefore never wait for each other, and nothing is copied
        long before it can be deleted. `movable`: the other misplaced fragments whose homes can take them.
        """

        def can_move(indexes: Iterable[int]) -> bool:
            copied = {one: {*where[one], self.home(one)} for one in indexes}
            return self.allows_deletion({**where, **copied}, is_exhaustive=is_exhaustive)

        misplaced = {index, *movable}
        alone = {one for one in misplaced if can_move([one])}
        together = {index} | (misplaced - alone)
        if index == min(alone or misplaced) and can_move(together):
            return together
        return alone & {index}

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
