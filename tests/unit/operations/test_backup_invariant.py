"""A backup that is listed as complete restores from its destination and recovery file alone."""

from contextlib import closing
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from app.adapters.cluster.backups import BackupFormat
from app.adapters.cluster.local import run_in_this_thread
from app.adapters.kms.local import key_id_of
from app.backup.procedures.source import MetadataSource
from app.backup.stores import combined_indexes, contents, files
from app.backup.stores.commits import commit_manifest
from app.backup.stores.database_archive import DatabaseArchive
from app.core.errors import Corrupt, DestinationRefusal, Missing, Unavailable
from app.core.garbage_collection import Pause
from app.operations.clock import now_ms
from app.services.background.holds import read_holds
from app.services.background.pauses import add_pause, end_pause_for_disks
from tests.support.backup.backups import flip_bit
from tests.support.backup.faulty_destination import Fault, fail, kill
from tests.support.backup.operated_backups import OperatedBackups
from tests.support.in_process_server import InProcessServer, noise
from tests.support.waiting import until

OLD, NEW = bytes(32), b"n" * 32
DAMAGED = "nothing", True
PROTECTED = "everything", False


@pytest.fixture
def site(tmp_path, monkeypatch, request):
    with closing(OperatedBackups(tmp_path, monkeypatch, **getattr(request, "param", {}))) as made:
        for number in range(4):
            made.server.put(f"key-{number}", noise(100_000, number))
        yield made


def made(job):
    assert not job.error
    return job.result["name"]


def delete(site, *numbers):
    for number in numbers:
        site.server.delete(f"key-{number}")
    site.server.delete_snapshots()


def assert_all_restore(site):
    assert {name: problem for name in site.complete() if (problem := site.restore_problem(name))} == {}


# --- keys


@pytest.mark.parametrize("site", [{"keep": 5}], indirect=True)
@pytest.mark.parametrize("is_newest", [True, False])
def test_a_backup_from_the_middle_of_a_rotation_needs_both_keys(site, tmp_path, is_newest):
    site.set_keys(NEW, OLD)
    during = made(site.back_up())
    site.reseal()
    resealed = "absent" if is_newest else made(site.back_up())  # it lists the old key, but does not need it
    site.set_keys(NEW)
    file = tmp_path / "new.toml"
    written = site.here("recovery-file", file)
    verified = site.elsewhere("verify", file=site.write_file(file, [NEW]))
    for result in (written, verified):
        assert (result.code, during in result.err, resealed in result.err) == (1, True, False)
    assert f"{during}: intact" not in verified.out
    assert site.restore_problem(during, [NEW])
    assert not (site.destination / "damage.json").exists()
    assert (site.here("recovery-file", site.file).code, site.elsewhere("verify").code) == (0, 0)


def test_verify_does_not_open_the_destination_with_a_key_that_the_file_lacks(site, tmp_path):
    def rotate():
        site.set_keys(NEW, OLD)
        site.reseal()

    site.faults.fault = Fault("read", "damage.json", rotate)  # after the destination's key was wrapped
    name = made(site.back_up())
    assert site.restore_problem(name, [NEW])
    result = site.here("verify", "--recovery-file", site.write_file(tmp_path / "new.toml", [NEW]))
    assert (result.code, name in result.err) == (1, True)


def test_a_manifest_names_the_key_of_its_control_state(site, monkeypatch):
    encode = BackupFormat.encode

    def rotating(self, *arguments):
        site.server.source.sealer.set_master_keys([NEW, OLD])
        return encode(self, *arguments)

    monkeypatch.setattr(BackupFormat, "encode", rotating)
    site.all_keys.append(NEW)
    site.back_up()
    assert_all_restore(site)


