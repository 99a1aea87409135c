"""The data directory: its paths, its marker file, and the lock that restricts it to one server.

A server that finds its directory removed or replaced while it runs ends without writing anything there.
"""

import errno
import fcntl
import json
import os
import shutil
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from app.core.cluster.state import FINALIZED
from app.core.foreign_text import shell_word
from app.core.limits import MIB
from app.runtime import disk_space
from app.runtime.durable_files import make_directory, sync_directory, sync_file_system, write_durably
from app.runtime.minio_drives import why_in_bucket
from app.runtime.mounts import missing_mount
from app.runtime.new_directories import is_litter, why_unsuitable
from app.runtime.presence import exists

MARKER = "zapfs.json"
LOCK = "lock"
RESTORING = "restoring"  # the folder of an unfinished `zapfs backup restore`
FORMAT_VERSION = 2  # 1: the first release; it reads neither this one's control state nor its metadata
FINALIZED_VERSION = 3  # the same layout; the number makes 0.6.0 refuse the directory before it changes anything
_LEFTOVER_SECONDS = 5.0  # a killed server's last process may still be finishing a write to the disk
_START_BYTES = 32 * MIB
_LEFTOVER_TRIES = 100
TAKEOVER_DRAFT = ".zapfs-minio-index.db"  # written while a MinIO volume is checked
_TOLERATED = frozenset({LOCK, MARKER + ".tmp", TAKEOVER_DRAFT})  # in a directory that has no marker yet
LOST_ADVICE = "the server stops without modifying it. Restore the correct directory, then start the server again"


class CannotStart(Exception):
    """The process must not start. The text is a line for the operator, `code` the exit code."""

    code = 1


class InvalidSetting(CannotStart):
    """A setting is missing or wrong, or the data belongs to another node or release. Exit code 2 instructs systemd not
    to restart the server: only an operator can change that."""

    code = 2


class DataDirInUse(CannotStart):
    """Another process holds the lock."""


@dataclass(frozen=True, slots=True)
class DataDir:
    """Paths below the data directory."""

    root: Path

    @property
    def database(self) -> Path:
        return self.root / "metadata" / "zapfs.db"

    @property
    def database_moved(self) -> Path:
        """Exists once the database has moved to an SQL server, and has its address."""
        return self.root / "database-moved"

    @property
    def device(self) -> Path:
        """The only device of `zapfs server`."""
        return self.root / "chunks" / "device-0"

    @property
    def cluster(self) -> Path:
        return self.root / "cluster"

    @property
    def known_gateways(self) -> Path:
        """On managers and gateways: the gateways of the last day, so that one that is down can be named."""
        return self.root / "known-gateways.json"

    @property
    def secrets(self) -> Path:
        return self.root / "secrets"

    @property
    def run(self) -> Path:
        """Files of the current run; emptied at each start."""
        return self.root / "run"

    @property
    def metrics(self) -> Path:
        return self.run / "metrics"

    @property
    def committer(self) -> Path:
        """The socket of the committer."""
        return self.run / "committer"

    @property
    def ballast(self) -> Path:
        """Holds space for the next start."""
        return self.run / "ballast"

    @property
    def stop_reason(self) -> Path:
        """Written by a process that finds that the node must stop until an operator acts."""
        return self.run / "stop-reason"

    @property
    def database_full(self) -> Path:
        """Exists on a gateway while the disk of a database member is full."""
        return self.run / "database-full"

    @property
    def excluded_machines(self) -> Path:
        """Exists on a gateway while the machine of a database member is excluded."""
        return self.run / "excluded-machines"

    @property
    def rates(self) -> Path:
        """Counters for rate limits, which the workers share."""
        return self.run / "rates"

    @property
    def load(self) -> Path:
        """The uploads in progress, which the workers admit together."""
        return self.run / "load"

    @property
    def traces(self) -> Path:
        """Details of recent requests, written by the workers."""
        return self.root / "traces"

    @property
    def key_use(self) -> Path:
        """When access keys were last used at this node."""
        return self.root / "key-use.json"

    @property
    def history(self) -> Path:
        """What this node did and stored over time."""
        return self.root / "history"

    @property
    def changes(self) -> Path:
        """The newest changes that administrators made, where no audit file is set."""
        return self.history / "changes.log"

    @property
    def reads(self) -> Path:
        """Each worker's socket for questions about its reads, and the start time of its oldest read."""
        return self.run / "reads"

    @property
    def same_release(self) -> Path:
        """Exists while only this release has run here since the agent wrote it: earlier ones empty `run`."""
        return self.run / f"format-level-{FINALIZED}"

    @property
    def hung_calls(self) -> Path:
        """The devices on which a call of a file host's worker has not returned."""
        return self.run / "hung-calls"


