"""The directory of `zapfs node`: the machine's identity and secrets, the roster, and a directory for each role."""

import json
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path
from typing import Any, Final, TypeVar

from app.core.cluster.machines import MachineReport, Move, Roster
from app.core.cluster.shared_settings import NOTHING_SHARED, SharedSettings
from app.core.errors import Corrupt
from app.core.placement.machine_check import MachineCheck
from app.core.typed_json import OMITTED_IF_DEFAULT, from_json_reader, to_json
from app.operations.node.data_dir import DataDir
from app.runtime.durable_files import delete_durably, write_durably, write_volatile
from app.runtime.presence import exists

_Record = TypeVar("_Record")
_RECEIVED: Final = "roster.json"
_MOVES: Final = "moves.json"


@dataclass(frozen=True, slots=True)
class NodeRecord:
    """What `init` or `join` has established. A storage-only machine has no database secrets."""

    public_key: str
    devices: tuple[str, ...]
    cluster_secret: str = field(repr=False)
    database_password: str = field(default="", repr=False)
    database_secret: str = field(default="", repr=False)
    is_founding: bool = False  # `init` has asked for a new cluster, and its manager has not confirmed it yet
    server: str = ""  # the data directory of a server that has not been taken over completely
    migrated_by: str = ""  # the release for which the schema is known to be current
    shared: SharedSettings = field(default=NOTHING_SHARED, metadata=OMITTED_IF_DEFAULT)  # the version in use
    needs_pause: bool = field(
        default=False, metadata=OMITTED_IF_DEFAULT
    )  # of garbage collection, before a gateway starts
    is_finalized: bool = field(default=False, metadata=OMITTED_IF_DEFAULT)  # 0.6.0 refuses a record with this field


@dataclass(frozen=True, slots=True)
class _Moves:
    moves: tuple[Move, ...]


@dataclass(frozen=True, slots=True)
class NodeDirectory:
    """Methods raise OSError, and Corrupt for a file that cannot be parsed."""

    root: Path

    @property
    def record_file(self) -> Path:
        """Written last by `init` and `join`: with it, the machine belongs to a cluster."""
        return self.root / "node.json"

    @property
    def key_file(self) -> Path:
        """The private key with which the machine joined. An interrupted join is repeated with the same one."""
        return self.root / "join.key"

    @property
    def master_key_file(self) -> Path:
        return self.root / "master.key"

    @property
    def tokens_file(self) -> Path:
        """The tokens that `init` created, until the third machine has joined."""
        return self.root / "join-tokens"

    @property
    def member_file(self) -> Path:
        """Exists once the machine has had a database member."""
        return self.root / "database-created"

    @property
    def certificate_required_file(self) -> Path:
        """Exists while the machine's database member must refuse clients without a certificate."""
        return self.root / "database-requires-certificate"

    def requires_certificate(self) -> bool:
        """See `certificate_required_file`. Raises OSError."""
        return exists(self.certificate_required_file)

    @property
    def status_file(self) -> Path:
        """What the running node waits for; empty once all its roles have been ready."""
        return self.root / "status"

    @property
    def shared_files(self) -> Path:
        """The directory of the certificates and other files that the shared settings name."""
        return self.root / "shared"

    @property
    def retired_keys_file(self) -> Path:
        """The master keys that a rotation has removed. Only older backups need them."""
        return self.root / "retired-master.key"

    @property
    def alone_file(self) -> Path:
        """Exists from the confirmation of `continue-alone` until the node has carried it out."""
        return self.root / "continue-alone"

    def read_record(self) -> NodeRecord:
        return _read(self.record_file, NodeRecord)

    def write_record(self, record: NodeRecord) -> None:
        write_durably(self.record_file, _encode(record).encode())

    def read_roster(self) -> Roster:
        """The database restarts from this copy, without the managers. It has the addresses of all moves."""
        moves = self.read_moves()  # first, because `write_roster` removes them last
        return self.read_committed_roster().moved(moves)

    def read_committed_roster(self) -> Roster:
        return _read(self.root / "roster.json", Roster)

    def write_roster(self, roster: Roster) -> None:
        write_durably(self.root / "roster.json", _encode(roster).encode())
        if (moves := self.read_moves()) and roster.moved(moves) == roster:
            delete_durably(self.root / _MOVES)

    def read_moves(self) -> tuple[Move, ...]:
        """The new addresses that the managers have not committed yet, as far as this machine knows."""
        try:
            return _read(self.root / _MOVES, _Moves).moves
        except FileNotFoundError:
            return ()

    def write_moves(self, moves: tuple[Move, ...]) -> None:
        write_durably(self.root / _MOVES, _encode(_Moves(moves)).encode())

    def read_report(self) -> MachineReport:
        return _read(self.root / "report.json", MachineReport)

    def write_report(self, report: MachineReport) -> None:
        """The roles send it to the managers. Every start writes it again."""
        write_volatile(self.root / "report.json", _encode(report))

    def read_software(self) -> MachineCheck:
        return _read(self.root / "software.json", MachineCheck)

    def write_software(self, check: MachineCheck) -> None:
        """The roles send it in their heartbeats. Every start writes it again."""
        write_volatile(self.root / "software.json", _encode(check))


def received_roster_file(data_dir: Path) -> Path:
    """The file in which a role passes the newest roster to its node."""
    return DataDir(data_dir).run / _RECEIVED


def write_received_roster(data_dir: Path, roster: Roster) -> None:
    write_volatile(received_roster_file(data_dir), _encode(roster))


def read_received_roster(data_dir: Path) -> Roster:
    return _read(received_roster_file(data_dir), Roster)


def _encode(record: Any) -> str:
    return json.dumps(to_json(record), indent=1) + "\n"


@lru_cache(maxsize=8)  # the few files that are polled; their records are immutable
def _parsed(content: bytes, kind: type) -> Any:
    return from_json_reader(kind)(json.loads(content))


def _read(path: Path, kind: type[_Record]) -> _Record:
    content = path.read_bytes()
    try:
        record: _Record = _parsed(content, kind)  # type: ignore[arg-type]
    except (LookupError, TypeError, ValueError, AttributeError) as error:
        raise Corrupt(f"{path} is damaged, or was written by a later release ({type(error).__name__})") from error
    return record
