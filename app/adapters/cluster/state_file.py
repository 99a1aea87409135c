"""The control state and its commands as bytes and files.

The state is one document, which is replaced as a whole. Format 4: a line `zapfs-cluster 4 <BLAKE3 of the rest, hex>`,
then lines of JSON: the head, the placement, one line per account, one per KMS key. Format 5 is the same with a level of
formats above 0, so that managers of release 0.1.0 refuse it. Format 6 has a second site, whose follower an earlier
release would not serve. Older documents are read too: format 3 (without limits), format 2 (also without placement and
cluster) and format 1 (one JSON object with accounts only).

A damaged file raises Corrupt. It is never treated as empty. One with a valid checksum that cannot be read is of a
later release, and raises LaterRelease.

Manual: docs/internals/cluster.md.
"""

import base64
import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import fields, replace
from functools import lru_cache
from itertools import islice
from pathlib import Path
from types import UnionType
from typing import Any, Final, NamedTuple, get_args, get_type_hints

from blake3 import blake3

from app.core.cluster import Account, ClusterState, Command, Entity, KmsKey, Limits, Outcome, build_state
from app.core.cluster.machines import MachineReport, Roster
from app.core.cluster.origin import NO_ORIGIN, Origin
from app.core.cluster.remotes import Remote, Tier
from app.core.cluster.site import NO_SITE, Site
from app.core.cluster.state import ENTITY_FIELDS, FORMATS, Staged, without_indices
from app.core.errors import Corrupt, Full, LaterRelease, Unavailable
from app.core.health.silences import Silence
from app.core.placement.cluster_map import (
    EMPTY_PLACEMENT,
    Conversion,
    Device,
    GroupMap,
    HealSettings,
    Layout,
    Node,
    Placement,
    Profile,
)
from app.core.typed_json import FromJson, from_json_reader, to_json
from app.runtime.durable_files import sync_directory, write_synced
from app.runtime.presence import exists

_MAGIC: Final = b"zapfs-cluster "
_HEAD_BYTES_MAX: Final = 128  # of the first line
FileSignature = tuple[int, int, int]
"""Inode, modification time in ns and size of a file. They differ after every replacement."""


# The document of a state.


class _AccountLine(NamedTuple):
    """An encoded account. `pieces`: its entities and their bytes, by id(). Keeping the entity keeps the id valid."""

    account: Account
    line: bytes
    pieces: Mapping[int, tuple[Entity, bytes]]


