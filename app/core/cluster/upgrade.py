"""The finalization of an upgrade. Until then, nothing is written that the previous release cannot read.

A feature with a new format asks `ClusterState.is_finalized`, or calls `require_finalized`, and is listed in
WAITING_FEATURES. Manual: docs/reference/upgrading.md, and docs/internals/formats.md.
"""

from typing import Final, NamedTuple

from app.core.cluster.state import ClusterState
from app.core.errors import CommandRefused

ROLLBACK_RELEASE: Final = "0.6.0"
ROLLBACK_DAYS: Final = 7
WAITING_FEATURES: Final[tuple[str, ...]] = (
    "the restart of a replicated database without one of its members",
    "the return of a machine or disk to its former places after it was marked out",
)
"""What the status names as unavailable until the finalization."""


class UpgradeStatus(NamedTuple):
    """Whether an upgrade can be undone. `obstacles`: why it cannot be finalized now. `finalizes_ms`: when that happens
    by itself, unless an obstacle delays it."""

    finalized: bool
    held: bool = False
    finalizes_ms: int | None = None
    obstacles: tuple[str, ...] = ()


def require_finalized(state: ClusterState, feature: str) -> None:
    """Raise CommandRefused until the upgrade is finalized. `feature` begins the message."""
    if not state.is_finalized:
        raise CommandRefused(
            "UpgradeInProgress",
            f"{feature} needs formats that release {ROLLBACK_RELEASE} cannot read. Run `zapfs admin upgrade "
            "--finalize` first; you cannot go back to that release afterwards.",
        )
