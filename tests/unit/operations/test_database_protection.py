"""A cluster that has had objects and no backup of its database for a day reports a warning."""

from contextlib import closing
from dataclasses import replace

import pytest

from app.backup.procedures.database_protection import DatabaseProtection
from app.backup.rules.database_backups import UNSCHEDULED_RECORD_NOTE, BackupRecord, record_note
from app.backup.rules.turnover import DAY_MS
from app.core.backup_destination import FIRST_BACKUP_STEP
from app.core.health import codes
from app.core.health.silences import SILENCEABLE
from app.core.health.verdict import judge
from app.operations.clock import now_ms
from tests.support.backup.backed_up_server import BackedUpServer

START_MS = now_ms()
MEMBERS = {"metadata_url": "mysql://zapfs@a,b,c/zapfs", "metadata_verify_members": True, "server_backup_to": ""}
WARNED = [codes.DATABASE_NOT_BACKED_UP()]


@pytest.fixture
def server(tmp_path, request):
    with closing(BackedUpServer(tmp_path, **getattr(request, "param", {}))) as made:
        yield made


@pytest.fixture
def overdue(server):
    server.put("key", b"data")
    assert (check(server, 0), check(server, DAY_MS)) == ([], WARNED)
    return server


def check(server, after_ms, database_backup_to="", **options):
    """As a gateway that has just started."""
    settings = replace(server.source.settings, **MEMBERS | options)
    history, clock = server.writer.history, lambda: START_MS + after_ms
    return list(DatabaseProtection(server.store, history, settings, database_backup_to, clock).conditions())


def test_the_day_begins_with_the_first_object(server):
    assert check(server, 0) == check(server, 2 * DAY_MS) == []
    server.put("key", b"data")
    assert check(server, 2 * DAY_MS) == check(server, 3 * DAY_MS - 1) == []
    assert check(server, 3 * DAY_MS) == WARNED
    assert (judge(WARNED).state != "healthy", WARNED[0].severity in SILENCEABLE) == (True, True)
    server.delete("key")
    assert check(server, 3 * DAY_MS) == []


def test_a_clock_that_was_far_ahead_does_not_postpone_the_warning(server):
    server.put("key", b"data")
    assert [check(server, after_ms) for after_ms in (1000 * DAY_MS, 0, DAY_MS)] == [[], [], WARNED]


@pytest.mark.parametrize("options", [{"metadata_url": ""}, {"metadata_verify_members": False}])
def test_other_databases_have_no_warning(overdue, options):
    assert check(overdue, DAY_MS, **options) == []


@pytest.mark.parametrize("server", [{}, {"server_backup_metadata_only": True}], indirect=True)
def test_a_backup_ends_the_warning_until_it_is_lost(overdue):
    assert [each.remedy for each in check(overdue, DAY_MS, server_backup_to="/backups")] == [FIRST_BACKUP_STEP]
    overdue.back_up()
    assert check(overdue, DAY_MS) == []
    overdue.writer.history.record_loss(str(overdue.destination))
    assert check(overdue, DAY_MS) == WARNED


@pytest.mark.parametrize(
    ("note", "later"),
    [(record_note("/dumps"), []), (record_note("/former"), WARNED), (UNSCHEDULED_RECORD_NOTE, WARNED)],
)
def test_a_database_backup_counts_while_it_is_recent_or_scheduled(overdue, note, later):
    overdue.store.note_put(note, BackupRecord(error="the destination is full").encode())
    assert check(overdue, DAY_MS, "/dumps") == WARNED
    overdue.store.note_put(note, BackupRecord("name", START_MS).encode())
    assert (check(overdue, 8 * DAY_MS, "/dumps"), check(overdue, 9 * DAY_MS, "/dumps")) == ([], later)