class StateCodec:
    """Encodes and decodes documents. Reuses the results for accounts and entities that did not change since the last.

    Not thread-safe.
    """

    def __init__(self) -> None:
        self._lines: dict[str, _AccountLine] = {}
        self._accounts: dict[bytes, Account] = {}
        self._placement: tuple[Placement, bytes] = (EMPTY_PLACEMENT, _json(placement_to_json(EMPTY_PLACEMENT)))

    def encode(self, state: ClusterState) -> bytes:
        """The document of a state."""
        self._lines = {name: self._line(account) for name, account in state.accounts.items()}
        head = {
            "version": state.version,
            "accounts": len(state.accounts),
            "outcomes": {name: [outcome.error, outcome.message] for name, outcome in state.outcomes.items()},
            "cluster_id": state.cluster_id,
            "database_id": state.database_id,
            "managers": dict(state.managers),
            "limits": {key: to_json(limits) for key, limits in state.limits.items()},
            "restored": state.restored,
            "formats": state.formats,
            "remotes": {name: to_json(remote) for name, remote in state.remotes.items()},
            "tiers": {name: to_json(tier) for name, tier in state.tiers.items()},
        }
        if state.database_position:
            head["database_position"] = state.database_position
        if state.partition_positions:
            head["partition_positions"] = state.partition_positions
        if state.origin != NO_ORIGIN:
            head["origin"] = to_json(state.origin)
        if state.imported:
            head["imported"] = state.imported
        if state.silences:
            head["silences"] = to_json(state.silences)
        if state.roster.revision:
            head["roster"] = to_json(state.roster)
            head["machine_reports"] = to_json(state.machine_reports)
        if state.site != NO_SITE:
            head["site"] = to_json(state.site)
        if state.staged is not None:
            staged = StateCodec().encode(state.staged.contents).decode("ascii")
            head["staged"] = [state.staged.restore_id, state.staged.pieces, staged]
        if self._placement[0] is not state.placement:
            self._placement = state.placement, _json(placement_to_json(state.placement))
        lines = [_json(head), self._placement[1], *(account.line for account in self._lines.values())]
        lines += [_json(to_json(key)) for key in state.kms_keys.values()]
        return _add_checksum(_form_of(state), b"\n".join(lines))

    def _line(self, account: Account) -> _AccountLine:
        known = self._lines.get(account.name)
        if known is not None and known.account is account:
            return known
        pieces: dict[int, tuple[Entity, bytes]] = {}
        members = []
        for field in fields(account):
            value = getattr(account, field.name)
            if field.name in ENTITY_FIELDS.values():
                entities = {id(entity): _encode_entity(entity, known) for entity in value.values()}
                pieces |= entities
                text = b"{" + b",".join(piece for _, piece in entities.values()) + b"}"
            else:
                text = _json(to_json(value))
            members.append(_json(field.name) + b":" + text)
        return _AccountLine(account, b"{" + b",".join(members) + b"}", pieces)

    def decode(self, document: bytes) -> ClusterState:
        """The state of a document. Raises Corrupt, LaterRelease."""
        form, body = verify_checksum(document)
        try:
            state = _decode_form_1(body) if form == b"1" else self._decode_body(body, has_placement=form != b"2")
        except (LookupError, TypeError, ValueError, AttributeError) as error:
            raise LaterRelease(f"not a control state of this release: {error!r}") from error
        if state.formats > FORMATS:
            raise LaterRelease(later_formats(state))
        return state

    def _decode_body(self, body: bytes, *, has_placement: bool) -> ClusterState:
        first, *lines = body.split(b"\n")
        head = json.loads(first)
        placement = self._read_placement(lines.pop(0)) if has_placement else EMPTY_PLACEMENT
        known, self._accounts = self._accounts, {}
        for line in lines[: head["accounts"]]:
            account = known.get(line)
            self._accounts[line] = _account(json.loads(line)) if account is None else account
        keys = [_kms_key(json.loads(line)) for line in lines[head["accounts"] :]]
        outcomes = {name: Outcome(*outcome) for name, outcome in head["outcomes"].items()}
        state = build_state(int(head["version"]), self._accounts.values(), keys, outcomes)
        cluster_id, managers = head.get("cluster_id", ""), head.get("managers", {})
        database_id = head.get("database_id", "")
        limits = {key: _limits(value) for key, value in head.get("limits", {}).items()}
        return replace(
            state,
            cluster_id=cluster_id,
            database_id=database_id,
            database_position=int(head.get("database_position", 0)),
            partition_positions=tuple(map(int, head.get("partition_positions", ()))),
            silences=tuple(map(from_json_reader(Silence), head.get("silences", ()))),
            managers=managers,
            placement=placement,
            limits=limits,
            restored=head.get("restored", ""),
            origin=from_json_reader(Origin)(head.get("origin", {})),
            roster=from_json_reader(Roster)(head.get("roster", {})),
            machine_reports=from_json_reader(Mapping[str, MachineReport])(head.get("machine_reports", {})),
            imported=head.get("imported", ""),
            formats=int(head.get("formats", 0)),
            remotes={name: _remote(value) for name, value in head.get("remotes", {}).items()},
            tiers={name: _tier(value) for name, value in head.get("tiers", {}).items()},
            site=from_json_reader(Site)(head.get("site", {})),
            staged=_staged(head.get("staged")),
        )

    def _read_placement(self, line: bytes) -> Placement:
        if line != self._placement[1]:
            self._placement = placement_from_json(json.loads(line)), line
        return self._placement[0]


def _form_of(state: ClusterState) -> bytes:
    if state.site.role:
        return b"6"
    return b"5" if state.formats else b"4"


def _encode_entity(entity: Entity, known: _AccountLine | None) -> tuple[Entity, bytes]:
    """An entity and its bytes in the account's line, from the account's last encoding if it has not changed."""
    piece = None if known is None else known.pieces.get(id(entity))
    return piece or (entity, _json(entity.name) + b":" + _json(to_json(entity)))