def test_the_recovery_file_is_outdated_after_a_rotation_that_was_turned_back(site, tmp_path):
    site.back_up()
    assert site.here("recovery-file", tmp_path / "old.toml").code == 0
    assert site.server.writer.safeguards({}).status()["recovery_file"] == "current"
    site.set_keys(NEW, OLD)
    site.reseal()
    site.set_keys(OLD, NEW)
    assert site.restore_problem(made(site.back_up()), [OLD])
    assert "outdated" in site.server.writer.safeguards({}).status()["recovery_file"]


@pytest.mark.parametrize("site", [{"keep": 5}], indirect=True)
def test_verify_and_the_status_name_the_backups_whose_key_is_gone(site, tmp_path):
    old = made(site.back_up())
    site.set_keys(NEW, OLD)
    site.reseal()
    new = made(site.back_up())
    site.set_keys(NEW)
    verified = site.here("verify")
    assert verified.out.splitlines() == [f"{new}: intact", f"{old}: intact (master key {key_id_of(OLD)} is needed)"]
    assert (verified.code, "--recovery-file" in verified.err) == (0, True)
    safeguards = site.server.writer.safeguards({})
    assert site.here("recovery-file", tmp_path / "new.toml").code == 1
    assert old in safeguards.status()["recovery_file"]
    assert [each.code for each in safeguards.conditions()] == ["recovery_file_outdated"]
    assert site.here("recovery-file", site.file).code == 0
    assert safeguards.status()["recovery_file"] == "current"


# --- damage that a backup finds


@pytest.mark.parametrize("is_killed", [False, True])
def test_a_backup_stores_the_damaged_blocks_of_the_last_database_again(site, is_killed):
    site.damage(*site.keys_of(made(site.back_up()), "database"))
    if is_killed:
        site.faults.fault = Fault("write", "packs/", kill)
        assert site.back_up_as_new_gateway().error
    assert not site.restore_problem(made(site.back_up() if is_killed else site.back_up_as_new_gateway()))
    assert site.status() == PROTECTED


def test_a_failed_backup_reports_the_damage_that_it_found(site):
    site.damage(*site.keys_of(made(site.back_up()), "database"))
    site.faults.fault = Fault("write", "packs/", fail)
    assert site.back_up_as_new_gateway().error
    assert (site.status()[0], (site.destination / "damage.json").exists()) == ("nothing", True)


@pytest.mark.parametrize("part", ["index", "node"])
def test_a_backup_is_not_committed_with_a_block_that_it_finds_damaged_after_reusing_it(site, monkeypatch, part):
    first = made(site.back_up())
    if part == "index":
        monkeypatch.setattr("app.backup.stores.blocks._REREAD_PACKS", 0)
        monkeypatch.setattr(combined_indexes, "PACKS_MIN", 1)
        pack = max(site.destination.glob("packs/*/*"), key=lambda path: path.stat().st_size)
        flip_bit(pack, pack.stat().st_size - 1)
    else:
        site.damage(*site.keys_of(first, "node"))
        (site.destination / "inventory/head.json").unlink()  # so the backup reads the key lists of the others
    assert "the next one stores them again" in site.back_up().error
    assert site.status()[0] == "nothing"
    assert not site.restore_problem(made(site.back_up()))


# --- damage that other commands find


def sparse_backup(site, kind):
    """The name of the only backup to keep. It has a damaged block, and its pack of chunks is mostly unused."""
    site.back_up()
    delete(site, 1, 2, 3)
    name = made(site.back_up_without_pruning())
    site.damage(*site.keys_of(name, kind))
    return name


FINDERS = {
    "verify": lambda site: site.elsewhere("verify").code,
    "drill": lambda site: site.server.drill().error,
    "prune": lambda site: site.prune().error,
    "prune elsewhere": lambda site: site.elsewhere("prune").code,
    "restore": lambda site: "restore is incomplete" in site.elsewhere("restore").err,
    "restore files": lambda site: (
        site.elsewhere("restore", "--bucket", "bucket", "--to-directory", site.root / "to").code
    ),
}


