"""The access keys that a restore brings back. One of them may have been stolen, or deleted since the backup."""

import json
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from app.adapters.kms.local import Sealer
from app.backup.stores.files import private_opener
from app.core.cluster import AccessKey, Account, ClusterState
from app.core.limits import OBJECTS_SHOWN_MAX
from app.operations.node.credentials import RootCredentials
from app.runtime.durable_files import sync_directory, sync_file

KEYS_FILE: Final = "restored-keys.jsonl"


class HeldKey(NamedTuple):
    """An access key. `user`: "" for the account itself."""

    account: str
    user: str
    key: AccessKey

    @property
    def holder(self) -> str:
        """For messages."""
        return f"{self.account}/{self.user}" if self.user else self.account


def active_keys(state: ClusterState) -> Iterator[HeldKey]:
    """Those of root come first. Keys of disabled users count, because they work again when the user is enabled."""
    for account in sorted(state.accounts.values(), key=lambda account: not account.root):
        for user, keys in (("", account.keys), *((user.name, user.keys) for user in account.users.values())):
            yield from (HeldKey(account.name, user, key) for key in keys if key.active)


def with_disabled_keys(state: ClusterState) -> ClusterState:
    """Every access key is inactive. That also ends the sessions and tokens which were created with one."""
    return replace(state, accounts={name: _with_disabled_keys(account) for name, account in state.accounts.items()})


def _with_disabled_keys(account: Account) -> Account:
    users = {name: replace(user, keys=_disabled(user.keys)) for name, user in account.users.items()}
    return replace(account, keys=_disabled(account.keys), users=users)


def _disabled(keys: tuple[AccessKey, ...]) -> tuple[AccessKey, ...]:
    return tuple(replace(key, active=False) for key in keys)


def with_root_key(state: ClusterState, root: RootCredentials, sealer: Sealer, now_ms: int) -> ClusterState:
    """Make this the only key of root. The index of keys is rebuilt when the state is loaded."""
    key = AccessKey(root.access_key, sealer.seal(root.access_key, root.secret_key), created_ms=now_ms)
    roots = {name: replace(account, keys=(key,)) for name, account in state.accounts.items() if account.root}
    return replace(state, accounts={**state.accounts, **roots})


def active_secrets(state: ClusterState, sealer: Sealer) -> dict[str, str]:
    """The secret of each active key. Raises Corrupt."""
    keys = (held.key for held in active_keys(state))
    return {key.access_key: sealer.unseal(key.access_key, key.sealed_secret) for key in keys}


def report_keys(backup: ClusterState, restored: ClusterState, path: Path) -> list[str]:
    """Lines about the keys that were active in a backup. All are written to `path`, durably. Raises OSError."""
    working = {(held.key.access_key, held.key.created_ms) for held in active_keys(restored)}
    revived = []
    disabled = 0
    with open(path, "w", encoding="ascii", opener=private_opener) as file:
        for held in active_keys(backup):
            key = held.key
            is_active = (key.access_key, key.created_ms) in working
            fields = {"account": held.account, "user": held.user, "access_key": key.access_key}
            file.write(json.dumps(fields | {"created_ms": key.created_ms, "active": is_active}) + "\n")
            if is_active:
                revived.append(f"  {key.access_key} ({held.holder})")
            else:
                disabled += 1
    sync_file(path)
    sync_directory(path.parent)
    if not revived:
        return [f"access keys of the backup that no longer work: {disabled}; {path} lists them"]
    return [
        f"access keys of the backup that work again, even if they were deleted since: {len(revived)}; {path} lists all",
        *revived[:OBJECTS_SHOWN_MAX],
        "If one may have been stolen, disable it before clients can connect, or restore with --disable-keys.",
    ]
