"""The master keys that checkpoints include, and those that a restore needs."""

import base64
import os
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from app.adapters.cluster.backups import BackupFormat
from app.adapters.kms.local import Sealer, key_id_of
from app.core.cluster import ClusterState
from app.core.errors import Corrupt
from app.operations.node import credentials
from app.operations.node.data_dir import CannotStart, DataDir
from app.operations.options import NodeOptions, SameOptions
from app.runtime.telemetry.tolerated import warn_on_error


def is_key_configured(settings: NodeOptions) -> bool:
    """Whether the operator supplies the master key; otherwise it is in the data directory."""
    return bool(settings.iam_master_key or settings.iam_master_key_file)


def key_location(settings: NodeOptions) -> str:
    """Where the master key comes from, for messages."""
    if settings.iam_master_key:
        return "the setting iam_master_key"
    return str(credentials.master_key_path(settings, DataDir(settings.data_dir)).absolute())


def with_keys_loaded(settings: SameOptions) -> SameOptions:
    """Settings that have the keys of `iam_master_key_file` in memory, for a process that gives up root's rights next.
    Raises CannotStart."""
    if settings.iam_master_key_file is None:
        return settings
    first, *others = credentials.master_keys(settings, DataDir(settings.data_dir), create=False)
    return replace(settings, iam_master_key_file=None, iam_master_key=first, iam_master_keys_decrypt_only=tuple(others))


def read_key_file(path: Path) -> tuple[bytes, ...]:
    """The keys of a file. Raises CannotStart."""
    try:
        return credentials.unique_keys(credentials.read_master_keys(path))
    except FileNotFoundError:
        raise CannotStart(f"{path} does not exist") from None
    except ValueError as error:
        raise CannotStart(str(error)) from None


def available_keys(settings: NodeOptions) -> list[bytes]:
    """The keys of the settings or the data directory, as far as they can be read."""
    found: list[bytes] = []
    # CannotStart: a new machine has no key, and a caller that lacks one names it.
    with warn_on_error("the master key of this node cannot be read", OSError), suppress(CannotStart):
        found += credentials.master_keys(settings, DataDir(settings.data_dir), create=False)
    return list(dict.fromkeys([*found, *settings.iam_master_keys_decrypt_only]))


def select_keys(keys: Iterable[bytes], key_ids: Sequence[str]) -> list[bytes]:
    """Those of `keys` with these ids, in the order of the ids."""
    by_id = {key_id_of(key): key for key in keys}
    return [by_id[key_id] for key_id in key_ids if key_id in by_id]


def key_file_content(keys: Iterable[bytes]) -> bytes:
    """The keys in the form of a master key file."""
    return b"".join(base64.b64encode(key) + b"\n" for key in keys)


def decrypt_state(document: bytes, keys: Iterable[bytes], key_ids: Sequence[str]) -> tuple[ClusterState, list[bytes]]:
    """A control state backup, and those of `keys` that it uses. Raises CannotStart unless they decrypt it and all of
    its secrets; Corrupt."""
    keys = list(keys)
    chosen = select_keys(keys, key_ids)
    if not select_keys(keys, key_ids[:1]):
        given = f"; the available keys are {', '.join(map(key_id_of, keys))}" if keys else ""
        raise CannotStart(
            f"master key {key_ids[0]} is needed{given}. Specify its file with --master-key-file, or add it to the "
            "configured keys. A recovery file from before a rotation of the master key opens only the older backups"
        )
    state = BackupFormat(Sealer(chosen[0], os.urandom, chosen[1:])).decode(document)
    if problem := credentials.undecryptable(state, chosen):
        raise CannotStart(f"master keys {', '.join(key_ids)} are needed: {problem}")
    return state, chosen


def decryption_problem(document: bytes, keys: Sequence[bytes], key_ids: Sequence[str]) -> str:
    """Why a restore with only these keys would fail, or lack the shared settings; "" if it would not."""
    try:
        decrypt_state(document, keys, key_ids)
        BackupFormat(credentials.sealer_of(keys)).shared_settings(document)
    except (CannotStart, Corrupt) as error:
        absent = [key_id for key_id in key_ids if not select_keys(keys, [key_id])]
        return f"master key {' or '.join(absent)} is needed" if absent else str(error)
    return ""
