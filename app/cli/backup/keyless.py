"""`zapfs backup verify` at an encrypted destination whose master key is not available."""

from collections.abc import Sequence

from app.backup.rules.manifests import BackupManifest
from app.backup.stores.inventory import PackCheck, check_packs
from app.backup.stores.repository import Repository
from app.cli.backup.reports import shown_progress
from app.cli.output import print_error
from app.runtime.tasks import ThreadPool


def verify_checksums(
    repository: Repository, backups: Sequence[BackupManifest], offload: ThreadPool
) -> tuple[dict[str, str], list[str]]:
    """Returns the problem of each backup ("" for none), and the damaged packs. Raises StoreError."""
    with shown_progress("verify") as progress:
        found = check_packs(repository.files, offload.call, progress)
    skipped = f"the contents of {found.skipped} packs with earlier damage, " if found.skipped else ""
    print_error(
        "no master key of this encrypted destination is available. Checked: that no pack is missing, and the checksums "
        f"of the encrypted data. Not checked: {skipped}whether the data can be decrypted, whether it was forged, and "
        "which backup needs which pack. For a full verification, specify --recovery-file or --master-key-file"
    )
    return {backup.name: _problem(backup, found) for backup in backups}, found.damaged


def _problem(backup: BackupManifest, found: PackCheck) -> str:
    if backup.name in found.lacking:
        return "blocks are missing or damaged"
    if found.missing or found.damaged:
        return f"possibly damaged; packs missing: {found.missing}, packs damaged: {len(found.damaged)}"
    return f"chunks missing when it was created: {backup.counts.missing_chunks}" if backup.counts.missing_chunks else ""
