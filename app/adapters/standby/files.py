"""Copies the small files of a server to its standbys: the control state, the secrets, the marker and the list of disks.

The control state is acknowledged, and new secrets are used, after `ServerFiles.copy_changes` has returned.

Manual: docs/internals/standbys.md.
"""

import os
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import Final, NamedTuple

from app.adapters.standby.failures import report_drop
from app.adapters.standby.link import COMPLETE, ENDING, CopyLink, commits_stopped
from app.adapters.standby.records import end_standbys
from app.adapters.standby.witness import Evidence, await_standby, write_evidence
from app.core.cluster import ClusterState
from app.core.errors import Unavailable
from app.core.limits import COPY_SECONDS_MAX
from app.core.lineage import Witness
from app.runtime.abandonment import stop_if_abandoned
from app.runtime.durable_files import write_durably, write_whole
from app.runtime.presence import exists, is_file, matching
from app.runtime.side_thread import SideThread

CONTROL_STATE: Final = "cluster"
SECRETS: Final = "secrets"
ROOT: Final = "."
FOLDERS: Final = (CONTROL_STATE, SECRETS, ROOT)
_JOURNAL: Final = "state.journal"
_JOURNAL_HEAD_BYTES: Final = 32  # changes with each line: state_journal.py
_JOURNAL_ID: Final = 8, 24  # length and offset
_DOCUMENT: Final = "state"
CLUSTER_FILES: Final = (_JOURNAL, _DOCUMENT, "state.previous")  # in the order in which they are replaced
_MASTER_KEY: Final = "master.key"  # copied first, because a new control state may need it
_ROOT_FILES: Final = ("zapfs.json", "devices.json")

Signature = tuple[int, int, int]
"""Inode, time of change in ns, and size."""
IsValid = Callable[[str, bytes | None], bool]
"""Whether a file, named by its path in the data directory, may have these contents. None: whether it may be absent."""
Bridge = Callable[[bytes, bytes, bytes, bytes], bytes | None]
"""app.adapters.cluster.state_journal.bridging_journal."""


def _is_present(_: str, data: bytes | None) -> bool:
    return data is not None


def control_witness(state: ClusterState, run: str) -> Witness:
    """The evidence for a control state."""
    root = next((account.canonical_id for account in state.accounts.values() if account.root), "none")
    return Witness(root, run, state.version)


def small_files(root: Path) -> list[Path]:
    """The paths whose attributes change with the small files of a data directory or standby, apart from overwritten
    secrets."""
    return [root / name for name in (SECRETS, *_ROOT_FILES, *(f"{CONTROL_STATE}/{each}" for each in CLUSTER_FILES))]


class _Change(NamedTuple):
    """A file change to apply to a standby.

    `data`: None removes the file. `end`: if not 0, `data` is the head of the journal and its lines from there on.
    """

    folder: str
    name: str
    signature: Signature
    data: bytes | None
    end: int = 0


