"""Seeded runs of backups and prunes. backup_world.py has the steps and the invariants."""

from contextlib import closing, contextmanager

import pytest

from app.backup.procedures import key_check, server_backups
from app.backup.stores import commits, repository
from app.backup.stores.blocks import BlockStore
from app.backup.stores.damage import DamageFound
from app.backup.stores.deletions import Deletions
from app.cli.backup import prune, recovery, stored
from tests.model.backup_world import BackupWorld
from tests.support.seeds import seeds

STEPS = 20
SEEDS = 32
LOST = "is listed as complete, but|has damage that was known"


def run(root, seed):
    with pytest.MonkeyPatch.context() as patch:
        world = BackupWorld(root / str(seed), patch, seed)
        with closing(world.site):
            world.run(STEPS)


@pytest.mark.parametrize("seed", seeds(SEEDS, quick=2))
def test_a_complete_backup_restores_after_any_order_of_events(tmp_path, seed):
    run(tmp_path, seed)


def only_the_first_key_is_checked(patch):
    def lacking(_, backups, keys, *__):
        return {each.name: "a key" for each in backups if not key_check.select_keys(keys, each.master_keys[:1])}

    patch.setattr(stored, "key_problems", lacking)
    patch.setattr(recovery, "backups_without_key", lambda *arguments: list(lacking(*arguments)))


def a_run_reuses_what_it_found_damaged(patch):
    patch.setattr(
        BlockStore, "_note_damage", lambda self, path, keys: self.damaged.setdefault(path, set()).update(keys)
    )


def a_listing_proves_absence(patch):
    read = repository.read_manifests
    patch.setattr(commits, "exists", lambda *_: False)
    patch.setattr(repository, "read_manifests", lambda *arguments: read(*arguments[:3]))


def a_commit_is_one_write(patch):
    def commit(files, folder, name, document, *_):
        commits._write(files, commits.Commits([*commits.manifest_names(files, folder), name]))
        files.write(f"{folder}/{name}.json", document)

    patch.setattr(repository, "commit_manifest", commit)


def a_prune_only_records_damage(patch):
    @contextmanager
    def recording(_, blocks, *__):
        try:
            yield
        except DamageFound:
            blocks.record_damage()
            raise

    patch.setattr(prune, "reporting_damage", recording)
    patch.setattr(server_backups, "reporting_damage", recording)


def deletions_are_not_announced(patch):
    patch.setattr(Deletions, "announce", lambda *_: None)


@pytest.mark.system
@pytest.mark.parametrize(
    ("mutant", "first_seed", "finding"),
    [
        (only_the_first_key_is_checked, 0, "the file lacks a key"),
        (a_run_reuses_what_it_found_damaged, 1, "has damage that was known"),
        (a_listing_proves_absence, 2, LOST),
        (a_commit_is_one_write, 4, LOST),
        (a_prune_only_records_damage, 5, "a prune has found damage"),
        (deletions_are_not_announced, 3, LOST),
    ],
)
def test_the_model_notices_a_missing_safeguard(tmp_path, monkeypatch, mutant, first_seed, finding):
    """The first seed only saves time."""

    def run_all():
        for seed in (*range(first_seed, SEEDS), *range(first_seed)):
            run(tmp_path, seed)

    mutant(monkeypatch)
    with pytest.raises(AssertionError, match=finding):
        run_all()
