"""A server keeps the backup before a mass deletion, and claims only the protection that its destination shows."""

import shutil
from contextlib import closing
from dataclasses import replace

import pytest

from app.adapters.cluster.local import run_in_this_thread as run
from app.backup.procedures import history, server_backups, turnover_watch
from app.backup.rules.manifests import copy_name
from app.backup.rules.turnover import DAY_MS
from app.backup.stores.files import DirectoryFiles
from app.backup.stores.repository import DestinationLock, Repository
from app.core.cluster.state import DELETED
from app.core.trusted_date import TrustedDate
from app.operations.clock import now_ms
from tests.support.backup.backed_up_server import BackedUpServer
from tests.support.backup.scheduling import step
from tests.support.job_server import SSE_KMS

ONLY_NEWEST = {"server_backup_keep": 1, "server_backup_keep_days": 0, "server_backup_keep_weeks": 0}
KEYS = [f"file-{number}" for number in range(30)]


@pytest.fixture
def server(tmp_path, request):
    options = ONLY_NEWEST | getattr(request, "param", {"server_backup_min_age_s": 0})
    with closing(BackedUpServer(tmp_path, **options)) as made:
        for key in KEYS:
            made.put(key, b"original")
        yield made


def names(server):
    return sorted(path.stem for path in (server.destination / "backups").iterdir())


def conditions(server):
    return {condition.code: condition.message for condition in server.writer.history.conditions()}


def prune(server):
    return server.wait(server.writer.start_prune(server.writer.destination("")))


def set_date(monkeypatch, date):
    for module in (server_backups, turnover_watch):
        monkeypatch.setattr(module, "trusted_date", lambda: date)


@pytest.mark.parametrize("accident", ["delete", "overwrite"])
def test_no_request_prunes_the_backup_before_a_mass_deletion(server, monkeypatch, accident):
    good = server.back_up()
    for key in KEYS[5:]:
        server.delete(key) if accident == "delete" else server.put(key, b"ransomed")
    newest = [server.back_up() for _ in range(3)][-1]
    assert prune(server).result["protected_backups"] == 1
    assert names(server) == [good, newest]
    assert good in conditions(server)["backup_shrunk"]
    assert server.restore(backup=good).state == "succeeded"
    assert [server.get(key) for key in KEYS] == [b"original"] * 30

    later_ms = now_ms() + 31 * DAY_MS
    set_date(monkeypatch, TrustedDate.exact(later_ms))
    monkeypatch.setattr(history, "now_ms", lambda: later_ms)
    assert prune(server).result["pruned_backups"] == 1
    assert "backup_shrunk" not in conditions(server)


def destroy_key(server):
    accounts = server.zapfs.accounts
    keys = dict(accounts.state().kms_keys)
    keys["named"] = replace(keys["named"], state=DELETED, versions=(), aliases=(), deletion_ms=now_ms() + 1)
    accounts.set_keys(*keys.values())


@pytest.mark.parametrize("has_record", [True, False])
def test_the_last_backup_with_a_destroyed_key_is_kept_if_one_object_needs_it(server, has_record):
    server.put("secret", b"data", SSE_KMS)
    good = server.back_up()
    destroy_key(server)
    if not has_record:
        (server.destination / "turnover.json").unlink()
    newest = [server.back_up() for _ in range(3)][-1]
    assert prune(server).result["protected_backups"] == 1
    assert names(server) == [good, newest]
    assert f"destroyed after backup {good}" in conditions(server)["backup_shrunk"]


def test_destroying_an_unused_key_keeps_no_backup(server):
    server.back_up()
    destroy_key(server)
    assert [server.back_up()] == names(server)


@pytest.mark.parametrize("server", [{"server_backup_metadata_only": True}], indirect=True)
def test_the_warning_says_that_a_kept_metadata_only_backup_lacks_the_data(server):
    server.back_up()
    for key in KEYS:
        server.delete(key)
    server.back_up()
    assert "deleted data is not held for it" in conditions(server)["backup_shrunk"]


def test_uploading_the_same_data_again_or_adding_data_is_no_loss(server):
    server.back_up()
    for key in KEYS:
        server.put(key, b"original")
        server.put(f"more/{key}", b"new" * 1_000)
    assert [server.back_up()] == names(server)
    assert conditions(server) == {}


