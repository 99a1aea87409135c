"""Compares each server backup with earlier ones, and keeps the last good one after a loss of data or a key."""

from collections.abc import Sequence
from functools import partial

from app.backup.procedures.source import MetadataCopy
from app.backup.rules.manifests import BackupManifest
from app.backup.rules.pruning import kept_until, later_loss
from app.backup.rules.turnover import (
    BackupContents,
    DataChange,
    Incident,
    NewBackup,
    SampledVersion,
    Turnover,
    observed,
    with_lost_key,
)
from app.backup.services.jobs import BackupJob
from app.backup.stores.repository import Repository
from app.backup.stores.turnover_file import read_turnover, write_turnover
from app.core.cluster.state import DELETED
from app.core.errors import Corrupt
from app.operations.clock import trusted_date
from app.runtime.tasks import ThreadPool


class TurnoverWatch:
    """For one backup, under the destination's lock. `earlier`: newest first. Methods raise StoreError."""

    def __init__(self, job: BackupJob, repository: Repository, earlier: Sequence[BackupManifest]) -> None:
        self._job = job
        self._repository = repository
        self._earlier = earlier
        self._known: set[tuple[str, str]] = set()
        self._turnover: Turnover | None = None

    def compare(self, copy: MetadataCopy, sequence: int, interval_s: int, offload: ThreadPool) -> None:
        """While the snapshot is open."""
        job = self._job
        job.progress.begin("comparing with the previous backup")
        sample = offload.call(copy.snapshot.sample, copy.database, job.should_stop)
        contents = BackupContents(
            sequence, job.created_ms, copy.database.objects, copy.database.object_bytes, tuple(sample)
        )

        def missing(versions: Sequence[SampledVersion]) -> Sequence[SampledVersion]:
            return offload.call(partial(copy.snapshot.missing, versions, job.should_stop))

        before = self._read(copy.database.database_id, contents)
        self._known = {(incident.backup, incident.lost_key) for incident in before.incidents}
        destroyed = [key for key in copy.state.kms_keys.values() if key.state == DELETED]
        for key in destroyed:
            is_new = self._earlier and key.key_id not in (before.destroyed_keys or ())
            if is_new and offload.call(copy.snapshot.needs_key, key.arn, job.should_stop):
                before = with_lost_key(before, self._earlier, key.key_id, key.deletion_ms)
        new = NewBackup(contents, missing, self._earlier, interval_s * 1000, trusted_date())
        self._turnover = observed(before, new)._replace(destroyed_keys=[key.key_id for key in destroyed])

    def save(self) -> list[tuple[BackupManifest, Incident]]:
        """Before the backup is committed, so that no prune sees it without its comparison. Returns the incidents that
        need attention, oldest first, each with its backup."""
        assert self._turnover is not None
        write_turnover(self._repository, self._turnover)
        incidents = {incident.backup: incident for incident in self._turnover.incidents if not incident.is_regular}
        kept = [(backup, incidents[backup.name]) for backup in reversed(self._earlier) if backup.name in incidents]
        for backup, incident in kept:
            if (backup.name, incident.lost_key) not in self._known:
                self._job.warn(f"backup {backup.name} is {kept_until(incident.until_ms)}: {later_loss(incident)}")
        return kept

    def _read(self, database_id: str, contents: BackupContents) -> Turnover:
        """A restored copy begins again, because its first backup differs from the original's last by design."""
        own = [backup for backup in self._earlier[:1] if backup.database.database_id == database_id]
        baseline = BackupContents.of(own[0]) if own else contents
        try:
            found = read_turnover(self._repository)
        except Corrupt:
            self._job.warn("the record of earlier changes was damaged, so all present backups are kept for 30 days")
            unknown = [Incident(backup.name, 0, DataChange(), False, is_regular=True) for backup in self._earlier]
            return Turnover.begin(database_id, baseline, unknown)
        if found is None or found.database_id != database_id:
            return Turnover.begin(database_id, baseline, found.incidents if found else ())
        return found
