"""The rules of a prune of server backups, for the server and for `zapfs backup prune --recovery-file`."""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from app.backup.rules.manifests import BackupManifest
from app.backup.rules.pruning import backups_before_losses, retained_backups, young_backups
from app.backup.rules.retention import Retention
from app.backup.rules.turnover import Incident
from app.backup.stores.repository import Repository
from app.backup.stores.turnover_file import read_turnover
from app.core.trusted_date import TrustedDate
from app.operations.options import ServerBackupOptions

CANNOT_DELETE: Final = (
    "nothing was pruned, because the destination's key may not delete. Run `zapfs backup prune --recovery-file FILE` "
    "on another machine, with a key that may"
)


class PruneRules(NamedTuple):
    """What one prune keeps."""

    retention: Retention
    min_age_ms: int
    incidents: Sequence[Incident]
    date: TrustedDate

    @classmethod
    def read(cls, repository: Repository, settings: ServerBackupOptions, date: TrustedDate) -> "PruneRules":
        """Raises StoreError."""
        turnover = read_turnover(repository)
        retention = Retention(
            settings.server_backup_keep, settings.server_backup_keep_days, settings.server_backup_keep_weeks
        )
        incidents = turnover.incidents if turnover else ()
        return cls(retention, settings.server_backup_min_age_s * 1000, incidents, date)

    def spared(self, backups: Sequence[BackupManifest]) -> Mapping[str, str]:
        """Name and explanation of the backups that are kept although the retention settings would delete them."""
        reasons = young_backups(backups, self.date, self.min_age_ms)
        reasons |= backups_before_losses(self.incidents, self.date)
        expired = {backup.name for backup in backups} - retained_backups(backups, self.retention)
        return {name: reason for name, reason in reasons.items() if name in expired}

    def kept(self, backups: Sequence[BackupManifest]) -> set[str]:
        """See contents.KeptNames."""
        return retained_backups(backups, self.retention) | self.spared(backups).keys()
