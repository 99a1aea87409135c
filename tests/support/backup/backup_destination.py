"""A destination with small backups, without a server."""

import io
import os
from functools import partial
from pathlib import Path

from app.adapters.cluster.local import run_in_this_thread as run
from app.adapters.kms.local import Sealer
from app.backup.rules.manifests import BackupManifest, CopyCounts, DatabaseSummary
from app.backup.rules.progress import Progress
from app.backup.rules.pruning import retained_backups
from app.backup.rules.retention import Retention
from app.backup.stores import contents
from app.backup.stores.blocks import BlockStore, KeyTreeWriter, key_of
from app.backup.stores.catalog import Catalog
from app.backup.stores.files import DirectoryFiles
from app.backup.stores.repository import DestinationLock, Repository

SUMMARY = DatabaseSummary("own", 0, "", 0, 0, 0)
ONLY_NEWEST = partial(retained_backups, retention=Retention(1, 0, 0))


class Destination:
    """A directory of backups. Each use loads a new catalog, as each run does."""

    def __init__(self, root: Path, sealer: Sealer | None = None) -> None:
        self.root, self.work = root / "backups", root
        self.root.mkdir()
        self.repository = Repository(DirectoryFiles(self.root, run))
        self.repository.initialize("own", sealer)

    def blocks(self) -> BlockStore:
        store = BlockStore(self.repository.files, Catalog(self.work / "catalog.db"), run, os.urandom)
        store.load(Progress())
        return store

    def lock(self, holder: str = "here", now_ms: int = 0) -> DestinationLock:
        return DestinationLock(self.repository.files, holder, os.urandom(8).hex(), lambda: now_ms)

    def back_up(self, sequence: int, chunks: list[bytes], database: bytes = b"db", missing: int = 0) -> BackupManifest:
        blocks = self.blocks()
        tree = KeyTreeWriter(blocks)
        for chunk in chunks:
            blocks.put(key_of(chunk), chunk, len(chunk))
            tree.add(key_of(chunk))
        file = contents.store_file(blocks, io.BytesIO(database), run, Progress())
        listed = tree.finish()
        blocks.flush()
        counts = CopyCounts(missing_chunks=missing, written_bytes=blocks.written_bytes)
        manifest = BackupManifest(f"b{sequence}", sequence, sequence, "", ("k",), SUMMARY, counts, file, file, listed)
        contents.update_inventory(self.repository, blocks, Progress())
        self.commit(manifest)
        return manifest

    def commit(self, manifest: BackupManifest) -> None:
        with (lock := self.lock()).held():
            self.repository.commit(manifest, lock)

    def prune(self, lock: DestinationLock | None = None) -> contents.PruneResult:
        with (own := self.lock()).held():
            return contents.prune_backups(self.repository, self.blocks(), lock or own, ONLY_NEWEST, Progress())

    def problems(self) -> dict[str, str]:
        return contents.verify_backups(self.blocks(), self.repository.list_backups().backups, Progress())

    def files(self) -> dict[Path, int]:
        return {path: path.stat().st_size for path in self.root.rglob("*") if path.is_file()}