@pytest.mark.parametrize(
    ("finder", "kind"), [*((finder, "chunk") for finder in FINDERS), ("prune", "node"), ("prune elsewhere", "node")]
)
def test_damage_has_the_same_consequences_whichever_command_finds_it(site, finder, kind):
    name = sparse_backup(site, kind)
    assert FINDERS[finder](site)
    assert site.status() == DAMAGED
    assert name not in site.complete()
    assert not site.restore_problem(made(site.back_up()))
    assert site.status() == PROTECTED


@pytest.mark.parametrize("site", [{"keep": 5}], indirect=True)
@pytest.mark.parametrize("finder", ["drill", "restore", "restore files", "restore job", "verify one"])
def test_no_backup_that_shares_a_damaged_chunk_stays_complete(site, finder):
    unaffected = made(site.back_up())
    site.server.put("new", noise(100_000, 9))
    older, newest = made(site.back_up()), made(site.back_up())
    site.damage(*set(site.keys_of(older, "chunk")) - set(site.keys_of(unaffected, "chunk")))
    site.server.delete("new")  # so that a restore job needs it
    site.server.delete_snapshots()
    finders = FINDERS | {
        "restore job": lambda site: site.server.restore().state != "succeeded",
        "verify one": lambda site: site.elsewhere("verify", "--name", newest).code,
    }
    assert finders[finder](site)
    until(lambda: site.complete() == [unaffected])


@pytest.mark.parametrize("finder", ["restore", "restore files"])
def test_a_chunk_that_a_backup_never_had_is_no_damage_at_the_destination(site, monkeypatch, finder):
    first = made(site.back_up())
    site.server.put("new", noise(100_000, 9))
    with monkeypatch.context() as patch:
        patch.setattr("app.backup.procedures.copying.read_chunk", lambda *_: fail())
        incomplete = site.back_up().result["name"]
    files = ("--bucket", "bucket", "--to-directory", site.root / "to") if finder == "restore files" else ()
    assert site.elsewhere("restore", "--name", incomplete, *files).code == 1
    assert (site.status()[0], site.complete()) == ("everything", [first])


def test_damage_that_a_restore_job_finds_makes_a_backup_due(site):
    sparse_backup(site, "chunk")
    delete(site, 0)
    assert site.server.restore().state != "succeeded"
    assert site.status() == DAMAGED
    assert not site.restore_problem(made(site.back_up()))


@pytest.mark.parametrize("kind", ["chunk", "node"])
def test_damage_that_the_prune_after_a_backup_finds_makes_another_one_due(site, kind):
    sparse_backup(site, kind)
    assert "damage" in site.back_up().error
    assert site.server.writer.history.protection()["protected"] == "nothing"
    assert site.status() == DAMAGED
    assert not site.restore_problem(made(site.back_up()))


@pytest.mark.parametrize("site", [{"keep": 5}], indirect=True)
def test_damage_that_no_backup_repairs_makes_only_one_due_and_stays_listed(site):
    old = made(site.back_up())
    delete(site, 0)
    site.damage(*site.keys_of(old, "node"))
    assert site.back_up().error
    assert site.status() == DAMAGED
    assert "nothing was pruned" in site.back_up().error
    assert site.status() == PROTECTED
    assert (len(site.complete()), old in site.complete()) == (2, False)


@pytest.mark.parametrize("site", [{"keep": 5}], indirect=True)
def test_a_listing_reports_an_unreadable_manifest_only_while_it_is_the_newest(site):
    (site.destination / f"backups/{made(site.back_up())}.json").write_bytes(b"damaged")
    assert (site.elsewhere("list").code, site.status()) == (1, DAMAGED)
    site.back_up()
    assert (site.elsewhere("list").code, site.status()) == (1, PROTECTED)


# --- listings that lag


@pytest.mark.parametrize("site", [{"keep": 5}], indirect=True)
def test_no_prune_deletes_the_packs_of_backups_that_are_not_listed_yet(site):
    site.faults.lag("backups")
    names = []
    for number in range(3):
        names.insert(0, made(site.back_up()))
        delete(site, number)
    assert (site.elsewhere("prune").code, site.prune().error, site.status()) == (0, "", PROTECTED)
    assert site.complete() == names
    assert_all_restore(site)


