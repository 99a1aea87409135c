"""A server with scheduled backups, and an operator who runs the real commands and rotates its master key."""

import io
import json
import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, redirect_stderr, redirect_stdout, suppress
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from app.adapters.cluster.local import run_in_this_thread as run
from app.backup.procedures import master_keys, offline
from app.backup.procedures.restore_source import RestoreRequest, open_backup
from app.backup.rules.manifests import KEY_BYTES, BackupManifest
from app.backup.rules.progress import Progress
from app.backup.rules.recovery_file import RecoveryFile
from app.backup.services.jobs import BackupJob
from app.backup.stores.blocks import BlockStore
from app.backup.stores.catalog import Catalog
from app.backup.stores.files import DirectoryFiles
from app.backup.stores.repository import Repository
from app.backup.stores.snapshot import SqliteSnapshot
from app.cli.command import main
from app.config.settings import Settings
from app.core.errors import Corrupt, StoreError
from app.operations import clock
from app.operations.node.credentials import sealer_of
from app.operations.node.data_dir import CannotStart
from app.services.kms import resealed_state
from tests.support.backup.backed_up_server import BackedUpServer
from tests.support.backup.backups import flip_bit
from tests.support.backup.faulty_destination import FaultyDestination


class Result(NamedTuple):
    code: int
    out: str
    err: str


