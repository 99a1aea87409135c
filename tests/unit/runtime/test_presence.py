"""A file that cannot be looked up is not absent."""

import errno
import os
from unittest.mock import Mock

import pytest

from app.runtime.presence import exists, is_dir, is_file, is_symlink, matching

LOOKUPS = (exists, is_dir, is_file, is_symlink, matching)


def test_each_kind_of_file_is_recognized(tmp_path):
    (tmp_path / "folder").mkdir()
    for name in ("folder/b.log", "folder/.a.log", "folder/c.LOG", "file"):
        (tmp_path / name).touch()
    for name, target in {"link": "file", "broken": "nothing", "loop": "loop"}.items():
        (tmp_path / name).symlink_to(target)
    expected = {
        "folder": {exists, is_dir, matching},
        "file": {exists, is_file},
        "link": {exists, is_file, is_symlink},
        "broken": {is_symlink},
        "loop": {is_symlink},
        "nothing": set(),
        "file/below": set(),
    }
    assert {name: {each for each in LOOKUPS if each(tmp_path / name)} for name in expected} == expected
    assert exists(tmp_path / "broken", follow_symlinks=False)
    assert not exists(tmp_path / "null\0")
    assert [path.name for path in matching(tmp_path / "folder", "*.log")] == [".a.log", "b.log"]


@pytest.mark.parametrize("lookup", LOOKUPS)
@pytest.mark.parametrize("code", [errno.EIO, errno.EACCES, errno.ESTALE])
def test_an_error_of_the_disk_is_raised(tmp_path, monkeypatch, lookup, code):
    with monkeypatch.context() as patch:
        for name in ("stat", "listdir"):
            patch.setattr(os, name, Mock(side_effect=OSError(code, "unknown")))
        with pytest.raises(OSError, match="unknown"):
            lookup(tmp_path)
