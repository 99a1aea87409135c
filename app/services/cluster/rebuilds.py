"""Decides whether devices that have been unreachable for long are marked out, so that the others rebuild their data.

A server asks for its disks, and the leader of a cluster for its hosts. The rebuild must gain something, and leave room
for uploads. With one fragment on each disk, it only puts two on one: 2+2 on three disks survives one more failure, with
or without it. With 4+2 on three hosts that are 75 % full, two would have to hold 112 %. See docs/internals/cluster.md.
"""

from collections.abc import Iterable, Set
from dataclasses import replace
from functools import cached_property
from typing import Final, NamedTuple

from app.core import limits
from app.core.placement.capacity import Capacity, Fill, fullest
from app.core.placement.cluster_map import IN, OUT, STANDARD, Placement, Profile
from app.core.placement.group_assignment import next_epoch
from app.core.placement.margins import Margin, margin_of, smallest
from app.core.placement.upload_reserve import reserve_bytes
from app.services.cluster.last_copies import Health
from app.services.cluster.long_outages import is_empty
from app.services.cluster.moves import DiskPaths, device_name

RECONSIDER_SECONDS: Final = 30  # after a refusal; a decision takes about 0.1 s with 1,000 devices
_UNREADABLE: Final = Margin(-1, -1, -1)


class Refusal(NamedTuple):
    """Why devices stay in the layout. `limit`: the device that would be too full, if only space is missing."""

    reason: str
    limit: Fill | None = None


class _Effect(NamedTuple):
    """The failures that the weakest chunks of a profile survive, without and with a rebuild. `relieved`: how many
    fewer groups are that weak afterwards. Some stay so if a disk of another host is down."""

    now: Margin
    then: Margin
    relieved: int

    @property
    def is_gain(self) -> bool:
        return self.relieved > 0 or not self.now.covers(self.then)


class Rebuild:
    """The rebuild of the `absent` devices. `down`: all that do not work. Further judgements by one object are cheap."""

    def __init__(self, placement: Placement, absent: Set[int], down: Set[int], *, is_cluster: bool) -> None:
        self._before = placement
        self._absent = frozenset(absent)
        self._down = self._absent.union(down)
        self._is_cluster = is_cluster
        self._working = sum(one.state == IN and n not in self._down for n, one in placement.devices.items())
        self._effects: dict[tuple[Profile, Profile], _Effect] = {}

    @cached_property
    def _after(self) -> Placement:
        devices = self._before.devices
        out = {number: replace(devices[number], state=OUT, silent=True) for number in self._absent}
        return next_epoch(replace(self._before, devices={**devices, **out}))

    def refusal(self, health: Health, paths: DiskPaths) -> Refusal | None:
        """None if the devices are to be marked out."""
        if not self._working:
            return Refusal("no other device works")
        if self._restores_uploads():  # even if the rebuild will stop at the reserve
            return None
        is_blocking = self._is_cluster and self._before.previous is not None  # no transition ends while a host is down
        if not is_blocking and (reason := self.why_useless(health)):
            return Refusal(reason)
        if limit := self.limit(health):
            name = device_name(self._before.devices[limit.number], paths)
            return Refusal(f"{name} would be {limit.percent} % full", limit)
        return None

    def _restores_uploads(self) -> bool:
        """Whether only the lower default profile has a write quorum. A server lowers its quorum instead."""
        now, then = (each.profile_for(STANDARD) for each in (self._before, self._after))
        return bool(self._is_cluster and now and then and then.quorum <= self._working < now.quorum)

    def why_useless(self, health: Health) -> str:
        """Empty if stored or new objects would survive more failures, and none fewer."""
        standard, successor = (each.profile_for(STANDARD) for each in (self._before, self._after))
        used = (one for one in self._before.profiles_in_use() if one == standard or not is_empty(one, health.values()))
        effects = [self._effect(profile, profile) for profile in used]
        if standard and successor and successor.parity < standard.parity:  # see long_outages.py
            if not any(one.is_gain and not one.now.hosts for one in effects):
                return f"no other host can take their copies, and new objects would have {successor.text}"
        elif standard and successor:
            effects.append(self._effect(standard, successor))
        is_weaker = any(one.then.disks < one.now.disks or one.then.hosts < one.now.hosts for one in effects)
        if is_weaker or not any(one.is_gain for one in effects):
            return "objects would survive no more failures than they do now"
        return ""

    def limit(self, health: Health) -> Fill | None:
        """The fullest device that would get more data, and then have too little room for uploads.

        The estimate extrapolates from the hosts that are up, so a new leader needs no report of the absent ones."""
        capacity = Capacity(self._before, {name: node for name, node in health.items() if node.up})
        now, then = capacity.projected(self._before), capacity.projected(self._after)
        growing = {n: fill for n, fill in then.items() if fill.used > (now[n].used if n in now else 0)}
        return fullest({number: fill for number, fill in growing.items() if _is_nearly_full(fill)})

    def _effect(self, profile: Profile, successor: Profile) -> _Effect:
        """In the groups that are readable now."""
        if (profile, successor) not in self._effects:
            now = dict(enumerate(self._margins(self._before, profile, range(self._before.groups))))
            readable = [group for group, margin in now.items() if margin != _UNREADABLE]
            before, after = [now[group] for group in readable], list(self._margins(self._after, successor, readable))
            least, then = smallest(before) or _UNREADABLE, smallest(after) or _UNREADABLE
            weak, still_weak = (sum(one.disks <= least.disks for one in each) for each in (before, after))
            self._effects[profile, successor] = _Effect(least, then, weak - still_weak)
        return self._effects[profile, successor]

    def _margins(self, placement: Placement, profile: Profile, groups: Iterable[int]) -> Iterable[Margin]:
        for group in groups:
            homes = placement.current.homes(profile.width, group)
            places = ((index, homes[index % len(homes)]) for index in range(profile.width if homes else 0))
            where = {index: (home,) for index, home in places if home not in self._down}
            yield margin_of(placement, profile, where) if len(where) >= profile.needed else _UNREADABLE


def _is_nearly_full(fill: Fill) -> bool:
    return fill.percent >= limits.DISK_NEARLY_FULL_PERCENT or fill.size - fill.used < reserve_bytes(fill.size)
