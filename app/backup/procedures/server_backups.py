"""Runs backups and prunes in the agent of a server or gateway, on schedule and on request.

See docs/reference/backup.md.
"""

import math
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import asdict
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any, Final

import gevent

from app.backup.procedures import master_keys
from app.backup.procedures.copying import BackupWriter
from app.backup.procedures.destinations import DestinationAccess
from app.backup.procedures.heartbeats import Heartbeats
from app.backup.procedures.history import BackupHistory
from app.backup.procedures.promotion import Promotion
from app.backup.procedures.pruning import CANNOT_DELETE, PruneRules
from app.backup.procedures.published_holds import PublishedHolds, place_of, settle_holds
from app.backup.procedures.safeguards import Safeguards
from app.backup.procedures.schedule_state import ScheduleState
from app.backup.procedures.sessions import BACKUP, BackupSession, Sessions
from app.backup.procedures.source import MetadataCopy, MetadataSource
from app.backup.procedures.turnover_watch import TurnoverWatch
from app.backup.rules.database_backups import BackupRecord
from app.backup.rules.history import is_missing
from app.backup.rules.manifests import BackupManifest
from app.backup.rules.schedule import Timing
from app.backup.services.jobs import RUNNING, BackupJob, BackupJobs
from app.backup.services.shared_jobs import SharedBackupJobs
from app.backup.stores import contents
from app.backup.stores.damage import DamageFound, reporting_damage
from app.backup.stores.repository import DestinationLock, Repository
from app.backup.stores.watchdog import CallWatchdog
from app.core import limits
from app.core.backup_destination import RETAINED_ADVICE, BackupDestination, requested_destination
from app.core.backup_holds import Hold
from app.core.errors import Conflict, Corrupt, StoreError
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.model import BlobId
from app.operations.clock import CLOCK_AND_IDS, now_ms, trusted_date
from app.ports.remotes import Remotes
from app.ports.storage import ChunkStore
from app.runtime import disk_space
from app.runtime.mounts import may_be_shared
from app.runtime.tasks import Throttle
from app.runtime.telemetry.metrics import Readings
from app.runtime.telemetry.tolerated import warn_on_error
from app.services.background.holds import BackupHold
from app.services.background.pauses import read_pause
from app.services.isolation import ISOLATED, is_isolated
from app.services.storage.chunk_opener import ChunkOpener

DRILL: Final = "drill"
_CHUNKS_AT_ONCE: Final = 2_048  # examined without yielding: about 5 ms


