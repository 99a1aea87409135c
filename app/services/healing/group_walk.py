"""The parameters and the result of one walk over a placement group. See sweep.py."""

from dataclasses import dataclass, field
from functools import cached_property
from typing import Final

from app.core import limits
from app.core.placement.cluster_map import (
    Profile,
)
from app.core.placement.margins import (
    Exposure,
    Margin,
    exposure_of,
    margin_of,
)
from app.services.healing.doubts import Doubts
from app.services.healing.ledger import GroupCounts, GroupState
from app.services.healing.redundancy import (
    ClusterView,
    FragmentLocations,
    GroupKey,
    fragment_homes,
)
from app.services.placement.fragments import home_of

WRITE_SECONDS: Final = 0.05
"""About the time of a write to hard disks."""

ProfileAndBlob = tuple[Profile, FragmentLocations]


@dataclass(slots=True)
class WalkResult:
    """The result of a walk so far. `has_work`: a later walk may repair more. `is_complete`: nothing found so far
    keeps the group from being complete. `has_young`: a blob is to be counted again soon. `has_loss`: an
    unreadable blob may be needed. `awaited`: homes that have no room; they do not count as `has_work`.
    `uses_handoffs`: as in GroupState."""

    counts: GroupCounts = field(default_factory=GroupCounts)
    doubts: Doubts = field(default_factory=Doubts)
    awaited: set[int] = field(default_factory=set)
    uses_handoffs: bool = False
    has_loss: bool = False
    has_young: bool = False
    lacks_fragments: bool = False
    has_work: bool = False
    is_complete: bool = True


@dataclass(frozen=True)
class GroupWalk:
    """The parameters of one walk over a group. `began`: its start by the wall clock and by TimeDeps.monotonic_ms.
    `repairs`: blobs are repaired, not only counted. `immediate`: fragments that other nodes are about to move home are
    not waited for. `handoffs`: further devices to list, which the comparison of digests adds."""

    view: ClusterView
    key: GroupKey
    began: tuple[int, int]
    state: GroupState
    repairs: bool
    immediate: bool = False
    handoffs: set[int] = field(default_factory=set)

    @property
    def date_ms(self) -> int:
        return self.began[0]

    @property
    def at_ms(self) -> int:
        return self.began[1]

    @cached_property
    def homes(self) -> tuple[int, ...]:
        return self.view.homes(self.key)

    @cached_property
    def former_homes(self) -> tuple[int, ...]:
        return self.view.former_homes(self.key)

    def devices_to_ask(self) -> list[int]:
        """Devices whose lists are compared: home devices, `handoffs`, and former homes while the group moves. A
        repairing walk of a moving group asks all devices, since the last fragments of a blob may be on any handoff.

        Home devices come last, so that a fragment that moves home meanwhile is found on one of the two.
        """
        near = [n for n in self.view.all_homes(self.key) if n in self.view.up]
        far = self.view.up if self.repairs and self.is_moving() else self.handoffs
        return sorted(far.difference(near)) + near[::-1]

    def is_stray(self, profile: Profile, blob: FragmentLocations) -> bool:
        """Whether only handoffs have a blob, and too little of it to be read. Earlier releases left such fragments of
        deleted blobs. The census finds the objects that are really lost."""
        if self.is_moving() or blob.distinct_fragments >= profile.needed:
            return False
        return all(numbers.isdisjoint(self.homes) for numbers in blob.where.values())

    def is_moving(self) -> bool:
        """Whether the group is moving from former home devices."""
        return bool(self.former_homes)

    def has_left_behind(self, blob: FragmentLocations) -> bool:
        """Whether a fragment is on its former home, and not on its present one."""
        return self.is_moving() and any(
            home_of(self.former_homes, index) in numbers and home_of(self.homes, index) not in numbers
            for index, numbers in blob.where.items()
        )

    def has_devices_down(self) -> bool:
        """Whether a device of the cluster is down. A blob that has fragments only there would be overlooked."""
        return not self.view.serving <= self.view.up

    def awaits_hosts(self, profile: Profile, blob: FragmentLocations) -> bool:
        """Whether hosts that have sent no heartbeat yet, as in the start of a cluster, would make a blob readable."""
        if self.at_ms >= self.state.since_ms + limits.HEAL_EPOCH_SETTLE_SECONDS * 1000:
            return False
        devices = self.view.placement.devices
        unheard = {n for n in self.view.serving.intersection(self.homes) if devices[n].node_id not in self.view.health}
        awaited = sum(home in unheard and not blob.where.get(i) for i, home in fragment_homes(profile, self.homes))
        return blob.distinct_fragments + awaited >= profile.needed

    def is_waiting_for_moves(self) -> bool:
        """Whether fragments on former home devices and handoff devices are still left to their nodes, which move
        them."""
        until_ms = max(self.state.since_ms, self.state.moves_ms) + limits.HEAL_PUSH_WAIT_SECONDS * 1000
        return not self.immediate and self.view.is_pending(self.key) and self.at_ms < until_ms

    def margin_of(self, profile: Profile, blob: FragmentLocations) -> Margin:
        return margin_of(self.view.placement, profile, blob.where, self.homes)

    def exposure_of(self, profile: Profile, blob: FragmentLocations) -> Exposure:
        return exposure_of(self.view.placement, profile, blob.where, self.homes, self.view.up)

    def is_scarce(self, profile: Profile, blob: FragmentLocations) -> bool:
        """Whether one failure could lose the fragments that were found, but not those at the homes that are up."""
        if blob.distinct_fragments <= profile.needed:
            return True
        reachable = {index: (home,) for index, home in fragment_homes(profile, self.homes) if home in self.view.up}
        expected = margin_of(self.view.placement, profile, reachable).at_most(Margin(1, 1, 1))
        return not self.margin_of(profile, blob).covers(expected)

    def verifies_moves(self) -> bool:
        """Whether this walk must read the fragments that have a new home."""
        return self.repairs and self.is_moving() and not self.state.is_verified