class ServerFiles:
    """Copies what changed since the last call. Only the process that writes the control state copies that again."""

    def __init__(
        self, root: Path, database: Path, folders: tuple[str, ...], bridge: Bridge, is_valid: IsValid = _is_present
    ) -> None:
        """Track the files of one server.

        `root`: the data directory. A standby keeps its version of a file that is not valid. Raises
        FileNotFoundError for a directory that is not a running server's.
        """
        self._root = root
        self._database = database
        self._folders = folders
        self._bridge = bridge
        self._is_valid = is_valid
        self._link = CopyLink(database)
        self._copied: dict[int, dict[tuple[str, str], Signature]] = {}

    def copy_changes(self, state: ClusterState | None = None) -> None:
        """On return everything is durable in each standby, or it is on record that the standby is not complete.
        `state`: the control state in the files, which is then witnessed. May block. Raises Unavailable when the disk of
        the data directory fails."""
        try:
            with commits_stopped(self._database):
                link = self._link.read()
                if not link.run:
                    raise Unavailable(f"the state of the standbys in {self._root} is damaged")
                self._copied = {each.attempt: self._copied.get(each.attempt, {}) for each in link.standbys}
                for standby in link.standbys:
                    if standby.phase == ENDING or (
                        standby.phase == COMPLETE and not self._try_copy(Path(standby.target), standby.attempt)
                    ):
                        end_standbys(self._root, self._link, standby.attempt)
                if state is not None:
                    write_evidence(self._root, Evidence(control=control_witness(state, link.run)))
        except OSError as error:
            raise Unavailable(f"{self._root}: {error}") from error

    def copy_to(self, target: Path) -> None:
        """Copy all files to a new standby. Raises OSError."""
        _write(target, self._changes({}), self._bridge)

    def forget(self) -> None:
        """Make the next call compare every file, which repairs damaged ones in the standbys."""
        self._copied = {}

    def close(self) -> None:
        """Close the link."""
        self._link.close()

    def _try_copy(self, target: Path, attempt: int) -> bool:
        """False if the standby failed. Raises OSError if a source cannot be read."""
        copied = self._copied[attempt]
        changes = self._changes(copied)
        try:
            with closing(SideThread()) as thread:
                if SECRETS in self._folders:
                    listing = thread.begin(lambda: [path.name for path in (target / SECRETS).iterdir()])
                    changes += self._removed_secrets(await_standby(listing, target, self._root, COPY_SECONDS_MAX))
                if changes:
                    writing = thread.begin(_write, target, changes, self._bridge)
                    await_standby(writing, target, self._root, COPY_SECONDS_MAX)
        except OSError as error:
            report_drop(self._root, str(target), error)
            return False
        copied.update({(change.folder, change.name): change.signature for change in changes})
        return True

    def _removed_secrets(self, names: list[str]) -> list[_Change]:
        """Operators are advised to delete generated credentials, which must then leave the standbys too."""
        try:
            gone = [name for name in names if not exists(self._root / SECRETS / name, follow_symlinks=False)]
        except OSError:  # not the standby's fault; the next call reports it
            return []
        return [_Change(SECRETS, name, (0, 0, 0), None) for name in gone if self._is_valid(f"{SECRETS}/{name}", None)]

    def _changes(self, copied: Mapping[tuple[str, str], Signature]) -> list[_Change]:
        changes = []
        for folder in self._folders:
            for name in self._names(folder):
                with suppress(FileNotFoundError):
                    change = self._read_change(folder, name, copied.get((folder, name)))
                    if change and (change.end or self._is_valid(str(Path(folder, name)), change.data)):
                        changes.append(change)
        return sorted(changes, key=lambda change: change.name != _MASTER_KEY)

    def _names(self, folder: str) -> list[str]:
        known = {CONTROL_STATE: CLUSTER_FILES, ROOT: _ROOT_FILES}.get(folder)
        if known is not None:
            return list(known)
        found = matching(self._root / folder)
        return sorted(path.name for path in found if is_file(path) and not path.name.endswith(".tmp"))

    def _read_change(self, folder: str, name: str, last: Signature | None) -> _Change | None:
        """None if the file has not changed. Of a journal that has grown, the new lines are enough."""
        with (self._root / folder / name).open("rb") as source:
            status = os.fstat(source.fileno())
            # A journal is identified by its random id: after two replacements it may have the same inode again.
            identity = int.from_bytes(os.pread(source.fileno(), *_JOURNAL_ID)) if name == _JOURNAL else status.st_ino
            signature = identity, status.st_mtime_ns, status.st_size
            if last == signature:
                return None
            if name == _JOURNAL and last is not None and last[0] == signature[0] and 0 < last[2] <= signature[2]:
                head = source.read(_JOURNAL_HEAD_BYTES)
                source.seek(last[2])
                return _Change(folder, name, signature, head + source.read(), last[2])
            return _Change(folder, name, signature, source.read())


def _write(target: Path, changes: list[_Change], bridge: Bridge) -> None:
    """A call that hung and was abandoned stops, so that it cannot replace newer files with older ones."""
    flags = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
    folders: dict[str, int] = {}
    try:
        for folder in {change.folder for change in changes}:
            folders[folder] = os.open(target / folder, flags)
        for folder, name, _, data, end in _bridged(changes, folders, bridge):
            stop_if_abandoned()
            if data is None:
                os.unlink(name, dir_fd=folders[folder])
                os.fsync(folders[folder])
            elif end:
                _append(folders[folder], name, data, end)
            elif _read(folders[folder], name) != data:  # needs no free space when nothing has changed
                stop_if_abandoned()
                write_durably(Path(name), data, dir_fd=folders[folder])
    finally:
        for fd in folders.values():
            os.close(fd)


def _bridged(changes: list[_Change], folders: Mapping[str, int], bridge: Bridge) -> list[_Change]:
    """The steps after each of which a standby has its old or its new control state. A journal reaches back by only one
    document, and the standby may be further behind."""
    whole = {one.name: one for one in changes if one.folder == CONTROL_STATE and not one.end}
    journal, document = whole.get(_JOURNAL), whole.get(_DOCUMENT)
    if journal is None or document is None:
        return changes
    old_document, old_journal = (_read(folders[CONTROL_STATE], name) for name in (_DOCUMENT, _JOURNAL))
    between = (
        old_document and old_journal and bridge(old_document, old_journal, document.data or b"", journal.data or b"")
    )
    if not between:
        return changes
    at = changes.index(journal)
    return [*changes[:at], journal._replace(data=between), document, journal, *changes[changes.index(document) + 1 :]]


def _read(directory: int, name: str) -> bytes | None:
    try:
        with os.fdopen(os.open(name, os.O_RDONLY | os.O_CLOEXEC, dir_fd=directory), "rb") as file:
            return file.read()
    except FileNotFoundError:
        return None


def _append(directory: int, name: str, data: bytes, end: int) -> None:
    fd = os.open(name, os.O_WRONLY | os.O_CLOEXEC, dir_fd=directory)
    try:
        write_whole(fd, data[_JOURNAL_HEAD_BYTES:], end)
        write_whole(fd, data[:_JOURNAL_HEAD_BYTES], 0)
        os.fdatasync(fd)
    finally:
        os.close(fd)
