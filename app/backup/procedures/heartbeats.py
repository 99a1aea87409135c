"""Leaves a heartbeat at the backup destination, so that a restored copy is not promoted beside this installation."""

from collections.abc import Callable
from typing import Final

from app.backup.procedures.destinations import DestinationAccess
from app.backup.procedures.history import BackupHistory
from app.backup.procedures.source import MetadataSource
from app.backup.stores.heartbeat import read_heartbeat, write_heartbeat
from app.backup.stores.repository import Repository
from app.backup.stores.watchdog import CallWatchdog
from app.core import limits
from app.core.backup_destination import parse_destination
from app.core.errors import StoreError
from app.operations.clock import now_ms
from app.runtime.telemetry.tolerated import warn_on_error
from app.services.isolation import is_isolated

_FAILED: Final = "backup heartbeat not written"
_SHUTDOWN_SECONDS: Final = 2.0  # for each request


class Heartbeats:
    """Writes the heartbeat. `is_own(name, repository)`: the destination is this installation's, and not taken over."""

    def __init__(
        self,
        source: MetadataSource,
        history: BackupHistory,
        access: DestinationAccess,
        is_own: Callable[[str, Repository], bool],
    ) -> None:
        self._source = source
        self._history = history
        self._access = access
        self._is_own = is_own
        self._is_failing = False

    @property
    def interval_s(self) -> int:
        """Between two steps."""
        settings = self._source.settings
        longest_s = int(limits.BACKUP_CHECK_SECONDS)
        return min(longest_s, settings.server_backup_interval_s) if settings.server_backup_to else longest_s

    def step(self) -> None:
        """Renew the heartbeat. Raises StoreError if the database cannot be read."""
        self._renew_at_destination(self.interval_s, limits.BACKUP_CANCEL_SECONDS)

    def stop(self) -> None:
        """Record a shutdown, so that a planned move does not wait. A gateway cannot speak for its cluster."""
        if not self._source.settings.cluster_secret:
            with warn_on_error(_FAILED, StoreError):
                self._renew_at_destination(0, _SHUTDOWN_SECONDS)

    def before_backup(self, name: str, repository: Repository) -> None:
        """No backup is visible before the heartbeat, even the first."""
        if name == self._source.settings.server_backup_to or self._follows_last_backup():
            with warn_on_error(_FAILED, StoreError):
                self._renew(repository, self.interval_s)

    def _follows_last_backup(self) -> bool:
        """Without a schedule, a destination is visited only if a promoted copy could destroy tiers or replicas."""
        return not self._source.settings.server_backup_to and bool(self._source.cluster.state().remotes)

    def _renew_at_destination(self, interval_s: int, timeout_s: float) -> None:
        source = self._source
        if not (source.settings.server_backup_to or self._follows_last_backup()) or not source.database_id:
            return
        if is_isolated(source.store) or not (name := self._history.main_destination()):
            return
        watchdog = CallWatchdog(name, timeout_s)
        try:
            with self._access.open(
                parse_destination(name), watchdog, source.running.offload.call, create=False
            ) as found:
                if found is not None and self._is_own(name, found):
                    self._renew(found, interval_s)
        except StoreError as error:
            if not self._is_failing:  # a removable disk may be absent for weeks
                source.running.log.write("warning", _FAILED, reason=str(error))
            self._is_failing = True
        else:
            self._is_failing = False

    def _renew(self, repository: Repository, interval_s: int) -> None:
        last = read_heartbeat(repository)
        if last is not None and interval_s:
            age_ms = now_ms() - last.written_ms
            if 0 <= age_ms < last.interval_s * 1000 - interval_s * 500:  # it is not due, or another gateway was first
                return
        write_heartbeat(repository, now_ms(), interval_s, is_versioned=last is not None and last.is_versioned)
