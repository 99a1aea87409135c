"""The default redundancy of a single server with several disks, used unless the operator defines STANDARD."""

from typing import Final

from app.core.placement.cluster_map import STANDARD, Profile, erasure_coded_profile, replicated_profile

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
