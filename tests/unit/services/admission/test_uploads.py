"""Admission control of a node with two workers, a clock set by hand, and uploads that only take their turns."""

from contextlib import ExitStack, closing
from unittest.mock import patch

import gevent
import pytest

from app.adapters.shared_load import MappedLoad
from app.core import limits
from app.core.errors import S3Error
from app.core.limits import CHUNK_BYTES_MAX, KIB, MIB
from app.ports.admission import DELETION, DOWNLOAD, NEW_UPLOAD
from app.services.admission import bottleneck, uploads, window
from app.services.admission.bottleneck import Bottleneck
from app.services.admission.overload import OverloadReport, extended_overload
from app.services.admission.uploads import UploadAdmission
from app.services.context import Caller, RequestContext, RequestTrace

FIRST = 4
"""The chunks that fill the initial window."""


class Upload:
    """A request, and its body."""

    def __init__(self, worker, key, size, target):
        self.length = size
        self.has_left = False
        caller = Caller("", "", "", key)
        self.call = RequestContext(caller, "", 0, RequestTrace())._replace(
            has_client_left=lambda: self.has_left, target=target
        )
        self.admitting = gevent.spawn(self._admit, worker)

    def _admit(self, worker):
        try:
            return worker.admit(self.call, self, self.length)
        except S3Error as error:
            return error

    @property
    def turn(self):
        return self.admitting.value if isinstance(self.admitting.value, uploads.Turn) else None


class Node:
    def __init__(self, path, stack):
        self.now_s = 1000.0
        self.refused = []
        self.is_memory_short = False
        self.is_stopping = False
        self.uploads = []
        self.workers = []
        for pid in (1, 1 << 30):  # the first is alive, so the second takes another column
            with patch("os.getpid", return_value=pid):
                shared = stack.enter_context(closing(MappedLoad(path, 4)))
            limit = Bottleneck(lambda: self.is_memory_short, lambda: False)
            self.workers.append(
                UploadAdmission(shared, limit, lambda: self.now_s, self.refused.append, lambda: self.is_stopping)
            )
        self.shared = stack.enter_context(closing(MappedLoad(path, 4, is_worker=False)))
        self.report = OverloadReport(self.shared, lambda: self.now_s)

    def send(self, count, *, worker=0, key="a", size=CHUNK_BYTES_MAX, target=None):
        targets = [target or f"/{len(self.uploads) + number}" for number in range(count)]
        sent = [Upload(self.workers[worker], key, size, each) for each in targets]
        self.uploads += sent
        self.settle()
        return sent

    def settle(self):
        """Let each worker poll twice."""
        for _ in range(2):
            gevent.idle()
            gevent.wait([gevent.spawn_later(0.012, lambda: None)])
        gevent.idle()

    def advance(self, seconds):
        while seconds > 1e-6:
            step = min(seconds, 0.2 if seconds <= 2 else 2.0)
            self.now_s += step
            seconds -= step
            for worker in self.workers:
                worker._has_waiters.set()
            self.settle()

    def store(self, sent, seconds=window.TARGET_SECONDS):
        """Receive all admitted bodies at once, and store these in this time."""
        for upload in admitted(self.uploads):
            if any(upload.turn in worker._receiving for worker in self.workers):
                upload.turn.begin_storing()
        self.advance(seconds)
        for upload in sent:
            upload.turn.end()
        self.settle()


def admitted(sent):
    return [upload for upload in sent if upload.turn is not None]


@pytest.fixture
def node(tmp_path, monkeypatch):
    monkeypatch.setattr(uploads, "_REVIEW_SECONDS", 0.01)
    monkeypatch.setattr(uploads, "_DROP_SECONDS", 0)
    with ExitStack() as stack:
        node = Node(tmp_path / "load", stack)
        yield node
        for upload in reversed(node.uploads):
            upload.admitting.kill()
        for upload in admitted(node.uploads):
            upload.turn.end()
        node.settle()
        assert node.shared.totals() == (0, 0)
        assert not any(worker._flows or worker.bottleneck.storing for worker in node.workers)


def test_the_workers_of_a_node_share_one_window(node):
    first = node.send(3)
    second = node.send(10, worker=1)
    assert len(admitted(first + second)) == FIRST
    assert node.report.waiting().uploads == 9
    node.store(first[:1], 0.9)
    assert len(admitted(second)) == 2


def test_the_window_grows_while_chunks_are_stored_quickly_and_shrinks_when_they_are_not(node):
    sent = node.send(60)
    node.store(sent[:FIRST], 0.2)
    running = admitted(sent)[FIRST:]
    assert len(running) >= 2 * FIRST
    node.store(running, 20)
    assert node.shared.window.size == window.BYTES_MIN_SLOW
    assert len(admitted(sent)) == FIRST + len(running) + 2


def test_the_window_does_not_grow_without_waiting_uploads(node):
    for _ in range(3):
        node.store(node.send(1), 0.01)
    assert node.shared.window.size == window.BYTES_INITIAL


