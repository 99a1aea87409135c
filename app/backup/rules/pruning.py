"""Which server backups a prune keeps, and why. Backups are given newest first."""

from collections.abc import Iterable, Sequence
from itertools import accumulate

from app.backup.rules.manifests import BackupManifest
from app.backup.rules.retention import Retention, retained
from app.backup.rules.turnover import Incident
from app.core.model import iso_time
from app.core.trusted_date import TrustedDate


def retained_backups(backups: Sequence[BackupManifest], retention: Retention) -> set[str]:
    """The names of the backups that the retention settings keep. Incomplete ones never displace complete ones."""
    complete = [backup for backup in backups if backup.is_complete]
    incomplete = [backup for backup in backups if not backup.is_complete]
    return _retained(complete, retention) | _retained(incomplete, retention)


def _retained(backups: Sequence[BackupManifest], retention: Retention) -> set[str]:
    """Metadata-only backups never displace those with object data. The newest backup of each installation stays,
    because an original may have outlived the promotion of its copy."""
    names = set({backup.database.database_id: backup.name for backup in reversed(backups)}.values())
    for kind in (backups, [backup for backup in backups if not backup.metadata_only]):
        names.update(kind[index].name for index in retained([backup.created_ms for backup in kind], retention))
    return names


def young_backups(backups: Sequence[BackupManifest], date: TrustedDate, min_age_ms: int) -> dict[str, str]:
    """Name and explanation of the backups below the minimum age.

    A backup that was made under a wrong date is no younger than its successor, and no older than its predecessor."""
    times_ms = []
    successor_ms = date.now_ms
    for backup in backups:
        if backup.created_ms <= date.now_ms:
            successor_ms = backup.created_ms
        times_ms.append(successor_ms)
    oldest_first = zip(reversed(backups), accumulate(reversed(times_ms), max), strict=True)
    return {
        backup.name: f"below the minimum age until {iso_time(time_ms + min_age_ms)}"
        for backup, time_ms in oldest_first
        if max(0, date.reached_since(time_ms) - time_ms) < min_age_ms
    }


def backups_before_losses(incidents: Iterable[Incident], date: TrustedDate) -> dict[str, str]:
    """Name and explanation of the backups that are kept because no later one can restore their data."""
    return {
        incident.backup: f"{later_loss(incident)}; {kept_until(incident.until_ms)}"
        for incident in incidents
        if incident.is_kept(date)
    }


def later_loss(incident: Incident) -> str:
    """What happened after the backup, for messages."""
    if incident.lost_key:
        return f"the KMS key {incident.lost_key} of some of its objects was then destroyed"
    if any(incident.change):
        return f"{max(incident.change)} % of its data then vanished or was replaced"
    return "the record of later changes was damaged"


def kept_until(until_ms: int) -> str:
    """For messages."""
    return f"kept until {iso_time(until_ms)}" if until_ms else "kept while the date is in doubt"
