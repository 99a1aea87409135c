"""Creates metadata checkpoints in the manager process, on schedule and on request. See docs/backup.md."""

import math
import shutil
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, TypeVar

from app.adapters.backup import checkpoints
from app.adapters.backup.checkpoints import Checkpoint
from app.adapters.backup.files import translating_os_errors
from app.core import limits
from app.core.backup.manifests import CheckpointManifest, copy_name
from app.core.backup.retention import Retention
from app.core.errors import Full, StoreError, Unavailable
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.placement.cluster_map import IN, STANDARD
from app.operations.backup import master_keys
from app.operations.backup.source import MetadataCopy, MetadataSource
from app.operations.clock import CLOCK_AND_IDS, now_ms
from app.operations.node.credentials import root_account
from app.operations.storage.server_disks import ServerDisks
from app.ports.storage import DEVICE_UP
from app.runtime.side_thread import call_within
from app.runtime.tasks import ThreadPool
from app.runtime.telemetry.metrics import Readings
from app.services.backup.jobs import BackupJob, BackupJobs

T = TypeVar("T")
_RETENTION: Final = Retention(limits.CHECKPOINTS_NEWEST, limits.CHECKPOINT_DAYS, limits.CHECKPOINT_WEEKS)


class Checkpoints:
    """app.api.admin.backups.ScheduledCopies. `disks`: None for a server that stores objects in its data directory."""

    def __init__(self, source: MetadataSource, disks: ServerDisks | None) -> None:
        self._source = source
        self._settings = source.settings
        self._disks = disks
        self._log = source.running.log
        self._known: list[Checkpoint] | None = None
        self._failures = 0
        self.jobs = BackupJobs(CLOCK_AND_IDS, self._report, lambda error: self._log.failure("checkpoint failed", error))

    def step(self) -> None:
        """Start a checkpoint if one is due."""
        interval_ms = self._settings.checkpoint_interval_s * 1000
        last = self.jobs.recent[0] if self.jobs.recent else None
        if self.jobs.running is not None or not interval_ms:
            return
        if last is not None and not last.result:
            is_due = not 0 <= now_ms() - last.finished_ms < min(interval_ms, limits.BACKUP_RETRY_SECONDS * 1000)
        else:
            is_due = not 0 <= now_ms() - self._last_ms() < interval_ms
        if is_due:
            self.start()

    def start(self) -> BackupJob:
        """Raises Conflict while a checkpoint is being created."""
        return self.jobs.start("checkpoint", "", self._create)

    def status(self) -> tuple[str, int, int]:
        """See Schedule."""
        return "", self._settings.checkpoint_interval_s, self._last_ms()

    def conditions(self) -> Iterator[Condition]:
        """See Schedule."""
        if self._source.damage:
            yield codes.INTEGRITY_CHECK_FAILED(self._source.damage)
        elif error := next((job.error for job in self.jobs.recent if job.finished_ms), ""):
            yield codes.CHECKPOINT_FAILED(f"the last checkpoint failed: {error}")

    def gauges(self) -> Readings:
        """Name -> (help, value)."""
        last_ms = self._last_ms()
        stored = sum(each.manifest.stored_bytes * len(each.copies) for each in self._known or ())
        return {
            "zapfs_checkpoint_age_seconds": (
                "Seconds since the newest metadata checkpoint.",
                (now_ms() - last_ms) / 1000 if last_ms else math.inf,
            ),
            "zapfs_checkpoint_interval_seconds": (
                "Seconds between metadata checkpoints; 0 without a schedule.",
                self._settings.checkpoint_interval_s,
            ),
            "zapfs_checkpoint_failures_total": ("Metadata checkpoints that failed.", self._failures),
            "zapfs_checkpoint_bytes": ("Disk space of all metadata checkpoints.", stored),
            "zapfs_database_integrity_failed": (
                "1 if the database failed the integrity check of the last checkpoint or backup.",
                int(bool(self._source.damage)),
            ),
        }

    def _last_ms(self) -> int:
        if self._known is None:
            self._known = self._list(self._source.running.offload)
        return next((each.manifest.created_ms for each in self._known if self._is_own(each.manifest)), 0)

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

    def _list(self, offload: ThreadPool) -> list[Checkpoint]:
        folders = []
        for root in dict.fromkeys([*self._roots(), self._settings.data_dir]):
            with suppress(StoreError):
                folders.append(_on_disk(offload, 0, checkpoints.read_folder, root))
        return checkpoints.group_copies(folders)

    # --- one checkpoint

    def _create(self, job: BackupJob) -> None:
        with self._source.workspace("checkpoint") as (directory, offload):
            known = self._known = self._list(offload)
            with self._source.copy(job, directory, offload) as copy:
                job.progress.begin("compressing")
                if shutil.disk_usage(directory).free - copy.database.file_bytes < self._settings.disk_reserve_bytes:
                    raise Full(
                        "the disk of the data directory does not have enough free space to compress the copy of the "
                        "database"
                    )
                packed = offload.call(
                    checkpoints.pack_files, copy.snapshot.path, self._small_files(copy), directory / "new"
                )
            copy.snapshot.path.unlink()
            manifest = self._manifest(job, copy, known[0].manifest.sequence + 1 if known else 1, packed)
            written, shortfall = self._write_copies(job, manifest, directory / "new", offload)
            self._known = self._list(offload)
            if written:
                self._expire(offload)
            self._known = self._list(offload)
        if written:
            job.result = {
                "name": manifest.name,
                "objects": copy.database.objects,
                "bytes": manifest.stored_bytes,
                "copies": [str((root / checkpoints.FOLDER / manifest.name).absolute()) for root in written],
                "master_key": "included" if checkpoints.MASTER_KEY in manifest.files else "not included",
            }
        if shortfall:
            raise Unavailable(shortfall)

    def _small_files(self, copy: MetadataCopy) -> dict[str, bytes]:
        """As with a standby, a master key that the operator supplies is not copied."""
        files = {checkpoints.CONTROL_STATE: copy.control}
        if not master_keys.is_key_configured(self._settings):
            known = [*master_keys.available_keys(self._settings), *self._source.running.master_keys]
            own = (key for key in known if key not in self._settings.iam_master_keys_decrypt_only)
            if keys := master_keys.select_keys(own, copy.master_keys):
                files[checkpoints.MASTER_KEY] = master_keys.key_file_content(keys)
        return files

    def _manifest(
        self, job: BackupJob, copy: MetadataCopy, sequence: int, packed: tuple[Mapping[str, str], int]
    ) -> CheckpointManifest:
        root = root_account(copy.state)
        return CheckpointManifest(
            copy_name(job.started_ms, sequence),
            sequence,
            job.started_ms,
            copy.master_keys,
            copy.database,
            "" if root is None else root.canonical_id,
            copy.state.version,
            {} if self._disks is None else dict(self._disks.known()),
            *packed,
        )

    def _write_copies(
        self, job: BackupJob, manifest: CheckpointManifest, packed: Path, offload: ThreadPool
    ) -> tuple[list[Path], str]:
        """Write one copy more than object data survives disk failures, taking turns among the disks. Returns where they
        are, and why there are too few."""
        roots, profile = self._roots(), self._source.cluster.state().placement.profile_for(STANDARD)
        wanted = min(len(roots), max(2, 0 if profile is None else profile.parity + 1))
        first = manifest.sequence * wanted % max(1, len(roots))
        written: list[Path] = []
        reasons = []
        job.progress.begin("writing", manifest.stored_bytes * wanted)
        for root in roots[first:] + roots[:first]:
            if len(written) < wanted:
                try:
                    _on_disk(offload, manifest.database.file_bytes, self._write_copy, root, manifest, packed)
                    written.append(root)
                except StoreError as error:
                    reasons.append(str(error))
                job.progress.advance(manifest.stored_bytes if root in written else 0)
        if written and len(written) == wanted:
            return written, ""
        return written, f"{len(written)} of {wanted} copies were written: {'; '.join(reasons) or 'no disk is up'}"

    def _write_copy(self, root: Path, manifest: CheckpointManifest, packed: Path) -> None:
        """Runs in a native thread. Twice the reserve stays free, so that a checkpoint never makes uploads fail."""
        floor, percent = 2 * self._settings.disk_reserve_bytes, self._settings.checkpoint_space_percent
        try:
            checkpoints.write_copy(root, manifest, packed, floor)
        except Full:  # the new checkpoint is verified, and the newest and oldest on this disk stay
            checkpoints.thin_folder(root, self._is_own, percent, floor + manifest.stored_bytes)
            checkpoints.write_copy(root, manifest, packed, floor)
        checkpoints.thin_folder(root, self._is_own, percent, floor)

    def _expire(self, offload: ThreadPool) -> None:
        own = [each for each in self._known or () if self._is_own(each.manifest)]
        for checkpoint in checkpoints.expired(own, _RETENTION):
            for directory in checkpoint.copies:
                try:
                    _on_disk(offload, checkpoint.manifest.stored_bytes, checkpoints.remove_copy, directory)
                except StoreError as error:
                    self._log.write("warning", "checkpoint not deleted", reason=str(error))


def _on_disk(offload: ThreadPool, size: int, function: Callable[..., T], path: Path, *more: Any) -> T:
    """Call `function(path, *more)` with a time limit for `size` bytes: one hanging disk must not stop all
    checkpoints."""
    seconds = limits.DEVICE_CALL_SECONDS_MAX + size / limits.CHECKPOINT_BYTES_PER_S_MIN
    with translating_os_errors(path.absolute()):
        return offload.call(lambda: call_within(seconds, function, path, *more))