def test_a_burst_after_a_rest_begins_with_the_initial_window(node):
    node.shared.window = node.shared.window._replace(size=1024 * MIB)
    assert len(admitted(node.send(20))) == FIRST


@pytest.mark.parametrize("worker", [0, 1])
def test_one_access_key_cannot_starve_another(node, worker):
    flood = node.send(50)
    node.now_s += 0.2
    other = node.send(50, worker=worker, key="b")
    node.store(flood[:1])
    assert len(admitted(other)) == 1


def test_a_small_upload_does_not_wait_for_the_large_ones_of_its_key(node):
    node.send(50)
    assert admitted(node.send(1, size=100 * KIB))


def test_an_upload_is_refused_after_the_stated_wait_but_a_further_chunk_is_not(node, monkeypatch):
    monkeypatch.setattr(limits, "ADMISSION_SECONDS_MAX", 0.05)
    running = node.send(FIRST)
    further = gevent.spawn(running[0].turn.wait_for_next, CHUNK_BYTES_MAX)
    (late,) = node.send(1)
    assert late.admitting.get().code == "SlowDown"
    assert (len(node.refused), node.report.waiting().refused) == (1, 1)
    assert not further.ready()
    node.store(running)
    further.get().end()


def test_the_wait_of_a_new_connection_counts_towards_the_stated_wait(node):
    running = node.send(FIRST)
    call = running[0].call._replace(waited_s=limits.ADMISSION_SECONDS_MAX)
    with gevent.Timeout(limits.ADMISSION_SECONDS_MAX / 2), pytest.raises(S3Error, match="SlowDown"):
        node.workers[0].admit(call, running[0], CHUNK_BYTES_MAX)
    assert len(node.refused) == 1


def test_new_connections_count_as_uploads_that_wait_for_the_processors(node):
    node.workers[0]._shared.set_waiting(NEW_UPLOAD, 3)
    node.workers[1]._shared.set_waiting(NEW_UPLOAD, 4)
    assert node.report.waiting() == (7, "processors", 0, 0, 0)


def test_waiting_downloads_and_deletions_are_reported(node):
    node.workers[0]._shared.set_waiting(DOWNLOAD, 3)
    node.workers[1]._shared.set_waiting(DELETION, 4)
    assert (node.report.waiting().downloads, node.report.waiting().deletions) == (3, 4)


def test_a_stopping_worker_serves_its_queue_for_a_while_and_then_refuses_the_rest(node):
    running = node.send(FIRST)
    first, *others = node.send(10)
    node.is_stopping = True
    node.store(running[:1])
    assert first.turn
    node.store([], 12)
    assert ["is stopping" in upload.admitting.get().reason for upload in others] == [True] * 9


def test_a_further_chunk_overtakes_new_uploads_after_a_while(node):
    running = node.send(FIRST)
    older = node.send(5)
    node.now_s += 0.1
    further = gevent.spawn(running[0].turn.wait_for_next, CHUNK_BYTES_MAX)
    node.settle()
    node.store(running[:2], 6)
    assert further.ready()
    assert not admitted(older)
    further.get().end()


def test_a_flow_cannot_take_all_places_of_the_queue(node, monkeypatch):
    monkeypatch.setattr(uploads, "_WAITING_MAX", 8)
    node.send(FIRST + 20)
    assert (node.report.waiting().uploads, len(node.refused)) == (4, 16)
    node.send(1, key="b")
    assert (node.report.waiting().uploads, len(node.refused)) == (5, 16)


def test_the_upload_of_a_client_that_has_left_is_dropped_and_the_newest_are_served_first(node):
    running = node.send(FIRST)
    gone, *others = node.send(10)
    gone.has_left = True
    for upload in running:
        upload.turn.begin_storing()
    node.advance(2)
    running[0].turn.end()
    running[1].turn.end()
    node.settle()
    assert "closed its connection" in gone.admitting.get().reason
    assert admitted(others) == others[-1:]


def test_a_client_that_leaves_while_its_body_is_read_after_a_wait_has_nothing_stored(node):
    running = node.send(FIRST)
    (gone,) = node.send(1)
    node.store(running, 2)
    gone.has_left = True
    with pytest.raises(S3Error, match="SlowDown"):
        gone.turn.begin_storing()


@pytest.fixture
def idle_processors(monkeypatch):
    """Otherwise each step of the clock looks like a late timer."""
    monkeypatch.setattr(bottleneck, "_LATE_SECONDS_MIN", float("inf"))


def receive_for(node, sent, seconds, rate_of_each):
    """Deliver the admitted bodies at `rate_of_each(count)`. None may be complete by then."""
    for _ in range(round(seconds / 0.2)):
        running = admitted(sent)
        for upload in running:
            upload.length -= int(rate_of_each(len(running)) * 0.2)
            assert upload.length > 0
        node.advance(0.2)