def claim(root: Path, cluster_id: str, now_ms: int, owner: str = "") -> int:
    """Create the data directory or check its marker, and take its lock.

    `owner`: the cluster node it belongs to, "" for `zapfs server`; it can never change. Returns the descriptor of the
    lock, which is held as long as any process has it open. The marker is durable when this returns. Raises CannotStart
    if the directory is not writable or in use, InvalidSetting if it is another node's, newer or not ZapFS's.
    """
    if not os.path.exists(root / MARKER):
        require_mounted(root)
    _check_writable(root)
    fresh = _check_marker(root)
    if fresh:
        require_suitable(root)
    else:
        _check_owner(root, owner)
    lock = take_lock(root)
    if fresh:
        create_marker(root, cluster_id, now_ms, owner)
    else:
        free_space_for_start(DataDir(root))
        _upgrade_marker(root)
    return lock


def free_space_for_start(directory: DataDir) -> None:
    """On a full disk, delete the ballast and the metrics of the last run before anything is written."""
    with suppress(OSError):  # the next write reports a disk that fails
        if exists(directory.run) and disk_space.free_bytes(directory.root) < _START_BYTES:
            for path in (directory.ballast, *directory.metrics.glob("*")):
                path.unlink(missing_ok=True)
            sync_file_system(directory.root)  # XFS and btrfs free the blocks later


def check_creation(name: str, path: Path, *, initialize: bool, is_node: bool = False) -> None:
    """Raise CannotStart if the directory of the setting `name` is empty and must not be initialized. Changes nothing.

    The exit code allows a restart, because the disk may be mounted later.
    """
    try:
        if any(entry not in _TOLERATED and not is_litter(entry) for entry in os.listdir(path)):
            return
    except FileNotFoundError:
        pass
    except OSError:  # the caller's own access reports the cause
        return
    require_mounted(path)
    if initialize and (problem := why_in_bucket(path)):
        raise InvalidSetting(f"{name} {problem}")
    if not initialize and is_node:
        raise CannotStart(
            f"{path} is empty, but this machine had the only copy of the database. Mount the disk that has it, or see "
            '"The cluster is lost" in docs/reference/recovery.md'
        )
    if not initialize:
        raise CannotStart(
            f"{name} {path} is empty, and the setting initialize is false. Mount the volume that has the data. For a "
            "new installation, start once with ZAPFS_INITIALIZE=true"
        )


def require_unmoved_database(root: Path) -> None:
    """Raise InvalidSetting if the SQLite database is outdated. Its garbage collection would delete newer data."""
    if os.path.exists(path := DataDir(root).database_moved):
        raise InvalidSetting(
            f"the database of {root} was moved to MySQL or MariaDB, so its SQLite file is out of date. Set "
            f"metadata_url to the database that {path} names. Only if no node has used that database, delete that file"
        )


def require_mounted(*paths: Path) -> None:
    """Raise CannotStart for a directory below a missing mount."""
    for path in paths:
        if problem := missing_mount(path):
            raise CannotStart(problem)


def require_suitable(path: Path) -> None:
    """Create a directory, and raise CannotStart if its file system lacks a required feature."""
    try:
        problem = why_unsuitable(path)
    except OSError as error:
        raise CannotStart(f"data directory {path} is not writable: {error.strerror}") from error
    if problem:
        raise InvalidSetting(problem)


def create_marker(root: Path, cluster_id: str, now_ms: int, owner: str = "") -> None:
    """Make a directory a data directory, durably. Raises CannotStart."""
    _write_marker(root, {"format": "zapfs", "cluster_id": cluster_id, "created_ms": now_ms, "owner": owner})


def is_marker(data: bytes) -> bool:
    """Whether these bytes are a marker of any release."""
    try:
        content = json.loads(data)
        return content["format"] == "zapfs" and isinstance(content["version"], int)
    except (ValueError, LookupError, TypeError):
        return False


def read_owner(root: Path) -> str | None:
    """The cluster node that a data directory belongs to, "" for `zapfs server`; None without a readable marker."""
    try:
        return str(json.loads((root / MARKER).read_bytes()).get("owner", ""))
    except (OSError, ValueError, AttributeError):
        return None


