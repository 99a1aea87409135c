"""The list of a running server's disks."""

from unittest.mock import Mock

import gevent
import pytest
from gevent import monkey

from app.config.settings import Settings
from app.operations.storage.server_disks import ServerDisks


@pytest.mark.parametrize("change", [lambda disks: disks.use({"/b": "b" * 32}), lambda disks: disks.forget("/a")])
def test_copy_to_the_standbys_lets_a_greenlet_release_the_commit_lock(tmp_path, change):
    commit_lock, acquired = monkey.get_original("_thread", "allocate_lock")(), []
    disks = ServerDisks(Settings(data_dir=tmp_path), Mock())
    disks.after_change, disks.is_serving = lambda: acquired.append(commit_lock.acquire(timeout=10)), True
    commit_lock.acquire()
    commit = gevent.spawn(commit_lock.release)
    change(disks)
    commit.get()
    assert acquired == [True]
