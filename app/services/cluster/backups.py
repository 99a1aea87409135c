"""Backup and restore of the control state.

A backup is one encrypted document. It is restored into an empty control state only, by several commands, of which the
last puts everything in force at once. A restore that was interrupted changes nothing, and is simply repeated. See
docs/reference/partial-backups.md.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, NamedTuple

from app.core.callbacks import empty_tuple
from app.core.cluster import Account, ClusterState, KmsKey, Limits
from app.core.cluster.commands import (
    BeginRestore,
    EndRestore,
    RecordDatabase,
    RecordPartitions,
    RestoreCommand,
    RestoredLayout,
    RestoredMap,
    RestorePiece,
    RestoreRemotes,
)
from app.core.cluster.key_deletion import with_unconfirmed_deletions
from app.core.cluster.origin import NO_ORIGIN, awaited_devices
from app.core.cluster.restore_transitions import why_not_empty
from app.core.cluster.state import DATABASE_POSITIONS, ENTITY_FIELDS, INCARNATIONS, SPREAD_BUCKETS
from app.core.cluster.upgrade import require_finalized
from app.core.errors import CommandRefused, Corrupt
from app.core.harm import Harm, require_consent, summarize
from app.core.limits import BACKUP_BYTES_MAX, CONTROL_COMMAND_BYTES_MAX, RESTORE_PIECE_BYTES
from app.core.placement.cluster_map import Layout, Placement
from app.ports.cluster import Survivors
from app.services.cluster.restore_plan import newest_survivors, plan_restore
from app.services.context import CommandSubmitter

_SINGLE: Final = "a single server"
_CLUSTER: Final = "a cluster"


@dataclass(frozen=True, slots=True)
class BackupCodec:
    """The format of backups. `encode(state, now_ms)` returns an encrypted document, and `decode` its state; it raises
    Corrupt. `size_of`: bytes that a value takes in a command. `sealing_key_of`: the master key of a secret."""

    encode: Callable[[ClusterState, int], bytes]
    decode: Callable[[bytes], ClusterState]
    size_of: Callable[[Any], int]
    sealing_key_of: Callable[[bytes], str] = lambda _: ""


class RestoreResult(NamedTuple):
    """The number of restored entries, and the version of the control state that has them.

    `nodes`: those whose states were considered. `is_copy`: see Origin.
    """

    cluster_id: str
    version: int
    accounts: int
    users: int
    access_keys: int
    kms_keys: int
    devices: int
    nodes: tuple[str, ...]
    harm: tuple[Harm, ...]
    is_copy: bool


class Backups:
    """Makes and restores backups.

    `secrets_problem(state)`: why the secrets of a state cannot be decrypted with the master keys here, "" when they
    can. `owns_buckets`: whether the account with a canonical id owns buckets. Managers cannot know that, and check
    instead that no gateway has bound a database. `survivors()`: the states that have outlived the one to be restored.
    """

    def __init__(
        self,
        commands: CommandSubmitter,
        codec: BackupCodec,
        secrets_problem: Callable[[ClusterState], str],
        owns_buckets: Callable[[str], bool] = lambda _: False,
        survivors: Callable[[], Sequence[Survivors]] = empty_tuple,
    ) -> None:
        self._commands = commands
        self._codec = codec
        self._survivors = survivors
        self._secrets_problem = secrets_problem
        self._owns_buckets = owns_buckets

    def make(self) -> bytes:
        """A backup of the control state, as of the newest version known here."""
        return self._codec.encode(self._commands.cluster.state(), self._commands.now_ms())

    def restore(
        self, document: bytes | None, allow: Collection[str] = (), *, dry_run: bool = False, has_data: bool = False
    ) -> RestoreResult:
        """Restore a backup, or without one the newest surviving state; durable on return.

        `has_data`: this server has the objects of the original, so it is not a copy. Raises CommandRefused (NotEmpty,
        HarmNotAllowed, InvalidInput for a document that cannot be restored), Unavailable, Full.
        """
        state = self._commands.cluster.state()
        self._require_empty(why_not_empty(state))
        # Objects may be encrypted with keys of this control state, which a restore would replace.
        self._require_empty("root owns buckets" if any(map(self._owns_buckets, state.by_canonical_id)) else "")
        try:
            backup = None if document is None else self._codec.decode(document)
            survivors = newest_survivors(self._survivors(), backup)
        except Corrupt as error:
            raise CommandRefused("InvalidInput", str(error)) from error
        contents, found = plan_restore(backup, survivors, self._commands.now_ms(), self._codec.sealing_key_of)
        contents, harm = _as_restored_into(state, contents, has_data), summarize(found, allow)
        self._check_kind(contents)
        require_formats_of(contents, state)
        problem = self._secrets_problem(contents)
        if problem:
            raise CommandRefused(
                "InvalidInput", f"The configured master keys cannot decrypt the backup's secrets: {problem}"
            )
        if dry_run:
            return self._restore_result(contents, survivors, harm)
        require_consent(harm)
        submit_restore(self._commands, contents, self._codec.size_of, self._commands.identities.random(16).hex())
        if contents.database_position and state.all_nodes_read(DATABASE_POSITIONS):
            mark = contents.database_id, contents.database_position
            self._commands.submit(lambda command_id: RecordDatabase(command_id, *mark))
        if contents.partition_positions and state.all_nodes_read(SPREAD_BUCKETS):
            positions = contents.database_id, contents.partition_positions
            self._commands.submit(lambda command_id: RecordPartitions(command_id, *positions))
        return self._restore_result(contents, survivors, harm)

    @staticmethod
    def _require_empty(reason: str) -> None:
        if reason:
            raise CommandRefused("NotEmpty", f"A backup is restored into an empty control state only: {reason}.")

    def _check_kind(self, contents: ClusterState) -> None:
        own = self._commands.cluster.state().cluster_id
        if bool(own) != bool(contents.cluster_id):
            theirs, ours = (_CLUSTER if cluster_id else _SINGLE for cluster_id in (contents.cluster_id, own))
            raise CommandRefused("InvalidInput", f"The backup is from {theirs}, but this is {ours}.")

    def _restore_result(self, contents: ClusterState, survivors: Survivors, harm: tuple[Harm, ...]) -> RestoreResult:
        accounts = contents.accounts.values()
        return RestoreResult(
            contents.cluster_id,
            self._commands.cluster.state().version,
            len(accounts),
            sum(len(account.users) for account in accounts),
            len(contents.by_access_key),
            len(contents.kms_keys),
            len(contents.placement.devices),
            tuple(sorted(survivors.versions)),
            harm,
            contents.origin.is_copy,
        )


def require_formats_of(contents: ClusterState, state: ClusterState) -> None:
    """Raise CommandRefused if restoring `contents` into `state` would close the way back to the previous release."""
    if contents.is_finalized:
        require_finalized(state, "A backup of a finalized installation")


def _as_restored_into(state: ClusterState, contents: ClusterState, has_data: bool) -> ClusterState:
    """A cluster that never had devices has nothing to protect, and no file host could confirm its recovery."""
    contents = with_unconfirmed_deletions(contents)
    if not state.all_nodes_read(INCARNATIONS):
        return replace(contents, origin=NO_ORIGIN, placement=replace(contents.placement, reserved=0))
    awaited = awaited_devices(contents.placement) if state.managers else ()
    is_copy = bool(awaited) if state.managers else not has_data
    return replace(contents, origin=replace(contents.origin, is_copy=is_copy, awaited=awaited))


def submit_restore(
    commands: CommandSubmitter,
    contents: ClusterState,
    size_of: Callable[[Any], int],
    restore_id: str,
    *,
    is_import: bool = False,
) -> None:
    """Submit all commands of a restore. Raises CommandRefused, Unavailable, Full."""
    pieces = stage_restore(commands, contents, size_of, restore_id, is_import=is_import)
    commands.submit(lambda command_id: EndRestore(command_id, restore_id, pieces))


def stage_restore(
    commands: CommandSubmitter,
    contents: ClusterState,
    size_of: Callable[[Any], int],
    restore_id: str,
    *,
    is_import: bool,
) -> int:
    """As `submit_restore`, without the command that puts the contents in force. Returns the number of pieces."""
    state = commands.cluster.state()

    def submit(command: RestoreCommand) -> None:
        commands.submit(lambda command_id: replace(command, command_id=command_id, restore_id=restore_id))

    # A single machine writes its whole state with each command, so there one piece is fastest; it has no size limit.
    piece_bytes = RESTORE_PIECE_BYTES if state.cluster_id else BACKUP_BYTES_MAX
    pieces: list[RestoreCommand] = [*split_into_pieces(contents, size_of, piece_bytes), *remote_pieces(contents)]
    silences = contents.silences if state.all_nodes_read(INCARNATIONS) else ()
    begin = begin_restore_command(contents, restore_id)
    submit(replace(begin, is_import=is_import, silences=silences, origin=contents.origin))
    for piece in pieces:
        submit(piece)
    return len(pieces)


def begin_restore_command(contents: ClusterState, restore_id: str) -> BeginRestore:
    """The first command of a restore. The caller sets its `command_id`."""
    placement = contents.placement
    layout = RestoredLayout(
        groups=placement.groups,
        nodes=tuple(placement.nodes.values()),
        devices=tuple(placement.devices.values()),
        profiles=tuple(placement.profiles.values()),
        classes=placement.classes,
        healing=placement.healing,
        current_epoch=placement.current.epoch,
        previous_epoch=-1 if placement.previous is None else placement.previous.epoch,
        staged=placement.staged,
        automatic=placement.automatic,
        numbered=placement.numbered,
        conversions=placement.conversions,
        reserved=placement.reserved,
        zoning=placement.zoning,
    )
    return BeginRestore("", restore_id, contents.version, contents.cluster_id, contents.database_id, layout)


def split_into_pieces(
    contents: ClusterState, size_of: Callable[[Any], int], piece_bytes: int = RESTORE_PIECE_BYTES
) -> list[RestorePiece]:
    """The pieces of a restore, each of about `piece_bytes`. The caller sets their ids. Raises CommandRefused for an
    entry that does not fit into a command."""
    pieces: list[RestorePiece] = []
    items: list[RestoreItem] = []
    bytes_left = piece_bytes
    for item in _items(contents):
        size = size_of(item)
        if size > CONTROL_COMMAND_BYTES_MAX - RESTORE_PIECE_BYTES // 2:
            raise CommandRefused(
                "LimitExceeded", f"An entry of the backup has {size} bytes, which exceeds the size limit of a command."
            )
        if size > bytes_left and items:
            pieces.append(_piece(items))
            items, bytes_left = [], piece_bytes
        items.append(item)
        bytes_left -= size
    return [*pieces, _piece(items)]


def remote_pieces(contents: ClusterState) -> Iterator[RestoreRemotes]:
    """A command for each remote, with the tiers that are stored there. The caller sets their ids."""
    for remote in contents.remotes.values():
        tiers = tuple(tier for tier in contents.tiers.values() if tier.remote == remote.name)
        yield RestoreRemotes("", "", (remote,), tiers)


RestoreItem = Account | KmsKey | RestoredMap | tuple[str, Limits]


def _items(contents: ClusterState) -> Iterator[RestoreItem]:
    """Everything that `BeginRestore` does not have, in entries that cannot be split further: an account comes as one
    without entities, and then once for each of its entities."""
    no_entities: dict[str, Any] = {field: {} for field in ENTITY_FIELDS.values()}
    for account in contents.accounts.values():
        bare = replace(account, **no_entities)
        yield bare
        for field in ENTITY_FIELDS.values():
            for name, entity in getattr(account, field).items():
                entities: dict[str, Any] = {field: {name: entity}}
                yield replace(bare, keys=(), **entities)
    yield from contents.kms_keys.values()
    yield from contents.limits.items()
    yield from restored_maps(contents.placement)


def restored_maps(placement: Placement) -> Iterator[RestoredMap]:
    """The maps of both epochs, as commands contain them."""
    for width, groups in placement.current.maps.items():
        yield RestoredMap(
            width, False, groups, tuple(sorted(placement.pending.get(width, ()))), placement.interim.get(width, ())
        )
    for width, groups in (placement.previous or Layout(0)).maps.items():
        yield RestoredMap(width, True, groups)


def _piece(items: list[RestoreItem]) -> RestorePiece:
    accounts: dict[str, list[Account]] = {}
    kms_keys, maps, limits = [], [], {}
    for item in items:
        if isinstance(item, Account):
            accounts.setdefault(item.name, []).append(item)
        elif isinstance(item, KmsKey):
            kms_keys.append(item)
        elif isinstance(item, RestoredMap):
            maps.append(item)
        else:
            limits[item[0]] = item[1]
    return RestorePiece("", "", tuple(map(_join_accounts, accounts.values())), tuple(kms_keys), limits, tuple(maps))


def _join_accounts(parts: list[Account]) -> Account:
    """One account with the entities of all parts, and the access keys of the first."""
    entities: dict[str, Any] = {
        field: {name: entity for part in parts for name, entity in getattr(part, field).items()}
        for field in ENTITY_FIELDS.values()
    }
    return replace(parts[0], **entities)
