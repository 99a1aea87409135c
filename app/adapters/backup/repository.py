"""A backup destination as a whole: its owner, its lock and its manifests."""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final, Generic, NamedTuple, TypeVar

from app.adapters.backup.files import BackupFiles
from app.core.backup.database_backups import DatabaseManifest
from app.core.backup.destination import PROBE_PREFIX
from app.core.backup.manifests import BackupManifest, decode_document, encode_document, encode_manifest
from app.core.errors import Conflict, Corrupt, Missing, StoreError
from app.core.limits import BACKUP_LOCK_SECONDS
from app.core.model import iso_time

MARKER: Final = "zapfs-backups.json"
_LOCK: Final = "lock.json"
_DAMAGE: Final = "damage.json"

Manifest = TypeVar("Manifest", BackupManifest, DatabaseManifest)


class BackupListing(NamedTuple, Generic[Manifest]):
    """The backups found at a destination.

    `backups`: newest first. `unreadable`: a line for each manifest that cannot be used.
    """

    backups: list[Manifest]
    unreadable: list[str]


def manifest_names(files: BackupFiles, folder: str) -> list[str]:
    """The names of the backups whose manifests are in a folder. Raises StoreError."""
    return [match[1] for path, _ in files.scan(folder) if (match := re.fullmatch(rf"{folder}/([\w-]+)\.json", path))]


def read_manifests(files: BackupFiles, folder: str, decode: Callable[[bytes], Manifest]) -> BackupListing[Manifest]:
    """Read every manifest in a folder. Needs no key. Raises StoreError."""
    found = BackupListing[Manifest]([], [])
    for name in manifest_names(files, folder):
        path = f"{folder}/{name}.json"
        try:
            manifest = decode(files.read(path))
            if manifest.name != name:
                raise Corrupt(f"it is the manifest of {manifest.name}")
            found.backups.append(manifest)
        except Missing:
            continue  # pruned since the listing
        except Corrupt as error:
            found.unreadable.append(f"{files.name}/{path} cannot be used: {error}")
    found.backups.sort(key=lambda manifest: (manifest.sequence, manifest.created_ms), reverse=True)
    return found


class Repository:
    """Methods raise StoreError. `same_disk_as`: a directory of this node on the destination's disk, if one is known."""

    def __init__(self, files: BackupFiles, same_disk_as: str = "") -> None:
        self.same_disk_as = same_disk_as
        self.files = files
        self.name = files.name

    def owner(self) -> str | None:
        """The id of the server whose backups these are; None if the destination was never initialized."""
        try:
            return str(decode_document(self.files.read(MARKER))["owner"])
        except Missing:
            return None
        except Corrupt as error:
            raise type(error)(f"{self.name}/{MARKER} cannot be used: {error}") from error

    def initialize(self, owner: str) -> None:
        """Begin to use an empty destination."""
        for path, _ in self.files.scan(""):
            if path.startswith(PROBE_PREFIX):
                continue
            raise Conflict(f"{self.name} is not empty and has no {MARKER} (it has {path}): use an empty destination")
        self.files.write(MARKER, encode_document({"owner": owner}))

    def list_backups(self) -> BackupListing[BackupManifest]:
        """Read every manifest."""
        return read_manifests(self.files, "backups", BackupManifest.decode)

    def commit(self, manifest: BackupManifest) -> None:
        """Make a backup visible. All of its blocks must be durable."""
        self.files.write(f"backups/{manifest.name}.json", encode_manifest(manifest))

    def remove(self, manifest: BackupManifest) -> None:
        """Delete a backup's manifest. Its blocks stay."""
        self.files.remove(f"backups/{manifest.name}.json")

    def report_damage(self, backups: int, now_ms: int) -> None:
        """Notify the server that a verification found this many damaged backups."""
        self.files.write(_DAMAGE, encode_document({"backups": backups, "found_ms": now_ms}))

    def damage_report(self) -> bytes:
        """The report that no complete backup has followed yet, b"" for none."""
        try:
            return self.files.read(_DAMAGE)
        except Missing:
            return b""
        except Corrupt:
            return b"unreadable"

    def clear_damage(self, report: bytes) -> None:
        """After a complete backup. `report`: as it was before that backup read the destination; a later one stays."""
        if report and self.damage_report() == report:
            self.files.remove(_DAMAGE)


class DestinationLock:
    """A lease that keeps a backup and a prune of two servers apart, such as a server and a file copy of it.

    `holder` names a data directory on a machine. Only one process can use that directory, so a lock with the same
    holder was left by a dead process. `token` is unique to this run."""

    def __init__(self, files: BackupFiles, holder: str, token: str, now_ms: Callable[[], int]) -> None:
        self._files = files
        self._holder = holder
        self._token = token
        self._now_ms = now_ms
        self._renewed_ms = 0

    @contextmanager
    def held(self) -> Iterator[None]:
        """Raises Conflict while another server holds the lock."""
        found = self._read()
        if found and found["holder"] != self._holder and int(found["expires_ms"]) > self._now_ms():
            until = iso_time(int(found["expires_ms"]))
            raise Conflict(f"{self._files.name} is in use by {found['holder']}; its lock expires at {until}")
        self._write()
        self.confirm()
        try:
            self._files.remove_partial_files()
            yield
        finally:
            with suppress(StoreError):
                if self._read().get("token") == self._token:
                    self._files.remove(_LOCK)

    def confirm(self) -> None:
        """Before a commit or a deletion. Raises Conflict unless the lock was held without interruption."""
        if self._read().get("token") != self._token:
            raise Conflict(f"another server took the lock of {self._files.name}: give each server its own destination")
        if self._is_due():
            self._write()

    def renew(self) -> None:
        """To be called often; sends requests only when a third of the lease has passed."""
        if self._is_due():
            self.confirm()

    def _is_due(self) -> bool:
        return not 0 <= self._now_ms() - self._renewed_ms < BACKUP_LOCK_SECONDS * 1000 // 3

    def _read(self) -> dict[str, str]:
        try:
            return decode_document(self._files.read(_LOCK))
        except (Missing, Corrupt):  # the holder of a damaged lock fails its next `confirm`
            return {}

    def _write(self) -> None:
        self._renewed_ms = self._now_ms()
        expires_ms = self._renewed_ms + BACKUP_LOCK_SECONDS * 1000
        lease = {"holder": self._holder, "token": self._token, "expires_ms": expires_ms}
        self._files.write(_LOCK, encode_document(lease))
