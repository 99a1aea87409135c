"""Prepares the control state (accounts, keys, policies) at start-up, and builds the services that modify it.

A new control state begins with a backup (restore_from) or with the accounts of a seed file (iam_seed).
"""

import json
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from app.adapters.cluster.backups import BackupFormat, size_in_command
from app.adapters.cluster.local import CommandSocketServer, StateFileWriter
from app.adapters.cluster.seed_file import SeedFile
from app.adapters.kms.local import Sealer, sealing_key_id
from app.config.secret_files import read_secret_file
from app.config.settings import Settings
from app.core.callbacks import do_nothing, empty_tuple
from app.core.cluster import AccessKey, Account, ClusterState, Command, Outcome, Who, build_state
from app.core.cluster.restore_transitions import why_in_use
from app.core.errors import CommandRefused, Corrupt
from app.core.foreign_text import Verbatim, shell_word
from app.core.harm import UNRESTRICTED
from app.core.placement.local_disks import NODE_ID
from app.operations.database.state_files import read_state
from app.operations.node.credentials import RootCredentials, command_submitter, generator, root_account
from app.operations.node.data_dir import DataDir, InvalidSetting, is_marked_finalized, tolerating_full_disk
from app.operations.storage import known_devices
from app.ports.cluster import Cluster, Survivors
from app.runtime.durable_files import make_directory, sync_directory, write_durably
from app.runtime.presence import exists
from app.services.cluster.backups import BackupCodec, Backups
from app.services.cluster.disks import found_layout
from app.services.cluster.rollout import finalize
from app.services.context import ClockAndIds, CommandSubmitter
from app.services.iam.iam import DryRunCluster, EntityFields, Iam, InvalidSeed, Seeder, SeedResult
from app.services.kms import KmsKeys, MasterKeyRotation, SealFunctions
from roles.control.root_keys import RootKeys
from roles.node.process import WorkerProcess


def serve_commands(running: WorkerProcess, cluster: Cluster, read_barrier: Callable[[], object] = do_nothing) -> None:
    """Submit the commands of this node's workers, which come by a local socket. Raises Unavailable."""
    directory = DataDir(running.config.settings.data_dir).cluster
    server = CommandSocketServer(directory, cluster, partial(running.log.failure, "command failed"), read_barrier)
    running.at_end(server.close)


def prepare_control_state(
    directory: DataDir, sealer: Sealer, sources: ClockAndIds, settings: Settings, say: Callable[[str], object]
) -> RootCredentials:
    """Make sure that there are a root account with an access key and encryption keys, before the server starts. A new
    control state is restored from the backup, or gets the accounts of the seed file. `say` gets a line for each thing
    created. Returns the root credentials in force. Raises CannotStart, StoreError."""
    backup = settings.restore_from
    cluster = StateFileWriter(directory.cluster, create=not exists(directory.database) or backup is not None)
    try:
        if not cluster.state().accounts and exists(directory.database) and backup is None:
            raise InvalidSetting(
                f"{directory.cluster} has no accounts, because a restore did not finish: start again with restore_from"
            )
        if (backup is None and not cluster.state().accounts) or is_marked_finalized(directory.root):
            finalize(command_submitter(cluster, sources))  # a new server, or an older state in a finalized one
        if backup is not None and not cluster.state().accounts:
            _restore(command_submitter(cluster, sources), sealer, backup, settings, say)
        root = RootKeys(settings, directory, sealer, sources).install(cluster, say)
        KmsKeys(command_submitter(cluster, sources), sealer.seal_material, settings.region).ensure()
        apply_seed(cluster, sealer, sources, settings, say)
        if settings.oidc_create_provider and settings.oidc_issuer and not cluster.state().site.is_read_only:
            _add_oidc_provider(command_submitter(cluster, sources), settings, say)
        return root
    finally:
        cluster.close()


def _add_oidc_provider(submitter: CommandSubmitter, settings: Settings, say: Callable[[str], object]) -> None:
    account, iam, client = root_account(submitter.cluster.state()), Iam(submitter), settings.oidc_client_id
    assert account is not None
    who = Who(account.name, "oidc-provider", settings.oidc_issuer.partition("://")[2])
    try:
        if (provider := account.oidc_providers.get(who.name)) is None:
            iam.create(who, EntityFields(client_ids=(client,)))
            say(f"created the OIDC provider {who.name}")
        elif client not in provider.client_ids:
            iam.set_oidc_trust(who, (*provider.client_ids, client), provider.thumbprints)
    except CommandRefused as error:
        raise InvalidSetting(f"oidc_issuer: {error.message}") from error
    for name in sorted(account.oidc_providers.keys() - {who.name}):
        say(
            f"the OIDC provider {name} is trusted too; `zapfs admin oidc-provider delete {shell_word(name)}` removes it"
        )


def _restore(
    submitter: CommandSubmitter, sealer: Sealer, backup: Path, settings: Settings, say: Callable[[str], object]
) -> None:
    """A setting cannot ask for consent, so restrictions that a standby still has are listed, and then undone."""
    directory = DataDir(settings.data_dir)
    has_data = any(map(exists, (directory.database, directory.device, directory.root / known_devices.FILE)))
    try:
        document = backup.read_bytes()
        state = BackupFormat(sealer).decode_any(document)
        if state.cluster_id and state.placement.nodes.keys() <= {NODE_ID}:  # a server with disks
            found_layout(submitter)
        standbys, rotation = _standby_states(settings, state), master_key_rotation(submitter, sealer)
        if any(one.is_finalized for one in (state, *(standby.state for standby in standbys))):
            finalize(submitter)
        backups = control_state_backups(submitter, sealer, rotation, survivors=lambda: standbys)
        for harm in backups.restore(document, (UNRESTRICTED,), has_data=has_data).harm:
            say(Verbatim.of_lines([f"restore_from: {harm}", *(f"  {name}" for name in harm.examples)]))
    except (OSError, Corrupt, CommandRefused) as error:
        raise InvalidSetting(f"restore_from: {backup}: {getattr(error, 'message', error)}") from error