def test_a_backup_of_an_earlier_release_is_compared_by_its_totals(server):
    good = server.back_up()
    (server.destination / "turnover.json").unlink()
    for key in KEYS:
        server.delete(key)
    server.back_up()
    assert good in names(server)
    assert "backup_shrunk" in conditions(server)


def test_without_the_record_of_changes_nothing_is_pruned(server):
    first = server.back_up()
    (server.destination / "turnover.json").write_bytes(b"damaged")
    assert "turnover.json cannot be used" in prune(server).error
    assert [first, server.back_up()] == names(server)
    assert conditions(server) == {}


@pytest.mark.parametrize("server", [{}], indirect=True)
def test_scheduled_pruning_waits_for_the_minimum_age_and_for_a_trusted_date(server, monkeypatch):
    made = [server.back_up(), server.back_up()]
    assert names(server) == made
    set_date(monkeypatch, TrustedDate(now_ms() + 1_100 * DAY_MS, False, 1_100 * DAY_MS))
    made.append(server.back_up())
    assert names(server) == made
    assert "the clock jumped" in server.writer.jobs.latest()[0].result["warnings"][0]
    set_date(monkeypatch, TrustedDate.exact(now_ms() + DAY_MS + 1))
    assert [server.back_up()] == names(server)


def test_a_backup_gets_the_trusted_date_while_the_clock_is_behind(server, monkeypatch):
    trusted_ms = now_ms() + 3_000 * DAY_MS
    set_date(monkeypatch, TrustedDate(trusted_ms, False, -3_000 * DAY_MS))
    assert server.back_up() == copy_name(trusted_ms, 1)
    assert [server.writer.timing().is_due(now_ms() + days * DAY_MS) for days in (0, 1.1)] == [False, True]


@pytest.mark.parametrize("server", [{}], indirect=True)
def test_a_prune_on_request_ignores_the_minimum_age(server):
    made = [server.back_up(), server.back_up()]
    assert (prune(server).error, names(server)) == ("", made[1:])


@pytest.mark.parametrize("server", [{}], indirect=True)
def test_a_destination_that_was_put_back_fails_the_drill_and_gets_a_new_backup(server, tmp_path):
    server.back_up()
    shutil.copytree(server.destination, tmp_path / "earlier")
    server.back_up()
    shutil.rmtree(server.destination)
    shutil.copytree(tmp_path / "earlier", server.destination)
    assert "lacks the newest backup" in server.drill().error
    assert "backup_missing" in conditions(server)
    assert server.writer.history.protection()["protected"] == "nothing"
    step(server.writer)
    assert server.wait(server.writer.jobs.latest()[0]).result["objects"] == 30
    assert (conditions(server), server.writer.history.protection()["protected"]) == ({}, "everything")


def test_an_outdated_backup_does_not_protect_everything(server, monkeypatch):
    server.back_up()
    monkeypatch.setattr(history, "now_ms", lambda: now_ms() + 3 * DAY_MS)
    assert server.writer.history.protection()["protected"] == "partly"


def test_a_takeover_by_a_copy_whose_clock_is_behind_is_noticed(server):
    server.back_up()
    repository = Repository(DirectoryFiles(server.destination, run))
    repository.unlock(server.source.sealer)
    (own,) = repository.list_backups().backups
    made_ms = own.created_ms - DAY_MS
    database = replace(own.database, database_id="copy")
    theirs = replace(own, name=copy_name(made_ms, 2), sequence=2, created_ms=made_ms, database=database)
    with (lock := DestinationLock(repository.files, "copy", "token", now_ms)).held():
        repository.commit(theirs, lock)
    assert "has taken over" in server.wait(server.writer.start_backup(server.writer.destination(""))).error


@pytest.mark.parametrize("is_scheduled", [True, False])
def test_schedule_is_advised_only_if_there_is_none(server, is_scheduled):
    settings = replace(server.source.settings, server_backup_to="/backups" if is_scheduled else "")
    (condition,) = history.BackupHistory(server.source.store, settings).conditions()
    assert (condition.code, "server_backup_to" in condition.remedy) == ("no_backup", not is_scheduled)
