"""An upgrade under a running server is detected."""

import os
import time

import pytest

from app.core.errors import Unavailable
from app.runtime.installation import Installation
from tests.support.waiting import wait_until


def release(root):
    (root / "app" / "core").mkdir(parents=True)
    (root / "app" / "core" / "limits.py").write_text("")
    return root


def test_compiled_files_and_data_are_not_a_change(tmp_path):
    installation = Installation(release(tmp_path), ["app"])
    (tmp_path / "app" / "core" / "limits.pyc").write_text("")
    (tmp_path / "other.py").write_text("")
    installation.require_unchanged()


def test_replaced_file_with_an_old_modification_time_is_a_change(tmp_path):
    installation = Installation(release(tmp_path), ["app"])
    file, started_ns = tmp_path / "app" / "core" / "limits.py", time.time_ns()
    wait_until(lambda: os.utime(file, (0, 0)) or file.stat().st_ctime_ns > started_ns)  # file times are coarse
    with pytest.raises(Unavailable, match="has changed since the start: restart the server"):
        installation.require_unchanged()


def test_link_to_another_release_is_a_change(tmp_path):
    old, new, current = release(tmp_path / "old"), release(tmp_path / "new"), tmp_path / "current"
    current.symlink_to(old)
    installation = Installation(current, ["app"])
    current.unlink()
    current.symlink_to(new)
    with pytest.raises(Unavailable):
        installation.require_unchanged()
