"""Decides at start-up whether to install the configured root credentials in the control state.

They are installed if there is no root account yet, or if the pair is new in the settings: so an operator who lost every
secret gets in again. A key that an operator replaced, deactivated or deleted is not installed again by a restart.
"""

import os
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from app.adapters.kms.local import Sealer
from app.config.settings import DEV_ACCESS_KEY, DEV_SECRET_KEY, Settings
from app.core.cluster import AccessKey, Account, Command, Holder, PutRoot, RemoveKey
from app.core.cluster.site import FOLLOWER
from app.operations.node import credentials
from app.operations.node.credentials import HISTORY_FILE, RootCredentials, root_account
from app.operations.node.data_dir import DataDir, InvalidSetting
from app.operations.node.root_history import RootKeyHistory
from app.ports.cluster import Cluster
from app.services.context import ClockAndIds

_LEFT_ALONE: Final = (
    "root access key {} is not active: it was replaced, deactivated or deleted, and a restart does not reactivate it. "
    "To replace all root keys, start with a key pair that has never been used before"
)
PrintLine = Callable[[str], object]


class RootKeys:
    """Installs root credentials at one start of a server or manager."""

    def __init__(self, settings: Settings, directory: DataDir, sealer: Sealer, sources: ClockAndIds) -> None:
        self._settings = settings
        self._directory = directory
        self._sealer = sealer
        self._sources = sources

    def install(self, cluster: Cluster, say: PrintLine, *, begins: bool = True) -> RootCredentials:
        """Install the credentials if they are due; returns those in force. `say` gets a line if others are in force.

        `begins`: whether this node created the control state. On other nodes the settings count only once they change.
        Raises InvalidSetting, StoreError, OSError."""
        history = RootKeyHistory(self._directory.secrets / HISTORY_FILE)
        root = credentials.configured_root(self._settings)
        account = root_account(cluster.state())
        if account is None:
            root = root or credentials.generated_root(self._directory, self._sealer)
            self._put(cluster, root)
        else:
            history.note_removed(cluster.state(), account)
            if root is not None and not self._has_key(account, root):
                is_deactivated = self._has_key(account, root, is_active=False)
                if not is_deactivated and history.is_installable(root, cluster.state(), account, begins):
                    self._put(cluster, root)
                else:
                    say(_LEFT_ALONE.format(root.access_key))
                    history.record_removed(root)
                    root = None
        if not (self._settings.dev or self._settings.root_access_key == DEV_ACCESS_KEY):
            root = self._without_development_key(cluster, history) or root
        if root is not None:
            history.record_installed(root)
        history.save(cluster.state())
        credentials.forget_generated(self._directory)
        return root or self._first_active(cluster)

    def _put(self, cluster: Cluster, root: RootCredentials) -> None:
        """Make this the only access key of root."""
        now_ms = self._sources.now_ms()
        key = AccessKey(root.access_key, self._sealer.seal(root.access_key, root.secret_key), created_ms=now_ms)
        account = Account(
            account_id="".join(str(byte % 10) for byte in os.urandom(12)),
            canonical_id=os.urandom(32).hex(),
            name="root",
            email="",
            created_ms=now_ms,
            keys=(key,),
            root=True,
        )
        self._submit(cluster, PutRoot(self._sources.new_id().hex(), account), root.access_key)

    def _without_development_key(self, cluster: Cluster, history: RootKeyHistory) -> RootCredentials | None:
        """Remove the development key, which is public. Returns a generated replacement if it was the last key."""
        account = root_account(cluster.state())
        if account is None or not self._has_key(account, RootCredentials(DEV_ACCESS_KEY, DEV_SECRET_KEY)):
            return None
        history.forget(DEV_ACCESS_KEY)
        site = cluster.state().site
        own = (key for key in account.keys if site.role != FOLLOWER or key.access_key in site.own_keys)
        others = tuple(key for key in own if key.access_key != DEV_ACCESS_KEY)
        if any(key.active for key in others):
            command: Command = RemoveKey(self._sources.new_id().hex(), Holder(account.name), DEV_ACCESS_KEY)
            if site.is_read_only:  # it accepts no command that a request could send too
                command = PutRoot(command.command_id, replace(account, keys=others))
            self._submit(cluster, command, DEV_ACCESS_KEY)
            return None
        fresh = credentials.generate_root(self._directory, self._sealer)
        self._put(cluster, fresh)
        return fresh

    def _submit(self, cluster: Cluster, command: Command, access_key: str) -> None:
        outcome = cluster.submit(command)
        if outcome.error:
            raise InvalidSetting(f"root access key {access_key} cannot be used: {outcome.message}")

    def _has_key(self, account: Account, root: RootCredentials, *, is_active: bool = True) -> bool:
        """Raises Corrupt if the master key is another one."""
        key = next((one for one in account.keys if one.access_key == root.access_key and one.active == is_active), None)
        return key is not None and self._sealer.unseal(key.access_key, key.sealed_secret) == root.secret_key

    def _first_active(self, cluster: Cluster) -> RootCredentials:
        account = root_account(cluster.state())
        key = next((one for one in account.keys if one.active), None) if account else None
        if key is None:  # cannot happen through the API, which keeps the last key
            raise InvalidSetting("root has no access key: start with a new pair in root_access_key and root_secret_key")
        return RootCredentials(key.access_key, self._sealer.unseal(key.access_key, key.sealed_secret))
