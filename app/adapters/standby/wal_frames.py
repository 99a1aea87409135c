"""Reads the frames of a write-ahead log, with the checksum of each page and a running digest of the log.

SQLite verifies its own checksums only when it recovers a log, and they are too slow to compute in Python.

Source: https://www.sqlite.org/fileformat2.html#walformat
"""

import os
import struct
from collections.abc import Callable, Iterator
from typing import Final

from xxhash import xxh3_64_intdigest

from app.core.errors import Corrupt

PAGE_BYTES: Final = 4096  # of every database: migrations/run.py
LOG_HEAD_BYTES: Final = 32
FRAME_HEAD_BYTES: Final = 24
FRAME_BYTES: Final = FRAME_HEAD_BYTES + PAGE_BYTES
READ_FRAMES: Final = 64  # per system call
_FRAME: Final = struct.Struct(">IIQQ")  # page, pages of the database after a commit (else 0), salts, checksum
_WHOLE_FRAME: Final = struct.Struct(f"{_FRAME.format}{PAGE_BYTES}s")
_SALTS: Final = slice(16, 24)
_LOW_32: Final = (1 << 32) - 1
_LOW_64: Final = (1 << 64) - 1

Read = Callable[[int, int, int], bytes | memoryview]
"""As os.pread."""
Frame = tuple[int, int, int, int, int]
"""Its number, from 1; its page; the pages of the database if it ends a commit, else 0; the checksum of the page; and
the digest of the log up to here."""


def page_checksum(page: bytes | memoryview) -> int:
    """32 bits of XXH3."""
    return xxh3_64_intdigest(page) & _LOW_32


def log_bytes(frames: int) -> int:
    """The length of a log with this many frames."""
    return LOG_HEAD_BYTES + frames * FRAME_BYTES


def page_offset(frame: int) -> int:
    """Where the page of a frame begins."""
    return LOG_HEAD_BYTES + frame * FRAME_BYTES - PAGE_BYTES


def log_salts(fd: int) -> int:
    """The salts in the head of a log, which identify it; 0 without a head. Raises OSError."""
    return int.from_bytes(os.pread(fd, LOG_HEAD_BYTES, 0)[_SALTS], "big")


def read_frames(fd: int, salts: int, span: tuple[int, int], digest: int = 0, read: Read = os.pread) -> Iterator[Frame]:
    """The frames after number `span[0]`, up to `span[1]`. `digest`: of the frames before them.

    Raises OSError, and Corrupt for a frame that is missing or belongs to another log.
    """
    number, last = span
    if not number:
        digest = xxh3_64_intdigest(read(fd, LOG_HEAD_BYTES, 0))
    while number < last:
        length = min(last - number, READ_FRAMES) * FRAME_BYTES
        data = memoryview(read(fd, length, log_bytes(number)))
        if len(data) < length:
            raise Corrupt(f"the log ends before frame {last}")
        for page, size, found, chain, contents in _WHOLE_FRAME.iter_unpack(data):
            number += 1
            if found != salts or not page:
                raise Corrupt(f"frame {number} of the log is damaged")
            checksum = xxh3_64_intdigest(contents) & _LOW_32
            digest = (digest * 31 + (page << 32) + size + checksum + chain) & _LOW_64
            yield number, page, size, checksum, digest


def frame_heads(fd: int) -> list[tuple[int, int]]:
    """Page and database size of each frame that has the salts of the log, up to the last commit. Nothing else is
    verified. Raises OSError."""
    heads: list[tuple[int, int]] = []
    salts, committed = log_salts(fd), 0
    while salts and len(head := os.pread(fd, _FRAME.size, log_bytes(len(heads)))) == _FRAME.size:
        page, size, found, _ = _FRAME.unpack(head)
        if found != salts:
            break
        heads.append((page, size))
        committed = len(heads) if size else committed
    return heads[:committed]