_account: Final[Callable[[Any], Account]] = from_json_reader(Account)
_limits: Final[Callable[[Any], Limits]] = from_json_reader(Limits)
_kms_key: Final[Callable[[Any], KmsKey]] = from_json_reader(KmsKey)
_remote: Final[Callable[[Any], Remote]] = from_json_reader(Remote)
_tier: Final[Callable[[Any], Tier]] = from_json_reader(Tier)


def _staged(value: Any) -> Staged | None:
    if value is None:
        return None
    restore_id, pieces, document = value
    contents = StateCodec().decode(document.encode())
    # Indices are built only when a restore ends.
    return Staged(restore_id, pieces, without_indices(contents))


def _decode_form_1(body: bytes) -> ClusterState:
    """The state of a document of format 1, where the field `sealed_secret` of a key was called `sealed`."""
    document = json.loads(body)
    accounts = [_account(_rename_secrets(account)) for account in document["accounts"]]
    outcomes = {name: Outcome(error) for name, error in document["outcomes"].items()}
    return build_state(int(document["version"]), accounts, (), outcomes)


def _rename_secrets(account: Mapping[str, Any]) -> dict[str, Any]:
    keys = [
        {"access_key": key["access_key"], "sealed_secret": key["sealed"], "active": key["active"]}
        for key in account["keys"]
    ]
    return {**account, "keys": keys}


def _json(value: Any) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()


def _add_checksum(form: bytes, body: bytes) -> bytes:
    return _MAGIC + form + b" " + blake3(body).hexdigest().encode() + b"\n" + body


def is_document(data: bytes) -> bool:
    """Whether the data begins like the document of a state."""
    return data.startswith(_MAGIC)


def verify_checksum(document: bytes) -> tuple[bytes, bytes]:
    """Format and body of a document. Raises Corrupt."""
    head, _, body = document.partition(b"\n")
    form, _, checksum = head.removeprefix(_MAGIC).partition(b" ")
    if not head.startswith(_MAGIC) or checksum != blake3(body).hexdigest().encode():
        raise Corrupt("checksum mismatch")
    if form not in (b"1", b"2", b"3", b"4", b"5", b"6"):
        raise LaterRelease(f"format {form.decode(errors='replace')}; this release reads up to 6")
    return form, body


def later_formats(state: ClusterState) -> str:
    """Why this release cannot take part in a cluster."""
    return f"the nodes of this cluster write format level {state.formats}, but this release reads up to level {FORMATS}"


# Files.


def file_signature(path: Path) -> FileSignature | None:
    """The signature of a file, None when it does not exist. Raises Unavailable."""
    try:
        status = path.stat()
    except FileNotFoundError:
        return None
    except OSError as error:
        raise Unavailable(f"{path}: {error.strerror}") from error
    return status.st_ino, status.st_mtime_ns, status.st_size


def load_with_checksum(path: Path, codec: StateCodec) -> tuple[ClusterState, str]:
    """The state in a file, and its document's checksum, which the journal refers to.

    Raises Unavailable, and Corrupt and LaterRelease with a text that says what to do.
    """
    try:
        document = path.read_bytes()
        return codec.decode(document), document_checksum(document)
    except OSError as error:
        raise Unavailable(f"{path}: {error.strerror}") from error
    except LaterRelease as error:
        raise later_release(path, error) from error
    except Corrupt as error:
        raise Corrupt(
            f"{path}, which stores the accounts, is damaged ({error}). To recover, copy the previous version, "
            f"{previous_of(path)}, over {path.name}. Later changes are then replayed from the journal"
        ) from error


def later_release(path: Path, error: LaterRelease) -> LaterRelease:
    """The error for the file's reader, with what to do."""
    return LaterRelease(
        f"{path}, which stores the accounts, was written by a later release of ZapFS ({error}). Start that release, "
        "or restore the backup from before the upgrade"
    )


def load(path: Path) -> ClusterState:
    """The state in a file. Raises Unavailable, Corrupt."""
    return load_with_checksum(path, StateCodec())[0]


def document_checksum(document: bytes) -> str:
    """The checksum in a document's first line, "" when there is none."""
    return document[:_HEAD_BYTES_MAX].partition(b"\n")[0].rpartition(b" ")[2].decode("ascii", "replace")


def file_checksum(path: Path) -> str:
    """The checksum in a file's first line. Raises Unavailable."""
    try:
        with path.open("rb") as file:
            return document_checksum(file.read(_HEAD_BYTES_MAX))
    except OSError as error:
        raise Unavailable(f"{path}: {error.strerror}") from error


