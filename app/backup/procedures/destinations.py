"""Opens the destination of server backups."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from app.adapters.cluster.local import RunBlocking
from app.adapters.remotes import RemoteClients
from app.adapters.standby import records
from app.backup.stores.bucket_files import BucketFiles
from app.backup.stores.file_process import FileProcesses
from app.backup.stores.files import BackupFiles, DirectoryFiles
from app.backup.stores.object_locks import DestinationObjectLocks
from app.backup.stores.past_files import PastFiles
from app.backup.stores.repository import Repository
from app.backup.stores.threaded_store import cooperative
from app.backup.stores.watchdog import CallWatchdog, WatchedFiles
from app.core.backup_destination import BackupDestination
from app.core.callbacks import do_nothing
from app.core.cluster import ClusterState
from app.core.cluster.remotes import Remote
from app.core.errors import Conflict, Corrupt, Unavailable
from app.operations.options import DestinationOptions
from app.operations.remotes import CLOCKS
from app.operations.storage.known_devices import KnownDevices
from app.ports.remotes import Remotes, RemoteStore
from app.runtime.mounts import mount_points
from app.runtime.outage_retries import OutageRetries
from app.runtime.telemetry.tolerated import warn_on_error

_PROCESS_START_SECONDS: Final = 10.0  # on a busy machine, Python needs longer to start than a disk to respond


class BucketLogin(NamedTuple):
    """Access to a destination that is a URL. The order of the fields is a stored format."""

    region: str
    access_key: str
    secret_key: str
    authorities: str = ""  # certificates to trust, as PEM

    def __repr__(self) -> str:
        """Without the secret."""
        return f"BucketLogin({self.region!r}, {self.access_key!r})"

    @classmethod
    def of(cls, settings: DestinationOptions, authorities: str = "") -> "BucketLogin":
        """The configured one."""
        region = settings.backup_region or settings.region
        return cls(region, settings.backup_access_key, settings.backup_secret_key, authorities)


def open_repository(
    destination: BackupDestination,
    settings: DestinationOptions,
    remotes: Callable[[], Remotes],
    run: RunBlocking,
    authorities: str = "",
    say: Callable[[str], object] = do_nothing,
) -> Repository:
    """Open the backup repository at a destination.

    `remotes` is called only for a destination that names one. `authorities`: certificates to trust for a URL, as
    PEM. `say` reports an outage. Raises StoreError.
    """
    files = _open_files(destination, settings, remotes, run, BucketLogin.of(settings, authorities))
    if destination.as_of_ms is not None:
        if not isinstance(files, BucketFiles):
            raise Conflict(f"--as-of needs a versioned bucket, and {destination} is a directory; use --name")
        files = PastFiles(files, destination.as_of_ms)
    return Repository(WatchedFiles(files, OutageRetries(lambda text: text and say(text))))


def _open_files(
    destination: BackupDestination,
    settings: DestinationOptions,
    remotes: Callable[[], Remotes],
    run: RunBlocking,
    login: BucketLogin,
) -> BackupFiles:
    if destination.directory:
        return DirectoryFiles(Path(destination.directory), run, settings.disk_reserve_bytes)
    store = remotes().get(destination.remote) if destination.remote else store_at(destination.url, login)
    return BucketFiles(cooperative(store), destination, run)


def store_at(url: str, login: BucketLogin) -> RemoteStore:
    """The S3 server at an address. Sends no request. Raises Unavailable without credentials."""
    if not (login.access_key and login.secret_key):
        raise Unavailable(
            f"{url} needs credentials: set backup_access_key and backup_secret_key, for example as the variables "
            "ZAPFS_BACKUP_ACCESS_KEY and ZAPFS_BACKUP_SECRET_KEY"
        )
    remote = Remote(url, url, login.region, login.access_key, b"", 0, login.authorities)
    return RemoteClients(ClusterState, lambda *_: login.secret_key, CLOCKS, uses_proxy=True).of(remote)


class DestinationAccess:
    """The server's access to destinations, which may hang at any time."""

    def __init__(self, settings: DestinationOptions, remotes: Remotes) -> None:
        self._settings = settings
        self._remotes = remotes
        self._processes = FileProcesses()

    @contextmanager
    def open(
        self,
        destination: BackupDestination,
        watchdog: CallWatchdog,
        run: RunBlocking,
        *,
        create: bool,
        retries: OutageRetries | None = None,
        login: BucketLogin | None = None,
    ) -> Iterator[Repository | None]:
        """None for a directory that does not exist; `create` creates it. `login` replaces the configured
        credentials. Raises StoreError."""
        settings, retries = self._settings, retries or OutageRetries()
        if not destination.directory:
            login = login or BucketLogin.of(settings)
            opened = watchdog.call(_open_files, destination, settings, lambda: self._remotes, run, login)
            assert isinstance(opened, BucketFiles)
            object_locks = DestinationObjectLocks(opened, partial(retries.call, watchdog.call))
            yield Repository(WatchedFiles(opened, retries, watchdog), object_locks=object_locks)
            return
        _require_outside_places(Path(destination.directory), settings.data_dir)
        own = [settings.data_dir, *map(Path, KnownDevices(settings.data_dir).read())]
        with self._processes.started(destination.directory) as files:
            watchdog.at_least(_PROCESS_START_SECONDS).call(files.await_start)
            exists = retries.call(watchdog.call, files.open, own, mount_points(), create, settings.disk_reserve_bytes)
            same_disk_as = watchdog.call(files.on_same_disk, own) if exists else ""
            yield Repository(WatchedFiles(files, retries, watchdog), same_disk_as) if exists else None


def _require_outside_places(path: Path, database_directory: Path) -> None:
    """After a failover the configured data directory is one of the places. Its disk may hang, so only names count."""
    with warn_on_error("backup destination not compared with the standbys", OSError, Corrupt):
        found = records.read_record(database_directory)
        for place in found.record.places.values() if found else ():
            if path.is_relative_to(place.path):
                raise Conflict(f"{path} is inside {place.path}, which is part of the data to back up; use another disk")
