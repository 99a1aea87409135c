"""Decides where the fragments of one put are written, and when it may be acknowledged. store.py does the I/O."""

from collections import Counter
from collections.abc import Callable, Collection, Container, Iterable, Sequence
from typing import NamedTuple

from app.core.errors import Conflict, DataUnavailable, Full, StoreError
from app.core.model import BlobId
from app.core.placement.cluster_map import IN, Device, Placement
from app.core.placement.group_assignment import handoffs
from app.core.placement.margins import HOST, ZONE, domains_of
from app.core.placement.upload_room import is_guarded, lacks_room_for, survives_one
from app.core.placement.zones import devices_in
from app.services.placement.fragments import home_of, profile_and_homes, write_quorum


class FragmentWrite(NamedTuple):
    """The write of fragment (or copy) `fragment` to device number `device`."""

    fragment: int
    device: int


class WriteProgress:
    """The state of one put: which writes were started, which fragments are durable, and where to write next. Pure.

    `is_promising` is False for a device that is likely down or slow; it is tried only when no other is left.
    `is_up` is False for one that is likely down. `devices_up`: see fragments.write_quorum.
    Raises as `profile_and_homes`."""

    def __init__(
        self,
        placement: Placement,
        blob_id: BlobId,
        is_promising: Callable[[int], bool],
        is_up: Callable[[int], bool],
        devices_up: Callable[[], int] | None,
    ) -> None:
        self.profile, self._homes = profile_and_homes(placement, blob_id)
        self._placement = placement
        self._blob_id = blob_id
        self._devices_up = devices_up
        self._spares: list[int] | None = None
        self._is_promising = is_promising
        self._is_up = is_up
        self._spreading: list[int] = []  # the kinds of failure domains for which `spread_further` has begun writes
        self._left_out: list[FragmentWrite] = []
        self.begun: list[FragmentWrite] = []
        self.pending: set[FragmentWrite] = set()
        self.stored: list[FragmentWrite] = []
        self.durable: dict[int, int] = {}
        self.failures: dict[int, StoreError] = {}
        self._full: set[int] = set()  # those of the failed devices that lack space
        self.conflicts = 0

    def begin(self) -> list[FragmentWrite]:
        """The first write of every fragment."""
        return [step for step in map(self._first, range(self.profile.width)) if step is not None]

    def on_stored(self, step: FragmentWrite) -> None:
        """The device holds the fragment durably."""
        self.pending.discard(step)
        self.stored.append(step)
        if self.durable.get(step.fragment) != self._home(step.fragment):
            self.durable[step.fragment] = step.device

    def on_failed(self, step: FragmentWrite, error: StoreError) -> FragmentWrite | None:
        """The device refused or did not respond. Returns the next write, None when none is possible or needed."""
        self.pending.discard(step)
        if isinstance(error, Conflict):  # an id is never reused for other bytes, so the device has this fragment
            self.conflicts += 1
            self.durable.setdefault(step.fragment, step.device)
            return None
        self.failures[step.device] = error
        if isinstance(error, Full):
            self._full.add(step.device)
        under_way = any(other.fragment == step.fragment for other in self.pending)
        return None if under_way or step.fragment in self.durable else self._next_handoff(step.fragment)

    def on_late(self, step: FragmentWrite) -> FragmentWrite | None:
        """The device is late. Returns another write to start meanwhile, None when none is possible or needed."""
        return self._next_handoff(step.fragment) if step in self.pending and step.fragment not in self.durable else None

    @property
    def has_quorum(self) -> bool:
        """Whether a write quorum of distinct devices holds the chunk. False when all devices had the id already: then
        it was used twice."""
        if (self.conflicts and not self.stored) or len(self.durable) < self.profile.needed:
            return False
        return len(set(self.durable.values())) >= write_quorum(self.profile, self._devices_up)

    @property
    def is_acceptable(self) -> bool:
        """Whether the put may be acknowledged."""
        return self.has_quorum and not self._weakened_by_full_devices()

    def spread_further(self) -> list[FragmentWrite]:
        """The next writes of a put that full devices have left on too few hosts or zones, once all others have ended:
        to the homes that were left out, and then to one more handoff at a time."""
        if self.pending:
            return []
        kinds = self._spreading = self._weakened_by_full_devices()
        if not kinds:
            return []
        if left_out := self._left_out:
            self._left_out = []
            return list(map(self._begun, left_out))
        shares = {kind: self._shares(kind, self.durable.values()) for kind in (HOST, ZONE)}
        most = len(self.durable) - self.profile.needed

        def share(kind: int, number: int) -> int:
            return shares[kind][self._domains_of(number)[kind]]

        away = (index for index, number in self.durable.items() if number != self._home(index))
        crowded = (index for index in away if share(kinds[0], self.durable[index]) > most)
        roomy = (number for number in self._spares or () if all(share(kind, number) < most for kind in kinds))
        index, number = next(crowded, None), next(roomy, None)
        if index is None or number is None or self._spares is None:
            return []
        self._spares.remove(number)
        return [self._begun(FragmentWrite(index, number))]

    def _weakened_by_full_devices(self) -> list[int]:
        """The kinds of failure domains, HOST and ZONE, of which the chunk depends on one, but would not if no device
        were full, now or once the failed ones return. See upload_room.py."""
        if not self._full:
            return []
        return [
            kind
            for kind in (HOST, ZONE)
            if not survives_one(self._shares(kind, self.durable.values()).values(), self.profile)
            and is_guarded(self._placement, self.profile, kind)
            and (
                (self._is_displaced(kind) and self._would_survive(kind))
                or lacks_room_for(self._placement, self.profile, self._working_devices(), self._full, kind)
            )
        ]

    def _would_survive(self, kind: int) -> bool:
        """Whether the chunk would survive the loss of one host or zone if the full devices had taken their fragments,
        or may once the writes of `spread_further` have ended."""
        if self.pending and kind in self._spreading:
            return True
        usable = [step for step in (*self.begun, *self._left_out) if self._would_store(step)]
        with_room = dict(reversed(usable))  # the first choice for each fragment
        with_room |= {step.fragment: step.device for step in usable if self._is_at_home(step)}
        return survives_one(self._shares(kind, with_room.values()).values(), self.profile)

    def _would_store(self, step: FragmentWrite) -> bool:
        """If the device had room. A slow one is expected to, until it fails."""
        if step.device in self._full or step in self.stored:
            return True
        return step.device not in self.failures and self._is_up(step.device)

    def _working_devices(self) -> set[int]:
        """Those that are in, full or not. Until a failure is known everywhere, only this put may have noticed it. So
        a device that was not tried has failed too if all the tried ones of its host have."""
        responded = self._full.union(step.device for step in self.stored)
        failed_hosts = self._shares(HOST, self.failures).keys() - self._shares(HOST, responded).keys()

        def works(device: Device) -> bool:
            number = device.number
            return number not in self.failures and device.node_id not in failed_hosts and self._is_up(number)

        return {one.number for one in devices_in(self._placement) if one.number in responded or works(one)}

    def _is_displaced(self, kind: int) -> bool:
        """Whether a fragment is not stored in the host or zone of a full device that refused it."""
        return any(
            step.fragment not in self.durable
            or self._domains_of(self.durable[step.fragment])[kind] != self._domains_of(step.device)[kind]
            for step in self.begun
            if step.device in self._full
        )

    def _shares(self, kind: int, numbers: Iterable[int]) -> Counter[str]:
        return Counter(self._domains_of(number)[kind] for number in numbers)

    def _domains_of(self, number: int) -> tuple[str, str, str]:
        return domains_of(self._placement, number) if number in self._placement.devices else ("", "", "")

    def _is_at_home(self, step: FragmentWrite) -> bool:
        return step.device == self._home(step.fragment)

    def awaits_redundancy(self, late: Container[FragmentWrite]) -> bool:
        """Whether the loss of one host or zone would lose the chunk now, but not once the pending writes are done. That
        happens when one stores several fragments. Writes that are `late` or unlikely to succeed do not count."""
        durable = [FragmentWrite(*step) for step in self.durable.items()]
        expected = [step for step in self.pending if step not in late and self._is_promising(step.device)]
        return any(
            not self._survives_any(level, durable) and self._survives_any(level, [*durable, *expected])
            for level in (HOST, ZONE)
        )

    def awaits_any(self, late: Container[FragmentWrite]) -> bool:
        """Whether a write is pending that is neither `late` nor unlikely to succeed."""
        return any(step not in late and self._is_promising(step.device) for step in self.pending)

    def can_do_without(self, steps: Container[FragmentWrite]) -> bool:
        """Whether the other writes are likely to reach the quorum."""
        others = self._likely_without(steps)
        if len({step.fragment for step in others}) < self.profile.needed:
            return False
        return len({step.device for step in others}) >= write_quorum(self.profile, self._devices_up)

    def depends_on(self, late: Collection[FragmentWrite]) -> bool:
        """Whether the put needs these writes for its quorum, or to survive the loss of a host or zone."""
        others = self._likely_without(late)
        return not self.can_do_without(late) or any(
            not self._survives_any(level, others) and self._survives_any(level, [*others, *late])
            for level in (HOST, ZONE)
        )

    def _likely_without(self, steps: Container[FragmentWrite]) -> list[FragmentWrite]:
        likely = (step for step in self.pending if step not in steps and self._is_promising(step.device))
        return [*(FragmentWrite(*step) for step in self.durable.items()), *likely]

    def _survives_any(self, level: int, steps: Sequence[FragmentWrite]) -> bool:
        """Whether these fragments stay readable after the loss of any one host or zone."""
        fragments = [(step.fragment, self._domains_of(step.device)[level]) for step in steps]
        return all(
            len({index for index, domain in fragments if domain != lost}) >= self.profile.needed
            for lost in {domain for _, domain in fragments}
        )

    @property
    def is_complete(self) -> bool:
        """Whether every fragment is durable on its home device."""
        return all(self.durable.get(index) == self._home(index) for index in range(self.profile.width))

    def error(self) -> StoreError:
        """Why the put is not acceptable."""
        if self.conflicts and not self.stored:
            return Conflict("a blob id was used twice")
        if self.has_quorum:
            hosts = ", ".join(sorted(self._shares(HOST, self._full)))
            return Full(f"the chunk would not survive the loss of one host or zone, because disks of {hosts} are full")
        devices = len(set(self.durable.values()))
        why = "; ".join(f"device {number}: {error}" for number, error in sorted(self.failures.items())[:4])
        needed = max(1, write_quorum(self.profile, self._devices_up))
        what = f"{devices} of {needed} required devices stored the chunk ({why or 'too few devices'})"
        full = self._full
        would_suffice = len(full.union(self.durable.values())) >= needed  # with space, despite the failed devices
        return Full(what) if full and (would_suffice or full == self.failures.keys()) else DataUnavailable(what)

    def _home(self, index: int) -> int:
        return home_of(self._homes, index)

    def _first(self, index: int) -> FragmentWrite | None:
        step = FragmentWrite(index, self._home(index))
        if self._is_promising(step.device):
            return self._begun(step)
        self._left_out.append(step)
        return self._next_handoff(index)

    def _next_handoff(self, index: int) -> FragmentWrite | None:
        if self._spares is None:
            devices = self._placement.devices  # a draining one may be switched off as soon as it is empty
            spares = (number for number in handoffs(self._placement, self._blob_id) if devices[number].state == IN)
            self._spares = sorted(spares, key=lambda number: not self._is_promising(number))
        home = next((step for step in self._left_out if step.fragment == index), None)
        if self._spares and (home is None or self._is_promising(self._spares[0])):
            return self._begun(FragmentWrite(index, self._take_spare(self._spares, index)))
        if home is None:
            return None
        self._left_out.remove(home)
        return self._begun(home)

    def _take_spare(self, spares: list[int], index: int) -> int:
        """Take the first handoff in the zone, and then on the host, with the fewest other fragments."""
        places = {other: self._home(other) for other in range(self.profile.width)}
        for step in self._left_out:
            del places[step.fragment]
        places.update(self.begun)  # the latest write of each fragment
        places.update(self.durable)
        others = [self._domains_of(device) for other, device in places.items() if other != index]
        zones, hosts = Counter(domains[ZONE] for domains in others), Counter(domains[HOST] for domains in others)

        def crowding(number: int) -> tuple[bool, int, int]:
            host, _, zone = self._domains_of(number)
            return not self._is_promising(number), zones[zone], hosts[host]

        spare = min(spares, key=crowding)
        spares.remove(spare)
        return spare

    def _begun(self, step: FragmentWrite) -> FragmentWrite:
        self.pending.add(step)
        self.begun.append(step)
        return step
