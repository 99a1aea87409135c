"""The blob routes of a file host: fragments stored, read, listed, verified and deleted on its devices.

Only nodes of the cluster may use them: every request proves that its sender knows the cluster's secret, except for
/health and /ready. The formats of both sides are in app/core/blob_protocol.py. Manual: docs/internals/cluster.md
"""

import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from functools import partial
from time import perf_counter
from typing import Final, NamedTuple, TypeVar

from gevent.lock import BoundedSemaphore

from app.api import wsgi
from app.api.wsgi import Environ, Request, Response, StartResponse
from app.core import blob_batches, blob_protocol, limits
from app.core.blob_protocol import (
    BLOCKS_HEADER,
    CHECKSUM_HEADER,
    DEVICE_MS_HEADER,
    ERROR_HEADER,
    ERROR_STATUS,
    HEX_ID,
    ID_BYTES,
    LEND_ANY,
    LEND_NOTHING,
    PATH_PREFIX,
    RECORD_HEADER,
    SIZE_HEADER,
    UNCACHED_HEADER,
    covering_blocks,
    error_name,
    pack_names,
    transfer_checksum,
    unpack_ids,
)
from app.core.errors import S3Error, StoreError, Unavailable, result_or_error
from app.core.model import BlobId, BodyPiece, FileSpan
from app.ports import bulk_messages
from app.ports.storage import (
    DISCARDED,
    BlobName,
    BlobRange,
    DeviceTimeout,
    DiskPosition,
    LocalDevice,
    LocalReader,
    MeasuredDevice,
    RepairQueue,
)
from app.runtime.buffers import Buffer, BufferPool
from app.runtime.greenlets import run_beside
from app.runtime.tasks import ThreadPool

T = TypeVar("T")
_NO_BYTES: Final = memoryview(b"")
_DEVICE_VERBS: Final = frozenset(
    {"held", "delete", "names", "stats", "put", "read", "read-small", "verify-small"}
    | {"put-bulk", "read-bulk", "verify-bulk", "disk-order", "positions", "digests"}
)
_READ_ONLY_POSTS: Final = frozenset(
    {"held", "read", "read-small", "read-bulk", "verify", "verify-small", "verify-bulk"}
    | {"disk-order", "positions", "digests"}
)
_OTHER_INCARNATION: Final = (
    "the sender and this file host follow different managers: a restored copy of a cluster can only read the data of "
    "its original"
)


class RequestRejected(Exception):
    """A refused request. The text is the body of the response, in one line."""

    def __init__(self, status: int, line: str) -> None:
        super().__init__(line)
        self.status = status


@dataclass(frozen=True, slots=True)
class PeerAuthentication:
    """Verifies that requests come from the cluster. `key`: derived from its secret. `now_ms`: this node's clock.

    `secondary_key`: derived from the secondary secret, if there is one. `tls`: the setting node_tls.
    `may_change(incarnation)`: whether a sender with this INCARNATION_HEADER may change anything.
    """

    key: bytes = field(repr=False)
    now_ms: Callable[[], int]
    secondary_key: bytes = field(default=b"", repr=False)
    tls: str = blob_protocol.TLS_OFF
    may_change: Callable[[str], bool] = lambda _: True


@dataclass(frozen=True, slots=True)
class BlobRequest:
    """A parsed request. `route`: method and verb, a key of BlobHandlers.handlers().

    `device_id`, `fragment_id`: "" and b"" where the route has none.
    """

    route: str
    device_id: str
    fragment_id: BlobId
    query: dict[str, str]

    @property
    def is_read_only(self) -> bool:
        method, _, verb = self.route.partition(" ")
        return method in ("GET", "HEAD") or (method == "POST" and verb in _READ_ONLY_POSTS)

    def number(self, name: str, maximum: int) -> int:
        """A parameter in 0..maximum, 0 if it is missing. Raises RequestRejected."""
        text = self.query.get(name, "0")
        if not (text.isascii() and text.isdigit() and len(text) <= 16 and int(text) <= maximum):
            raise RequestRejected(400, f"{name} must be in 0..{maximum}")
        return int(text)

    def hex_bytes(self, name: str, lengths: tuple[int, ...]) -> bytes:
        """A parameter in hex, of one of these lengths in bytes. Raises RequestRejected."""
        try:
            value: bytes | None = bytes.fromhex(self.query.get(name, ""))
        except ValueError:
            value = None
        if value is None or len(value) not in lengths:
            raise RequestRejected(400, f"{name} must be {' or '.join(map(str, lengths))} bytes in hex")
        return value


