"""A backup destination as a whole: its owner, its key, its lock and its manifests."""

from base64 import b64decode, b64encode
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Final, Generic, NamedTuple, TypeVar

from app.adapters.kms.local import Sealer
from app.backup.rules.database_backups import DatabaseManifest
from app.backup.rules.manifests import BackupManifest, KeyTree, decode_document, encode_document, encode_manifest
from app.backup.stores.commits import commit_manifest, manifest_names, read_commits
from app.backup.stores.encryption import ENCRYPTED_FORMAT, DestinationKey, KeyRecord, PackEncoding, RepositoryFiles
from app.backup.stores.files import BackupFiles, remove_if_permitted
from app.backup.stores.object_locks import DestinationObjectLocks
from app.core.backup_destination import PROBE_PREFIX
from app.core.errors import Conflict, Corrupt, LaterRelease, Missing, StoreError
from app.core.limits import BACKUP_LOCK_SECONDS
from app.core.model import iso_time
from app.runtime.telemetry.tolerated import warn_on_error

MARKER: Final = "zapfs-backups.json"
_MARKER_COPY: Final = "zapfs-backups.copy.json"  # only at an encrypted destination
_MANIFESTS: Final = "backups"
LOCK: Final = "lock.json"
_DAMAGE: Final = "damage.json"
_ABSENT: Final = f"{_MANIFESTS}/absent"  # a bucket policy may treat the files at the top differently
_REPORTED_PACKS_MAX: Final = 10_000  # in a damage report, 600 kB; a listing finds the records of the others
_RENEWAL_MS_MAX: Final = 60_000  # of a lock that has expired; covers the spin-up of a disk

Manifest = TypeVar("Manifest", BackupManifest, DatabaseManifest)


class BackupListing(NamedTuple, Generic[Manifest]):
    """The backups found at a destination.

    `backups`: newest first. `unreadable`: a line for each manifest that cannot be used.
    """

    backups: list[Manifest]
    unreadable: list[str]


class DamageReport(NamedTuple):
    """Damage that no complete backup has followed yet. `document`: as stored, b"" if there is none. `names`: of the
    backups that are known to be affected. `packs`: those with a record of damage."""

    document: bytes = b""
    names: Collection[str] = ()
    packs: Collection[str] = ()


def read_manifests(
    files: BackupFiles, folder: str, decode: Callable[[bytes], Manifest], written: Collection[str] = ()
) -> BackupListing[Manifest]:
    """Read every manifest in a folder. `written`: names that must exist. Needs no key. Raises StoreError."""
    found = BackupListing[Manifest]([], [])
    for name in dict.fromkeys([*manifest_names(files, folder), *written]):
        path = f"{folder}/{name}.json"
        try:
            manifest = decode(files.read(path))
            if manifest.name != name:
                raise Corrupt(f"it is the manifest of {manifest.name}")
            found.backups.append(manifest)
        except Missing:  # pruned since the listing
            if name in written:
                found.unreadable.append(f"{files.name}/{path} was just written, but the destination does not return it")
        except Corrupt as error:
            found.unreadable.append(f"{files.name}/{path} cannot be used: {error}")
    found.backups.sort(key=lambda manifest: (manifest.sequence, manifest.created_ms), reverse=True)
    return found


