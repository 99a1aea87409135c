"""Creates metadata checkpoints in the manager process, on schedule and on request. See docs/reference/backup.md."""

import math
import time
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar

from app.adapters.standby.lineage_notes import POSITION_NOTE
from app.backup.procedures import master_keys
from app.backup.procedures.checkpoint_copies import CheckpointCopies
from app.backup.procedures.source import MetadataCopy, MetadataSource
from app.backup.rules.manifests import CheckpointManifest, copy_name
from app.backup.rules.retention import Retention
from app.backup.rules.schedule import Timing
from app.backup.services.jobs import BackupJob, BackupJobs
from app.backup.stores import checkpoints
from app.backup.stores.checkpoint_writer import VERIFY_INTERVAL_MS, CheckpointPlan
from app.backup.stores.checkpoints import Checkpoint
from app.backup.stores.files import translating_os_errors
from app.core import limits
from app.core.errors import Conflict, Corrupt, StoreError, Unavailable
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.placement.cluster_map import IN, STANDARD
from app.operations.clock import CLOCK_AND_IDS, now_ms
from app.operations.node.credentials import root_account
from app.operations.storage.server_disks import ServerDisks
from app.ports.storage import DEVICE_UP
from app.runtime.side_thread import call_within
from app.runtime.tasks import ThreadPool
from app.runtime.telemetry.metrics import Readings
from app.runtime.telemetry.tolerated import warn_on_error

T = TypeVar("T")
_RETENTION: Final = Retention(limits.CHECKPOINTS_NEWEST, limits.CHECKPOINT_DAYS, limits.CHECKPOINT_WEEKS)
_INTERVAL_PER_DURATION: Final = 50  # scheduled checkpoints read the database for about 2 % of the time
_FREE_MS: Final = 10_000  # a shorter checkpoint does not extend the interval


