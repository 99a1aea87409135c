"""Keeps conversions and lifecycle transitions from replacing a chunk with a weaker one.

With one of three hosts missing, three copies still survive another host, but a new chunk of 4+2 does not. A new chunk
must survive as many failures as the old one, or as its profile does with all hosts. See docs/internals/cluster.md.
"""

from dataclasses import replace

from app.core.errors import Unavailable
from app.core.model import BlobId
from app.core.placement.cluster_map import IN, STANDARD, Placement, Profile, profile_number_of
from app.core.placement.group_assignment import disk_losses_survived, host_losses_survived, next_epoch
from app.core.placement.margins import Margin, largest_margin_of, margin_of
from app.core.placement.zones import zone_losses_survived
from app.services.placement.footprints import find_fragments
from app.services.placement.store import ClusterChunkStore
from app.services.placement.write_progress import WriteProgress


class WeakerChunk(Unavailable):
    """A rewrite has to wait, so the old chunk was kept."""


class RewriteGuard:
    """The methods raise WeakerChunk. `old` and `new` are placed blobs."""

    def __init__(self, chunks: ClusterChunkStore) -> None:
        self._chunks = chunks
        self._deps = chunks.deps
        self._inputs: object = None
        self._whole = Placement()
        self._aims: dict[int, Margin] = {}

    def check_planned(self, old: BlobId, new: BlobId) -> None:
        """Before a blob like `new` is written, so that a long outage causes no reads and writes in vain."""
        placement, is_up = self._deps.placement(), self._deps.is_node_up
        progress = WriteProgress(placement, new, is_up, is_up, self._deps.devices_up)
        where = {index: [number] for index, number in progress.begin() if is_up(number)}
        self._check(placement, old, progress.profile, margin_of(placement, progress.profile, where))

    def check_stored(self, old: BlobId, new: BlobId) -> None:
        """Before `new` replaces `old`."""
        self._chunks.finish_writes()
        placement = self._deps.placement()
        profile, (where, _) = placement.profiles[profile_number_of(new)], find_fragments(self._deps, new)
        self._check(placement, old, profile, margin_of(placement, profile, where, placement.homes(new)))

    def _check(self, placement: Placement, old: BlobId, profile: Profile, margin: Margin) -> None:
        aim, former = self._aim(placement, profile), placement.profiles[profile_number_of(old)]
        standard = self._whole.profile_for(STANDARD)
        is_lowered = profile == placement.profile_for(STANDARD) and standard and profile.parity < standard.parity
        if is_lowered and profile.parity < former.parity:  # the chunk would keep that profile after the outage
            raise WeakerChunk(f"objects would get {profile.text} permanently; {_awaited(placement, set())}")
        if margin.covers(aim):
            return
        where, silent = find_fragments(self._deps, old, everywhere=True)
        # An absent device may return with any fragment: as a home, a former home or a handoff.
        may_be_stronger = silent or any(device.silent for device in placement.devices.values())
        if may_be_stronger or not margin.covers(aim.at_most(largest_margin_of(placement, former, where))):
            raise WeakerChunk(f"objects could survive fewer failures than now; {_awaited(placement, silent)}")

    def _aim(self, placement: Placement, profile: Profile) -> Margin:
        """What the profile survives once the devices that are marked out for an outage have returned."""
        inputs = placement.current, placement.devices, placement.classes
        if inputs != self._inputs:
            returned = {n: replace(one, state=IN, silent=False) for n, one in placement.devices.items() if one.silent}
            whole = next_epoch(replace(placement, devices={**placement.devices, **returned})) if returned else placement
            self._inputs, self._whole, self._aims = inputs, whole, {}
        if profile.number not in self._aims:
            counts = host_losses_survived, disk_losses_survived, zone_losses_survived
            self._aims[profile.number] = Margin(*(count(self._whole, profile) for count in counts))
        return self._aims[profile.number]


def _awaited(placement: Placement, silent: set[int]) -> str:
    absent = sorted(silent.union(number for number, device in placement.devices.items() if device.silent))
    if not absent:
        return "waiting until the disks have free space and respond in time"
    return f"waiting until device {absent[0]} is back or removed"
