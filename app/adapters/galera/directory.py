"""The files of a member, and what they say about its data.

`zapfs-member.json` in MariaDB's directory holds the lineage. A full state transfer deletes it with everything else,
and it is written again only when the new copy is durable. `joining.json`, outside that directory, lists the files from
before a join, so that an interrupted transfer is recognized even if it has deleted only some of them.
`ballot.json` is outside too, because a member keeps its promises during a transfer.
"""

import json
import os
import shutil
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from app.adapters.galera.set_aside import FOLDER, delete, rename_or_copy, size_of
from app.core.database_ballots import Ballot
from app.core.database_members import Data, MemberLineage
from app.core.errors import Corrupt
from app.core.health.database_space import DatabaseSpace, member_space
from app.runtime.durable_files import delete_durably, make_directory, sync_directory, sync_file_system, write_shared
from app.runtime.mounts import missing_mount, nearest_existing
from app.runtime.presence import exists, matching

_SYSTEM_FILES: Final = ("ibdata1", "ib_logfile0")
_TABLE_FILES: Final = ("*.ibd", "*.frm", "*.MA[DI]")  # in the directory of each database
_TRANSFER_FILES: Final = ("gvwstate.dat", "*sst_in_progress", "wsrep_sst.pid", "mariabackup.*.log")
_IGNORED: Final = ("lost+found",)  # a state transfer would delete anything else, such as the snapshots of a NAS


@dataclass(frozen=True, slots=True)
class MemberDirectory:
    """The files of one database member.

    `root`: the supervisor's own files. `data`: MariaDB's data directory. Methods raise OSError and StoreError.
    """

    root: Path
    data: Path

    @property
    def _marker(self) -> Path:
        return self.data / "zapfs-member.json"

    @property
    def _joining(self) -> Path:
        return self.root / "joining.json"

    @property
    def _ballot(self) -> Path:
        return self.root / "ballot.json"

    @property
    def _galera_state(self) -> Path:
        return self.data / "grastate.dat"

    def examine(self) -> tuple[Data, MemberLineage]:
        """What the files say. Only a recovery shows whether INTACT and SINGLE data is usable."""
        try:
            before = json.loads(self._joining.read_bytes()) if exists(self._joining) else {}
            is_joining = before.get("directory") == str(self.data.resolve())
            if is_joining and not all(
                exists(path) for path in (self._marker, *map(self.data.joinpath, before["files"]))
            ):
                return Data.INCOMPLETE, MemberLineage()
            if exists(self._marker):
                return Data.INTACT, MemberLineage(**json.loads(self._marker.read_bytes()))
        except (ValueError, TypeError, AttributeError, KeyError):
            return Data.DAMAGED, MemberLineage()
        if exists(self.data / "ibdata1"):
            return Data.SINGLE, MemberLineage()
        return (Data.DAMAGED if self._entries() else Data.EMPTY), MemberLineage()

    def read_ballot(self) -> Ballot | None:
        """None if there is none. Raises Corrupt."""
        try:
            return Ballot.parse(json.loads(self._ballot.read_bytes()))
        except FileNotFoundError:
            return None
        except (ValueError, LookupError, TypeError) as error:
            raise Corrupt(f"{self._ballot} is damaged") from error

    def write_ballot(self, ballot: Ballot | None) -> None:
        """None deletes it."""
        if ballot is not None:
            write_shared(self._ballot, json.dumps(asdict(ballot)).encode())
        elif exists(self._ballot):
            delete_durably(self._ballot)

    def is_joining(self) -> bool:
        """Whether the data may be newer than its marker."""
        return exists(self._joining)

    def table_bytes(self) -> int:
        """About what a full copy transfers."""
        return size_of(path for pattern in ("ibdata1", "undo*", "*/*.ibd") for path in self.data.glob(pattern))

    def received_bytes(self) -> int:
        """Of a transfer in progress."""
        return size_of(Path(parent, name) for parent, _, names in os.walk(self.data / ".sst") for name in names)

    def space(self) -> DatabaseSpace:
        """Of the disk that has the data, or that will receive it."""
        disk = shutil.disk_usage(nearest_existing(self.data))
        return member_space(disk.free, disk.total)

    def begin_copy(self) -> None:
        """Record that the data may be replaced from now on."""
        if not self._entries() and (problem := missing_mount(self.data)):
            raise OSError(problem)
        make_directory(self.data, 0o700, parents=True)
        files = [path for name in _SYSTEM_FILES for path in matching(self.data, name)]
        files += (path for entry in self._entries() for pattern in _TABLE_FILES for path in matching(entry, pattern))
        tables = [str(path.relative_to(self.data)) for path in files]
        write_shared(self._joining, json.dumps({"directory": str(self.data.resolve()), "files": tables}).encode())

    def complete(self, lineage: MemberLineage) -> None:
        """Make the data durable, which a state transfer does not do, and then mark it as a member's."""
        sync_file_system(self.data)
        write_shared(self._marker, json.dumps(lineage._asdict()).encode())
        self._joining.unlink(missing_ok=True)
        sync_directory(self.root)

    def discard_transfer(self) -> None:
        """Delete what an interrupted transfer had received but not yet moved into place."""
        with suppress(FileNotFoundError):
            shutil.rmtree(self.data / ".sst")
        self.forget_history()

    def has_files(self) -> bool:
        """Whether the next transfer would delete anything but the logs and markers of the last one."""
        return not all(any(map(entry.match, _TRANSFER_FILES)) for entry in self._entries())

    def has_marker(self) -> bool:
        """It is the last file to be set aside, and a transfer never brings one."""
        return exists(self._marker)

    def set_aside(self, name: str) -> Path:
        """Move the data into a new directory, and return that."""
        self.begin_copy()
        target = self.root / FOLDER / name
        target.mkdir(mode=0o700, parents=True)
        entries = sorted(self._entries(), key=self._marker.__eq__)  # see `has_marker`
        copied = [entry for entry in entries if not rename_or_copy(entry, target / entry.name)]
        sync_file_system(target)
        for entry in copied:
            delete(entry)
        sync_directory(self.data)
        return target

    def discard(self) -> None:
        """Delete the data, as a full copy would."""
        self.begin_copy()
        for entry in self._entries():
            delete(entry)

    def saved_position(self, history: str) -> int:
        """The position that Galera wrote at a clean shutdown in this history; -1 if there is none."""
        with suppress(FileNotFoundError, KeyError, ValueError):
            pairs = (line.partition(":") for line in self._galera_state.read_text().splitlines())
            fields = {name: value.strip() for name, _, value in pairs}
            if fields["uuid"] == history:
                return int(fields["seqno"])
        return -1

    def allow_bootstrap(self, history: str, position: int) -> None:
        """Inform Galera that this member is the most advanced."""
        state = f"# GALERA saved state\nversion: 2.1\nuuid:    {history}\nseqno:   {position}\nsafe_to_bootstrap: 1\n"
        write_shared(self._galera_state, state.encode())

    def forget_history(self) -> None:
        """Make Galera begin a new history at a bootstrap, and request a full copy at a join. No table is changed."""
        self._galera_state.unlink(missing_ok=True)
        self.forget_cache()

    def forget_cache(self) -> None:
        """Delete Galera's cache of recent writes, which only serves other members' joins."""
        (self.data / "galera.cache").unlink(missing_ok=True)

    def _entries(self) -> list[Path]:
        return [entry for entry in self.data.iterdir() if entry.name not in _IGNORED] if exists(self.data) else []
