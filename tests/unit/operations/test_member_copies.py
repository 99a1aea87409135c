"""The former data of a database member cannot fill its disks, and only spare copies are deleted."""

import errno
import os
import shutil
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from app.adapters.galera.directory import MemberDirectory
from app.core.database_members import Data, MemberLineage
from app.core.limits import GIB
from app.operations.database.member_copies import SetAsideCopies

OLD = ("20260101T000000Z", "20260102T000000Z-spare")


@pytest.fixture
def member(tmp_path, monkeypatch):
    """Its disk has 100 GiB, of which each directory in `set-aside` takes 10."""

    def disk_usage(_):
        return SimpleNamespace(total=100 * GIB, free=(found.room - 10 * len(kept())) * GIB)

    def kept():
        return sorted(path.name for path in tmp_path.glob("set-aside/*"))

    directory = MemberDirectory(tmp_path, tmp_path / "mysql")
    for folder in (directory.data, *(tmp_path / "set-aside" / name for name in OLD)):
        folder.mkdir(parents=True)
        (folder / "ibdata1").write_bytes(b"rows")
    found = SimpleNamespace(copies=SetAsideCopies(directory, lambda *_: None), directory=directory, kept=kept, room=90)
    monkeypatch.setattr(shutil, "disk_usage", disk_usage)
    return found


def test_a_new_spare_copy_replaces_only_the_older_spare(member):
    member.directory.complete(MemberLineage())
    member.copies.add("outdated", is_spare=True)
    first, newest = member.kept()
    assert (first, newest.endswith("-spare"), newest in OLD) == (OLD[0], True, False)


def test_the_files_of_an_interrupted_copy_replace_no_spare_copy(member):
    member.copies.add("interrupted", is_spare=True)
    assert (member.kept(), member.directory.has_files()) == (list(OLD), False)


def test_the_spare_copy_is_deleted_only_when_the_disk_is_nearly_full(member):
    member.copies.release_space()
    member.copies.make_room(60 * GIB)
    assert member.kept() == list(OLD)
    member.room = 22
    member.copies.release_space()
    assert member.kept() == [OLD[0]]


def test_a_full_copy_begins_only_if_it_fits_beside_the_files_that_an_operator_must_delete(member):
    member.copies.make_room(78 * GIB)
    assert member.kept() == [OLD[0]]
    with pytest.raises(OSError, match="no room for a copy of 81920 MiB; move or delete the former data"):
        member.copies.make_room(80 * GIB)
    assert member.kept() == [OLD[0]]


def test_data_of_another_mount_is_not_copied_to_a_full_one(member, monkeypatch):
    monkeypatch.setattr(os, "rename", Mock(side_effect=OSError(errno.EXDEV, "Invalid cross-device link")))
    member.room = 11
    with pytest.raises(OSError, match="has no room"):
        member.copies.add("given up", is_spare=False)
    assert member.directory.examine()[0] is Data.SINGLE
    member.copies.add("outdated", is_spare=True)
    assert (member.kept(), member.directory.examine()[0]) == ([OLD[0]], Data.INCOMPLETE)


@pytest.mark.parametrize("renames", range(1, 4))
def test_the_rest_of_data_that_was_being_set_aside_is_recognized(member, monkeypatch, renames):
    def rename(source, target, real=os.rename):
        if len(done) == renames:
            raise OSError("power failure")
        done.append(real(source, target))

    directory, done = member.directory, []
    for name in ("a.ibd", "zz.ibd"):
        (directory.data / name).touch()
    directory.complete(MemberLineage())
    monkeypatch.setattr(os, "rename", rename)
    with pytest.raises(OSError, match="power failure"):
        directory.set_aside("now")
    assert directory.has_marker()


@pytest.mark.parametrize("folder", ["set-aside", "mysql/zapfs"])
def test_a_directory_that_cannot_be_listed_does_not_count_as_empty(member, tmp_path, monkeypatch, folder):
    """Otherwise a spare copy would go unprotected, or half-replaced tables would count as intact."""
    (tmp_path / "mysql/zapfs").mkdir()

    def failing(function):
        def listing(path):
            if str(path) == str(tmp_path / folder):
                raise PermissionError(errno.EACCES, "Permission denied")  # Path.glob hides it on every version
            return function(path)

        return listing

    for name in ("listdir", "scandir"):
        monkeypatch.setattr(os, name, failing(getattr(os, name)))
    step = member.copies.keep_spares if folder == "set-aside" else member.directory.begin_copy
    with pytest.raises(PermissionError):
        step()