class ServerBackups:
    """app.api.admin.backups.ServerBackupActions, and app.backup.services.scheduler.ScheduledKind."""

    def __init__(self, source: MetadataSource, chunks: ChunkStore, remotes: Remotes) -> None:
        self._source = source
        self._settings = source.settings
        self._opener = ChunkOpener(source.store, chunks)
        self._access = DestinationAccess(self._settings, remotes)
        self._log = source.running.log
        self.history = BackupHistory(source.store, source.settings)
        self._failures = 0
        self._found_damage = ""  # the id of the last job that did
        self._state = ScheduleState(source.store, self._settings.server_backup_to)
        self.sessions = Sessions(source, self.history, self._access)
        self.heartbeats = Heartbeats(source, self.history, self._access, self.sessions.is_own)
        self.promotion = Promotion(source, self.history, self._access, self._state)
        hooks = CLOCK_AND_IDS, self._report, lambda error: self._log.failure("server backup failed", error)
        is_shared = self._settings.cluster_secret
        self.jobs = SharedBackupJobs(source.store, self._settings.node_id, *hooks) if is_shared else BackupJobs(*hooks)

    # --- requests

    def destination(self, text: str) -> BackupDestination:
        """The destination of a request; "" for the scheduled one."""
        return requested_destination(text, self._settings.server_backup_to)

    def start_backup(self, destination: BackupDestination, *, initialize: bool = False) -> BackupJob:
        """Raises Conflict while a backup or a prune is running."""
        self.stop_scheduled_drill()
        return self.jobs.start(BACKUP, str(destination), partial(self._back_up, destination, initialize))

    def start_prune(self, destination: BackupDestination) -> BackupJob:
        """Raises Conflict while a backup or a prune is running."""
        self.stop_scheduled_drill()
        return self.jobs.start("prune", str(destination), partial(self._prune_only, destination))

    def stop_scheduled_drill(self) -> None:
        """A requested job takes precedence. The drill is repeated later."""
        if any(job.state == RUNNING and job.result.get("scheduled") for job in self.jobs.latest()):
            self.jobs.cancel(limits.BACKUP_CANCEL_SECONDS)

    # --- ScheduledKind

    def may_run(self) -> bool:
        """See ScheduledKind."""
        if self.jobs.running is not None or not self._source.database_id or is_isolated(self._source.store):
            return False
        self._state.save()
        return True

    def timing(self) -> Timing:
        """A disk with missing chunks may return soon. An early retry would not repair a damaged inline object."""
        name, interval_s, complete_ms = self.status()
        self._state.refresh()
        history = self.history.own(name)
        last_ms = 0 if is_missing(history) else history.get("copied_ms", complete_ms)
        behind_ms = max(0, -trusted_date().jump_ms)  # the scheduler compares with the clock
        return self._state.timing(interval_s, last_ms and last_ms - behind_ms)

    def back_up_if(self, is_due: Callable[[], bool]) -> None:
        """See ScheduledKind."""
        if self.jobs.is_own_turn() and is_due():
            with suppress(Conflict):  # another gateway was first
                self.start_backup(self.destination(""))

    def check_destination(self) -> None:
        """Check the destination for a damage report, and record there which holds have ended.

        Commands such as `zapfs backup verify` need no server, so they leave their report at the destination.
        """
        destination, offload, jobs = self.destination(""), self._source.running.offload, self._job_states()
        watchdog = CallWatchdog(str(destination), limits.BACKUP_CANCEL_SECONDS)
        with (
            warn_on_error("backup destination not checked", StoreError),
            self._access.open(destination, watchdog, offload.call, create=False) as repository,
        ):
            is_new = repository is not None and repository.damage_report().document and not self._state.is_damaged
            if is_new and jobs == self._job_states():  # a backup that ran meanwhile may have repaired it
                self._record_damage(str(destination))
            names = repository.names() if repository and self.sessions.is_own(str(destination), repository) else []
            is_gone = not names
            if jobs == self._job_states():
                self.history.record_gone(str(destination), is_gone)
                self.history.confirm(str(destination), names)
            if repository is not None and not is_gone:
                PublishedHolds(repository).update(self._source.store)

    def _record_damage(self, destination: str) -> None:
        self._log.write("warning", "server backups damaged", reason=destination)
        if destination == self._settings.server_backup_to:
            self._state.record_damage()
        self.history.record_loss(destination)

    def _job_states(self) -> list[tuple[str, str]]:
        return [(job.job_id, job.state) for job in self.jobs.latest()]

    # --- status

    def record(self) -> BackupRecord:
        """The newest backup of the database, for the managers. Failures reach them as conditions."""
        return BackupRecord(last_ms=self.status()[2])

    def safeguards(self, recorded: Mapping[str, object]) -> Safeguards:
        """For the scheduled destination, or else the last one used. `recorded`: see RecoverySource."""
        return Safeguards(self._source, recorded, self.history.main_destination)

    def status(self) -> tuple[str, int, int]:
        """See Schedule."""
        name = self._settings.server_backup_to
        if not name:
            return "", 0, 0
        return name, self._settings.server_backup_interval_s, self.history.newest(name)[0]

    def conditions(self) -> Iterator[Condition]:
        """See Schedule."""
        with suppress(StoreError):  # readiness reports a database that cannot be read
            if is_isolated(self._source.store):
                yield codes.SERVER_ISOLATED(ISOLATED)
                return
        self._state.refresh()
        yield from self._state.conditions()
        job = self.jobs.running
        if job is not None and job.idle_s >= limits.BACKUP_STALL_SECONDS:
            cause = job.waiting and f", and is {job.waiting}"
            yield codes.SERVER_BACKUP_FAILED(
                f"the server {job.kind} to {job.destination} has made no progress for {job.idle_s:.0f} s{cause}",
                remedy="check the destination, or run `zapfs backup cancel`",
            )

    def gauges(self) -> Readings:
        """Name -> (help, value). Raises StoreError."""
        _, interval_s, last_ms = self.status()
        return {
            "zapfs_server_backup_age_seconds": (
                "Seconds since the newest complete backup to server_backup_to began.",
                (now_ms() - last_ms) / 1000 if last_ms else math.inf,
            ),
            "zapfs_server_backup_interval_seconds": (
                "Seconds between server backups; 0 without a schedule.",
                interval_s,
            ),
            "zapfs_server_backup_failed": (
                "1 if the last backup to server_backup_to failed, or damage was found there since.",
                int(any(self._state.conditions())),
            ),
            "zapfs_server_backup_failures_total": ("Server backups and prunes that failed.", self._failures),
            "zapfs_server_backup_running": ("1 during a server backup or prune.", int(self.jobs.running is not None)),
            "zapfs_server_isolated": ("1 until a restored server is promoted.", int(is_isolated(self._source.store))),
        }

    def _report(self, job: BackupJob) -> None:
        if job.kind == BACKUP and job.destination == self._settings.server_backup_to:
            with suppress(StoreError):  # `step` saves it later
                if not job.error:
                    self._state.record_success()
                elif self.jobs.is_closed:
                    pass  # a backup that the server's stop interrupts is still due after the start
                elif job.result.get("missing_chunks") == 0:
                    self._state.record_lasting_failure(job.error, is_damaged=job.job_id == self._found_damage)
                else:
                    self._state.record_failure(job.error, job.finished_ms)
        for text in job.result.get("warnings", ()):
            self._log.write("warning", "server backup needs attention", reason=f"{job.destination}: {text}")
        if job.error:
            self._failures += job.kind != DRILL
            self._log.write("warning", f"server {job.kind} failed", reason=job.error)
        else:
            self._log.write("info", f"server {job.kind} finished", reason=job.destination)

    # --- the jobs

    @contextmanager
    def _session(
        self, job: BackupJob, destination: BackupDestination, *, initialize: bool | None
    ) -> Iterator[BackupSession]:
        def on_damage() -> None:
            self._found_damage = job.job_id
            with warn_on_error("backup damage not recorded", StoreError):  # the destination gets the report too
                self._record_damage(job.destination)

        with (
            self.sessions.locked(job, destination, initialize=initialize) as session,
            reporting_damage(session.repository, session.blocks, now_ms, on_damage),
        ):
            yield session

    def _back_up(self, destination: BackupDestination, initialize: bool, job: BackupJob) -> None:
        with self._session(job, destination, initialize=initialize) as session:
            self.heartbeats.before_backup(job.destination, session.repository)
            self.history.record_schedule()
            hold = self._new_hold(job, session.repository)
            with hold.writing():
                writer, manifest = self._write(job, session, hold)
                session.lock.confirm()
            session.repository.commit(manifest, session.lock)
            hold.finish(is_complete=manifest.is_complete)
            settle_holds(session.repository, self._source.store, session.repository.list_backups())
            job.result = {**job.result, **self._result(manifest)}
            self._record_backup(job, session, manifest)
            if manifest.counts.missing_chunks:
                job.progress.begin("finding the damaged objects")
                names = self._source.objects_with(writer.unreadable, job, session.offload)
                job.result = {
                    **job.result,
                    "damaged_names": ", ".join(filter(None, [manifest.database.damaged_names, *names])),
                }
            if job.destination == self._settings.server_backup_to:
                self._prune_after_backup(job, session, manifest.name)
            _require_complete(manifest, writer)

    def _is_metadata_only(self, job: BackupJob) -> bool:
        return self._settings.server_backup_metadata_only and job.destination == self._settings.server_backup_to

    def _new_hold(self, job: BackupJob, repository: Repository) -> BackupHold:
        interval_s = self._settings.server_backup_interval_s
        hold = Hold(job.destination, place_of(repository), _date_ms(), interval_s, self._is_metadata_only(job))
        return BackupHold(self._source.store, CLOCK_AND_IDS, hold)

    def _write(self, job: BackupJob, session: BackupSession, hold: BackupHold) -> tuple[BackupWriter, BackupManifest]:
        settings, backups = self._settings, session.repository.list_backups().backups
        metadata_only = self._is_metadata_only(job)

        def seed(path: Path) -> None:
            space = disk_space.free_bytes(path.parent) - 2 * settings.disk_reserve_bytes
            if backups and backups[0].database.file_bytes < space:
                job.progress.begin("reading the last backup", backups[0].database.file_bytes)
                try:
                    contents.assemble_file(session.blocks, backups[0].database_blocks, path, job.progress)
                finally:
                    session.blocks.record_damage()  # the next run has a copy, and would not find it again

        def set_date() -> None:
            job.created_ms = _date_ms()
            hold.set_date(job.created_ms)

        with self._source.copy(job, session.offload, seed, set_date) as copy:
            hold.snapshot_opened(_blob_ids(copy, job, session))
            sequence = backups[0].sequence + 1 if backups else 1
            watch = TurnoverWatch(job, session.repository, backups)
            watch.compare(copy, sequence, settings.server_backup_interval_s, session.offload)
            spend = self._pace(job, session.lock)
            writer = BackupWriter(copy, session.blocks, self._opener, session.offload, job.progress, spend.spend)
            manifest = writer.write(job.created_ms, sequence, metadata_only=metadata_only)
        lacking = contents.update_inventory(session.repository, session.blocks, job.progress)
        _require_restorable(job, session, manifest)
        session.lock.confirm()
        self.history.record_incidents(job.destination, watch.save(), lacking)
        return writer, manifest

    def _record_backup(self, job: BackupJob, session: BackupSession, manifest: BackupManifest) -> None:
        if shared := session.repository.same_disk_as:
            job.warn(f"the destination is on the same disk as {shared}, so one failure can destroy both")
        elif (
            self._settings.cluster_secret
            and job.destination.startswith("/")
            and not may_be_shared(Path(job.destination))
        ):
            job.warn(f"the destination is on a local disk of {job.node}, so no other gateway can use it")
        if not manifest.counts.missing_chunks:
            self.history.record_backup(job.destination, manifest, is_on_same_disk=bool(shared))
            session.repository.clear_damage(session.damage_report)
            if session.blocks.has_new_damage:
                job.warn(
                    "damage was found that this backup does not have; run `zapfs backup verify` for the older ones"
                )
                session.blocks.has_new_damage = False

    def _pace(self, job: BackupJob, lock: DestinationLock) -> Throttle:
        def pause(seconds: float) -> None:
            gevent.sleep(min(seconds, 1))
            job.progress.advance(0)
            lock.renew()

        return Throttle(lambda: self._settings.server_backup_bytes_per_s, time.monotonic, pause)

    def _result(self, manifest: BackupManifest) -> dict[str, Any]:
        return {
            "name": manifest.name,
            "metadata_only": manifest.metadata_only,
            "objects": manifest.database.objects,
            "tiered_objects": manifest.database.tiered_objects,
            "unfinished_migrations": self.history.migrations_after(manifest.created_ms),
            "damaged_names": manifest.database.damaged_names,
            "database_bytes": manifest.database.file_bytes,
            **asdict(manifest.counts),
            "master_keys": list(manifest.master_keys),
            "master_key_location": master_keys.key_location(self._settings),
        }

    def _prune_only(self, destination: BackupDestination, job: BackupJob) -> None:
        """A prune on request may have to free space at once, so it ignores the minimum age."""
        with self._session(job, destination, initialize=None) as session:
            if not session.repository.may_delete():
                raise Conflict(CANNOT_DELETE)
            rules = PruneRules.read(session.repository, self._settings, trusted_date())
            self._prune(job, session, rules._replace(min_age_ms=0))

    def _prune_after_backup(self, job: BackupJob, session: BackupSession, name: str) -> None:
        date = trusted_date()
        # After an empty or older database was accepted, the earlier backups may be the only complete ones.
        if (pause := read_pause(self._source.store)) and pause.lifecycle:
            job.warn("nothing is pruned until `zapfs admin gc resume` ends the pause of deletions")
        elif not date.is_trusted:
            job.warn(f"nothing was pruned, because {date.doubt}")
        elif not session.repository.may_delete():
            job.warn(CANNOT_DELETE)
        else:
            self._prune(job, session, PruneRules.read(session.repository, self._settings, date), name)

    def _prune(self, job: BackupJob, session: BackupSession, rules: PruneRules, after: str = "") -> None:
        job.progress.begin("pruning")
        spared = rules.spared(session.repository.list_backups().backups)
        pruned = contents.prune_backups(
            session.repository, session.blocks, session.lock, rules.kept, job.progress, after
        )
        settle_holds(session.repository, self._source.store, session.repository.list_backups())
        job.result = {
            **job.result,
            "pruned_backups": pruned.backups,
            "protected_backups": len(spared),
            "freed_bytes": pruned.freed_bytes,
            "retained_bytes": session.blocks.retained_bytes,
        }
        if session.blocks.retained_bytes:
            job.warn(RETAINED_ADVICE)