def authenticate(request: Request, authentication: PeerAuthentication) -> None:
    """Check the encryption, the protocol's version and the sender's proof. Raises RequestRejected."""
    if authentication.tls == blob_protocol.TLS_REQUIRE and not request.encrypted:
        raise RequestRejected(403, "this file host requires TLS: set node_tls to prefer or require on the calling node")
    headers = request.headers
    try:
        blob_protocol.check_protocol(headers.get(blob_protocol.PROTOCOL_HEADER, ""))
    except blob_protocol.PeerRefused as refused:
        raise RequestRejected(400, str(refused)) from None
    signed = (request.method, request.target, headers.get(blob_protocol.CHECKSUM_HEADER, ""))
    proof = headers.get(blob_protocol.PROOF_HEADER, "")
    try:
        blob_protocol.verify_request(
            authentication.key, proof, authentication.now_ms(), signed, authentication.secondary_key
        )
    except blob_protocol.PeerRefused as refused:
        raise RequestRejected(401, str(refused)) from None


def parse_request(request: Request) -> BlobRequest:
    """The route, device and fragment of a request. Raises RequestRejected."""
    path, _, query = request.target.partition("?")
    if not path.startswith(PATH_PREFIX + "/"):
        raise RequestRejected(404, "no such path")
    parameters = dict(pair.partition("=")[::2] for pair in query.split("&") if pair)
    segments = path[len(PATH_PREFIX) + 1 :].split("/")
    method = request.method
    if len(segments) == 1 and segments[0] in ("status", "suspects", "discarded"):
        return BlobRequest(f"{method} {segments[0]}", "", b"", parameters)
    if not HEX_ID.fullmatch(segments[0]) or len(segments) not in (2, 3):
        raise RequestRejected(404, "no such path")
    if len(segments) == 2 and segments[1] in _DEVICE_VERBS:
        return BlobRequest(f"{method} {segments[1]}", segments[0], b"", parameters)
    if not HEX_ID.fullmatch(segments[1]):  # the same form: 16 bytes in hex
        raise RequestRejected(404, "no such path")
    verb = segments[2] if len(segments) == 3 else "fragment"
    return BlobRequest(f"{method} {verb}", segments[0], bytes.fromhex(segments[1]), parameters)


# Handlers.


BlobHandler = Callable[[Request, BlobRequest], Response]
_LIST_BYTES_MAX: Final = limits.FRAGMENT_NAMES_MAX * ID_BYTES
_SMALL_LIST_BYTES_MAX: Final = limits.SMALL_FRAGMENTS_MAX * ID_BYTES
_BULK_LIST_BYTES_MAX: Final = limits.BULK_FRAGMENTS_MAX * ID_BYTES
_BULK_WRITES_MAX: Final = 16  # received at once by a process, with up to 8 MiB each
_REPAIR_REASONS: Final = frozenset({"missing", "corrupt", "unreachable", "partial"})


