"""Commits manifests, and records their names in a file that is found without a listing. Functions raise StoreError.

A listing may lack a new manifest, and a write may stall until its lock has expired. So a backup first enters itself
into the record, with a copy of its manifest, and then confirms its lock. The next lock holder finds the entry.
"""

import re
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, Protocol

from app.backup.rules.manifests import decode_document, encode_document
from app.backup.stores.files import BackupFiles, remove_if_permitted
from app.core.errors import Conflict, Corrupt, Missing

_FILE: Final = "commits.json"
_NAME: Final = r"[\w-]+"
_PENDING_MS: Final = 86_400_000  # after which the write of a manifest no longer takes effect
_PENDING_MAX: Final = 4  # earlier commits that stay pending; a prune reads the key lists of each


class HeldLock(Protocol):
    """See DestinationLock."""

    now_ms: Callable[[], int]

    def confirm(self) -> None:
        """Raises Conflict unless the lock was held without interruption."""


class PendingCommit(NamedTuple):
    """A commit that has not ended. The order of the fields is a stored format."""

    name: str
    began_ms: int
    document: str


class Commits(NamedTuple):
    """The record. `names`: of the backups that may exist; those of earlier releases can be absent."""

    names: Sequence[str] = ()
    pending: Sequence[PendingCommit] = ()

    def pending_at(self, now_ms: int) -> list[PendingCommit]:
        """Those that can still take effect. Only a commit drops the others, and it may need their space first."""
        return [each for each in self.pending if abs(now_ms - each.began_ms) < _PENDING_MS]


def read_commits(files: BackupFiles) -> Commits:
    """Empty before the first backup of this release. Raises Corrupt."""
    try:
        content = decode_document(files.read(_FILE))
        pending = [PendingCommit(str(name), int(ms), str(document)) for name, ms, document in content["pending"]]
        return Commits([name for name in content["names"] if re.fullmatch(_NAME, name)], pending)
    except Missing:
        return Commits()
    except (Corrupt, LookupError, TypeError, ValueError) as error:
        raise Corrupt(f"{files.name}/{_FILE} cannot be used ({error}); the next backup rewrites it") from error


def _commits_if_intact(files: BackupFiles) -> Commits:
    try:
        return read_commits(files)
    except Corrupt:  # it stops a prune, but must not stop a restore or a backup
        return Commits()


def manifest_names(files: BackupFiles, folder: str) -> list[str]:
    """The names of the backups whose manifests are in a folder, even if its listing lacks them."""
    listed = [match[1] for path, _ in files.scan(folder) if (match := re.fullmatch(rf"{folder}/({_NAME})\.json", path))]
    unlisted = sorted(set(_commits_if_intact(files).names) - set(listed))
    return [*listed, *(name for name in unlisted if exists(files, f"{folder}/{name}.json"))]


def pending_names(files: BackupFiles, now_ms: int) -> list[str]:
    """The names of the backups whose commit has not ended."""
    return [each.name for each in _commits_if_intact(files).pending_at(now_ms)]


def exists(files: BackupFiles, path: str) -> bool:
    """Whether a small file exists, even a damaged one."""
    try:
        files.read(path)
    except Missing:
        return False
    except Corrupt:  # the file exists
        pass
    return True


def commit_manifest(
    files: BackupFiles, folder: str, name: str, document: bytes, lock: HeldLock, withdrawn: bytes = b""
) -> None:
    """Write a manifest. It is withdrawn if the lock was lost meanwhile, or if it cannot be read back. `withdrawn`
    replaces it then, at a destination whose key may not delete. After any other error, it may exist."""
    path, now_ms, present = f"{folder}/{name}.json", lock.now_ms(), manifest_names(files, folder)
    earlier = [each for each in _commits_if_intact(files).pending_at(now_ms) if each.name != name][-_PENDING_MAX:]
    names = sorted({*present, *(each.name for each in earlier), name})
    lock.confirm()
    _write(files, Commits(names, [*earlier, PendingCommit(name, now_ms, document.decode())]))
    lock.confirm()
    files.write(path, document)
    try:
        lock.confirm()
        if files.read(path) != document:
            raise Corrupt(f"checksum mismatch after writing {files.name}/{path}")
    except (Conflict, Corrupt, Missing):
        if not remove_if_permitted(files, path):
            files.write(path, withdrawn)
        raise
    _write(files, Commits(names, [each for each in earlier if each.name not in present]))


def _write(files: BackupFiles, commits: Commits) -> None:
    files.write(_FILE, encode_document(commits._asdict()))