def store(path: Path, state: ClusterState) -> None:
    """Write the state to a file, durably. The old file stays as `previous_of(path)`.

    Raises Full, Unavailable; the old state then remains valid.
    """
    with translating_write_errors(path):
        replace_file(path, StateCodec().encode(state), keep=True)


@contextmanager
def translating_write_errors(path: Path) -> Iterator[None]:
    """Raise OSError as Full or Unavailable."""
    try:
        yield
    except OSError as error:
        kind = Full if error.errno in (28, 122) else Unavailable  # ENOSPC, EDQUOT
        raise kind(f"the control state cannot be written: {error.strerror}") from error


def replace_file(path: Path, data: bytes, *, keep: bool = False) -> None:
    """Replace a file atomically and durably. `keep`: the old file stays as `previous_of(path)`. Raises OSError."""
    temporary = path.with_name(path.name + ".tmp")
    write_synced(temporary, data)
    if keep and exists(path):
        link = path.with_name(path.name + ".kept")
        link.unlink(missing_ok=True)
        link.hardlink_to(path)
        link.replace(previous_of(path))
    temporary.replace(path)
    sync_directory(path.parent)


def previous_of(path: Path) -> Path:
    """The path of the file's previous version."""
    return path.with_name(path.name + ".previous")


# The placement as JSON, with packed group maps: a line of the state's document.


_node: Final[Callable[[Any], Node]] = from_json_reader(Node)
_device: Final[Callable[[Any], Device]] = from_json_reader(Device)
_profile: Final[Callable[[Any], Profile]] = from_json_reader(Profile)
_heal: Final[Callable[[Any], HealSettings]] = from_json_reader(HealSettings)


def placement_to_json(placement: Placement) -> dict[str, Any]:
    """The JSON value of a placement."""
    optional = {
        "interim": {str(width): _pack_groups(groups) for width, groups in placement.interim.items()},
        "conversions": to_json(placement.conversions),
        "reserved": placement.reserved,
        "retired": to_json(placement.retired),
        "zoning": placement.zoning,
        "whole": {str(width): _pack_groups(groups) for width, groups in placement.whole.items()},
    }
    return {
        "groups": placement.groups,
        "nodes": [to_json(node) for node in placement.nodes.values()],
        "devices": [to_json(device) for device in placement.devices.values()],
        "profiles": [to_json(profile) for profile in placement.profiles.values()],
        "classes": dict(placement.classes),
        "current": _layout_to_json(placement.current),
        "previous": None if placement.previous is None else _layout_to_json(placement.previous),
        "pending": {str(width): sorted(groups) for width, groups in placement.pending.items()},
        "staged": placement.staged,
        "automatic": placement.automatic,
        "numbered": placement.numbered,
        "healing": {kind: to_json(settings) for kind, settings in placement.healing.items()},
        **{name: value for name, value in optional.items() if value},
    }


def placement_from_json(value: Mapping[str, Any]) -> Placement:
    """The placement from its JSON value. Raises KeyError, TypeError, ValueError, IndexError."""
    nodes = [_node(node) for node in value["nodes"]]
    devices = [_device(device) for device in value["devices"]]
    profiles = [_profile(profile) for profile in value["profiles"]]
    previous = value["previous"]
    return Placement(
        groups=int(value["groups"]),
        nodes={node.node_id: node for node in nodes},
        devices={device.number: device for device in devices},
        profiles={profile.number: profile for profile in profiles},
        classes=dict(value["classes"]),
        current=_layout_from_json(value["current"]),
        previous=None if previous is None else _layout_from_json(previous),
        pending={int(width): frozenset(groups) for width, groups in value["pending"].items()},
        staged=bool(value["staged"]),
        automatic=bool(value["automatic"]),
        numbered=int(value["numbered"]),
        healing={kind: _heal(settings) for kind, settings in value["healing"].items()},
        interim={int(width): _unpack_groups(packed) for width, packed in value.get("interim", {}).items()},
        conversions=tuple(map(from_json_reader(Conversion), value.get("conversions", ()))),
        reserved=int(value.get("reserved", 0)),
        retired=tuple(map(int, value.get("retired", ()))),
        zoning=str(value.get("zoning", "")),
        whole={int(width): _unpack_groups(packed) for width, packed in value.get("whole", {}).items()},
    )