class BlobHandlers:
    """The handlers of one process.

    `devices`: this host's, by id. `is_out`: whether a device has left the cluster. Such a device refuses fragments:
    a gateway with an older state would count them towards its write quorum.
    """

    def __init__(
        self,
        devices: Mapping[str, LocalDevice],
        suspects: RepairQueue,
        buffers: BufferPool,
        offload: ThreadPool,
        is_out: Callable[[str], bool] = lambda device_id: False,
    ) -> None:
        self._devices = devices
        self._suspects = suspects
        self._buffers = buffers
        self._offload = offload
        self._is_out = is_out
        self._bulk_writes = BoundedSemaphore(_BULK_WRITES_MAX)

    def handlers(self) -> dict[str, BlobHandler]:
        """Handlers by method and verb."""
        return {
            "PUT fragment": self.put,
            "GET fragment": self.get,
            "HEAD fragment": self.head,
            "DELETE fragment": self.delete,
            "POST put": self.put_many,
            "POST read": self.read_many,
            "POST read-small": self.read_small,
            "POST verify-small": self.verify_small,
            "POST put-bulk": self.put_bulk,
            "POST read-bulk": self.read_bulk,
            "POST verify-bulk": self.verify_bulk,
            "POST disk-order": self.disk_order,
            "POST positions": self.positions,
            "POST digests": self.digests,
            "POST verify": self.verify,
            "POST held": self.held,
            "POST delete": self.delete_many,
            "GET names": self.names,
            "GET stats": self.stats,
            "GET status": self.status,
            "POST suspects": self.suspects,
            "POST discarded": self.discarded,
        }

    def put(self, request: Request, blob: BlobRequest) -> Response:
        """201 once the fragment is durable."""
        device = self._device_for_writing(blob)
        name = BlobName(blob.fragment_id, blob.hex_bytes("chunk", (32,)), blob.hex_bytes("ref", (16,)))
        with self._received(request, limits.FRAGMENT_BYTES_MAX) as (buffer, view):
            begun = perf_counter()
            _write_from(buffer, partial(device.put, name, view))
        return Response(201, [_device_time(begun)])

    def put_many(self, request: Request, blob: BlobRequest) -> Response:
        """The outcome of each write in the body, once all of them are durable or have failed."""
        device = self._device_for_writing(blob)
        with self._received(request, blob_batches.WRITES_BYTES_MAX) as (buffer, view):
            writes = _parsed(blob_batches.unpack_writes, view)
            begun = perf_counter()
            errors = _write_from(buffer, partial(device.put_many, [(BlobName(*name), data) for name, data in writes]))
        response = _checksummed_response(blob_batches.pack_outcomes([error or _NO_BYTES for error in errors]))
        response.headers.append(_device_time(begun))
        return response

    def read_many(self, request: Request, blob: BlobRequest) -> Response:
        """The verified bytes or the error of each range in the body. Ranges on the disk are read concurrently."""
        device = self._device(blob)
        body = self._small_body(request, blob_batches.READS_BYTES_MAX)
        ranges = [BlobRange(*each) for each in _parsed(blob_batches.unpack_reads, body)]
        reads = [
            device.read_cached(each) or run_beside(result_or_error, partial(_read_range, device, each))
            for each in ranges
        ]
        outcomes = [read if isinstance(read, memoryview) else read.get() for read in reads]
        return _checksummed_response(blob_batches.pack_outcomes(outcomes))

    def read_small(self, request: Request, blob: BlobRequest) -> Response:
        """For each id in the body one outcome: the verified fragment, or no bytes. See DeviceStore.read_small."""
        bytes_max = blob.number("bytes", limits.SMALL_BATCH_BYTES_MAX)
        found = self._device(blob).read_small(self._ids(request, _SMALL_LIST_BYTES_MAX), bytes_max)
        return _checksummed_response(blob_batches.pack_outcomes([data or _NO_BYTES for data in found]))

    def verify_small(self, request: Request, blob: BlobRequest) -> Response:
        """For each id in the body four bytes: the length of the fragment if it was read intact, else 0."""
        lengths = self._device(blob).verify_small(self._ids(request, _SMALL_LIST_BYTES_MAX))
        return _checksummed_response(b"".join(length.to_bytes(4, "big") for length in lengths))

    def put_bulk(self, request: Request, blob: BlobRequest) -> Response:
        """As `put_many`. See DeviceStore.put_bulk."""
        device = self._device_for_writing(blob)
        with self._bulk_turn():
            writes = _parsed(bulk_messages.unpack_writes, self._small_body(request, bulk_messages.BODY_BYTES_MAX))
            errors = device.put_bulk(writes)
        return _checksummed_response(blob_batches.pack_outcomes([error or _NO_BYTES for error in errors]))

    @contextmanager
    def _bulk_turn(self) -> Iterator[None]:
        """Bounds the memory of bodies that are too large for the pool of buffers. Raises Unavailable."""
        if not self._bulk_writes.acquire(timeout=limits.SMALL_WAIT_SECONDS_MAX):
            raise Unavailable("too many batches of healing are waiting")
        try:
            yield
        finally:
            self._bulk_writes.release()

    def read_bulk(self, request: Request, blob: BlobRequest) -> Response:
        """As `read_small`. See DeviceStore.read_bulk."""
        found = self._device(blob).read_bulk(self._ids(request, _BULK_LIST_BYTES_MAX))
        return _checksummed_response(blob_batches.pack_outcomes([data or _NO_BYTES for data in found]))

    def verify_bulk(self, request: Request, blob: BlobRequest) -> Response:
        """As `verify_small`. See DeviceStore.verify_bulk."""
        lengths = self._device(blob).verify_bulk(self._ids(request, _BULK_LIST_BYTES_MAX))
        return _checksummed_response(b"".join(length.to_bytes(4, "big") for length in lengths))

    def disk_order(self, request: Request, blob: BlobRequest) -> Response:
        """A page of fragments from the position in the body."""
        limit = max(1, blob.number("limit", limits.FRAGMENT_NAMES_MAX))
        body = self._small_body(request, bulk_messages.POSITION_BYTES)
        (start,) = _parsed(partial(bulk_messages.unpack_positions, count=1), body)
        page = self._device(blob).list_in_disk_order(start or DiskPosition(), limit)
        return _checksummed_response(bulk_messages.pack_page(page))

    def positions(self, request: Request, blob: BlobRequest) -> Response:
        """The position of each id in the body."""
        return _checksummed_response(bulk_messages.pack_positions(self._device(blob).positions(self._ids(request))))

    def digests(self, request: Request, blob: BlobRequest) -> Response:
        """The digests of each range in the body."""
        ranges = _parsed(bulk_messages.unpack_ranges, self._small_body(request, bulk_messages.RANGES_BYTES_MAX))
        return _checksummed_response(bulk_messages.pack_digests(self._device(blob).group_digests(ranges)))

    def _device_for_writing(self, blob: BlobRequest) -> LocalDevice:
        device = self._device(blob)
        if self._is_out(blob.device_id):
            raise Unavailable(f"device {blob.device_id} has left the cluster")
        return device

    @contextmanager
    def _received(self, request: Request, bytes_max: int) -> Iterator[tuple[Buffer, memoryview]]:
        """A buffer of the pool and the verified body in it. Raises RequestRejected, and S3Error if it is incomplete."""
        length = _length(request, bytes_max)
        if not length:
            raise RequestRejected(400, "the body is empty")
        with self._buffers.take(length) as buffer:
            view = buffer.view[:length]
            buffer.fill_in_pieces(length, partial(_receive_exactly, request))
            self._verify_checksum(request, view)
            yield buffer, view

    def get(self, request: Request, blob: BlobRequest) -> Response:
        """The whole blocks that cover a range, or the whole fragment, with checksums by which the caller verifies them:
        so what is damaged on its way is found as well, and nothing is verified twice.

        With `lend` on a Unix socket, the response may carry a descriptor instead; see RECORD_HEADER."""
        size = blob.number("size", limits.FRAGMENT_BYTES_MAX)
        reader = self._device(blob).open(blob.fragment_id, size)
        try:
            offset = blob.number("offset", reader.length)
            length = blob.number("length", reader.length - offset) or reader.length - offset
            start, stop = covering_blocks(offset, length, reader.length)
            headers = [
                (SIZE_HEADER, str(reader.length)),
                (BLOCKS_HEADER, reader.checksums(start, stop - start).hex()),
                ("Content-Type", "application/octet-stream"),
            ]
            lend = blob.number("lend", LEND_ANY) if request.attach else LEND_NOTHING
            if lend == LEND_ANY and reader.is_first_read(start, stop - start) and (lent := _lent(request, reader)):
                lent.headers.append((UNCACHED_HEADER, "1"))
                return lent
            piece = reader.unverified_span(start, stop - start)
            if lend and isinstance(piece, FileSpan) and (lent := _lent(request, reader)):
                return lent
        except BaseException:
            reader.close()
            raise
        return Response(200, headers, (piece,), stop - start, reader.close)

    def head(self, request: Request, blob: BlobRequest) -> Response:
        """200 with the fragment's size in a header."""
        with self._device(blob).open(blob.fragment_id) as reader:
            return Response(200, [(SIZE_HEADER, str(reader.length))])

    def delete(self, request: Request, blob: BlobRequest) -> Response:
        """204 if the fragment is deleted or missing, 503 while it is being read."""
        if not self._device(blob).delete_many([blob.fragment_id])[0]:
            raise Unavailable("the fragment is being read")
        return Response(204)

    def verify(self, request: Request, blob: BlobRequest) -> Response:
        """Reads and verifies the whole fragment. 200 with its size in a header."""
        return Response(200, [(SIZE_HEADER, str(self._device(blob).verify(blob.fragment_id)))])

    def held(self, request: Request, blob: BlobRequest) -> Response:
        """For each id in the body one byte: 1 if the device has the fragment, else 0."""
        device = self._device(blob)
        return _checksummed_response(bytes(device.has_many(self._ids(request))))

    def delete_many(self, request: Request, blob: BlobRequest) -> Response:
        """For each id in the body one byte: 1 if it is deleted or missing, 0 if it is to be sent again.

        With `bulk=1`, the deletions are background work."""
        device = self._device(blob)
        delete = device.delete_bulk if blob.number("bulk", 1) else device.delete_many
        return _checksummed_response(bytes(delete(self._ids(request))))

    def names(self, request: Request, blob: BlobRequest) -> Response:
        """A page of fragment names, NAME_BYTES each."""
        any_prefix = tuple(range(ID_BYTES + 1))
        first, end = blob.hex_bytes("first", any_prefix), blob.hex_bytes("end", any_prefix)
        limit = blob.number("limit", limits.FRAGMENT_NAMES_MAX)
        fragments = self._device(blob).list_fragments(first, end or None, blob.hex_bytes("after", (0, ID_BYTES)), limit)
        return _checksummed_response(pack_names((name.blob_id, name.chunk_id, name.ref_id) for name in fragments))

    def stats(self, request: Request, blob: BlobRequest) -> Response:
        """The device's ChunkStoreStats (app/ports/storage.py), as JSON. The field `space` is sent only on request,
        because release 0.4.0 rejects unknown fields. With `blocks=1`, its DeviceBlocks instead."""
        if blob.number("blocks", 1) and isinstance(device := self._device(blob), MeasuredDevice):
            return _checksummed_response(json.dumps(device.blocks()._asdict()).encode())
        stats = asdict(self._device(blob).stats())
        if not blob.number("space", 1):
            del stats["space"]
        return _checksummed_response(json.dumps(stats).encode())

    def status(self, request: Request, blob: BlobRequest) -> Response:
        """The health of every device as this process knows it: JSON by device id."""
        return _checksummed_response(
            json.dumps({device_id: asdict(device.health()) for device_id, device in self._devices.items()}).encode()
        )

    def suspects(self, request: Request, blob: BlobRequest) -> Response:
        """Queues blobs for repair by this host's node agent."""
        reason = blob.query.get("why", "")
        if reason not in _REPAIR_REASONS:
            raise RequestRejected(400, "why must be one of " + ", ".join(sorted(_REPAIR_REASONS)))
        self._suspects.report(self._ids(request), reason)
        return Response(204)

    def discarded(self, request: Request, blob: BlobRequest) -> Response:
        """Tells this host's node agent about blobs that their writer has given up."""
        self._suspects.report(self._ids(request), DISCARDED)
        return Response(204)

    def _device(self, blob: BlobRequest) -> LocalDevice:
        device = self._devices.get(blob.device_id)
        if device is None:
            raise Unavailable(f"this host has no device {blob.device_id}")
        return device

    def _ids(self, request: Request, bytes_max: int = _LIST_BYTES_MAX) -> list[bytes]:
        return _parsed(lambda body: unpack_ids(bytes(body)), self._small_body(request, bytes_max))

    def _small_body(self, request: Request, bytes_max: int) -> memoryview:
        """The verified body. Raises RequestRejected, and S3Error if it is incomplete."""
        view = memoryview(bytearray(_length(request, bytes_max)))
        _receive_exactly(request, view)
        self._verify_checksum(request, view)
        return view

    def _verify_checksum(self, request: Request, view: memoryview) -> None:
        large = len(view) > limits.FAST_INLINE_BYTES_MAX
        checksum = self._offload.call(transfer_checksum, view) if large else transfer_checksum(view)
        if checksum != request.headers.get(CHECKSUM_HEADER, ""):
            raise RequestRejected(400, "checksum mismatch: the body was damaged in transit")


