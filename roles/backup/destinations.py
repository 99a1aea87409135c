"""Opens the destination of server backups."""

import os
from collections.abc import Callable, Iterable
from pathlib import Path

from app.adapters.backup.files import BucketFiles, DirectoryFiles, translating_os_errors
from app.adapters.backup.repository import Repository
from app.adapters.cluster.local import RunBlocking
from app.adapters.remotes import RemoteClients
from app.config.settings import Settings
from app.core.backup.destination import Destination
from app.core.cluster import ClusterState
from app.core.cluster.remotes import Remote
from app.core.errors import Conflict, Unavailable
from app.ports.remotes import Remotes, RemoteStore
from app.runtime.durable_files import sync_directory
from roles import disk_paths
from roles.remotes import CLOCKS


def open_repository(
    destination: Destination,
    settings: Settings,
    remotes: Callable[[], Remotes],
    run: RunBlocking,
    authorities: str = "",
) -> Repository:
    """`remotes` is called only for a destination that names one. `authorities`: certificates to trust for a URL, as
    PEM. Raises StoreError."""
    if destination.directory:
        return Repository(DirectoryFiles(Path(destination.directory), run, settings.disk_reserve_bytes))
    store = (
        remotes().get(destination.remote) if destination.remote else _store_at(destination.url, settings, authorities)
    )
    return Repository(BucketFiles(store, destination, run))


def _store_at(url: str, settings: Settings, authorities: str) -> RemoteStore:
    if not (settings.backup_access_key and settings.backup_secret_key):
        raise Unavailable(
            f"{url} needs credentials: set backup_access_key and backup_secret_key, for example as the variables "
            "ZAPFS_BACKUP_ACCESS_KEY and ZAPFS_BACKUP_SECRET_KEY"
        )
    remote = Remote(url, url, settings.region, settings.backup_access_key, b"", 0, authorities)
    return RemoteClients(ClusterState, lambda *_: settings.backup_secret_key, CLOCKS).of(remote)


def prepare_directory(path: Path, own: Iterable[Path], *, create: bool) -> bool:
    """Check a directory that backups are written to. `own`: the server's data directory and devices. `create`: make the
    directory, but not its parents. Returns whether it exists. Blocks. Raises StoreError."""
    with translating_os_errors(path):
        for directory in own:
            if path.resolve().is_relative_to(directory.resolve()):
                raise Conflict(f"{path} is inside {directory.resolve()}, which it should back up: use another disk")
        for point in disk_paths.mount_points():
            if path.resolve().is_relative_to(point) and not point.is_mount():
                raise Unavailable(f"the disk of {path} is not mounted: mount {point} first")
        if not os.path.lexists(path):
            if not create:
                return False
            if not path.parent.is_dir():
                raise Unavailable(f"{path.parent} does not exist: mount its disk, or create the directory")
            path.mkdir(mode=0o700)
            sync_directory(path.parent)
    return True
