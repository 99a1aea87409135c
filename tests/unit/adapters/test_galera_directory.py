"""What the files of a database member say about its data."""

import json

import pytest

from app.adapters.galera.directory import MemberDirectory
from app.adapters.galera.peers import parse_report, report_as_json
from app.core.database_ballots import Ballot, Fork, Rank
from app.core.database_members import Data, MemberLineage, Phase, Report
from app.core.errors import Corrupt

LINEAGE = MemberLineage("db", "branch")


@pytest.fixture
def member(tmp_path):
    directory = MemberDirectory(tmp_path, tmp_path / "mysql")
    (directory.data / "zapfs").mkdir(parents=True)
    for name in ("ibdata1", "zapfs/chunk.ibd"):
        (directory.data / name).write_text(name)
    return directory


def test_a_directory_is_empty_only_if_it_has_no_files(tmp_path):
    directory = MemberDirectory(tmp_path, tmp_path / "mysql")
    assert directory.examine()[0] is Data.EMPTY
    (directory.data / "lost+found").mkdir(parents=True)
    assert directory.examine()[0] is Data.EMPTY
    (directory.data / "photo.jpg").touch()
    assert directory.examine()[0] is Data.DAMAGED


def test_a_join_that_replaced_nothing_leaves_the_data_intact(member):
    assert member.examine()[0] is Data.SINGLE
    member.complete(LINEAGE)
    member.begin_copy()
    assert member.examine() == (Data.INTACT, LINEAGE)


@pytest.mark.parametrize("deleted", ["zapfs/chunk.ibd", "zapfs-member.json"])
def test_a_copy_that_was_interrupted_while_deleting_is_incomplete(member, deleted):
    member.complete(LINEAGE)
    member.begin_copy()
    (member.data / deleted).unlink()
    assert member.examine()[0] is Data.INCOMPLETE
    (member.data / ".sst").mkdir()
    member.discard_transfer()
    assert member.examine()[0] is Data.INCOMPLETE
    assert not (member.data / ".sst").exists()
    assert member.has_files()


def test_any_file_of_an_operator_is_protected_from_a_transfer(tmp_path):
    directory = MemberDirectory(tmp_path, tmp_path / "mysql")
    directory.begin_copy()
    (directory.data / "sst_in_progress").touch()
    assert not directory.has_files()
    (directory.data / "dump.sql").touch()
    assert directory.has_files()


def test_an_interrupted_copy_says_nothing_about_another_directory(member):
    MemberDirectory(member.root, member.root / "forgotten").begin_copy()
    assert member.examine()[0] is Data.SINGLE


def test_an_unreadable_marker_is_damage(member):
    (member.data / "zapfs-member.json").write_text("{")
    assert member.examine()[0] is Data.DAMAGED


def test_data_that_is_set_aside_is_kept(member):
    target = member.set_aside("now")
    assert (target / "zapfs/chunk.ibd").read_text() == "zapfs/chunk.ibd"
    assert not list(member.data.iterdir())


def test_a_ballot_is_read_as_it_was_written_and_a_damaged_one_is_reported(member):
    ballot = Ballot("db", (Fork(1, 7, "b"),), "a:1", 2, "c:1", {"c:1": 2}, 1, ("a:1", "c:1"), Rank(1, 9))
    assert member.read_ballot() is None
    member.write_ballot(ballot)
    assert member.read_ballot() == ballot
    report = Report("a:1", (), Phase.JOINING, ballot=ballot, acknowledges_alone=True, table_bytes=5, copied_percent=0)
    assert parse_report(json.dumps(report_as_json(report)).encode(), "a:1") == report
    for damaged in ("", "[]", '{"database_id": "db"}'):
        (member.root / "ballot.json").write_text(damaged)
        with pytest.raises(Corrupt, match=r"ballot\.json is damaged"):
            member.read_ballot()