def _write_from(buffer: Buffer, write: Callable[[], T]) -> T:
    """Hold `buffer` as long as the device may read it. The write runs in another greenlet, because a killed request
    would not learn whether it hangs."""
    release = buffer.hold()

    def write_and_release() -> T:
        try:
            return write()
        except DeviceTimeout as hung:
            hung.over(buffer.hold())
            raise
        finally:
            release()

    result: T = run_beside(write_and_release).get()
    return result


def _parsed(unpack: Callable[[memoryview], T], body: memoryview) -> T:
    try:
        return unpack(body)
    except ValueError as error:
        raise RequestRejected(400, str(error)) from None


def _lent(request: Request, reader: LocalReader) -> Response | None:
    """The response that lends the record of `reader`, and closes it. None if it cannot be lent."""
    found = reader.lendable()
    if found is None or request.attach is None:
        return None
    record, fd = found
    request.attach(fd)
    return Response(200, [(RECORD_HEADER, record.encode())], close=reader.close)


def _read_range(device: LocalDevice, wanted: BlobRange) -> memoryview:
    with device.open(wanted.blob_id, wanted.size) as reader:
        return reader.read(wanted.offset, wanted.length)


def _receive_exactly(request: Request, view: memoryview) -> None:
    if request.body.receive(view) != len(view):
        raise RequestRejected(400, "the body is shorter than its Content-Length")