class Checkpoints:
    """app.api.admin.backups.ScheduledCopies. `disks`: None for a server that stores objects in its data directory."""

    def __init__(self, source: MetadataSource, disks: ServerDisks | None) -> None:
        self._source = source
        self._settings = source.settings
        self._disks = disks
        self._log = source.running.log
        self._known: list[Checkpoint] | None = None
        self._failures = 0
        self._stored_bytes = 0
        self._failed_roots: set[Path] = set()
        self._saved_state: object = None
        self._saved_copies: dict[Path, CheckpointManifest] = {}
        self._saved_attributes: object = None
        self._checked_ms = 0
        self._unchanged_ms = 0
        self.jobs = BackupJobs(CLOCK_AND_IDS, self._report, lambda error: self._log.failure("checkpoint failed", error))

    def may_run(self) -> bool:
        """See ScheduledKind."""
        return self.jobs.running is None and bool(self._settings.checkpoint_interval_s)

    def timing(self) -> Timing:
        """See ScheduledKind."""
        timing = Timing(self._interval_s() * 1000, self._last_ms())
        last = self.jobs.recent[0] if self.jobs.recent else None
        if last is None or last.result:
            return timing
        retry_ms = max(limits.BACKUP_RETRY_SECONDS * 1000, _pause_ms(last.finished_ms - last.started_ms))
        return timing._replace(failed_ms=last.finished_ms, retry_ms=retry_ms)

    def check_destination(self) -> None:
        """See ScheduledKind. Idle disks must not be woken, so the files are checked only when a checkpoint is due."""

    def back_up_if(self, is_due: Callable[[], bool]) -> None:
        """Start a checkpoint if anything has changed. See ScheduledKind."""
        if not is_due():
            return
        interval_ms = self._interval_s() * 1000
        if self._saved_state != self._state() or not 0 <= now_ms() - self._last_ms() < VERIFY_INTERVAL_MS:
            self.start(verifies_all=False)
        elif 0 <= now_ms() - self._checked_ms < interval_ms:
            self._unchanged_ms = now_ms()
        elif (found := self._attributes(self._source.running.offload)) and found == self._saved_attributes:
            self._unchanged_ms = self._checked_ms = now_ms()
        else:
            self.start()

    def start(self, *, verifies_all: bool = True) -> BackupJob:
        """Raises Conflict while a checkpoint is being created. `verifies_all`: see CheckpointPlan."""
        return self.jobs.start("checkpoint", "", partial(self._create, verifies_all=verifies_all))

    def status(self) -> tuple[str, int, int]:
        """See Schedule."""
        return "", self._interval_s(), self._last_ms()

    def conditions(self) -> Iterator[Condition]:
        """See Schedule."""
        if self._source.damage:
            yield codes.INTEGRITY_CHECK_FAILED(self._source.damage)
        elif error := next((job.error for job in self.jobs.recent if job.finished_ms), ""):
            yield codes.CHECKPOINT_FAILED(f"the last checkpoint failed: {error}")

    def gauges(self) -> Readings:
        """Name -> (help, value)."""
        last_ms = max(self._last_ms(), self._unchanged_ms)
        return {
            "zapfs_checkpoint_age_seconds": (
                "Seconds since the newest metadata checkpoint was created or found to be current.",
                (now_ms() - last_ms) / 1000 if last_ms else math.inf,
            ),
            "zapfs_checkpoint_interval_seconds": (
                "Seconds between metadata checkpoints; 0 without a schedule.",
                self._interval_s(),
            ),
            "zapfs_checkpoint_failures_total": ("Metadata checkpoints that failed.", self._failures),
            "zapfs_checkpoint_bytes": ("Disk space of all metadata checkpoints.", self._stored_bytes),
            "zapfs_database_integrity_failed": (
                "1 if the database failed the integrity check of the last checkpoint or backup.",
                int(bool(self._source.damage)),
            ),
        }

    def _own(self) -> list[Checkpoint]:
        """Newest first. Only the first call reads the disks."""
        known = self._list(self._source.running.offload) if self._known is None else self._known
        return [each for each in known if self._is_own(each.manifest)]

    def _last_ms(self) -> int:
        return next((each.manifest.created_ms for each in self._own()), 0)

    def _interval_s(self) -> int:
        """The setting, extended for a database that takes long to read. One slow checkpoint does not count."""
        duration_ms = min((each.manifest.duration_ms for each in self._own()[:2]), default=0)
        configured = self._settings.checkpoint_interval_s
        return configured and max(configured, _pause_ms(duration_ms) // 1000)

    def _state(self) -> object:
        """Changes with the contents of a checkpoint, and with the disks that can hold one."""
        source = self._source
        return source.note(POSITION_NOTE), source.cluster.state().version, source.sealer.key_ids, self._roots()

    def _attributes(self, offload: ThreadPool) -> object:
        """Changes when a file of the last checkpoint is modified; None if one is missing or its disk fails."""
        try:
            return [
                _on_disk(offload, limits.SPIN_UP_SECONDS_MAX, partial(checkpoints.file_attributes, manifest), directory)
                for directory, manifest in self._saved_copies.items()
            ]
        except StoreError:
            return None

    def _is_own(self, manifest: CheckpointManifest) -> bool:
        return manifest.database.database_id == self._source.database_id

    def _report(self, job: BackupJob) -> None:
        if job.error:
            self._failures += 1
            self._log.write("warning", "checkpoint failed", reason=job.error)
        else:
            self._log.write("info", "checkpoint created", reason=job.result["name"])

    # --- the directories

    def _roots(self) -> list[Path]:
        """Where new checkpoints can go. An unmounted disk is down, so nothing is written to its mount point."""
        if self._disks is None:
            return [self._settings.data_dir]
        devices = self._source.cluster.state().placement.devices.values()
        working = {one.device_id for one in devices if one.state == IN}
        return [
            Path(path)
            for path, device_id in self._disks.known().items()
            if device_id in working and self._disks.health(device_id).status == DEVICE_UP
        ]

    def _list(self, offload: ThreadPool, seconds: float = limits.DEVICE_CALL_SECONDS_MAX) -> list[Checkpoint]:
        folders = []
        for root in dict.fromkeys([*self._roots(), self._settings.data_dir]):
            with warn_on_error("checkpoints not listed", StoreError):
                folders.append(_on_disk(offload, seconds, checkpoints.read_folder, root))
        self._stored_bytes = sum(checkpoints.used_bytes(folder.manifests.values()) for folder in folders)
        self._known = checkpoints.group_copies(folders)
        return self._known

    def _targets(self) -> tuple[list[Path], int]:
        """The disks in order of preference, and the number of copies: one more than object data survives disk
        failures. A disk that has the previous checkpoint needs only the changes."""
        roots, profile = self._roots(), self._source.cluster.state().placement.profile_for(STANDARD)
        previous = {directory.parents[1] for newest in self._own()[:1] for directory in newest.copies}
        roots.sort(key=lambda root: (root not in previous, root in self._failed_roots))
        return roots, min(len(roots), max(2, 0 if profile is None else profile.parity + 1))

    # --- one checkpoint

    def _create(self, job: BackupJob, *, verifies_all: bool) -> None:
        state, self._saved_state = self._state(), None  # before the snapshot, which has at least this state
        if self._settings.metadata_url:
            raise Conflict("the database of metadata_url has no checkpoints; use `zapfs backup create`")
        with self._source.workspace("checkpoint") as (_, offload):
            known = self._list(offload, limits.SPIN_UP_SECONDS_MAX)
            sequence = 1 + max((each.manifest.sequence for each in known), default=0)
            roots, wanted = self._targets()
            # Twice the reserve stays free, so that a checkpoint never makes uploads fail.
            space = 2 * self._settings.disk_reserve_bytes, self._settings.checkpoint_space_percent
            plan = CheckpointPlan(
                copy_name(job.started_ms, sequence), job.started_ms, self._source.database_id, *space, verifies_all
            )
            copies = CheckpointCopies(plan, job.should_stop)
            try:
                job.progress.begin("verifying the previous checkpoint")
                offload.call(copies.prepare, roots, wanted)
                written = self._write(job, sequence, copies, offload)
            finally:
                offload.call(copies.close)
            name = copy_name(job.created_ms, sequence)
            self._failed_roots = (self._failed_roots | copies.failures.keys()) - written.keys()
            self._list(offload)
            if written:
                self._saved_copies = {root / checkpoints.FOLDER / name: each for root, each in written.items()}
                self._saved_attributes = self._attributes(offload)
                self._expire(offload)
                self._list(offload)
                job.result = _result(written)
        problems = [f"earlier checkpoints are damaged ({each}); check that disk" for each in copies.damage]
        if not written or len(written) < wanted or problems:
            reasons = "; ".join([*copies.failures.values(), *problems]) or "no disk is up"
            raise Unavailable(f"{len(written)} of {wanted} copies were written: {reasons}")
        self._saved_state = state
        if count := job.result.get("damaged_objects"):  # without names, because /ready is public
            raise Corrupt(
                f"checkpoint {name} was written, but is incomplete: {count} objects are damaged. "
                "run `zapfs fsck` to find their versions, and restore or delete those"
            )

    def _write(
        self, job: BackupJob, sequence: int, copies: CheckpointCopies, offload: ThreadPool
    ) -> dict[Path, CheckpointManifest]:
        began = time.monotonic()

        def set_date() -> None:
            job.created_ms = now_ms()

        with self._source.copy(job, offload, on_opening=set_date) as copy:
            job.progress.begin("writing", copy.database.file_bytes)
            while count := offload.call(copies.copy_next, copy.snapshot.read):
                job.progress.advance(count)
        manifest = self._manifest(job, copy, sequence, int((time.monotonic() - began) * 1000))
        job.progress.begin("verifying")
        return offload.call(copies.finish, manifest, self._small_files(copy))

    def _small_files(self, copy: MetadataCopy) -> dict[str, bytes]:
        """As with a standby, a master key that the operator supplies is not copied."""
        files = {checkpoints.CONTROL_STATE: copy.control}
        if not master_keys.is_key_configured(self._settings):
            known = [*master_keys.available_keys(self._settings), *self._source.running.master_keys]
            own = (key for key in known if key not in self._settings.iam_master_keys_decrypt_only)
            if keys := master_keys.select_keys(own, copy.master_keys):
                files[checkpoints.MASTER_KEY] = master_keys.key_file_content(keys)
        return files

    def _manifest(self, job: BackupJob, copy: MetadataCopy, sequence: int, duration_ms: int) -> CheckpointManifest:
        root = root_account(copy.state)
        return CheckpointManifest(
            copy_name(job.created_ms, sequence),
            sequence,
            job.created_ms,
            copy.master_keys,
            copy.summary(),
            "" if root is None else root.canonical_id,
            copy.state.version,
            {} if self._disks is None else dict(self._disks.known()),
            files={},
            stored_bytes=0,
            duration_ms=duration_ms,
            follows=tuple(each.manifest.name for each in self._known or () if not each.manifest.layers),
        )

    def _expire(self, offload: ThreadPool) -> None:
        for checkpoint in checkpoints.expired(self._own(), _RETENTION):
            seconds = limits.SPIN_UP_SECONDS_MAX + checkpoint.manifest.stored_bytes / limits.CHECKPOINT_BYTES_PER_S_MIN
            for directory in checkpoint.copies:
                try:
                    _on_disk(offload, seconds, checkpoints.remove_copy, directory)
                except StoreError as error:
                    self._log.write("warning", "checkpoint not deleted", reason=str(error))


def _pause_ms(duration_ms: int) -> int:
    return duration_ms * _INTERVAL_PER_DURATION if duration_ms > _FREE_MS else 0


def _result(written: Mapping[Path, CheckpointManifest]) -> dict[str, Any]:
    manifest = next(iter(written.values()))
    damage = {"damaged_objects": manifest.database.damaged_objects, "damaged_names": manifest.database.damaged_names}
    return {
        "name": manifest.name,
        "objects": manifest.database.objects,
        "bytes": manifest.stored_bytes,
        "copies": [str((root / checkpoints.FOLDER / manifest.name).absolute()) for root in written],
        "master_key": "included" if checkpoints.MASTER_KEY in manifest.files else "not included",
        **(damage if manifest.database.damaged_objects else {}),
    }


def _on_disk(offload: ThreadPool, seconds: float, function: Callable[[Path], T], path: Path) -> T:
    """Call `function(path)` with a time limit: one hanging disk must not stop all checkpoints."""
    with translating_os_errors(path.absolute()):
        return offload.call(lambda: call_within(seconds, function, path))
