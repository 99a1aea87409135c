"""The buffer pool: size classes, the budget, its queue and its reserve."""

import ctypes
import mmap
from contextlib import closing

import gevent
import pytest
from gevent.event import Event

from app.core.errors import Unavailable
from app.core.limits import CHUNK_BYTES_MAX, KIB, MIB
from app.runtime.buffers import SIZE_CLASSES, BufferPool
from app.runtime.spill import SpillDirectory


@pytest.mark.parametrize(
    ("asked", "given"),
    [
        (0, 64 * KIB),
        (1, 64 * KIB),
        (64 * KIB, 64 * KIB),
        (64 * KIB + 1, 256 * KIB),
        (1 * MIB, 1 * MIB),
        (1 * MIB + 1, CHUNK_BYTES_MAX),
        (CHUNK_BYTES_MAX, CHUNK_BYTES_MAX),
        (CHUNK_BYTES_MAX + 1, 2 * CHUNK_BYTES_MAX),
    ],
)
def test_a_buffer_has_the_smallest_class_that_holds_the_size(asked, given):
    with BufferPool(64 * MIB).take(asked) as buffer:
        assert len(buffer.view) == given


def test_a_buffer_is_writable_and_page_aligned():
    with BufferPool(64 * MIB).take(1) as buffer:
        buffer.view[:3] = b"abc"
        assert ctypes.addressof(ctypes.c_char.from_buffer(buffer.view)) % mmap.PAGESIZE == 0


def test_a_size_beyond_the_largest_class_is_refused():
    with pytest.raises(ValueError, match="no buffer is larger"):
        BufferPool(64 * MIB).take(2 * CHUNK_BYTES_MAX + 1)


def test_a_size_no_budget_can_hold_is_refused_at_once():
    with pytest.raises(ValueError, match="exceeds the memory budget"):
        BufferPool(1 * MIB).take(2 * MIB)


def test_the_count_of_lent_bytes_returns_to_zero():
    pool = BufferPool(64 * MIB)
    with pool.take(1), pool.take(MIB):
        assert pool.lent_bytes == 64 * KIB + MIB
    assert pool.lent_bytes == 0


def test_giving_back_twice_counts_once():
    pool = BufferPool(64 * MIB)
    buffer = pool.take(1)
    buffer.give_back()
    buffer.give_back()
    assert pool.lent_bytes == 0
    assert len(buffer.view) == 0


def test_a_buffer_is_used_again_while_the_reserve_lasts():
    pool = BufferPool(64 * MIB, idle_bytes_max=64 * KIB)
    first, second = pool.take(1), pool.take(1)
    first.give_back()
    second.give_back()
    assert pool.idle_bytes == 64 * KIB
    with pool.take(1):
        assert pool.idle_bytes == 0


def test_the_size_in_use_is_kept_and_one_used_before_is_unmapped():
    pool = BufferPool(64 * MIB, idle_bytes_max=CHUNK_BYTES_MAX)
    pool.take(CHUNK_BYTES_MAX).give_back()
    used = pool.take(MIB)
    pages = used.view.obj
    used.give_back()
    with pool.take(MIB) as again:
        assert again.view.obj is pages


def test_trim_unmaps_idle_buffers():
    pool = BufferPool(64 * MIB)
    pool.take(1).give_back()
    pool.trim()
    assert pool.idle_bytes == 0


def test_idle_buffers_make_room_within_the_budget():
    pool = BufferPool(2 * MIB, idle_bytes_max=16 * MIB)
    held = [pool.take(64 * KIB) for _ in range(20)]
    for buffer in held:
        buffer.give_back()
    with pool.take(MIB):
        assert pool.lent_bytes + pool.idle_bytes <= 2 * MIB


def test_a_spent_budget_makes_the_next_wait_until_a_buffer_comes_back():
    pool = BufferPool(MIB, wait_seconds_max=5)
    held = pool.take(MIB)
    waiting = gevent.spawn(pool.take, 1)
    gevent.sleep(0.01)
    assert not waiting.ready()
    held.give_back()
    waiting.join(1)
    assert pool.lent_bytes == 64 * KIB
    waiting.value.give_back()


def test_waiting_longer_than_the_bound_is_unavailable_and_leaves_nothing_behind():
    pool = BufferPool(MIB, wait_seconds_max=0.02)
    with pool.take(MIB):
        with pytest.raises(Unavailable):
            pool.take(1)
        assert pool.lent_bytes == MIB
    pool.take(MIB).give_back()


def test_a_large_request_is_not_overtaken_by_later_small_ones():
    pool = BufferPool(MIB, wait_seconds_max=5)
    order = []

    def use(name, size):
        with pool.take(size):
            order.append(name)

    held = pool.take(64 * KIB)
    large = gevent.spawn(use, "large", MIB)
    gevent.sleep(0)
    small = gevent.spawn(use, "small", 1)
    gevent.sleep(0.01)
    assert order == []
    held.give_back()
    gevent.joinall([large, small], timeout=2, raise_error=True)
    assert order == ["large", "small"]


def test_killed_waiter_unblocks_next_waiter():
    pool = BufferPool(MIB, wait_seconds_max=5)
    held = pool.take(64 * KIB)
    large = gevent.spawn(pool.take, MIB)
    gevent.sleep(0)
    small = gevent.spawn(pool.take, 1)
    gevent.sleep(0)
    large.kill()
    small.join(1)
    assert small.successful()
    small.value.give_back()
    held.give_back()
    assert pool.lent_bytes == 0