def _length(request: Request, maximum: int) -> int:
    declared = request.headers.get("content-length", "")
    if not (declared.isascii() and declared.isdigit()):
        raise RequestRejected(411, "Content-Length is missing")
    if int(declared) > maximum:
        raise RequestRejected(413, f"the body is larger than {maximum} bytes")
    return int(declared)


def _device_time(begun: float) -> tuple[str, str]:
    return DEVICE_MS_HEADER, str(round((perf_counter() - begun) * 1000))


def _checksummed_response(body: bytes) -> Response:
    return Response(200, [(CHECKSUM_HEADER, transfer_checksum(body))], (body,), len(body))


# The WSGI application.


class BlobRequestRecord(NamedTuple):
    """A finished request, for log and metrics. `what`: its route. `line`: why it was refused, else ""."""

    what: str
    target: str
    status: int
    bytes_in: int
    bytes_out: int
    seconds: float
    line: str


class BlobApplication:
    """The blob routes of one worker process.

    `unready()`: why the host cannot serve, "" when it can. `observe` gets the record of each request. `report` gets
    unexpected exceptions.
    """

    def __init__(
        self,
        handlers: Mapping[str, BlobHandler],
        authentication: PeerAuthentication,
        unready: Callable[[], str],
        observe: Callable[[BlobRequestRecord], None],
        report: Callable[[str, BaseException], None],
    ) -> None:
        self._handlers = handlers
        self._authentication = authentication
        self._unready = unready
        self._observe = observe
        self._report = report

    def __call__(self, environ: Environ, start_response: StartResponse) -> Iterable[BodyPiece]:
        begun = perf_counter()
        request = wsgi.read_request(environ)
        route, response, line = self._respond(request)
        if request.method == "HEAD":
            response.pieces = ()
        wsgi.send_head(response, start_response)
        bytes_in = request.body.received
        self._observe(
            BlobRequestRecord(
                route, request.target, response.status, bytes_in, response.length, perf_counter() - begun, line
            )
        )
        return _StreamedResponse(response, request.spans)

    def _respond(self, request: Request) -> tuple[str, Response, str]:
        """(route, response, why the request was refused or "")"""
        route = "unknown"
        try:
            if request.target in ("/health", "/ready") and request.method in ("GET", "HEAD"):
                return request.target[1:], self._probe(request.target), ""
            authenticate(request, self._authentication)
            blob = parse_request(request)
            handler = self._handlers.get(blob.route)
            if handler is None:
                raise RequestRejected(405, "this path does not support this method")
            route = blob.route
            reason = self._unready()
            if reason:
                raise RequestRejected(503, reason)
            incarnation = request.headers.get(blob_protocol.INCARNATION_HEADER, "")
            if not blob.is_read_only and not self._authentication.may_change(incarnation):
                raise RequestRejected(403, _OTHER_INCARNATION)
            return route, handler(request, blob), ""
        except RequestRejected as refusal:
            return route, _error_response(request, refusal.status, str(refusal)), str(refusal)
        except StoreError as error:
            kind = error_name(error)
            return route, _error_response(request, ERROR_STATUS[kind], str(error), kind), f"{kind}: {error}"
        except S3Error as error:
            line = "the body is incomplete or stalled"  # the error's own message is for S3 clients
            return route, _error_response(request, 400, line), f"{line}: {error.code}"
        except Exception as error:  # noqa: BLE001 -- unexpected: one traceback in the log, and a 500
            self._report(route, error)
            return route, _error_response(request, 500, f"internal error: {type(error).__name__}"), type(error).__name__

    def _probe(self, target: str) -> Response:
        reason = self._unready() if target == "/ready" else ""
        body = f"{reason or target[1:]}\n".encode()
        headers = [("Content-Type", "text/plain")]
        if self._authentication.tls != blob_protocol.TLS_OFF:
            headers.append((blob_protocol.TLS_HEADER, self._authentication.tls))
        return Response(503 if reason else 200, headers, (body,), len(body))


def _error_response(request: Request, status: int, line: str, kind: str = "") -> Response:
    body = " ".join(line.split()).encode("utf-8", "replace") + b"\n"
    headers = [("Content-Type", "text/plain; charset=utf-8")]
    if kind:
        headers.append((ERROR_HEADER, kind))
    if request.body.length != 0:
        headers.append(("Connection", "close"))
    return Response(status, headers, (body,), len(body))


class _StreamedResponse:
    """The pieces of a response. `close` releases its resources."""

    __slots__ = ("_response", "_spans")

    def __init__(self, response: Response, spans: bool) -> None:
        self._response = response
        self._spans = spans

    def __iter__(self) -> Iterator[BodyPiece]:
        for piece in self._response.pieces:
            if self._spans or not isinstance(piece, FileSpan):
                yield piece
            else:
                yield from wsgi.read_piece(piece)

    def close(self) -> None:
        """The worker always calls this."""
        if self._response.close is not None:
            self._response.close()