def _layout_to_json(layout: Layout) -> dict[str, Any]:
    return {"epoch": layout.epoch, "maps": {str(width): _pack_groups(groups) for width, groups in layout.maps.items()}}


def _layout_from_json(value: Mapping[str, Any]) -> Layout:
    return Layout(int(value["epoch"]), {int(width): _unpack_groups(packed) for width, packed in value["maps"].items()})


def _pack_groups(groups: GroupMap) -> dict[str, Any]:
    """The device numbers once, and each group as indexes into them of 1 or 2 bytes."""
    devices = sorted({number for homes in groups for number in homes})
    indexes = {number: index for index, number in enumerate(devices)}
    width, sizes = _index_bytes(devices), [len(homes) for homes in groups]
    rows = b"".join(indexes[number].to_bytes(width, "big") for homes in groups for number in homes)
    return {
        "devices": devices,
        "groups": len(groups),
        "sizes": sizes if len(set(sizes)) > 1 else sizes[:1],
        "rows": base64.b64encode(rows).decode(),
    }


def _unpack_groups(packed: Mapping[str, Any]) -> GroupMap:
    devices, sizes = packed["devices"], packed["sizes"]
    sizes = sizes * packed["groups"] if len(sizes) == 1 else sizes
    rows, width = base64.b64decode(packed["rows"], validate=True), _index_bytes(devices)
    if len(sizes) != packed["groups"] or len(rows) != sum(sizes) * width:
        raise ValueError("the rows of a group map do not match its sizes")
    numbers = iter([devices[int.from_bytes(rows[at : at + width], "big")] for at in range(0, len(rows), width)])
    return tuple([tuple(islice(numbers, size)) for size in sizes])


def _index_bytes(devices: Sequence[int]) -> int:
    return 1 if len(devices) <= 256 else 2


# Commands as bytes, in the replicated log and between nodes.


COMMAND_FORM: Final = 1
_KIND_CHARS_MAX: Final = 64
COMMAND_CLASSES: Final[Mapping[str, type[Any]]] = {kind.__name__: kind for kind in get_args(Command)}


def encode_command(command: Command) -> bytes:
    """A command as JSON. `is` names the class of each field that may have one of several."""
    kind: Any = type(command)
    classes = {name: type(getattr(command, name)).__name__ for name in _union_readers(kind)}
    document = {"form": COMMAND_FORM, "kind": kind.__name__, "is": classes, "command": to_json(command)}
    return json.dumps(document, separators=(",", ":")).encode()


def decode_command(document: bytes) -> Command:
    """The command from its bytes. Raises Corrupt, and LaterRelease for a command that this release does not have."""
    try:
        content = json.loads(document)
        if content["form"] != COMMAND_FORM:
            raise LaterRelease(
                f"the command has format {content['form']}; this release reads only format {COMMAND_FORM}"
            )
        if content["kind"] not in COMMAND_CLASSES:
            raise LaterRelease(f"the command {str(content['kind'])[:_KIND_CHARS_MAX]} is unknown")
        kind: Any = COMMAND_CLASSES[content["kind"]]
        readers = dict(_field_readers(kind))
        for name, class_name in content["is"].items():
            readers[name] = _union_readers(kind)[name][class_name]
        command: Command = kind(**{name: readers[name](value) for name, value in content["command"].items()})
    except (KeyError, TypeError, ValueError, AttributeError, RecursionError) as error:
        raise Corrupt(f"not a command of this release: {error!r}") from error
    return command


@lru_cache(maxsize=256)  # more than there are commands
def _union_readers(kind: Any) -> Mapping[str, Mapping[str, FromJson]]:
    """For each field whose type is a union: the readers of its classes, by class name."""
    hints = get_type_hints(kind)
    return {
        field.name: {choice.__name__: from_json_reader(choice) for choice in get_args(hints[field.name])}
        for field in fields(kind)
        if isinstance(hints[field.name], UnionType)
    }


@lru_cache(maxsize=256)  # more than there are commands
def _field_readers(kind: Any) -> Mapping[str, FromJson]:
    hints = get_type_hints(kind)
    unions = _union_readers(kind)
    return {field.name: from_json_reader(hints[field.name]) for field in fields(kind) if field.name not in unions}