def _date_ms() -> int:
    """A backup is dated like its objects."""
    date = trusted_date()
    return date.now_ms if date.jump_ms < 0 else now_ms()


def _require_restorable(job: BackupJob, session: BackupSession, manifest: BackupManifest) -> None:
    """The last step before a commit. Damage may have been found in a block after the backup had decided to reuse it."""
    blocks = session.blocks
    if manifest.metadata_only:  # it will release the data that its predecessor needs
        blocks.catalog.want_nothing()
        if problem := contents.verify_backups(blocks, [manifest], job.progress)[manifest.name]:
            raise DamageFound(f"the backup could not be read back from {job.destination}: {problem}", [])
    elif (
        blocks.has_new_damage
        and not manifest.counts.missing_chunks
        and contents.lacking_blocks(blocks, [manifest], job.progress)
    ):
        raise DamageFound(f"the backup needs damaged blocks at {job.destination}; the next one stores them again", [])
    blocks.record_damage()


def _require_complete(manifest: BackupManifest, writer: BackupWriter) -> None:
    if not manifest.is_complete:  # without names, because /ready is public
        causes = {
            f"chunks could not be read ({writer.first_error})": manifest.counts.missing_chunks,
            "inline objects are damaged": manifest.database.damaged_objects,
        }
        listed = ", and ".join(f"{count} {cause}" for cause, count in causes.items() if count)
        raise Corrupt(f"backup {manifest.name} is incomplete: {listed}. `zapfs fsck` lists the affected objects")


def _blob_ids(copy: MetadataCopy, job: BackupJob, session: BackupSession) -> Iterator[BlobId]:
    chunks = copy.snapshot.chunks()
    while entries := session.offload.call(lambda: list(islice(chunks, _CHUNKS_AT_ONCE))):
        job.progress.advance(0)
        session.lock.renew()
        yield from (entry.blob_id for entry in entries)
