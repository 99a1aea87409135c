"""Finalizes an upgrade: on request, or once all nodes have run this release for ROLLBACK_DAYS without a hold.

The hold and the beginning of those days are notes in the database, because the previous release must be able to read
the control state, and ignores unknown notes. It does not remove the beginning either, so every sign of it, and every
restore, begins the days again. Manual: docs/reference/upgrading.md.
"""

from collections.abc import Callable, Iterator
from typing import Final

from app.core.cluster.state import FINALIZED
from app.core.cluster.upgrade import ROLLBACK_DAYS, ROLLBACK_RELEASE, UpgradeStatus
from app.core.errors import CommandRefused
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.model import iso_extended
from app.core.s3.lifecycle import DAY_MS
from app.core.trusted_date import TrustedDate
from app.ports.metadata import MetadataStore
from app.services.background.pauses import last_deletion_pause_ms, read_pause
from app.services.cluster.rollout import Releases, finalize, release_text
from app.services.context import CommandSubmitter
from app.services.lookups import has_note, read_note

_HOLD_NOTE: Final = f"upgrade/{FINALIZED}/hold"
_SINCE_NOTE: Final = f"upgrade/{FINALIZED}/since"
_AFTER_START_MS: Final = (
    3_600_000  # in which an operator can still hold, if the service was stopped beyond the due time
)
_CLOCK_DIFFERENCE_MS: Final = 60_000  # by which another gateway may find the finalization due earlier


class Upgrade:
    """For the agent of a server, or of any number of gateways. Methods raise StoreError.

    `older_nodes()`: those that are not known to run this release, as of now. `running_ms()`: for how long this
    process has run."""

    def __init__(
        self,
        commands: CommandSubmitter,
        store: MetadataStore,
        older_nodes: Callable[[], Releases],
        date: Callable[[], TrustedDate],
        running_ms: Callable[[], int],
    ) -> None:
        self._commands = commands
        self._store = store
        self._older_nodes = older_nodes
        self._date = date
        self._running_ms = running_ms
        self._last: UpgradeStatus | None = None

    @property
    def is_finalized(self) -> bool:
        return self._commands.cluster.state().is_finalized

    def begin_again(self) -> None:
        """The previous release may have run since the days began."""
        self._store.note_put(_SINCE_NOTE, None)

    def status(self) -> UpgradeStatus:
        """Also begins the days, or ends them while an older node runs."""
        if self.is_finalized:
            return UpgradeStatus(finalized=True)
        older, is_held = self._older_nodes(), has_note(self._store, _HOLD_NOTE)
        if any(older.values()) and has_note(self._store, _SINCE_NOTE):
            self.begin_again()
        due_ms = self._due_ms(may_begin=not older)
        if due_ms is not None and self._running_ms() < _AFTER_START_MS:
            due_ms = max(due_ms, self._date().now_ms + _AFTER_START_MS - self._running_ms())
        obstacles = tuple(
            f"{name} runs release {release_text(release)}" if release else f"{name} has not reported its release"
            for name, release in older.items()
        )
        self._last = UpgradeStatus(False, is_held, None if is_held else due_ms, obstacles)
        return self._last

    def step(self) -> bool:
        """Finalize if that is due; whether it did. To be called every few seconds."""
        status = self.status()
        if status.obstacles or status.finalizes_ms is None or status.finalizes_ms > self._date().trusted_ms:
            return False
        finalize(self._commands)
        return True

    def finalize(self) -> None:
        """Also during a hold. Raises CommandRefused while there are obstacles."""
        if obstacles := self.status().obstacles:
            raise CommandRefused(
                "UpgradeInProgress",
                f"The upgrade cannot be finalized, because {'; '.join(obstacles)}. Upgrade and start every node, or "
                "remove those that are lost.",
            )
        finalize(self._commands)

    def hold(self) -> None:
        """Prevent the automatic finalization. Raises CommandRefused if it is, or may be, too late."""
        if self.is_finalized:
            text = f"The upgrade is finalized, so only a restore leads back to release {ROLLBACK_RELEASE}."
            raise CommandRefused("InvalidInput", text)
        confirm_reads = self._store.begin_reads()
        if has_note(self._store, _HOLD_NOTE):
            confirm_reads()
            return
        self._store.note_put(_HOLD_NOTE, b"held")
        due_ms = self._due_ms(may_begin=False)
        if due_ms is not None and due_ms <= self._date().now_ms + _CLOCK_DIFFERENCE_MS:  # a step may have missed it
            raise CommandRefused(
                "UpgradeInProgress",
                "The hold is recorded, but the finalization was already due, and may be in progress. Repeat this "
                "command in a minute: it succeeds if the hold came in time.",
            )

    def resume(self) -> None:
        """End the hold. The days begin again, so that this never finalizes at once."""
        if has_note(self._store, _HOLD_NOTE):
            self.begin_again()
            self._store.note_put(_HOLD_NOTE, None)

    def conditions(self) -> Iterator[Condition]:
        """As of the last status. Uses only memory."""
        if not self.is_finalized and self._last is not None:
            yield codes.UPGRADE_NOT_FINALIZED(f"you can go back to release {ROLLBACK_RELEASE} {_until(self._last)}")

    def _due_ms(self, *, may_begin: bool) -> int | None:
        """Only measured time counts, so neither downtime nor a wrong clock finalizes. None while that is in doubt, and
        before the days have begun."""
        date = self._date()
        if not date.is_trusted:
            return None
        since_ms = read_note(self._store, _SINCE_NOTE, _parse_time, 0)
        if not min(self._paused_ms(), date.now_ms - 1) < since_ms <= date.now_ms + DAY_MS:
            if not may_begin:
                return None
            since_ms = date.now_ms
            self._store.note_put(_SINCE_NOTE, b"%d" % since_ms)
        return since_ms + ROLLBACK_DAYS * DAY_MS + date.now_ms - date.reached_since(since_ms)

    def _paused_ms(self) -> int:
        """When garbage collection was last paused, as it is whenever the database may have lost changes; or 0."""
        pause = read_pause(self._store)
        return max(pause.since_ms if pause else 0, last_deletion_pause_ms(self._store))


def _parse_time(document: bytes) -> int:
    """The days begin again after damage."""
    return int(document) if document.isdigit() else 0


def _until(status: UpgradeStatus) -> str:
    if status.held:
        return "until you finalize the upgrade, which is on hold"
    if status.finalizes_ms is None:
        return (
            f"until the upgrade is finalized, which waits for {'every node' if status.obstacles else 'a trusted date'}"
        )
    later = ", or once every node has reported its release" if status.obstacles else ""
    return (
        f"until the upgrade is finalized, which happens by itself at {iso_extended(status.finalizes_ms // 1000)}{later}"
    )
