"""Decides what a follower must change in one key, and what a COMPLIANCE lock lets it change.

A follower does not let the primary remove such a lock, because that is what an attacker would do. Only in its first
copy does it give up a locked version, which it wrote as the primary. It keeps that in another bucket.
"""

from dataclasses import dataclass, field, replace
from typing import Final

from app.core import limits
from app.core.model import Attributes, ObjectLock, Version
from app.core.s3.headers import STANDARD
from app.core.s3.object_lock import COMPLIANCE
from app.core.s3.versions import CLOCK_SKEW_MS
from app.core.trusted_date import TrustedDate
from app.ports.sites import KeyState, VersionWithPage
from app.sites.bucket_copies import is_compliance_locked
from app.sites.messages import identity

_SMALL_BYTES_MAX: Final = limits.MIB  # of a key; more is copied in the background
_SMALL_PARTS_MAX: Final = 8  # each takes a round trip, and every append adds one


@dataclass(slots=True)
class KeyPlan:
    """What differs in one key."""

    key: bytes
    added: list[VersionWithPage] = field(default_factory=list)  # newest first
    amended: list[Version] = field(default_factory=list)
    removed: list[int] = field(default_factory=list)
    given_up: list[Version] = field(default_factory=list)  # locked ones, which must first be kept elsewhere
    changes_head: bool = False
    must_wait: bool = False  # for the end of a retention, which the primary's clock has reached already
    is_prevented: bool = False  # in part, by a lock

    @property
    def is_empty(self) -> bool:
        return not (self.added or self.amended or self.removed)

    @property
    def is_small(self) -> bool:
        """Whether a pass can wait for it."""
        size = sum(version.size for version, _ in self.added)
        parts = sum(version.part_count for version, _ in self.added)
        return size <= _SMALL_BYTES_MAX and parts <= _SMALL_PARTS_MAX


def plan_key(theirs: KeyState, ours: KeyState, date: TrustedDate, *, is_first_copy: bool) -> KeyPlan:
    """Plan the change to the primary's state. `ours`: has the versions with the numbers that `theirs` names."""
    plan = KeyPlan(theirs.key)
    own = {version.seq: version for version, _ in ours.versions}
    for stored in theirs.versions:
        mine = own.get(stored.version.seq)
        if mine is None or identity(mine) != identity(stored.version):
            plan.added.append(stored)
            if mine is not None and is_first_copy and is_compliance_locked(mine, date):
                plan.given_up.append(mine)
        elif not mine.delete_marker:
            _plan_amendment(plan, mine, stored.version.attributes, date, is_first_copy=is_first_copy)
    for mine in filter(None, map(own.get, theirs.absent)):
        _plan_removal(plan, mine, date, is_first_copy=is_first_copy)
    if ours.versions and not plan.is_empty:
        head = ours.versions[0].version
        stays = bool(theirs.versions) and identity(theirs.versions[0].version) == identity(head)
        is_amended = any(version.seq == head.seq for version in plan.amended)
        plan.changes_head = not head.delete_marker and (is_amended or not stays)
    return plan


def _plan_amendment(
    plan: KeyPlan, mine: Version, theirs: Attributes, date: TrustedDate, *, is_first_copy: bool
) -> None:
    attributes = followed_attributes(theirs, mine.attributes)
    old = mine.attributes.lock
    if is_compliance_locked(mine, date) and shortens_retention(old, theirs.lock):
        if is_first_copy:
            plan.given_up.append(mine)
        else:
            plan.is_prevented = True
            attributes = replace(attributes, lock=theirs.lock._replace(mode=old.mode, until_ms=old.until_ms))
    if attributes != mine.attributes:
        plan.amended.append(mine._replace(attributes=attributes))


def _plan_removal(plan: KeyPlan, mine: Version, date: TrustedDate, *, is_first_copy: bool) -> None:
    if not is_compliance_locked(mine, date):
        plan.removed.append(mine.seq)
    elif is_first_copy:
        plan.given_up.append(mine)
        plan.removed.append(mine.seq)
    elif 0 < mine.attributes.lock.until_ms - date.now_ms <= CLOCK_SKEW_MS:
        plan.must_wait = True
    else:
        plan.is_prevented = True


def shortens_retention(old: ObjectLock, new: ObjectLock) -> bool:
    """Whether a retention would end earlier, or could be bypassed."""
    return new.until_ms < old.until_ms or old.mode == COMPLIANCE != new.mode


def followed_attributes(theirs: Attributes, ours: Attributes | None) -> Attributes:
    """The primary's attributes, except those that each site has for itself: the tier, and where replicas were sent."""
    if ours is None and theirs.tier is None and not theirs.replication.sent:
        return theirs
    storage_class = theirs.storage_class
    if theirs.tier is not None or (ours is not None and ours.tier is not None):
        storage_class = STANDARD if ours is None else ours.storage_class
    return replace(
        theirs,
        storage_class=storage_class,
        tier=None if ours is None else ours.tier,
        encryption=theirs.encryption if ours is None else ours.encryption,
        replication=theirs.replication._replace(sent=() if ours is None else ours.replication.sent),
    )
