"""The history's files: what adds up, what is kept how long, and what a damaged, older or missing file does."""

import errno
import os
import struct

import pytest

from app.core.errors import Unavailable
from app.runtime.telemetry.history import History, HistoryFile

NOW_S = 1_800_000_000  # a multiple of every step used here


def file(path, steps=4, sums=("requests", "bytes"), latest=("free",)):
    return HistoryFile(path / "history", 5, steps, sums, latest)


def values(history, since_s=NOW_S, until_s=NOW_S + 9):
    return [(step.at_s - NOW_S, *step.values) for step in history.read(since_s, until_s)]


def test_numbers_add_up_within_a_step_and_the_last_of_the_others_stays(tmp_path):
    history = file(tmp_path)
    assert values(history) == []
    history.add(NOW_S, (1, 10), (7,))
    file(tmp_path).add(NOW_S + 4.9, (2, 20), (6,))
    history.add(NOW_S + 5, (3, 30), (5,))
    assert values(history) == [(0, 3, 30, 6), (5, 3, 30, 5)]
    assert values(history, NOW_S + 1) == [(5, 3, 30, 5)]
    assert values(history, 0, NOW_S + 4) == [(0, 3, 30, 6)]
    assert values(history, 0, NOW_S + 100) == []  # no more steps back than the file has


def test_the_newest_steps_take_the_place_of_the_oldest_and_the_file_does_not_grow(tmp_path):
    history = file(tmp_path)
    history.add(NOW_S, (1, 1), (1,))
    size = (tmp_path / "history").stat().st_size
    for number in range(1, 11):
        history.add(NOW_S + 5 * number, (number, 0), (0,))
    assert [at for at, *_ in values(history, 0, NOW_S + 50)] == [35, 40, 45, 50]
    assert values(history) == []
    assert (tmp_path / "history").stat().st_size == size


def test_damaged_record_is_skipped_and_invalid_file_is_recreated(tmp_path):
    history, path = file(tmp_path), tmp_path / "history"
    history.add(NOW_S, (1, 1), (1,))
    history.add(NOW_S + 5, (2, 2), (2,))
    path.write_bytes(path.read_bytes().replace(struct.pack("<d", 2), struct.pack("<d", 3), 1))
    assert values(history) == [(0, 1, 1, 1)]
    for text in (b"", b"no history", b'{"names": 3}\n', os.urandom(5_000)):
        path.write_bytes(text)
        assert values(history) == []
        history.add(NOW_S, (1, 2), (3,))
        assert values(history) == [(0, 1, 2, 3)]


def test_a_file_of_another_release_keeps_the_numbers_that_are_still_known(tmp_path):
    file(tmp_path, 4, ("requests", "gone"), ("free",)).add(NOW_S, (1, 9), (7,))
    fresh = file(tmp_path, 8, ("new", "requests"), ("free",))
    assert values(fresh) == []
    fresh.add(NOW_S + 5, (2, 2), (2,))
    assert values(fresh) == [(0, 0, 1, 7), (5, 2, 2, 2)]


def test_full_disk_is_reported_and_leaves_no_files(tmp_path, monkeypatch):
    def full(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patched:
        patched.setattr(os, "posix_fallocate", full)
        with pytest.raises(Unavailable, match="No space left"):
            file(tmp_path).add(NOW_S, (1, 1), (1,))
    assert list(tmp_path.iterdir()) == []
    file(tmp_path).add(NOW_S, (1, 1), (1,))
    assert values(file(tmp_path)) == [(0, 1, 1, 1)]


def test_the_finest_steps_that_reach_far_enough_are_read(tmp_path):
    history = History(tmp_path / "h", ((5, 12), (60, 10)), ("n",), ())
    for second in range(0, 120, 5):
        history.add(NOW_S + second, (1,), ())
    now_s = NOW_S + 119
    step_s, steps = history.read(60, now_s)
    assert (step_s, [step.values for step in steps]) == (5, [(1,)] * 12)
    step_s, steps = history.read(600, now_s)
    assert (step_s, [step.values for step in steps]) == (60, [(12,), (12,)])
    assert history.read(10_000, now_s)[0] == 60
