"""Erasure coding (Reed-Solomon, by pyeclib with ISA-L) and compression (zstd) of chunks.

pyeclib puts an 80-byte header before each fragment, which names the release of its library. The header is never stored:
fragments would depend on that release. What is stored is plain arithmetic over GF(2^8) with Cauchy coefficients; before
decoding, a header is recreated for the installed library. Its layout is checked whenever a codec is created.

Header layout: https://github.com/openstack/liberasurecode (erasurecode.h, fragment_header_s). Manual:
docs/internals/storage.md.
"""

import ctypes
import struct
import zlib
from collections.abc import Mapping, Sequence
from functools import lru_cache
from importlib import import_module
from pathlib import Path
from typing import Any, Final

import zstandard

from app.core.errors import Corrupt
from app.core.limits import CHUNK_BYTES_MAX

_BACKEND: Final = "isa_l_rs_cauchy"  # invertible for every k + m, which ISA-L's plain Vandermonde is not
_HEAD_BYTES: Final = 80
_METADATA_BYTES: Final = 59  # the part of the header that its checksum covers
_CHECKSUM_AT: Final = 67  # behind the metadata, the magic number and the library's release
_START: Final = struct.Struct("<IIIQ")  # fragment index, payload bytes, backend metadata bytes, chunk bytes
_PIECE_HEADER: Final = b"\x28\xb5\x2f\xfd\x80\x50"  # RFC 8878: no checksum, a window of 1 MiB; the size follows
_LAST_BLOCK: Final = b"\x01\x00\x00"  # an empty one
_ZSTD_LEVEL: Final = 1  # 1 GB/s and more on one core; level 3 saves a few percent more at half the speed


class _BufferInfo(ctypes.Structure):
    """CPython's Py_buffer, which is part of its stable ABI. Only the address is used."""

    _fields_ = (("address", ctypes.c_void_p), ("rest", ctypes.c_void_p * 10))


def _address_of(view: memoryview) -> int:
    """Valid while `view` is referenced. Unlike `from_buffer`, this accepts read-only memory."""
    info = _BufferInfo()
    ctypes.pythonapi.PyObject_GetBuffer(ctypes.py_object(view), ctypes.byref(info), 0)
    address: int = info.address
    ctypes.pythonapi.PyBuffer_Release(ctypes.byref(info))
    return address


