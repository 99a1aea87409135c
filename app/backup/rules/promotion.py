"""The preview of `zapfs backup promote`, and the guard that it shares with the command."""

from collections.abc import Collection
from typing import Final, NamedTuple

from app.core.errors import CommandRefused
from app.core.harm import DELETED, NOT_ALLOWED, Harm, consent_flag, require_consent

# The states of the original. The first three prevent a promotion. None proves that the original is stopped, because
# it may have been restarted with another destination.
RUNNING: Final = "running"  # it has written to a destination since the restore began
RECENT: Final = "recent"  # it has not, but it was active too recently to tell
UNREADABLE: Final = "unreadable"  # the destination cannot be read
SILENT: Final = "silent"  # its heartbeat has ended
UNKNOWN: Final = "unknown"  # no heartbeat or other sign of it was found
NONE: Final = "none"  # this installation is not a copy
ORIGINAL_MAY_RUN: Final = "OriginalMayBeRunning"
"""The error code of a refusal."""
_SHARED: Final = (
    "remotes whose tiered data and replicas pass to this copy, although ZapFS cannot prove that the original is stopped"
)


def shared_remotes_harm(names: Collection[str], *, force: bool) -> Harm:
    """With `force`, the operator has already declared that the original is stopped."""
    return Harm(DELETED, _SHARED, len(names), tuple(sorted(names)), allowed=force)


class OriginalStatus(NamedTuple):
    """What the backup destinations show of the original."""

    state: str
    evidence: str
    retry_after_s: int = 0  # until its signs of life have expired, if it writes no more

    @property
    def may_be_running(self) -> bool:
        """Whether a promotion needs --force."""
        return self.state in (RUNNING, RECENT, UNREADABLE)


class PromotionPreview(NamedTuple):
    """The consequences of a promotion."""

    original: OriginalStatus
    harm: tuple[Harm, ...]  # the remotes that it would take over, and the queued deletions that it would release
    scheduled: str  # the setting server_backup_to

    def require_safe(self, *, force: bool) -> None:
        """Raises CommandRefused. `force` overrides the state of the original, but accepts no queued deletion."""
        consent = consent_flag(self.harm)
        if self.original.may_be_running and not force:
            step = "Make it readable for this node, and repeat the command"
            if self.original.retry_after_s:
                step = f"Stop the original, and repeat the command in {_duration(self.original.retry_after_s)}"
            if consent:
                step += f" with {consent}"
            flags = f"--force {consent_flag(harm for harm in self.harm if harm.explanation != _SHARED)}".strip()
            raise CommandRefused(
                ORIGINAL_MAY_RUN,
                f"Nothing was changed, because the original may still be running: {self.original.evidence}. A promoted "
                f"copy would delete tiered data and replicas that the original needs. {step}. If you are sure that "
                f"the original is permanently stopped, add {flags}.",
            )
        if any(harm.explanation == _SHARED and not harm.allowed for harm in self.harm):
            raise CommandRefused(
                NOT_ALLOWED,
                f"Nothing was changed, because the command would do harm ({'; '.join(map(str, self.harm))}). If the "
                "original runs again or still runs, it loses the data that this copy deletes. Make sure that the "
                f"original is permanently stopped, and then add {consent}.",
            )
        require_consent(self.harm)


def _duration(seconds: int) -> str:
    if seconds <= 300:
        return f"{seconds} seconds"
    return f"{-(-seconds // 60)} minutes" if seconds <= 7_200 else f"{-(-seconds // 3_600)} hours"
