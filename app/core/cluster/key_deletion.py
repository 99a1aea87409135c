"""Scheduled deletions of KMS keys: their transitions, and what status and restores need to know about them.

Releases before 0.3.0 set PendingDeletion and never deleted a key. That state therefore stays recoverable; only
PendingDestruction leads to the destruction of key material. See docs/internals/encryption.md.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Any, Final

from app.core.cluster.commands import DestroyKmsKey, ScheduleKmsKeyDestruction, SuspendKmsKeyDestruction
from app.core.cluster.state import (
    DEFAULT_KMS_ALIAS,
    DELETED,
    PENDING_DELETION,
    PENDING_DESTRUCTION,
    SSE_S3_KEY,
    ClusterState,
    KmsKey,
    Refused,
    with_entry,
    without_entries,
)
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.limits import KMS_DELETION_OVERDUE_MS
from app.core.model import iso_time
from app.core.trusted_date import END_DELAY

_CHECKED_OVERDUE_MS: Final = 86_400_000  # the last scan for objects takes hours in a large store


def existing_kms_key(state: ClusterState, key_id: str) -> KmsKey:
    """A key that has material. Raises Refused."""
    key = state.kms_keys.get(key_id)
    if key is None:
        raise Refused("NotFoundException", f"Key '{key_id}' does not exist")
    if key.state == DELETED:
        raise Refused("KMSInvalidStateException", f"{key.arn} was deleted; its material is destroyed.")
    return key


def _schedule(state: ClusterState, command: ScheduleKmsKeyDestruction) -> ClusterState:
    key = existing_kms_key(state, command.key_id)
    if key.key_id == SSE_S3_KEY or DEFAULT_KMS_ALIAS in key.aliases:
        raise Refused("InvalidInput", "the default keys cannot be deleted")
    scheduled = replace(
        key, state=PENDING_DESTRUCTION, deletion_ms=command.deletion_ms, only_if_unused=command.only_if_unused
    )
    return replace(state, kms_keys=with_entry(state.kms_keys, key.key_id, scheduled))


def _still_scheduled(state: ClusterState, command: DestroyKmsKey | SuspendKmsKeyDestruction) -> KmsKey:
    key = existing_kms_key(state, command.key_id)
    if (key.state, key.deletion_ms) != (PENDING_DESTRUCTION, command.deletion_ms):
        raise Refused("ConcurrentModification", f"The deletion of {key.arn} was cancelled or rescheduled.")
    return key


def _suspend(state: ClusterState, command: SuspendKmsKeyDestruction) -> ClusterState:
    key = _still_scheduled(state, command)
    return replace(state, kms_keys=with_entry(state.kms_keys, key.key_id, replace(key, state=PENDING_DELETION)))


def _destroy(state: ClusterState, command: DestroyKmsKey) -> ClusterState:
    """The id stays taken, so that the key's objects name their cause and never meet another key's material."""
    key = replace(_still_scheduled(state, command), only_if_unused=False)
    keys = with_entry(state.kms_keys, key.key_id, replace(key, state=DELETED, versions=(), aliases=()))
    return replace(state, kms_keys=keys, kms_aliases=without_entries(state.kms_aliases, *key.aliases))


KEY_DELETION_TRANSITIONS: Final[Mapping[type, Callable[[ClusterState, Any], ClusterState]]] = {
    ScheduleKmsKeyDestruction: _schedule,
    SuspendKmsKeyDestruction: _suspend,
    DestroyKmsKey: _destroy,
}


def destroyed_key_count(state: ClusterState) -> int:
    """When this number grows, older copies of the state contain material that must be erased."""
    return sum(key.state == DELETED for key in state.kms_keys.values())


def with_unconfirmed_deletions(state: ClusterState) -> ClusterState:
    """A restored state. Its deletions need a new confirmation: they may have been cancelled after the backup, or the
    backup may be restored to recover the key."""
    keys = {
        key_id: replace(key, state=PENDING_DELETION, only_if_unused=False) if key.state == PENDING_DESTRUCTION else key
        for key_id, key in state.kms_keys.items()
    }
    return replace(state, kms_keys=keys)


def key_deletion_conditions(state: ClusterState, now_ms: int) -> Iterator[Condition]:
    """Report the keys that can still be saved, and the deletions that wait for an operator."""
    for key_id, key in sorted(state.kms_keys.items()):
        if key.state == PENDING_DESTRUCTION:
            loss = "backups that need it" if key.only_if_unused else "its objects, and backups that need it,"
            yield codes.KEY_DESTRUCTION_PENDING(
                f"the KMS key {key_id} will be destroyed after {iso_time(key.deletion_ms)}; {loss} are affected",
                subject=key_id,
                remedy=f"to keep it, run `zapfs admin kms enable {key_id}`; otherwise wait",
            )
    yield from waiting_deletion_conditions(state, now_ms)


def waiting_deletion_conditions(state: ClusterState, now_ms: int) -> Iterator[Condition]:
    """Report the deletions that wait for an operator."""
    keys = sorted(state.kms_keys.items())
    unconfirmed = ", ".join(key_id for key_id, key in keys if key.state == PENDING_DELETION and not key.only_if_unused)
    used = [key_id for key_id, key in keys if key.state == PENDING_DELETION and key.only_if_unused]
    overdue = ", ".join(
        key_id
        for key_id, key in keys
        if key.state == PENDING_DESTRUCTION
        and now_ms > key.deletion_ms + (_CHECKED_OVERDUE_MS if key.only_if_unused else KMS_DELETION_OVERDUE_MS)
    )
    if used:
        yield codes.KEY_DELETION_WAITING(
            f"the deletion of KMS keys is suspended, because objects are encrypted with them ({', '.join(used)})",
            remedy=f"make the objects readable again with `zapfs admin kms enable {used[0]}`, or give them up with "
            f"`zapfs admin kms delete {used[0]} --allow unreadable`",
        )
    if unconfirmed:
        yield codes.KEY_DELETION_WAITING(
            f"the deletion of KMS keys awaits confirmation ({unconfirmed})",
            remedy="confirm it with `zapfs admin kms delete KEY`, or cancel it with `zapfs admin kms disable KEY`",
        )
    if overdue:
        yield codes.KEY_DELETION_WAITING(
            f"the deletion of KMS keys is overdue after downtime or a clock jump ({overdue})",
            remedy=f"wait until the period has been measured, or {END_DELAY}",
        )