@pytest.mark.parametrize("site", [{"server_backup_metadata_only": True}], indirect=True)
def test_a_backup_that_is_not_listed_yet_keeps_its_hold(site):
    site.faults.lag("backups")
    made(site.back_up())
    assert len(read_holds(site.server.store)) == 1


def test_nothing_is_pruned_if_the_new_manifest_cannot_be_read_again(site, monkeypatch):
    def vanish():
        raise Missing("cached as absent")

    prune = contents.prune_backups

    def lagging(*arguments):
        site.faults.fault = Fault("read", "backups/", vanish)
        return prune(*arguments)

    monkeypatch.setattr(contents, "prune_backups", lagging)
    assert "does not return it" in site.back_up().error
    assert site.complete()
    assert_all_restore(site)


def test_nothing_is_pruned_while_the_record_of_commits_is_damaged(site):
    name = made(site.back_up())
    (site.destination / "commits.json").write_bytes(b"damaged")
    assert "commits.json cannot be used" in site.prune().error
    assert site.complete() == [name]
    made(site.back_up())


def test_a_backup_does_not_rely_on_a_deleted_pack_that_is_still_listed(site, monkeypatch):
    monkeypatch.setattr("app.backup.stores.blocks._REREAD_PACKS", 0)
    site.back_up()
    delete(site, 0, 1, 2, 3)
    site.back_up_without_pruning()
    site.faults.lag("packs")
    assert site.elsewhere("prune").code == 0
    site.server.put("again", noise(100_000, 0))
    assert not site.restore_problem(made(site.back_up_without_pruning()))


def test_a_backup_repairs_damage_whose_record_is_not_listed_yet(site):
    site.faults.lag("damaged")
    site.damage(*site.keys_of(made(site.back_up()), "chunk"))
    assert site.elsewhere("verify").code == 1
    assert not site.restore_problem(made(site.back_up()))


# --- requests that outlast the lock


def pruning_meanwhile(site):
    def stall():
        site.faults.wait(11)
        assert site.elsewhere("prune").code == 0

    return stall


@pytest.mark.parametrize("may_delete", [True, False])
def test_a_manifest_that_is_written_after_the_lock_was_lost_is_withdrawn(site, monkeypatch, may_delete):
    def refuse(*_):
        raise DestinationRefusal("access denied", is_denied=True)

    first = made(site.back_up())
    site.server.put("new", noise(100_000, 9))
    after = int if may_delete else lambda: monkeypatch.setattr(files.DirectoryFiles, "remove", refuse)
    site.faults.fault = Fault("write", "backups/", pruning_meanwhile(site), after)
    assert "took the lock" in site.back_up().error
    assert site.complete() == [first]
    assert site.elsewhere("list").code == 0


def test_a_manifest_that_may_be_withdrawn_displaces_no_backup(site):
    first = made(site.back_up())
    site.faults.fault = Fault("write", "backups/", after=pruning_meanwhile(site))
    assert site.back_up().error
    assert site.complete() == [first]
    assert_all_restore(site)


def test_a_late_manifest_of_a_killed_server_has_its_packs(site):
    site.back_up()
    site.server.put("new", noise(100_000, 9))
    site.faults.fault = Fault("write", "backups/", pruning_meanwhile(site), kill)
    assert site.back_up().error
    assert len(site.complete()) == 2
    assert_all_restore(site)


def test_the_packs_of_a_commit_that_never_ended_are_freed_after_a_day(site):
    site.faults.fault = Fault("write", "backups/", fail)
    assert site.back_up().error
    delete(site, 0, 1, 2, 3)
    assert site.back_up().result["freed_bytes"] < 400_000
    site.faults.wait(24 * 60)
    assert site.back_up().result["freed_bytes"] >= 400_000


