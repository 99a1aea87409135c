"""The root credentials that a node has installed or removed, as digests. Field names are a stored format."""

import hashlib
import json
import os
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final

from app.core.cluster import AccessKey, Account, ClusterState
from app.core.limits import ROOT_CREDENTIALS_REMEMBERED
from app.operations.node import credentials
from app.operations.node.credentials import RootCredentials
from app.operations.node.data_dir import tolerating_full_disk
from app.runtime.durable_files import make_directory, write_durably

_SAME_MOMENT_MS: Final = 1_000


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
            make_directory(self._path.parent, 0o700, parents=True)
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