class Repository:
    """Methods raise StoreError. `same_disk_as`: a directory of this node on the destination's disk, if one is known.
    `key`: of an encrypted destination, after `unlock`. `damaged_markers`: the copies of its marker that are unusable.
    `object_locks`: of a bucket that is opened for writing.
    """

    def __init__(
        self, files: BackupFiles, same_disk_as: str = "", object_locks: DestinationObjectLocks | None = None
    ) -> None:
        self.object_locks = object_locks
        self.same_disk_as = same_disk_as
        self.files = RepositoryFiles(files, self._encoding)
        self.name = files.name
        self.key: DestinationKey | None = None
        self.damaged_markers: list[str] = []
        self._record: KeyRecord | None = None
        self._written: set[str] = set()

    def owner(self) -> str | None:
        """The id of the server whose backups these are; None if the destination was never initialized."""
        record = self._marker()
        return None if record is None else record.owner

    @property
    def key_id(self) -> str:
        """The id of the destination's key; "" if it is not encrypted."""
        record = self._marker()
        return "" if record is None else record.key_id

    @property
    def is_locked(self) -> bool:
        """Whether a key is needed to read more than the list of backups."""
        return bool(self.key_id) and self.key is None

    def unlock(self, sealer: Sealer, wrapped: Iterable[str] = ()) -> bool:
        """Returns whether the contents can be read now. `wrapped`: copies of the key that are stored elsewhere."""
        if self.is_locked and self._record is not None:
            self.key = self._record.unwrap(sealer, wrapped)
        return not self.is_locked

    def require_unlocked(self) -> None:
        """Raises Conflict if the key is missing."""
        if self.is_locked and self._record is not None:
            raise Conflict(
                f"{self.name} is encrypted, and master key {' or '.join(self._record.wrapped)} is needed. Specify "
                "--recovery-file or --master-key-file, or add that key to iam_master_keys_decrypt_only"
            )

    def require_encrypted(self) -> None:
        """For a destination that is known to be encrypted. Raises Conflict if its marker denies that."""
        if self.owner() is None:
            raise Missing(f"{self.name} has no backups: check the name, and that its disk is mounted")
        if not self.key_id:
            raise Conflict(
                f"{self.name} was encrypted, but its {MARKER} now describes an unencrypted destination. Restore that "
                "file, or use another destination. If this is an older disk, mount it at another path"
            )

    def refresh_markers(self, sealer: Sealer) -> None:
        """Repair the copies of the key, and wrap it with the current master key. The caller holds the lock."""
        if self.key is None or self._record is None:
            return
        self._record = self._record.wrapped_by(sealer, self.key)
        document = encode_document(self._record._asdict(), ENCRYPTED_FORMAT)
        for path in sorted((MARKER, _MARKER_COPY), key=lambda path: path not in self.damaged_markers):
            if self._read_marker(path) != self._record:
                self.files.write(path, document)
                if self.files.read(path) != document:
                    raise Corrupt(f"checksum mismatch after writing {self.name}/{path}")
        self.damaged_markers = []

    def _encoding(self) -> PackEncoding:
        self.require_unlocked()
        return self.key or PackEncoding()

    def _marker(self) -> KeyRecord | None:
        """It is read once, so the encryption cannot change after it was checked."""
        if self._record is None:
            found = {path: self._read_marker(path) for path in (MARKER, _MARKER_COPY)}
            keyed = {path: each for path, each in found.items() if isinstance(each, KeyRecord) and each.key_id}
            chosen = next(iter(keyed.values()), found[MARKER] or found[_MARKER_COPY])
            if isinstance(chosen, Corrupt):
                raise chosen
            self._record, self.damaged_markers = chosen, [path for path in found if keyed and path not in keyed]
        return self._record

    def _read_marker(self, path: str) -> KeyRecord | Corrupt | None:
        try:
            content = decode_document(self.files.read(path), ENCRYPTED_FORMAT)
            return KeyRecord(str(content["owner"]), str(content.get("key_id", "")), dict(content.get("wrapped", {})))
        except Missing:
            return None
        except (Corrupt, LookupError, TypeError, ValueError) as error:
            kind = LaterRelease if isinstance(error, LaterRelease) else Corrupt
            return kind(f"{self.name}/{path} cannot be used: {error}")

    def initialize(self, owner: str, sealer: Sealer | None = None) -> None:
        """Begin to use an empty destination. With a `sealer` it is encrypted."""
        for path, _ in self.files.scan(""):
            if path.startswith(PROBE_PREFIX):
                continue
            raise Conflict(f"{self.name} is not empty and has no {MARKER} (it has {path}): use an empty destination")
        if sealer is None:
            self.files.write(MARKER, encode_document({"owner": owner}))
            return
        self.key = DestinationKey(sealer.random(32), sealer.random)
        self._record = KeyRecord(owner, self.key.key_id, {})
        self.refresh_markers(sealer)

    def names(self) -> list[str]:
        """The names of the backups, without reading their manifests."""
        return manifest_names(self.files, _MANIFESTS)

    def list_backups(self) -> BackupListing[BackupManifest]:
        """Read every manifest. While the destination is locked, they lack their hashes and the names of objects."""
        return read_manifests(self.files, _MANIFESTS, self._decode_manifest, self._written)

    def manifest_path(self, manifest: BackupManifest) -> str:
        """For messages."""
        return f"{self.name}/{_MANIFESTS}/{manifest.name}.json"

    def unsettled_backups(self, now_ms: int) -> list[BackupManifest]:
        """Those whose commit has not ended: their manifests may yet appear, or be withdrawn. Raises Corrupt unless it
        is known which backups exist."""
        return [self._decode_manifest(each.document.encode()) for each in read_commits(self.files).pending_at(now_ms)]

    def _decode_manifest(self, document: bytes) -> BackupManifest:
        if not self.key_id:
            return BackupManifest.decode(document)
        content = decode_document(document, ENCRYPTED_FORMAT)
        try:
            public, sealed = dict(content["public"]), b64decode(content["sealed"])
        except (LookupError, TypeError, ValueError):
            raise Corrupt("it is not encrypted") from None
        return BackupManifest.decode(self.key.decode_file(_MANIFESTS, sealed) if self.key else encode_document(public))

    def commit(self, manifest: BackupManifest, lock: "DestinationLock") -> None:
        """Make a backup visible. All of its blocks must be durable. See `commit_manifest`."""
        lacking_all = replace(manifest.counts, missing_chunks=max(1, manifest.counts.chunks))
        withdrawn = self._encode_manifest(replace(manifest, counts=lacking_all))
        commit_manifest(self.files, _MANIFESTS, manifest.name, self._encode_manifest(manifest), lock, withdrawn)
        self._written.add(manifest.name)

    def _encode_manifest(self, manifest: BackupManifest) -> bytes:
        document = self._encoding().encode_file(_MANIFESTS, encode_manifest(manifest))
        if not self.key_id:
            return document
        public = decode_document(encode_manifest(_public_part(manifest)))
        return encode_document({"public": public, "sealed": b64encode(document).decode()}, ENCRYPTED_FORMAT)

    def remove(self, manifest: BackupManifest) -> None:
        """Delete a backup's manifest. Its blocks stay."""
        self._written.discard(manifest.name)
        self.files.remove(f"{_MANIFESTS}/{manifest.name}.json")

    def lock_expiry(self) -> int:
        """When the lock of a backup or prune expires, by its holder's clock; 0 without one."""
        return int(_read_lock(self.files).get("expires_ms", 0))

    def report_damage(self, names: Iterable[str], now_ms: int, packs: Iterable[str] = ()) -> None:
        """Notify the server of damage, which makes a backup due. Adds to an earlier report. See DamageReport."""
        earlier = self.damage_report()
        names, packs = sorted({*earlier.names, *names}), sorted({*earlier.packs, *packs})[:_REPORTED_PACKS_MAX]
        content = {"backups": max(1, len(names)), "found_ms": now_ms, "names": names, "packs": packs}
        self.files.write(_DAMAGE, encode_document(content))

    def damage_report(self) -> DamageReport:
        """Empty if there is none."""
        document = b"unreadable"
        try:
            with suppress(Corrupt, LookupError, TypeError):  # it counts without its details, as in earlier releases
                document = self.files.read(_DAMAGE)
                content = decode_document(document)
                return DamageReport(document, [*map(str, content["names"])], [*map(str, content["packs"])])
        except Missing:
            return DamageReport()
        return DamageReport(document)

    def clear_damage(self, report: DamageReport) -> None:
        """After a complete backup. `report`: as it was before that backup read the destination; a later one stays."""
        if report.document and self.damage_report() == report:
            _clear(self.files, _DAMAGE)

    def may_delete(self) -> bool:
        """Whether the destination's key has that permission. Ask before a prune, which first writes new packs."""
        return remove_if_permitted(self.files, _ABSENT)


