"""The default redundancy of a single server with several disks, used unless the operator defines STANDARD."""

from dataclasses import replace
from typing import Final

from app.core.placement.cluster_map import IN, STANDARD, Placement, Profile, erasure_coded_profile, replicated_profile

NODE_ID: Final = "server"
"""The only node of a single machine's layout."""
_COPIES_UP_TO = 3
_ONE_MORE_FROM = 9
_DATA_MAX = 8


def profile_for_disks(disks: int) -> Profile:
    """Two copies on 2 or 3 disks. From 4 disks on each object is spread over all of them, at most 11: any two may fail,
    any three from 9 disks on."""
    if disks <= _COPIES_UP_TO:
        return replicated_profile(0, STANDARD, min(disks, 2))
    parity = 3 if disks >= _ONE_MORE_FROM else 2
    return erasure_coded_profile(0, STANDARD, min(disks - parity, _DATA_MAX), parity)


def profile_after_change(placement: Placement, disks: int, compression: str) -> Profile | None:
    """The new profile of STANDARD for this number of disks; None if it stays, or if an operator chose it."""
    found, wanted = placement.profile_for(STANDARD), replace(profile_for_disks(disks), compression=compression)
    present = None if found is None else replace(found, number=0)
    default = profile_for_disks(sum(one.state == IN for one in placement.devices.values()))
    is_default = present in (None, default, replace(default, compression=compression))
    return wanted if is_default and present != wanted else None
