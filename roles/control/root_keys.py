"""Decides at start-up whether to install the configured root credentials in the control state.

They are installed if there is no root account yet, or if the pair is new in the settings: so an operator who lost every
secret gets in again. A key that an operator replaced, deactivated or deleted is not installed again by a restart.
"""

import hashlib
import json
import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final

from app.adapters.kms.local import Sealer
from app.config.settings import DEV_ACCESS_KEY, DEV_SECRET_KEY, Settings
from app.core.cluster import AccessKey, Account, ClusterState, Command, Holder, PutRoot, RemoveKey
from app.core.limits import ROOT_CREDENTIALS_REMEMBERED
from app.operations.node import credentials
from app.operations.node.credentials import HISTORY_FILE, RootCredentials, root_account
from app.operations.node.data_dir import DataDir, InvalidSetting, tolerating_full_disk
from app.ports.cluster import Cluster
from app.runtime.durable_files import write_durably
from app.services.context import ClockAndIds

_LEFT_ALONE: Final = (
    "root access key {} is not active: it was replaced, deactivated or deleted, and a restart does not reactivate it. "
    "To replace all root keys, start with a key pair that has never been used before"
)
_SAME_MOMENT_MS: Final = 1_000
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
            if root is not None and not self._is_in_force(account, root):
                if history.is_installable(root, cluster.state(), account, begins):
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

    def _without_development_key(self, cluster: Cluster, history: "RootKeyHistory") -> RootCredentials | None:
        """Remove the development key, which is public. Returns a generated replacement if it was the last key."""
        account = root_account(cluster.state())
        if account is None or not self._is_in_force(account, RootCredentials(DEV_ACCESS_KEY, DEV_SECRET_KEY)):
            return None
        history.forget(DEV_ACCESS_KEY)
        if any(key.active for key in account.keys if key.access_key != DEV_ACCESS_KEY):
            command = RemoveKey(self._sources.new_id().hex(), Holder(account.name), DEV_ACCESS_KEY)
            self._submit(cluster, command, DEV_ACCESS_KEY)
            return None
        fresh = credentials.generate_root(self._directory, self._sealer)
        self._put(cluster, fresh)
        return fresh

    def _submit(self, cluster: Cluster, command: Command, access_key: str) -> None:
        outcome = cluster.submit(command)
        if outcome.error:
            raise InvalidSetting(f"root access key {access_key} cannot be used: {outcome.message}")

    def _is_in_force(self, account: Account, root: RootCredentials) -> bool:
        """Whether the credentials are in force. Raises Corrupt if the master key is another one."""
        key = next((one for one in account.keys if one.access_key == root.access_key and one.active), None)
        return key is not None and self._sealer.unseal(key.access_key, key.sealed_secret) == root.secret_key

    def _first_active(self, cluster: Cluster) -> RootCredentials:
        account = root_account(cluster.state())
        key = next((one for one in account.keys if one.active), None) if account else None
        if key is None:  # cannot happen through the API, which keeps the last key
            raise InvalidSetting("root has no access key: start with a new pair in root_access_key and root_secret_key")
        return RootCredentials(key.access_key, self._sealer.unseal(key.access_key, key.sealed_secret))


@dataclass(slots=True)
class _HistoryRecord:
    """The stored history of root access keys.

    `laid`: the access key that a start installed last, or found in force. `gone`: keys that an operator removed.
    `digests`: of the pairs of both, by access key. `restored`: the backup the control state came from, or "".
    """

    salt: str = field(default_factory=lambda: os.urandom(16).hex())
    restored: str = ""
    laid: str = ""
    gone: list[str] = field(default_factory=list)
    digests: dict[str, str] = field(default_factory=dict)


class RootKeyHistory:
    """The root credentials that starts of this node installed, and what became of them."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._pairs = _HistoryRecord()
        self._read: object = None
        with suppress(FileNotFoundError, ValueError, TypeError):
            self._read = json.loads(path.read_bytes())
            self._pairs = _HistoryRecord(**self._read)  # type: ignore[arg-type]

    def note_removed(self, state: ClusterState, account: Account) -> None:
        """Note whether an operator removed the key that was installed last. A restore does not count."""
        pairs = self._pairs
        active = {key.access_key for key in account.keys if key.active}
        if pairs.laid and pairs.laid not in active and pairs.restored == state.restored:
            pairs.gone.append(pairs.laid)
            pairs.laid = ""

    def is_installable(self, root: RootCredentials, state: ClusterState, account: Account, begins: bool) -> bool:
        """Whether credentials that are not in force may be installed: they are new here, or a start replaced them.

        Sometimes this node cannot know: the data directory is of an earlier release, or the control state came from a
        backup. Then an access key that was created for root on request shows that the settings are older."""
        pairs = self._pairs
        known = pairs.digests.get(root.access_key) == self._digest(root)
        if known and root.access_key in pairs.gone:
            return False
        if self._read is not None and (not known or pairs.restored == state.restored):
            return True
        return begins and not any(key.active and _made_on_request(account, key) for key in account.keys)

    def record_installed(self, root: RootCredentials) -> None:
        """Note that it is installed. If it is missing later, an operator removed it."""
        self._note(root)
        self._pairs.laid = root.access_key
        self._pairs.gone = [one for one in self._pairs.gone if one != root.access_key]

    def record_removed(self, root: RootCredentials) -> None:
        """Note that it must not be installed again."""
        self._note(root)
        if root.access_key not in self._pairs.gone:
            self._pairs.gone.append(root.access_key)

    def forget(self, access_key: str) -> None:
        """Forget it: this start removes it, and a later one may install it again."""
        if self._pairs.laid == access_key:
            self._pairs.laid = ""

    def save(self, state: ClusterState) -> None:
        """Write the file if something changed. Raises OSError."""
        self._pairs.restored = state.restored
        if asdict(self._pairs) != self._read:
            self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            with tolerating_full_disk():
                write_durably(self._path, json.dumps(asdict(self._pairs), indent=1).encode() + b"\n")

    def _note(self, root: RootCredentials) -> None:
        pairs = self._pairs
        pairs.digests.pop(root.access_key, None)
        pairs.digests[root.access_key] = self._digest(root)
        for access_key in list(pairs.digests)[:-ROOT_CREDENTIALS_REMEMBERED]:
            del pairs.digests[access_key]
        pairs.gone = [one for one in pairs.gone if one in pairs.digests]

    def _digest(self, root: RootCredentials) -> str:
        # scrypt takes some 40 ms, so that a short secret cannot be guessed from its digest.
        text = f"{root.access_key}\n{root.secret_key}".encode()
        return hashlib.scrypt(text, salt=bytes.fromhex(self._pairs.salt), n=1 << 14, r=8, p=1).hex()


def _made_on_request(account: Account, key: AccessKey) -> bool:
    """Whether a key was generated after the account was created."""
    return credentials.is_generated(key.access_key) and key.created_ms > account.created_ms + _SAME_MOMENT_MS