def test_a_greenlet_killed_in_the_turn_of_its_grant_gives_the_bytes_back():
    pool = BufferPool(MIB, wait_seconds_max=5)
    held = pool.take(MIB)
    waiting = gevent.spawn(pool.take, MIB)
    gevent.sleep(0)
    held.give_back()
    waiting.kill()
    if waiting.value is not None and not isinstance(waiting.value, gevent.GreenletExit):
        waiting.value.give_back()
    assert pool.lent_bytes == 0


def test_the_classes_are_those_of_the_data_path():
    assert SIZE_CLASSES == (64 * KIB, 256 * KIB, MIB, 8 * MIB, 16 * MIB)


def test_memory_the_system_refuses_is_not_counted_as_lent(monkeypatch: pytest.MonkeyPatch) -> None:
    def refused(*_: int) -> None:
        raise OSError(12, "Cannot allocate memory")

    pool = BufferPool(MIB)
    monkeypatch.setattr("app.runtime.pages.mmap", refused)
    with pytest.raises(Unavailable):
        pool.take(MIB)
    monkeypatch.undo()
    with pool.take(MIB):
        assert pool.lent_bytes == MIB


def test_buffers_of_slow_clients_are_released_and_data_stays_intact(tmp_path, monkeypatch):
    monkeypatch.setattr("app.runtime.buffers.BUFFER_RECALL_SECONDS", 0.02)
    aside = SpillDirectory(tmp_path)
    pool = BufferPool(2 * CHUNK_BYTES_MAX, wait_seconds_max=5, spill_directory=aside)
    go = Event()

    def fill(number):
        def receive(view):
            view[:] = bytes([number]) * len(view)
            if len(pieces) == 5:
                go.wait()
            pieces.append(len(view))

        pieces = []
        with pool.take(CHUNK_BYTES_MAX) as buffer:
            buffer.fill_in_pieces(CHUNK_BYTES_MAX - 3, receive)
            return bytes(buffer.view[: CHUNK_BYTES_MAX - 3]) == bytes([number]) * (CHUNK_BYTES_MAX - 3)

    slow = [gevent.spawn(fill, number) for number in range(1, 6)]
    gevent.sleep(0.01)
    with pool.take(CHUNK_BYTES_MAX):
        assert not any(one.ready() for one in slow)
    go.set()
    gevent.joinall(slow, timeout=30, raise_error=True)
    assert all(one.value for one in slow)
    assert (pool.lent_bytes, pool.idle_bytes <= 2 * CHUNK_BYTES_MAX) == (0, True)
    aside.close()


def test_buffers_that_are_recalled_without_a_spill_file_do_not_wait_for_each_other(monkeypatch):
    monkeypatch.setattr("app.runtime.buffers.BUFFER_RECALL_SECONDS", 0)
    pool = BufferPool(4 * CHUNK_BYTES_MAX)

    def fill(number):
        def receive(view):
            view[:] = bytes([number]) * len(view)
            gevent.sleep(0)

        with pool.take(CHUNK_BYTES_MAX) as buffer:
            buffer.fill_in_pieces(CHUNK_BYTES_MAX, receive)
            return buffer.view == bytes([number]) * CHUNK_BYTES_MAX

    clients = gevent.joinall([gevent.spawn(fill, number) for number in range(1, 25)], raise_error=True)
    assert all(one.value for one in clients)
    assert (pool.lent_bytes, pool.recalled) == (0, {})


def test_buffer_whose_spill_file_becomes_full_takes_back_all_its_memory_at_once(tmp_path):
    directory = SpillDirectory(tmp_path, MIB)
    with (
        closing(directory),
        BufferPool(2 * CHUNK_BYTES_MAX, spill_directory=directory).take(CHUNK_BYTES_MAX) as buffer,
    ):
        buffer.view[:3] = b"abc"
        buffer.spill(MIB, MIB, 2 * MIB)
        buffer.spill(2 * MIB, 2 * MIB, 2 * MIB)
        buffer.ensure_in_memory(2 * MIB, 3 * MIB)
        assert (buffer.is_in_memory, buffer.view[:3]) == (True, b"abc")


def test_held_buffer_returns_to_the_pool_after_its_last_hold():
    pool = BufferPool(MIB)
    with pool.take(MIB) as buffer:
        first, second = buffer.hold(), buffer.hold()
    first()
    first()
    assert pool.lent_bytes == MIB
    second()
    assert pool.lent_bytes == 0
    with pytest.raises(ValueError, match="already released"):
        buffer.hold()


def test_held_buffer_loses_no_page():
    with BufferPool(MIB).take(MIB) as buffer:
        buffer.view[:3] = b"abc"
        release = buffer.hold()
        buffer.spill(0, 0, 0)
        assert buffer.view[:3] == b"abc"
        release()
        buffer.spill(0, 0, 0)
        assert buffer.view[:3] == bytes(3)


def test_failed_spill_is_logged_and_keeps_the_bytes(tmp_path, caplog):
    directory = SpillDirectory(tmp_path / "absent")
    with closing(directory), BufferPool(MIB, spill_directory=directory).take(MIB) as buffer:
        buffer.view[:3] = b"abc"
        buffer.spill(3, 3, 3)
        buffer.ensure_in_memory(0, 3)
        assert buffer.view[:3] == b"abc"
    assert "No such file or directory" in caplog.text
