"""Makes this machine the first of a new cluster, or a member of an existing one.

The node's record is written last. Until then, repeating the command starts again; afterwards, it continues.
"""

import base64
import os
from collections.abc import Sequence
from dataclasses import replace
from importlib.metadata import version
from pathlib import Path
from typing import NamedTuple

from app.adapters.cluster import joining
from app.adapters.cluster.joining import TokenText
from app.adapters.galera import programs
from app.adapters.kms.local import Sealer
from app.cli.node import checks, port_check
from app.cli.node.join_client import JoinClient
from app.config.settings import Settings
from app.core.cluster.joins import JoinRequest, JoinSecrets, TokenTerms
from app.core.cluster.machines import ADMIN_PORT, TOKEN_SECONDS, VOTING, VOTING_NODES, JoinToken, Machine, Roster
from app.core.placement.local_disks import NODE_ID as SERVER_NODE_ID
from app.operations.clock import now_ms
from app.operations.node import credentials
from app.operations.node.data_dir import DataDir
from app.operations.node.node_directory import NodeDirectory, NodeRecord
from app.operations.storage.disk_paths import disk_size
from app.runtime.durable_files import delete_durably, make_directory, write_durably
from app.runtime.presence import exists
from roles.node import tls


class NewToken(NamedTuple):
    """A token for the operator, and its record for the control state."""

    text: TokenText
    stored: JoinToken


def create_token(
    secrets: JoinSecrets, keys: Sequence[bytes], urls: Sequence[str], seconds: int, replaces: str = ""
) -> NewToken:
    """A token that grants `secrets`. `keys`: the master keys."""
    token_id = os.urandom(4).hex()
    terms = TokenTerms(os.urandom(32), now_ms() + seconds * 1000, secrets, replaces)
    text = TokenText(token_id, terms.secret, terms.expires_ms, terms.is_full, replaces, tuple(urls))
    return NewToken(text, joining.seal_terms(Sealer(keys[0], os.urandom), token_id, terms))


def manager_urls(settings: Settings, roster: Roster) -> list[str]:
    """The addresses at which machines join."""
    scheme = tls.scheme(settings, tls.ADMIN)
    return [f"{scheme}://{voter.at(ADMIN_PORT)}" for voter in roster.voters if voter.vote == VOTING]


def encode_key(key: bytes) -> str:
    return base64.b64encode(key).decode()


def found_cluster(settings: Settings, name: str, address: str, server: Path | None) -> None:
    """Record a new cluster, which the next run of the node creates. Raises CannotStart, OSError."""
    keys = credentials.node_master_keys(settings) or (os.urandom(32),)
    if server is not None:
        keys = credentials.master_keys(settings, DataDir(server), create=False)
    secrets = JoinSecrets(
        encode_key(settings.cluster_secret or os.urandom(32)),
        tuple(map(encode_key, keys)),
        os.urandom(16).hex(),
        encode_key(os.urandom(32)),
    )
    machine = Machine(
        name,
        address,
        settings.zone,
        os.urandom(32).hex(),  # it never joins, so it needs no private key
        number=1,
        devices=len(settings.devices),
        file_host=SERVER_NODE_ID if server else f"file-{name}",
        vote=VOTING,
    )
    urls = manager_urls(settings, Roster(1, (machine,)))
    tokens = [create_token(secrets, keys, urls, TOKEN_SECONDS) for _ in range(VOTING_NODES - 1)]
    directory = _create_directory(settings)
    write_durably(directory.tokens_file, "".join(f"{token.text.encode()}\n" for token in tokens).encode())
    roster = Roster(1, (machine,), tuple(token.stored for token in tokens))
    _save(
        directory,
        secrets,
        roster,
        _record(settings, machine.public_key, secrets, is_founding=True, server=str(server or "")),
    )


def join_cluster(
    settings: Settings, token: TokenText, name: str, address: str, patience_s: float, *, is_dry_run: bool = False
) -> None:
    """Join the cluster, or with `is_dry_run` only make the checks. Raises CannotStart, OSError."""
    key_file = NodeDirectory(settings.data_dir).key_file
    private_key = key_file.read_bytes() if exists(key_file) else os.urandom(32)
    public_key = joining.public_key_of(private_key)
    release = version("zapfs")
    zone = "" if settings.zone == "default" else settings.zone  # a replacement then keeps the zone
    request = JoinRequest(public_key, name, address, zone, len(settings.devices), release, now_ms())
    client = JoinClient(token, private_key, patience_s)
    client.check(request)
    mariadb = programs.installed_version() if token.is_full else ""
    probe = replace(request, mariadb=mariadb, device_bytes=tuple(disk_size(Path(path)) for path in settings.devices))
    with port_check.listening(settings, address, is_full=token.is_full):
        peers = client.probe_ports(replace(probe, s3_port=port_check.s3_port(settings, address)))
    checks.refuse(port_check.connection_problems(address, peers))
    if is_dry_run:
        return
    directory = _create_directory(settings)
    write_durably(key_file, private_key)
    grant = client.join(request)
    _save(directory, grant.secrets, grant.roster, _record(settings, public_key, grant.secrets, migrated_by=release))
    delete_durably(key_file)  # with it and the token, the secrets could be fetched again


def _record(
    settings: Settings,
    public_key: str,
    secrets: JoinSecrets,
    *,
    is_founding: bool = False,
    server: str = "",
    migrated_by: str = "",
) -> NodeRecord:
    devices = tuple(map(str, settings.devices))
    database = secrets.database_password, secrets.database_secret
    return NodeRecord(public_key, devices, secrets.cluster_secret, *database, is_founding, server, migrated_by)


def _create_directory(settings: Settings) -> NodeDirectory:
    if not exists(settings.data_dir):
        mask = os.umask(0o022)  # the service's user must be able to pass through new parents
        make_directory(settings.data_dir.parent, parents=True)
        os.umask(mask)
        make_directory(settings.data_dir, 0o700)
    return NodeDirectory(settings.data_dir)


def _save(directory: NodeDirectory, secrets: JoinSecrets, roster: Roster, record: NodeRecord) -> None:
    if secrets.master_keys:
        write_durably(directory.master_key_file, "".join(f"{key}\n" for key in secrets.master_keys).encode())
    if not record.is_founding:
        directory.tokens_file.unlink(missing_ok=True)  # of an `init` that was interrupted before it had any effect
    directory.write_roster(roster)
    directory.write_record(record)
