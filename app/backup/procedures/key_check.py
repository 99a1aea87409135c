"""Finds the backups that a set of master keys cannot restore. Functions raise StoreError, OSError and sqlite3.Error.

A manifest lists the keys that its server had. During a rotation, only the control state shows which ones it needs.
"""

import os
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

from app.adapters.cluster.local import RunBlocking
from app.backup.procedures.master_keys import decryption_problem, select_keys
from app.backup.rules.manifests import BackupManifest
from app.backup.rules.progress import Progress
from app.backup.stores import contents
from app.backup.stores.blocks import BlockStore
from app.backup.stores.catalog import Catalog
from app.backup.stores.repository import Repository
from app.core.errors import Corrupt


def key_problems(blocks: BlockStore, backups: Sequence[BackupManifest], keys: Sequence[bytes]) -> dict[str, str]:
    """Name and reason. It decrypts each control state as a restore does. A damaged one may need all listed keys."""
    problems = {}
    for backup in backups:
        try:
            document = contents.read_small_file(blocks, backup.control_blocks)
        except Corrupt:
            problems[backup.name] = "" if _has_listed_keys(backup, keys) else "its control state is damaged"
        else:
            problems[backup.name] = decryption_problem(document, keys, backup.master_keys)
    return {name: problem for name, problem in problems.items() if problem}


def backups_without_key(
    repository: Repository,
    backups: Sequence[BackupManifest],
    keys: Sequence[bytes],
    run: RunBlocking,
    on_damage: contents.OnDamage,
) -> list[str]:
    """Their names, in order. Reading a control state needs the indexes of all packs, so the manifests decide where they
    can."""
    lacking = [backup for backup in backups if not _has_listed_keys(backup, keys)]
    if not (doubtful := [backup for backup in lacking if select_keys(keys, backup.master_keys[:1])]):
        return [backup.name for backup in lacking]
    with TemporaryDirectory(prefix="zapfs-keys-") as work, closing(Catalog(Path(work, "catalog.db"))) as catalog:
        blocks = BlockStore(repository.files, catalog, run, os.urandom)
        blocks.load(Progress(), only_reads=True)
        with contents.noticing_damage(blocks, lambda: doubtful, backups, on_damage):
            problems = key_problems(blocks, doubtful, keys)
    return [backup.name for backup in lacking if backup.name in problems or backup not in doubtful]


def _has_listed_keys(backup: BackupManifest, keys: Sequence[bytes]) -> bool:
    return len(select_keys(keys, backup.master_keys)) == len(backup.master_keys)