@pytest.mark.usefixtures("idle_processors")
@pytest.mark.parametrize(
    ("count", "rate_of_each"),
    [
        pytest.param(300, lambda _: 0, id="silent"),
        pytest.param(100, lambda _: 200 * KIB, id="phones"),
        pytest.param(FIRST, lambda _: 2200 * KIB, id="a few at moderate rates"),
        pytest.param(16, lambda count: 750_000 / count, id="parts on one uplink"),
        pytest.param(48, lambda count: 12_500_000 / count, id="a full link"),
    ],
)
def test_slow_clients_of_an_idle_node_all_begin_within_three_seconds_and_block_no_other(node, count, rate_of_each):
    slow = node.send(count // 2) + node.send(count // 2, worker=1)
    receive_for(node, slow, 2.8, rate_of_each)
    assert len(admitted(slow)) == count
    fast = node.send(1) + node.send(1, worker=1, key="b")
    receive_for(node, slow, 0.6, rate_of_each)
    assert admitted(fast) == fast


@pytest.mark.usefixtures("idle_processors")
def test_slow_clients_leave_the_window_to_others_while_the_disks_are_busy(node):
    (storing,) = node.send(1)
    storing.turn.begin_storing()
    slow = node.send(6)
    receive_for(node, slow, 1.0, lambda _: 20 * KIB)
    assert len(admitted(slow + node.send(1))) == 7


@pytest.mark.usefixtures("idle_processors")
def test_the_window_does_not_grow_while_another_worker_is_storing(node):
    (storing,) = node.send(1, worker=1)
    storing.turn.begin_storing()
    sent = node.send(20)
    receive_for(node, sent, 1.0, lambda _: 4 * MIB)
    assert len(admitted(sent)) == FIRST - 1


def test_the_window_does_not_grow_while_chunks_arrive_slowly_at_busy_processors(node):
    sent = node.send(20)
    receive_for(node, sent, 1.0, lambda _: 4 * MIB)
    assert len(admitted(sent)) == FIRST


def test_a_retry_of_a_refused_upload_keeps_its_place_in_any_worker(node, monkeypatch):
    running = node.send(FIRST, worker=1)
    with monkeypatch.context() as patched:
        patched.setattr(limits, "ADMISSION_SECONDS_MAX", 0.01)
        assert node.send(1, target="/again")[0].admitting.get().code == "SlowDown"
    node.now_s += 0.1
    newer = node.send(3, worker=1)
    retry = node.send(1, worker=1, target="/again")
    running[0].turn.end()
    node.settle()
    assert admitted(newer + retry) == retry


def test_small_uploads_at_busy_processors_shrink_the_window_further(node):
    sent = node.send(100, size=100 * KIB)
    with patch.object(Bottleneck, "sample", return_value="processors"):
        node.store(admitted(sent), 20)
    assert node.shared.window.size == window.BYTES_MIN_BUSY


def test_while_clients_are_leaving_an_upload_is_dropped_even_after_a_short_wait(node):
    running = node.send(FIRST)
    gone, *others = node.send(10)
    gone.has_left = True
    node.store(running[:1], 2)
    (late,) = node.send(1)
    late.has_left = True
    for upload in running[1:]:
        upload.turn.end()
    node.settle()
    assert "closed its connection" in late.admitting.get().reason
    assert admitted(others)


def test_large_uploads_wait_here_instead_of_in_the_queue_for_memory(node):
    node.is_memory_short = True
    large = node.send(1)
    assert not admitted(large)
    assert admitted(node.send(1, worker=1, size=KIB))
    node.is_memory_short = False
    node.settle()
    assert admitted(large)


def test_the_load_of_a_killed_worker_expires(node):
    with patch.object(node.workers[1], "_grant"), patch.object(node.workers[1], "_review_clients"):
        node.send(FIRST + 1, worker=1)
        sent = node.send(1)
        assert not admitted(sent)
        node.advance(4)
        assert admitted(sent)


@pytest.mark.parametrize(
    ("storing", "writing", "is_short", "is_network", "elapsed_s", "resource"),
    [
        (3, 3, False, False, 0.01, "disks"),
        (3, 2, True, False, 0.01, "disks"),
        (3, 3, False, True, 0.01, "network"),
        (0, 0, False, False, 0.01, "network"),
        (40, 1, False, False, 0.01, "database"),
        (0, 0, True, False, 0.01, "memory"),
        (3, 3, False, False, 0.09, "processors"),
    ],
)
def test_the_limiting_resource_is_the_one_that_admitted_uploads_wait_for(
    storing, writing, is_short, is_network, elapsed_s, resource
):
    bottleneck = Bottleneck(lambda: is_short, lambda: is_network)
    bottleneck.storing = storing
    bottleneck.writing.value = writing
    assert bottleneck.sample(elapsed_s, 0.01) == resource


def test_only_overload_that_lasts_is_a_condition(node):
    def codes_after(seconds, waited_s):
        for _ in range(seconds // 10):
            node.now_s += 10
            node.shared.overload = extended_overload(node.shared.overload, waited_s, int(node.now_s * 1000))
        return [condition.code for condition in node.report.conditions()]

    assert codes_after(3600, 9) == []
    assert codes_after(240, 30) == []
    assert codes_after(120, 0) == []
    assert codes_after(240, 30) == []
    assert codes_after(120, 30) == ["overloaded"]
    assert codes_after(70, 0) == []
