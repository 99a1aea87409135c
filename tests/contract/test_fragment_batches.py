"""Concurrent small fragments for a device of another host share a request, and keep their own outcomes."""

from functools import partial

import gevent
import pytest
from gevent.event import Event

from app.adapters.storage.remote_device import RemoteDevice
from app.api.internal import blobs
from app.core import blob_batches, limits
from app.core.blob_protocol import PATH_PREFIX
from app.core.errors import Conflict, Corrupt, Missing, Unavailable, result_or_error
from app.runtime.batches import BatchLimits, BatchQueue
from app.runtime.tasks import ThreadPool
from tests.support.storage.chunk_stores import flip, name_of, payload_of
from tests.support.storage.file_host import hosting

SIZE = 25_000
NUMBERS = range(1, 9)


class Remote:
    """A device of a file host in this process."""

    def __init__(self, host, root, offload):
        self.host, self.root, self.peer = host, root, host.peer()
        self.device = RemoteDevice(next(iter(host.devices)), self.peer, offload)

    def put(self, number, size=SIZE):
        return self.device.put(name_of(number), memoryview(payload_of(number, size)))

    def read(self, number, size=SIZE):
        return bytes(self.device.read(name_of(number).blob_id, 7, size - 9, size))

    def routes(self):
        """The requests since the last call."""
        routes = [record.what for record in self.host.reports]
        self.host.reports.clear()
        return routes


@pytest.fixture
def remote(tmp_path):
    offload = ThreadPool(1)
    with hosting(tmp_path / "device") as host:
        made = Remote(host, tmp_path / "device", offload)
        yield made
        made.peer.close()
        assert host.bugs == []
    offload.close()


def together(call, numbers=NUMBERS):
    """The result or StoreError of each call. All begin before the event loop runs again."""
    start = Event()
    calls = [gevent.spawn(lambda each: start.wait() and result_or_error(partial(call, each)), n) for n in numbers]
    gevent.sleep(0)
    start.set()
    return [each.get() for each in calls]


def expected(number, size=SIZE):
    return payload_of(number, size)[7:-2]


def test_concurrent_fragments_share_one_request(remote):
    assert together(remote.put) == [None] * 8
    assert remote.routes() == ["POST put"]
    for _ in ("opens the segment", "reads from the cache"):
        assert together(remote.read) == [expected(number) for number in NUMBERS]
        assert remote.routes() == ["POST read"]


def test_a_single_fragment_uses_the_routes_of_earlier_releases(remote):
    remote.put(1)
    assert remote.read(1) == expected(1)
    assert remote.routes() == ["PUT fragment", "GET fragment"]


def test_fragments_beyond_the_limit_of_a_batch_follow_in_further_requests(remote):
    size = limits.SMALL_RANGE_BYTES_MAX
    assert together(partial(remote.put, size=size)) == [None] * 8
    assert together(partial(remote.read, size=size)) == [expected(number, size) for number in NUMBERS]
    assert remote.routes() == ["POST put"] * 2 + ["POST read"] * 2


def test_a_refused_write_does_not_fail_the_others(remote):
    remote.put(3)
    outcomes = together(remote.put)
    assert isinstance(outcomes.pop(2), Conflict)
    assert outcomes == [None] * 7


def test_a_missing_or_damaged_fragment_does_not_fail_the_others(remote):
    together(remote.put, (1, 2, 3))
    together(remote.read, (1, 2, 3))
    (segment,) = (remote.root / "segments").glob("*.seg")
    flip(segment, segment.read_bytes().index(payload_of(2, SIZE)) + 100)
    first, damaged, third, missing = together(remote.read, (1, 2, 3, 4))
    assert (first, third) == (expected(1), expected(3))
    assert (type(damaged), type(missing)) == (Corrupt, Missing)


def test_a_refused_request_fails_every_fragment(remote):
    remote.host.unready = "starting"
    assert {type(outcome) for outcome in together(remote.put)} == {Unavailable}


def test_a_host_of_an_older_release_gets_single_requests(remote, monkeypatch):
    monkeypatch.setattr(blobs, "_DEVICE_VERBS", frozenset({"held", "delete", "names", "stats"}))
    assert together(remote.put) == [None] * 8
    assert together(remote.read) == [expected(number) for number in NUMBERS]
    assert remote.routes() == ["unknown"] + ["PUT fragment"] * 8 + ["GET fragment"] * 8


def test_a_response_that_is_damaged_in_transit_is_not_used(remote, monkeypatch):
    together(remote.put)
    monkeypatch.setattr(blobs, "_checksummed_response", partial(_with_flipped_byte, blobs._checksummed_response))
    assert {type(outcome) for outcome in together(remote.read)} == {Corrupt}


def _with_flipped_byte(respond, body):
    response = respond(body)
    response.pieces = (body[:-1] + bytes([body[-1] ^ 1]),)
    return response


NAME = (bytes(16), bytes(32), bytes(16))
ONE_WRITE = b"".join(blob_batches.pack_writes([(NAME, memoryview(b"abc"))]))
INVALID = {
    "truncated write": ("put", ONE_WRITE[:-1]),
    "bytes after the last write": ("put", ONE_WRITE + b"x"),
    "empty fragment": ("put", b"".join(blob_batches.pack_writes([(NAME, memoryview(b""))]))),
    "too many writes": ("put", ONE_WRITE * (limits.BLOB_BATCH_MAX + 1)),
    "truncated range": ("read", bytes(27)),
    "range outside its fragment": ("read", blob_batches.pack_reads([(bytes(16), 5, 6, 10)])),
    "too many bytes": ("read", blob_batches.pack_reads([(bytes(16), 0, 200_000, 200_000)] * 6)),
}


@pytest.mark.parametrize(("route", "body"), INVALID.values(), ids=INVALID)
def test_an_invalid_batch_is_refused(remote, route, body):
    with pytest.raises(Unavailable, match="refused the request: 400"):
        remote.peer.call("POST", f"{PATH_PREFIX}/{remote.device.device_id}/{route}", body)
    assert remote.device.stats().blobs == 0


@pytest.mark.parametrize(("overtake_s", "begun"), [(-1.0, [[1], [2], [3]]), (3600.0, [[1], [2, 3]])])
def test_items_wait_for_a_recent_batch_and_overtake_an_old_one(overtake_s, begun):
    batches, may_end = [], Event()

    def process(items):
        batches.append(items)
        may_end.wait()
        return items

    queue = BatchQueue(process, lambda _: 1, BatchLimits(10, 10, overtake_s))
    calls = []
    for item in (1, 2, 3):
        calls.append(gevent.spawn(queue.submit, item))
        gevent.idle()
    may_end.set()
    assert [call.get() for call in calls] == [1, 2, 3]
    assert batches == begun