class OperatedBackups:
    """The server and its operator. `keys`: its master keys. `all_keys`: all that it has had, as in `file`."""

    def __init__(self, root: Path, monkeypatch: pytest.MonkeyPatch, keep: int = 1, **options: Any) -> None:
        self.root = root
        self._retention = {"server_backup_keep": keep, "server_backup_keep_days": 0, "server_backup_keep_weeks": 0}
        self._retention["server_backup_min_age_s"] = 0
        self.server = BackedUpServer(root, **self._retention | options)
        self.destination = self.server.destination
        self.faults = FaultyDestination(self.destination, monkeypatch)
        self.file = root / "recovery.toml"
        self.all_keys: list[bytes] = []
        self.set_keys(bytes(32))
        self._monkeypatch = monkeypatch

    def close(self) -> None:
        self.server.close()

    # --- the server

    def back_up(self) -> BackupJob:
        self.faults.wait(0.1)  # names have whole seconds
        return self.server.wait(self.server.writer.start_backup(self.server.writer.destination("")))

    def prune(self) -> BackupJob:
        return self.server.wait(self.server.writer.start_prune(self.server.writer.destination("")))

    def back_up_without_pruning(self) -> BackupJob:
        with self._monkeypatch.context() as patch:
            patch.setattr(self.server.writer, "_prune_after_backup", lambda *_: None)
            return self.back_up()

    def back_up_as_new_gateway(self) -> BackupJob:
        """It first reads the database of the last backup, as MirrorUpdate does."""
        copy = self.server.source.copy

        def seeded(job: BackupJob, offload: Any, seed: Any, on_opening: Any) -> Any:
            with suppress(Corrupt):
                seed(self.root / "mirror.db")
            return copy(job, offload, on_opening=on_opening)

        with self._monkeypatch.context() as patch:
            patch.setattr(self.server.source, "copy", seeded)
            return self.back_up()

    def status(self) -> tuple[str, bool]:
        """What is protected, and whether a backup is due, after the check that the server makes every minute."""
        writer = self.server.writer
        writer.check_destination()
        return writer.history.protection()["protected"], writer.timing().is_due(clock.now_ms())

    def set_keys(self, *keys: bytes) -> None:
        self.keys = list(keys)
        self.all_keys = list(dict.fromkeys([*self.all_keys, *keys]))
        self.server.source.sealer.set_master_keys(keys)
        self.server.writer.safeguards({}).step()
        self.write_file(self.file, self.all_keys)

    def reseal(self) -> None:
        accounts, sealer = self.server.zapfs.accounts, self.server.source.sealer
        state = resealed_state(
            accounts.state(),
            lambda name, sealed: sealer.seal(name, sealer.unseal(name, sealed)),
            lambda key, version, sealed: sealer.seal_material(key, version, sealer.open_material(key, version, sealed)),
        )
        accounts.set_keys(*state.kms_keys.values())

    # --- commands

    def write_file(self, path: Path, keys: Sequence[bytes]) -> Path:
        path.write_bytes(RecoveryFile(str(self.destination), True, tuple(keys), settings=self._retention).encode())
        path.chmod(0o600)
        return path

    def elsewhere(self, *words: object, file: Path | None = None) -> Result:
        """Run `zapfs backup` on a machine that has only a recovery file."""
        return _command(*words, "--recovery-file", file or self.file, "--data-dir", self.root / "elsewhere")

    def here(self, *words: object) -> Result:
        """Run `zapfs backup` with the server's keys and control state."""
        directory, key_file = self.server.directory, self.root / "master.key"
        shutil.rmtree(directory.cluster, ignore_errors=True)
        offline.write_control_state(directory.cluster, self.server.zapfs.accounts.state())
        key_file.write_bytes(master_keys.key_file_content(self.keys))
        key_file.chmod(0o600)
        with self._monkeypatch.context() as patch:
            patch.setenv("ZAPFS_IAM_MASTER_KEY_FILE", str(key_file))
            return _command(*words, self.destination, "--data-dir", directory.root)

    def complete(self) -> list[str]:
        """The backups that `zapfs backup list` shows as complete, newest first."""
        with self.faults.consistent():
            return [
                row["name"] for row in json.loads(self.elsewhere("list", "--json").out)["backups"] if row["complete"]
            ]

    # --- the destination

    def repository(self, keys: Sequence[bytes] = ()) -> Repository:
        repository = Repository(DirectoryFiles(self.destination, run))
        repository.unlock(sealer_of(keys or self.all_keys))
        return repository

    def manifest(self, name: str) -> BackupManifest:
        with self.faults.consistent():
            return next(backup for backup in self.repository().list_backups().backups if backup.name == name)

    @contextmanager
    def blocks(self) -> Iterator[BlockStore]:
        with self.faults.consistent(), closing(Catalog(self.root / "inspection.db")) as catalog:
            blocks = BlockStore(self.repository().files, catalog, run, os.urandom)
            blocks.load(Progress())
            yield blocks

    def keys_of(self, name: str, kind: str) -> list[bytes]:
        """The keys of a backup's "database", "control" or "chunk" blocks, or of the root "node" of its chunks."""
        manifest = self.manifest(name)
        if kind == "node":
            return [bytes.fromhex(manifest.chunk_blocks.root)]
        with self.blocks() as blocks:
            return [key for keys in blocks.walk(getattr(manifest, f"{kind}_blocks")) for key in keys]

    def damage(self, *keys: bytes) -> list[tuple[str, bytes]]:
        """Flip a bit in each intact copy of these blocks. Returns pack and key of each."""
        with self.blocks() as blocks:
            copies = [each for key in set(keys) for each in blocks.catalog.copies(key)]
            intact = [(path, block) for path, block in copies if blocks.read_from(path, [block])]
        for path, block in intact:
            flip_bit(self.destination / path, block.start)
        return [(path, block.key) for path, block in intact]

    def restore_problem(self, name: str, keys: Sequence[bytes] = ()) -> str:
        """Read all that a restore reads, and the list of chunks, with only these keys or `all_keys`."""
        work, manifest = self.root / "restoring", self.manifest(name)
        work.mkdir(exist_ok=True)
        (work / "zapfs.db").unlink(missing_ok=True)
        request = RestoreRequest(self.repository(keys), manifest, keys or self.all_keys, Progress(), print)
        try:
            with (
                self.faults.consistent(),
                open_backup(Settings(data_dir=work), request, work, self.server.zapfs.offload) as backup,
            ):
                backup.fetch_database()
                list(backup.blocks.walk(manifest.chunk_blocks))
                with closing(SqliteSnapshot(backup.database)) as snapshot:
                    for entry in snapshot.chunks():
                        backup.blocks.read(entry.chunk_id[:KEY_BYTES])
        except (CannotStart, StoreError) as error:
            return str(error)
        return ""


def _command(*words: object) -> Result:
    with redirect_stdout(io.StringIO()) as out, redirect_stderr(io.StringIO()) as err:
        code = main(["backup", *map(str, words)])
    return Result(code, out.getvalue(), err.getvalue())