def _standby_states(settings: Settings, backup: ClusterState) -> list[Survivors]:
    """The control states of the backup's server that have survived on its other disks."""
    root = root_account(backup)
    states = {str(disk): read_state(Path(disk, "server")) for disk in (*settings.devices, *settings.standby_dirs)}
    return [
        Survivors(state, {disk: state.version})
        for disk, state in states.items()
        if state and root and root.canonical_id in state.by_canonical_id
    ]


# --- backups, and rotation of the master key


def master_key_rotation(submitter: CommandSubmitter, sealer: Sealer) -> MasterKeyRotation:
    """Re-encrypts the secrets of the control state with a new master key."""
    seals = SealFunctions(
        sealer.seal,
        sealer.unseal,
        sealer.seal_material,
        sealer.open_material,
        sealing_key_id,
        lambda: sealer.key_ids,
    )
    return MasterKeyRotation(submitter, seals)


def control_state_backups(
    submitter: CommandSubmitter,
    sealer: Sealer,
    rotation: MasterKeyRotation,
    owns: Callable[[str], bool] = lambda _: False,
    survivors: Callable[[], Sequence[Survivors]] = empty_tuple,
) -> Backups:
    """Backup and restore of the control state. `owns`, `survivors`: see Backups."""
    form = BackupFormat(sealer)
    codec = BackupCodec(form.encode, form.decode_any, size_in_command, sealing_key_id)
    return Backups(submitter, codec, rotation.unopenable_reason, owns, survivors)


# --- the seed file of a new control state (setting iam_seed): checked before the start, applied once


KEYS_FILE: Final = "seeded-keys.json"
_PENDING_FILE: Final = "seeding"
_DONE_FILE: Final = "seeded"
"""Marks a seed as applied: seeded accounts that were deleted must not come back at the next start."""
PrintLine = Callable[[str], object]


def apply_seed(cluster: Cluster, sealer: Sealer, sources: ClockAndIds, settings: Settings, say: PrintLine) -> None:
    """Create what the seed file lists, once; `say` gets a line for each. Raises CannotStart with line and reason before
    anything is created; StoreError."""
    if settings.iam_seed is None:
        return
    directory = DataDir(settings.data_dir).secrets
    pending, done, kept = directory / _PENDING_FILE, directory / _DONE_FILE, directory / KEYS_FILE
    if not exists(pending) and (why_in_use(cluster.state()) or exists(done) or exists(kept)):
        if not exists(done):
            with tolerating_full_disk():
                write_durably(done, b"")
        return
    seeded, dry_run = dry_run_seed(cluster.state(), sealer, sources, settings)
    make_directory(directory, 0o700, parents=True)
    write_durably(pending, b"")
    if seeded.keys:
        found = json.loads(kept.read_bytes()) if exists(kept) else {}
        found |= {
            whose: {"access_key": one.access_key, "secret_key": one.secret_key} for whose, one in seeded.keys.items()
        }
        write_durably(kept, json.dumps(found, indent=1).encode() + b"\n")
    for outcome in _submit_in_order(cluster, dry_run.commands):
        if outcome.error:
            raise InvalidSetting(f"iam_seed: {outcome.error}: {outcome.message}")
    pending.replace(done)
    sync_directory(directory)  # a second run would bring back what was deleted since
    for line in seeded.made:
        say(f"seeded {line}")
    if seeded.keys:
        say(f"the generated secrets are in {kept}: distribute them to their users, then delete the file")


def _submit_in_order(cluster: Cluster, commands: Sequence[Command]) -> Iterable[Outcome]:
    """Submit in order. On one machine all are made durable together: a sync for each of thousands takes minutes."""
    return cluster.submit_all(commands) if isinstance(cluster, StateFileWriter) else map(cluster.submit, commands)


def check_seed(settings: Settings, sealer: Sealer, sources: ClockAndIds) -> None:
    """Check the seed file at a first start, before credentials are generated and printed. Raises CannotStart."""
    if settings.iam_seed is not None:
        account = Account("0" * 12, "0" * 64, "root", "", 0, (AccessKey("root", b""),), root=True)
        dry_run_seed(build_state(0, [account], (), {}), sealer, sources, settings)


def dry_run_seed(
    state: ClusterState, sealer: Sealer, sources: ClockAndIds, settings: Settings
) -> tuple[SeedResult, DryRunCluster]:
    """Apply the seed file to a copy of the state. Raises CannotStart."""
    assert settings.iam_seed is not None
    file = SeedFile(settings.iam_seed, lambda path: read_secret_file(path, private=True))
    dry_run = DryRunCluster(state)
    submitter = CommandSubmitter(dry_run, sources, generator())
    try:
        return Seeder(submitter, sealer.seal).create_missing(file.read()), dry_run
    except Corrupt as error:
        raise InvalidSetting(f"iam_seed: {error}") from error
    except InvalidSeed as error:
        raise InvalidSetting(f"iam_seed: {file.location_of(error.name)}: {error}") from error