class _Parity:
    """ISA-L itself, which computes in the caller's buffers: pyeclib copies each chunk into new memory three times,
    which takes ten times as long as the arithmetic. Raises OSError or AttributeError without the library."""

    def __init__(self, data: int, parity: int) -> None:
        beside = Path(import_module("pyeclib").__path__[0]).parent / "pyeclib.libs"
        self._library: Any = ctypes.CDLL(str(next(beside.glob("libisal*"), "libisal.so.2")))
        self._library.gf_mul.restype = ctypes.c_ubyte
        self._data, self._parity = data, parity
        matrix = ctypes.create_string_buffer((data + parity) * data)
        self._library.gf_gen_cauchy1_matrix(matrix, data + parity, data)
        self._rows = [matrix.raw[start : start + data] for start in range(0, len(matrix), data)]
        self._tables = self._tables_of(b"".join(self._rows[data:]))
        self._rebuild_tables = lru_cache(maxsize=256)(self._tables_for_rebuild)

    def fill(self, fragments: memoryview, size: int) -> None:
        """Compute the parity fragments behind the data fragments, of `size` bytes each. Releases the GIL."""
        held = (ctypes.c_char * (size * (self._data + self._parity))).from_buffer(fragments)
        places = range(ctypes.addressof(held), ctypes.addressof(held) + len(held), size)
        self._multiply(size, self._tables, places[: self._data], places[self._data :])

    def rebuild(self, fragments: Mapping[int, bytes | memoryview], index: int, room: memoryview) -> None:
        """Compute fragment `index` in `room`, from others of the same size. Releases the GIL."""
        chosen = tuple(sorted(fragments)[: self._data])
        views = [memoryview(fragments[each]) for each in chosen]
        held = (ctypes.c_char * len(room)).from_buffer(room)
        sources = [_address_of(view) for view in views]
        self._multiply(len(room), self._rebuild_tables(chosen, index), sources, [ctypes.addressof(held)])

    def _multiply(self, size: int, tables: Any, sources: Sequence[int], targets: Sequence[int]) -> None:
        arrays = [(ctypes.c_void_p * len(each))(*each) for each in (sources, targets)]
        self._library.ec_encode_data(size, self._data, len(targets), tables, *arrays)

    def _tables_for_rebuild(self, chosen: tuple[int, ...], index: int) -> Any:
        """The row of `index`, multiplied by the inverse of the rows of the fragments that were `chosen`."""
        data = self._data
        inverse = ctypes.create_string_buffer(data * data)
        matrix = ctypes.create_string_buffer(b"".join(self._rows[each] for each in chosen))
        if self._library.gf_invert_matrix(matrix, inverse, data):
            raise Corrupt(f"fragments {list(chosen)} cannot be decoded")
        row = bytearray(data)
        for at, value in enumerate(inverse.raw):
            row[at % data] ^= self._library.gf_mul(self._rows[index][at // data], value)
        return self._tables_of(bytes(row))

    def _tables_of(self, rows: bytes) -> Any:
        tables = ctypes.create_string_buffer(32 * len(rows))
        self._library.ec_init_tables(self._data, len(rows) // self._data, rows, tables)
        return tables


class IsaCodec:
    """app.ports.storage.ErasureCodec. `data` 1..31, `parity` 1..31, together at most 32."""

    def __init__(self, data: int, parity: int) -> None:
        from pyeclib.ec_iface import ECDriver, ECDriverError  # copies do not need its 1 MiB in every process

        self.data = data
        self.parity = parity
        self._driver: Any = ECDriver(k=data, m=parity, ec_type=_BACKEND, chksum_type="none")
        self._driver_error: type[Exception] = ECDriverError
        self._tail = self._checked_tail()
        self._in_place: _Parity | None = self._checked_parity()

    def payload_bytes(self, length: int) -> int:
        """See ErasureCodec."""
        return -(-length // self.data)

    def encode(self, chunk: bytes) -> list[memoryview]:
        """See ErasureCodec. Takes 10 ms for 8 MiB in 4+2, mostly with the GIL released."""
        if not 0 < len(chunk) <= CHUNK_BYTES_MAX:
            raise ValueError(f"a chunk has 1 to {CHUNK_BYTES_MAX} bytes, not {len(chunk)}")
        return [memoryview(fragment)[_HEAD_BYTES:] for fragment in self._driver.encode(chunk)]

    def encode_into(self, chunk: memoryview, room: memoryview) -> list[memoryview]:
        """See ErasureCodec. Takes 2 ms for 8 MiB in 4+2."""
        size = self.payload_bytes(len(chunk))
        fragments = [room[start : start + size] for start in range(0, size * (self.data + self.parity), size)]
        if self._in_place is None:
            for fragment, encoded in zip(fragments, self.encode(bytes(chunk)), strict=True):
                fragment[:] = encoded
            return fragments
        room[: len(chunk)] = chunk
        room[len(chunk) : size * self.data] = bytes(size * self.data - len(chunk))
        self._in_place.fill(room, size)
        return fragments

    def decode(self, fragments: Mapping[int, bytes | memoryview], length: int) -> bytes | memoryview:
        """See ErasureCodec."""
        payload = self._common_length(fragments)
        if payload != self.payload_bytes(length):
            raise Corrupt(f"fragments of {payload} bytes do not belong to a chunk of {length} bytes")
        if all(index in fragments for index in range(self.data)):
            return memoryview(b"".join(fragments[index] for index in range(self.data)))[:length]
        try:
            return bytes(self._driver.decode(self._with_heads(fragments, payload, length)))
        except self._driver_error as error:
            raise Corrupt(f"fragments cannot be decoded: {error}") from error

    def rebuild(
        self, fragments: Mapping[int, bytes | memoryview], index: int, room: memoryview | None = None
    ) -> memoryview:
        """See ErasureCodec."""
        if not 0 <= index < self.data + self.parity:
            raise ValueError(f"fragment index {index} is out of range for {self.data}+{self.parity}")
        others = {other: fragment for other, fragment in fragments.items() if other != index}
        payload = self._common_length(others)
        room = memoryview(bytearray(payload)) if room is None else room
        if len(room) != payload:
            raise Corrupt(f"fragments have {payload} bytes, expected {len(room)}")
        if self._in_place is not None:
            self._in_place.rebuild(others, index, room)
            return room
        try:
            rebuilt = self._driver.reconstruct(self._with_heads(others, payload, payload * self.data), [index])
        except self._driver_error as error:
            raise Corrupt(f"fragments cannot be decoded: {error}") from error
        room[:] = memoryview(rebuilt[0])[_HEAD_BYTES:]
        return room

    def _common_length(self, fragments: Mapping[int, bytes | memoryview]) -> int:
        """The length of every fragment, in bytes. Raises Corrupt when lengths differ or fragments are too few."""
        if len(fragments) < self.data:
            raise Corrupt(f"only {len(fragments)} of the {self.data} required fragments are readable")
        if not all(0 <= index < self.data + self.parity for index in fragments):
            raise Corrupt(f"a fragment index is out of range for {self.data}+{self.parity}")
        sizes = {len(fragment) for fragment in fragments.values()}
        if len(sizes) != 1 or 0 in sizes:
            raise Corrupt(f"fragments are empty or differ in length: {sorted(sizes)}")
        return sizes.pop()

    def _with_heads(self, fragments: Mapping[int, bytes | memoryview], payload: int, length: int) -> list[bytes]:
        """As many fragments as decoding needs, each behind its header. Data fragments first: they decode fastest."""
        chosen = sorted(fragments)[: self.data]
        return [b"".join((self._head(index, payload, length), fragments[index])) for index in chosen]

    def _head(self, index: int, payload: int, length: int) -> bytes:
        metadata = _START.pack(index, payload, 0, length) + self._tail[: _METADATA_BYTES - _START.size]
        checksum = zlib.crc32(metadata).to_bytes(4, "little")
        rest = self._tail[_METADATA_BYTES - _START.size :]
        return metadata + rest[: _CHECKSUM_AT - _METADATA_BYTES] + checksum + rest[_CHECKSUM_AT + 4 - _METADATA_BYTES :]

    def _checked_tail(self) -> bytes:
        """The header's bytes behind `_START`, which are the same in every fragment of this codec.

        Raises RuntimeError when the library's headers have another layout than `_head` writes.
        """
        length = 2 * self.data - 1
        fragments = self._driver.encode(bytes(range(length)))
        self._tail = fragments[0][_START.size : _HEAD_BYTES]
        heads = [self._head(index, 2 if self.data > 1 else 1, length) for index in range(self.data + self.parity)]
        if heads != [fragment[:_HEAD_BYTES] for fragment in fragments]:
            raise RuntimeError("this release of liberasurecode has an unknown fragment header; install the pinned one")
        return bytes(self._tail)

    def _checked_parity(self) -> _Parity | None:
        """ISA-L, if it makes the same fragments as pyeclib, which may be built with another library."""
        self._in_place = None
        chunk = memoryview(bytes(index * 7 % 251 for index in range(100 * self.data - 1)))
        expected = self.encode(bytes(chunk))
        try:
            self._in_place = _Parity(self.data, self.parity)
        except (OSError, AttributeError):
            return None
        same = self.encode_into(chunk, memoryview(bytearray(100 * (self.data + self.parity)))) == expected
        same = same and self.rebuild(dict(enumerate(expected)), 0) == expected[0]
        return self._in_place if same else None


@lru_cache(maxsize=64)
def codec_for(data: int, parity: int) -> IsaCodec:
    """The codec for `data` + `parity` fragments, created once per process."""
    return IsaCodec(data, parity)


class Zstd:
    """app.ports.storage.Compressor. Each call creates a zstd context (20 us): a context is not thread-safe."""

    def __init__(self, level: int = _ZSTD_LEVEL) -> None:
        self._level = level

    def compress(self, data: bytes | memoryview) -> bytes:
        """See Compressor."""
        compressor = zstandard.ZstdCompressor(level=self._level, write_checksum=True, write_content_size=True)
        frame: bytes = compressor.compress(data)
        return frame

    def decompress(self, frame: bytes | memoryview, length: int) -> bytes:
        """See Compressor."""
        try:
            if zstandard.get_frame_parameters(frame).content_size != length:
                raise Corrupt(f"a compressed chunk does not expand to {length} bytes")
            data: bytes = zstandard.ZstdDecompressor().decompress(frame, allow_extra_data=True)
        except zstandard.ZstdError as error:
            raise Corrupt(f"a compressed chunk cannot be decompressed: {error}") from error
        return data

    def compress_pieces(self, pieces: Sequence[memoryview]) -> list[bytes]:
        """See Compressor. With a worker thread, zstd ends a job at each flush. Jobs without overlap share nothing."""
        size = sum(map(len, pieces))
        jobs = {"threads": 1, "job_size": 2 * len(pieces[0]), "overlap_log": 1}
        parameters = zstandard.ZstdCompressionParameters.from_level(
            self._level, source_size=size, write_checksum=True, write_content_size=True, **jobs
        )
        stream = zstandard.ZstdCompressor(compression_params=parameters).compressobj(size)
        first, *others = (stream.compress(piece) + stream.flush(zstandard.COMPRESSOBJ_FLUSH_BLOCK) for piece in pieces)
        header_bytes = zstandard.frame_header_size(first)
        return [first[:header_bytes], first[header_bytes:], *others, stream.flush()]

    def decompress_piece(self, blocks: bytes | memoryview, length: int) -> bytes:
        """See Compressor."""
        header = _PIECE_HEADER + length.to_bytes(4, "little")
        return self.decompress(b"".join((header, blocks, _LAST_BLOCK)), length)
