"""Builds the encryption of secrets for a process, and applies changes of the master key file."""

import os
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from app.adapters.cluster.local import StateFileFollower
from app.adapters.kms.local import PurposeSealer, Sealer, key_id_of
from app.adapters.standby.files import SECRETS
from app.core.callbacks import do_nothing
from app.core.errors import Unavailable
from app.core.limits import MASTER_KEYS_CHECK_SECONDS
from app.operations.clock import now_ms
from app.operations.node import server_places
from app.operations.node.credentials import master_key_path, read_master_keys, undecryptable, unique_keys
from app.operations.node.data_dir import DataDir
from app.runtime.presence import exists
from app.services.auth.viewers import ViewerSeal
from app.services.kms import unopenable_reason
from roles.node.process import WorkerProcess


def build_sealer(running: WorkerProcess, catch_up: Callable[[], object] = do_nothing) -> Sealer:
    """Encrypts and decrypts secrets in this process. Changes of the key file are applied while it runs.

    `catch_up` reads the newest control state. Secrets are encrypted again before an old key leaves the file, so a
    process has to know them before it forgets the key."""
    config = running.config
    keys = Sealer(config.master_keys[0], os.urandom, config.master_keys[1:])
    path = master_key_path(config.settings, DataDir(config.settings.data_dir))
    if not config.settings.iam_master_key and exists(path):
        copy = partial(running.offload.call, server_places.copied_files(config.settings, SECRETS))
        follow = MasterKeyWatcher(path, keys, running, copy, catch_up)
        running.run_every("master keys", MASTER_KEYS_CHECK_SECONDS, follow.step)
    return keys


def viewer_seal(sealer: Sealer) -> ViewerSeal:
    """Writes and reads the addresses of people behind the console."""
    box = sealer.box("viewer")
    return ViewerSeal(box.seal, box.open, now_ms)


def relay_cipher(sealer: Sealer) -> PurposeSealer:
    """Encrypts the admin requests that nodes forward to each other."""
    return sealer.box("admin relay")


class MasterKeyWatcher:
    """Applies changes of the master key file. The keys stay as they are while the file cannot be used."""

    def __init__(
        self,
        path: Path,
        sealer: Sealer,
        running: WorkerProcess,
        copy: Callable[[], object] = do_nothing,
        catch_up: Callable[[], object] = do_nothing,
    ) -> None:
        """Set up the watcher. `copy` is called before a new key is used, `catch_up` before an old one is forgotten."""
        self._copy = copy
        self._catch_up = catch_up
        self._path = path
        self._sealer = sealer
        self._running = running
        self._seen: tuple[int, int, int] | None = None

    def step(self) -> None:
        """Read the file if it changed. Raises Unavailable with the reason."""
        try:
            found = self._path.stat()
            seen = (found.st_ino, found.st_mtime_ns, found.st_size)
            if seen == self._seen:
                return
            keys = unique_keys(
                (*read_master_keys(self._path), *self._running.config.settings.iam_master_keys_decrypt_only)
            )
            self._require_keys_in_use(keys)
            self._copy()
            self._catch_up()
            changed = self._sealer.set_master_keys(keys)
        except (OSError, ValueError) as error:
            raise Unavailable(f"the master keys were not changed: {error}") from None
        self._seen = seen
        if changed:
            self._running.log.write("info", "master keys changed", reason=", ".join(self._sealer.key_ids))

    def _require_keys_in_use(self, keys: Sequence[bytes]) -> None:
        """On one machine, raises ValueError if the file has lost a key that is still needed: a flipped bit gives
        another valid key."""
        settings = self._running.config.settings
        if settings.cluster_secret or set(self._sealer.key_ids) <= set(map(key_id_of, keys)):
            return
        state = StateFileFollower(DataDir(settings.data_dir).cluster).state()
        reason = undecryptable(state, keys)
        if reason and not unopenable_reason(state, self._sealer.unseal, self._sealer.open_material):
            raise ValueError(f"with the keys in {self._path}, {reason}")
