"""Memory that is used again: never while anyone refers to it, and little of it stays idle."""

import random
from ctypes import addressof, c_char
from mmap import PAGESIZE

import gevent
import pytest

from app.core.limits import BLOCK_BYTES
from app.runtime import reused_memory
from app.runtime.reused_memory import ReusedMemory
from tests.support.waiting import until

LENGTH = BLOCK_BYTES  # the smallest buffer that is kept


def test_only_unreferenced_memory_is_reused() -> None:
    memory = ReusedMemory(10 * LENGTH)
    dice = random.Random(5)
    held: list[tuple[memoryview, int]] = []
    places = set()
    for mark in range(2000):
        view = memory.take(LENGTH)
        places.add(id(view.obj))
        view[:] = bytes([mark % 251]) * LENGTH
        held.append((view[dice.randrange(LENGTH - 1) :], mark % 251))  # a part of it counts as well
        del view
        if len(held) > 7:
            part, expected = held.pop(dice.randrange(len(held)))
            assert set(part) == {expected}
            del part
    assert memory.buffers == len(places) == 8


def test_little_is_kept_idle() -> None:
    memory = ReusedMemory(3 * LENGTH)
    views = [memory.take(LENGTH) for _ in range(9)]
    assert memory.buffers == 9
    kept = views[4]
    views.clear()
    memory.take(LENGTH + 1)
    assert memory.buffers == 5  # one in use, three idle, the new one
    assert kept.obj is not memory.take(LENGTH).obj


def test_nothing_is_kept_for_long_after_the_last_request(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reused_memory, "KEPT_SECONDS", 0.01)
    memory = ReusedMemory(10 * LENGTH)
    memory.begin()
    memory.begin()
    view = memory.take(LENGTH)
    memory.end()
    assert memory.buffers == 1
    memory.end()
    memory.begin()
    gevent.sleep(0.02)
    assert memory.buffers == 1
    memory.end()
    until(lambda: memory.buffers == 0, 30)
    assert len(view) == LENGTH


def test_every_buffer_begins_with_a_page() -> None:
    memory = ReusedMemory(10 * LENGTH)
    views = [memory.take(LENGTH) for _ in range(3)]
    assert [addressof(c_char.from_buffer(view)) % PAGESIZE for view in views] == [0, 0, 0]


def test_similar_lengths_share_buffers() -> None:
    memory = ReusedMemory(100 * LENGTH)
    lengths = range(4 * LENGTH + 1, 8 * LENGTH, 997)
    assert [len(memory.take(length)) for length in lengths] == [*lengths]
    assert memory.buffers == 4


def test_small_buffers_are_not_kept():
    memory = ReusedMemory(LENGTH)
    memory.begin()
    views = [memory.take(length) for length in range(BLOCK_BYTES - 100, BLOCK_BYTES)]
    assert [len(view) for view in views] == [*range(BLOCK_BYTES - 100, BLOCK_BYTES)]
    assert memory.buffers == 0
    memory.take(BLOCK_BYTES)
    assert memory.buffers == 1
    memory.end()