def why_lost(root: Path, lock: int) -> str:
    """Why `root` is no longer the directory whose lock is held; "" while it is, or while that cannot be checked.

    Who removes or renames the directory of a running server and makes it again, perhaps for another server, finds in it
    what that one stored: this one must end, and touch nothing by its path."""
    own = os.fstat(lock)
    return _why_replaced(f"data directory {root}", root / LOCK, (own.st_dev, own.st_ino))


def why_stopped(directory: DataDir) -> str:
    """The reason for which a process has asked to stop the node; "" without one."""
    try:
        return directory.stop_reason.read_text()
    except OSError:  # usually there is no such file; the next call looks again
        return ""


class WatchedDirectory:
    """A directory that a child locks by itself; it is the one that was there first."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._first: tuple[int, int] | None = None

    def why_lost(self) -> str:
        """As the function `why_lost`."""
        if self._first is None:
            with suppress(OSError):  # the child has not created it yet; the next call looks again
                found = self._path.stat()
                self._first = found.st_dev, found.st_ino
            return ""
        return _why_replaced(f"directory {self._path}", self._path, self._first)


def _why_replaced(what: str, path: Path, own: tuple[int, int]) -> str:
    try:
        found = path.stat()
    except (FileNotFoundError, NotADirectoryError):
        return f"{what} was removed or renamed while the server was running: {LOST_ADVICE}"
    except OSError:
        return ""
    same = (found.st_dev, found.st_ino) == own
    return "" if same else f"{what} was replaced while the server was running: {LOST_ADVICE}"


@contextmanager
def inspect_data_dir(root: Path) -> Iterator[bool]:
    """Inspect a data directory from another process than its server. True when no server uses it; none can start then.

    Raises CannotStart unless `root` is a data directory of this or an older format.
    """
    if not exists(root / MARKER):
        raise CannotStart(f"{root} is not a ZapFS data directory: it has no {MARKER}")
    _check_marker(root)
    try:
        lock = take_lock(root)
    except DataDirInUse:
        yield False
        return
    try:
        yield True
    finally:
        os.close(lock)


def is_stopped(root: Path) -> bool:
    """Whether it is certain that no server uses the directory. Writes nothing, and does not keep the lock."""
    try:
        with (root / LOCK).open("rb") as lock:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError:
        return False
    return True


def create_directories(directory: DataDir) -> None:
    """Create the directories, and empty `run`. Raises CannotStart."""
    try:
        is_same_release = exists(directory.same_release)
        shutil.rmtree(directory.run, ignore_errors=True)
        directory.run.mkdir(parents=True, exist_ok=True)
        disk_space.disable_copy_on_write(directory.run)
        if is_same_release:
            with tolerating_full_disk():
                directory.same_release.touch()
        for path in (
            directory.database.parent,
            directory.device.parent,
            directory.cluster,
            directory.metrics,
            directory.reads,
            directory.hung_calls,
        ):
            path.mkdir(parents=True, exist_ok=True)
        directory.secrets.mkdir(mode=0o700, exist_ok=True)
        directory.secrets.chmod(0o700)
        sync_directory(directory.root)  # a new directory must be durable before files in it can be
    except PermissionError as error:
        user = f"{os.geteuid()}:{os.getegid()}"
        raise InvalidSetting(
            f"{error.filename} is not accessible to this user, possibly because the server was once started as root. "
            f"Run chown -R {user} {directory.root}"
        ) from error
    except OSError as error:
        raise CannotStart(f"data directory {directory.root} is not writable: {error.strerror}") from error


@contextmanager
def tolerating_full_disk() -> Iterator[None]:
    """For writes that a start does not need: a server must start on a full disk, so that objects can be deleted."""
    try:
        yield
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise


def _check_writable(root: Path) -> None:
    try:
        make_directory(root, parents=True)
    except OSError as error:
        if isinstance(error, PermissionError) and root.name.startswith(".") and os.path.isdir(root.parent):
            raise CannotStart(f"volume {root.parent} is not writable: {_why_not_writable(root.parent)}") from error
        raise CannotStart(f"data directory {root} cannot be created: {error.strerror}") from error
    if not os.access(root, os.W_OK | os.X_OK):
        raise CannotStart(f"data directory {root} is not writable: {_why_not_writable(root)}")


def _why_not_writable(root: Path) -> str:
    """The likely cause and the next step."""
    owner, own = root.stat().st_uid, os.geteuid()
    if own in (0, owner):
        return "its file system or its permissions do not allow writing"
    return (
        f"it belongs to user {owner}, but the server runs as user {own}. "
        f"Run `chown -R {own} {shell_word(str(root))}`, or start the "
        "server as the owner"
    )


def _check_marker(root: Path) -> bool:
    """Whether the directory is new and needs a marker. Raises CannotStart."""
    marker = root / MARKER
    try:
        content = json.loads(marker.read_bytes())
    except FileNotFoundError:
        others = sorted(
            path.name for path in root.iterdir() if path.name not in _TOLERATED and not is_litter(path.name)
        )
        if RESTORING in others:
            raise InvalidSetting(
                f"data directory {root} has an unfinished restore: repeat `zapfs backup restore` to complete it"
            ) from None
        if others == ["metadata"] and exists(DataDir(root).database):
            return True  # the database of a server that becomes a cluster: docs/reference/disks.md
        if others:
            raise InvalidSetting(
                f"data directory {root} is not empty and not a ZapFS data directory: it contains {others[0]} but no "
                f"{MARKER}. Choose an empty directory. To create buckets at the start, set ZAPFS_BUCKETS"
            ) from None
        return True
    except OSError as error:
        raise CannotStart(f"{marker} cannot be read: {error}") from error
    except ValueError as error:
        raise InvalidSetting(f"{marker} cannot be read: {error}") from error
    if not isinstance(content, dict) or content.get("format") != "zapfs":
        raise InvalidSetting(f"{root} is not a ZapFS data directory: {marker} belongs to another program")
    version = content.get("version")
    if not isinstance(version, int) or version > FINALIZED_VERSION:
        raise InvalidSetting(
            f"data directory {root} was written by a later release of ZapFS (format {version}; this release reads up "
            f"to {FINALIZED_VERSION}). Start that release, or restore the backup from before the upgrade"
        )
    return False


def _check_owner(root: Path, owner: str) -> None:
    """A node must not use the files of another: votes, known devices, running reads. Raises CannotStart."""
    content = json.loads((root / MARKER).read_bytes())
    found = str(content.get("owner", ""))
    if found != owner and (found or content.get("cluster_id")):
        whose = found or "a `zapfs server`"
        raise InvalidSetting(f"data directory {root} belongs to {whose}, not to {owner or 'a `zapfs server`'}")


def take_lock(root: Path) -> int:
    """The descriptor of the directory's lock. Raises CannotStart."""
    try:
        fd = os.open(root / LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError as error:
        raise CannotStart(f"data directory {root} is not writable: {error.strerror}") from error
    for _ in range(_LEFTOVER_TRIES):
        if _locked(fd):
            if why_lost(root, fd):  # the directory was replaced after the file was opened
                os.close(fd)
                return take_lock(root)
            with tolerating_full_disk():  # the process id is for operators only
                os.ftruncate(fd, os.pwrite(fd, f"{os.getpid()}\n".encode(), 0))
            return fd
        holder = os.pread(fd, 32, 0).decode("ascii", "replace").strip()
        if exists(Path("/proc", holder or "?")):
            break
        # The holder is dead; the kernel is still ending its child processes.
        time.sleep(_LEFTOVER_SECONDS / _LEFTOVER_TRIES)
    os.close(fd)
    message = f"data directory {root} is in use by another server (process {holder or 'unknown'})"
    if not exists(Path("/proc", holder)):
        message += (
            ". That process is in another container, or has exited and left a worker that waits for a disk. "
            f"`fuser -v {root / LOCK}` lists the processes"
        )
    raise DataDirInUse(message)


def _locked(fd: int) -> bool:
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        return False
    return True


def _upgrade_marker(root: Path) -> None:
    """Note this release's format before anything is written in it, so that an older release refuses the directory."""
    content = json.loads((root / MARKER).read_bytes())
    if content["version"] < FORMAT_VERSION:
        _write_marker(root, content)


def is_marked_finalized(root: Path) -> bool:
    """Whether a readable marker keeps the previous release out of the directory."""
    try:
        return bool(json.loads((root / MARKER).read_bytes())["version"] >= FINALIZED_VERSION)
    except (OSError, ValueError, LookupError, TypeError):  # the start of a role reports a damaged marker
        return False


def mark_finalized(root: Path) -> None:
    """Keep the previous release out of the directory, durably. Raises CannotStart, OSError, ValueError."""
    if not is_marked_finalized(root):
        _write_marker(root, json.loads((root / MARKER).read_bytes()), FINALIZED_VERSION)


def _write_marker(root: Path, content: Mapping[str, object], version: int = FORMAT_VERSION) -> None:
    marked = {**content, "version": version}
    try:
        write_durably(root / MARKER, json.dumps(marked, indent=1).encode() + b"\n", mode=0o644)
    except OSError as error:
        raise CannotStart(f"data directory {root} is not writable: {error.strerror}") from error
