"""The default redundancy of a single server with several disks, used unless the operator defines STANDARD."""

from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Final

from app.core.placement.cluster_map import (
    IN,
    NO_COMPRESSION,
    STANDARD,
    Device,
    Placement,
    Profile,
    erasure_coded_profile,
    replicated_profile,
)

NODE_ID: Final = "server"
"""The only node of a single machine's layout."""
_COPIES_UP_TO = 3
_ONE_MORE_FROM = 9
_DATA_MAX = 8
_TOLERANCE = 0.97  # disks of the same nominal size differ slightly


def profile_for_disks(disks: int) -> Profile:
    """Two copies on 2 or 3 disks. From 4 disks on each object is spread over all of them, at most 11: any two may fail,
    any three from 9 disks on."""
    if disks <= _COPIES_UP_TO:
        return replicated_profile(0, STANDARD, min(disks, 2))
    parity = 3 if disks >= _ONE_MORE_FROM else 2
    return erasure_coded_profile(0, STANDARD, min(disks - parity, _DATA_MAX), parity)


def profile_after_change(placement: Placement, disks: Collection[Device], compression: str) -> Profile | None:
    """The new profile of STANDARD for these disks; None if it stays, or if an operator chose it.

    The control state does not record who chose it. It counts as the default if this rule would keep it."""
    found = placement.profile_for(STANDARD)
    if found is None:
        return replace(profile_for_disks(len(disks)), compression=compression)
    present, plain = replace(found, number=0), replace(found, number=0, compression=NO_COMPRESSION)
    before = [one for one in placement.devices.values() if one.state == IN]
    is_default = plain in map(profile_for_disks, range(1, len(before) + 1)) and _successor(plain, before) == plain
    wanted = replace(_successor(plain, disks), compression=compression)
    return wanted if is_default and found.compression in (NO_COMPRESSION, compression) and present != wanted else None


def _successor(present: Profile, disks: Collection[Device]) -> Profile:
    """A wider profile needs more disks for each object, and so more of the small ones. It is chosen only if more data
    then fits, or if objects survive more failures and the last disk pays for that. A single copy never stays."""
    if present.width > len(disks):
        return profile_for_disks(len(disks))
    present = profile_for_disks(min(2, len(disks))) if present.width == 1 else present
    sizes = sorted(one.capacity_bytes for one in disks)

    def is_better(wider: Profile) -> bool:
        if wider.parity > present.parity:
            return _usable(wider, sizes) >= _TOLERANCE * _usable(present, sizes[1:])
        return _usable(wider, sizes) > _usable(present, sizes)

    wider = (one for one in map(profile_for_disks, range(1, len(disks) + 1)) if one.width > present.width)
    return max(filter(is_better, wider), key=lambda one: (one.parity, _usable(one, sizes)), default=present)


def _usable(profile: Profile, sizes: Sequence[int]) -> float:
    """The object data that fits on disks of these ascending sizes. Each takes at most one fragment of a chunk."""
    rests = (sum(sizes[: len(sizes) - large]) / (profile.width - large) for large in range(profile.width))
    return min(rests) * profile.needed