def test_a_prune_frees_those_packs_although_no_later_backup_succeeds(site):
    site.back_up()
    site.server.put("new", noise(500_000, 9))
    site.faults.fault = Fault("write", "backups/", fail)
    assert site.back_up().error
    assert site.prune().result["freed_bytes"] < 500_000
    site.faults.wait(24 * 60)
    assert site.prune().result["freed_bytes"] >= 500_000
    assert_all_restore(site)


def test_the_parts_of_a_database_backup_whose_commit_never_ended_are_freed_after_a_day(site):
    destination, name = files.DirectoryFiles(site.destination, run_in_this_thread), "20270115T080000Z-1"
    lock = SimpleNamespace(now_ms=now_ms, confirm=int)
    archive = DatabaseArchive(destination, site.server.source.sealer, run_in_this_thread)
    destination.write(f"parts/{name}.00000001", b"rows")
    site.faults.fault = Fault("write", "database/", fail)
    with pytest.raises(Unavailable):
        commit_manifest(destination, "database", name, b"{}", lock)
    for minutes, parts in [(23 * 60, 1), (60, 0)]:
        site.faults.wait(minutes)
        archive.remove_unused_parts(lock)
        assert len(list(destination.scan("parts"))) == parts


def test_a_withdrawn_backup_that_an_earlier_release_has_pruned_can_be_discarded(site, monkeypatch):
    def prune_without_the_record():
        (site.destination / "commits.json").unlink()
        pruning_meanwhile(site)()

    first = made(site.back_up())
    site.server.put("new", noise(100_000, 9))
    site.faults.fault = Fault("write", "backups/", prune_without_the_record)
    with monkeypatch.context() as patch:
        patch.setattr("app.backup.stores.commits.remove_if_permitted", lambda *_: False)
        assert site.back_up().error
    (withdrawn,) = (path for path in site.destination.glob("backups/*") if path.stem != first)
    assert f"delete {withdrawn}" in site.elsewhere("prune").err
    withdrawn.unlink()
    assert site.elsewhere("prune").code == 0


def test_a_late_renewal_does_not_hide_that_the_lock_was_lost(site, monkeypatch):
    first = made(site.back_up())
    site.server.put("new", noise(100_000, 9))
    update = contents.update_inventory

    def slow(*arguments):
        site.faults.wait(4)
        site.faults.fault = Fault("write", "lock.json", pruning_meanwhile(site))
        return update(*arguments)

    monkeypatch.setattr(contents, "update_inventory", slow)
    assert "expired during a request" in site.back_up().error
    assert site.complete() == [first]


def test_a_backup_succeeds_after_its_lock_expired_without_another_holder(site):
    site.faults.fault = Fault("write", "backups/", lambda: site.faults.wait(11))
    assert [made(site.back_up())] == site.complete()


def test_a_backup_does_not_rely_on_a_pack_whose_deletion_stalls(site):
    def back_up_meanwhile():
        site.faults.wait(11)
        site.server.put("again", noise(100_000, 9))
        made(site.back_up())

    site.back_up()
    site.server.put("new", noise(100_000, 9))
    site.faults.fault = Fault("write", "turnover.json", fail)
    before = set(site.destination.glob("packs/*/*"))
    assert site.back_up().error
    unused = max(set(site.destination.glob("packs/*/*")) - before, key=lambda path: path.stat().st_size)
    site.faults.fault = Fault("remove", str(unused.relative_to(site.destination)), back_up_meanwhile, kill)
    assert site.elsewhere("prune").code == 1
    assert_all_restore(site)


def test_the_pause_for_a_damaged_database_outlasts_one_for_absent_disks(tmp_path):
    with closing(InProcessServer(tmp_path)) as server:
        add_pause(server.store, Pause("disks are absent", 1, lifecycle=True, awaits_disks=True))
        source = SimpleNamespace(store=server.store, running=Mock())
        with pytest.raises(Corrupt), MetadataSource._reporting_damage(source):
            raise Corrupt("a page is damaged")
        assert not end_pause_for_disks(server.store)
