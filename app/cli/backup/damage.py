"""Reports the damage that a command finds to the server, through the destination."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from pathlib import Path

from app.backup.rules.manifests import BackupManifest, sequence_of
from app.backup.stores.blocks import BlockStore
from app.backup.stores.damage import report_damage
from app.backup.stores.repository import MARKER, BackupListing, Repository
from app.cli.output import print_error
from app.core.errors import StoreError
from app.operations.clock import now_ms
from app.runtime.presence import exists
from app.runtime.process import owner_rights


@contextmanager
def recording(repository: Repository) -> Iterator[None]:
    """Encloses the writes. They may fail, because read access is sufficient for the command itself."""
    marker = Path(repository.name, MARKER)
    try:
        # The server must be able to read the new files.
        with owner_rights(marker) if marker.is_absolute() and exists(marker) else nullcontext():
            yield
    except (StoreError, OSError) as error:
        print_error(f"damage was found, and could not be recorded for the next backup to repair: {error}")
    else:
        print_error(
            "damage was found. The next backup replaces the damaged data if the server still has it. Verify again "
            "after that backup. If files in a versioned bucket were overwritten, --as-of TIME reads the originals"
        )


def report(repository: Repository, blocks: BlockStore, names: Sequence[str]) -> None:
    """See contents.OnDamage."""
    with recording(repository):
        report_damage(repository, blocks, names, now_ms())


def show_unreadable(repository: Repository, listing: BackupListing[BackupManifest]) -> None:
    """Print the manifests that cannot be read, and report the newest one as damage. No backup repairs the others, so
    their report would make a backup due after each listing. Raises StoreError."""
    for line in listing.unreadable:
        print_error(line)
    if listing.unreadable:
        readable = max((backup.sequence for backup in listing.backups), default=0)
        if names := [name for name in repository.names() if sequence_of(name) > readable]:
            with recording(repository):
                repository.report_damage(names, now_ms())