def _clear(files: BackupFiles, path: str) -> None:
    """Every release treats an empty lock or damage report as none."""
    if not remove_if_permitted(files, path):
        files.write(path, b"")


def _public_part(manifest: BackupManifest) -> BackupManifest:
    hidden = KeyTree("", 0)
    database = replace(manifest.database, digest="", damaged_names="their names are encrypted")
    return replace(manifest, database=database, database_blocks=hidden, control_blocks=hidden, chunk_blocks=hidden)


def _read_lock(files: BackupFiles) -> dict[str, str]:
    try:
        return decode_document(files.read(LOCK))
    except (Missing, Corrupt):  # the holder of a damaged lock fails its next `confirm`
        return {}


class DestinationLock:
    """A lease that keeps a backup and a prune of two servers apart, such as a server and a file copy of it.

    `holder` names a data directory on a machine. Only one process can use that directory, so a lock with the same
    holder was left by a dead process. `token` is unique to this run."""

    def __init__(self, files: BackupFiles, holder: str, token: str, now_ms: Callable[[], int]) -> None:
        self._files = files
        self._holder = holder
        self._token = token
        self.now_ms = now_ms
        self._renewed_ms = 0
        self._has_lapsed = False

    @contextmanager
    def held(self) -> Iterator[None]:
        """Raises Conflict while another server holds the lock."""
        found = self._read()
        if found and found["holder"] != self._holder and int(found["expires_ms"]) > self.now_ms():
            until = iso_time(int(found["expires_ms"]))
            raise Conflict(f"{self._files.name} is in use by {found['holder']}; its lock expires at {until}")
        self._write()
        self.confirm()
        try:
            self._files.remove_partial_files()
            yield
        finally:
            with warn_on_error("backup lock not released", StoreError):  # other servers wait until it expires
                if self._read().get("token") == self._token:
                    _clear(self._files, LOCK)

    def confirm(self) -> None:
        """Before a deletion, and around a commit. Raises Conflict unless the lock was held without interruption."""
        began_ms, expires_ms = self.now_ms(), self._renewed_ms + BACKUP_LOCK_SECONDS * 1000
        if self._read().get("token") != self._token:
            raise Conflict(
                f"a prune or another server took the lock of {self._files.name}. Check that the destination responds "
                "quickly, and give each server its own destination"
            )
        if self._is_due() and not self._has_lapsed:
            self._write()
            # Between the read and a late write, another holder may have come and gone.
            self._has_lapsed |= self.now_ms() > max(expires_ms, began_ms + _RENEWAL_MS_MAX)
        if self._has_lapsed:
            raise Conflict(f"the lock of {self._files.name} expired during a request: check its disk, mount or network")

    def renew(self) -> None:
        """To be called often; sends requests only when a third of the lease has passed."""
        if self._is_due():
            self.confirm()

    def _is_due(self) -> bool:
        return not 0 <= self.now_ms() - self._renewed_ms < BACKUP_LOCK_SECONDS * 1000 // 3

    def _read(self) -> dict[str, str]:
        return _read_lock(self._files)

    def _write(self) -> None:
        self._renewed_ms = self.now_ms()
        expires_ms = self._renewed_ms + BACKUP_LOCK_SECONDS * 1000
        lease = {"holder": self._holder, "token": self._token, "expires_ms": expires_ms}
        self._files.write(LOCK, encode_document(lease))
