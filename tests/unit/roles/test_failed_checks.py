"""A health check that cannot read its source does not report health."""

import time
from functools import partial
from types import SimpleNamespace

import pytest

from app.config.settings import Settings
from app.core.errors import Corrupt, Unavailable
from app.core.health import codes
from app.core.partitions import UNSHARDED
from app.operations.storage.database_status import ScrubReport, metadata_copies, write_report
from app.services.health import HealthRegistry
from roles.admin.readiness import Readiness
from roles.jobs import bucket_migration
from tests.support.stopped_server import Machine


@pytest.mark.parametrize("content", [b"", b"7", None], ids=["emptied", "overwritten", "unreadable"])
def test_unreadable_report_of_the_database_scrub_is_a_problem(tmp_path, monkeypatch, content):
    machine = Machine(tmp_path, monkeypatch)
    machine.run()
    write_report(machine.directory.root, ScrubReport("the database scrub failed"))
    report = machine.directory.run / "database.json"
    report.unlink()
    assert metadata_copies(machine.in_use).problem == ""
    if content is None:
        report.mkdir()
    else:
        report.write_bytes(content)
    assert "the report of the database scrub cannot be read" in metadata_copies(machine.in_use).problem


def test_unknown_free_space_of_the_database_disk_is_a_failed_check(tmp_path, monkeypatch):
    monkeypatch.setattr(Readiness, "_obstacles", lambda _: iter(()))
    config = SimpleNamespace(settings=Settings(data_dir=tmp_path / "gone"), s3_port=0)
    (condition,) = Readiness(config, None, list).conditions()
    assert (condition.code, condition.subject) == (codes.CHECK_FAILED.code, "database disk")


def test_precondition_that_fails_during_the_check_is_named_instead_of_the_database(tmp_path, monkeypatch):
    empty_disk = SimpleNamespace(f_files=0, f_bavail=1 << 30, f_blocks=1 << 30, f_frsize=4096)
    monkeypatch.setattr("os.statvfs", lambda _: empty_disk)
    failed = []

    def lease_take(*_):
        failed.append(codes.CONTROL_STATE_OUTDATED())
        raise Unavailable("the control state is outdated")

    config = SimpleNamespace(settings=Settings(data_dir=tmp_path), s3_port=0)
    store = SimpleNamespace(lease_take=lease_take, by_shard=lambda: {UNSHARDED: store})
    assert Readiness(config, store, failed.copy).conditions() == failed


def test_damaged_state_of_a_takeover_is_a_failed_check():
    def note_get(_):
        raise Corrupt("a page of the database is damaged")

    health = HealthRegistry(list, time.monotonic, pytest.fail)
    health.add("migrations", partial(bucket_migration._conditions, SimpleNamespace(note_get=note_get)))
    assert [condition.code for condition in health.verdict().conditions] == [codes.CHECK_FAILED.code]
