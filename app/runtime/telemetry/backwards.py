"""Files of lines, read from their ends: the newest lines of traces and the audit log come first."""

import os
from collections.abc import Callable, Iterator
from typing import Final

_BLOCK_BYTES: Final = 64 * 1024
_PROBE_BYTES: Final = 16 * 1024
_LINE_BYTES_MAX: Final = 256 * 1024  # a longer line is invalid, and is skipped


def lines_backwards(
    fd: int, end: int, may_have: Callable[[bytes], bool] = lambda _: True
) -> Iterator[tuple[int, bytes]]:
    """The offset and text of each whole line before the offset `end`, the last one first. Reads as the lines are taken.

    `may_have`: whether a block of lines can have one that is searched for. Of other blocks only the first line comes,
    which shows how far the search has got. Raises OSError.
    """
    for begin, block in _blocks_backwards(fd, end):
        if not may_have(block):
            yield begin, block[: block.find(b"\n")]
            continue
        at = begin + len(block)
        for line in reversed(block[:-1].split(b"\n")):
            at -= len(line) + 1
            if line:
                yield at, line


def _blocks_backwards(fd: int, end: int) -> Iterator[tuple[int, bytes]]:
    """The offset and text of runs of whole lines, the last run first."""
    rest = b""  # the end of a line whose beginning is not read yet
    torn = True  # what follows the last line break is no whole line
    while end > 0:
        begin = max(0, end - _BLOCK_BYTES)
        content = os.pread(fd, end - begin, begin)
        if torn:
            content = content[: content.rfind(b"\n") + 1]
            torn = not content
        content += rest
        first = content.find(b"\n") + 1 if begin else 0
        if first < len(content):
            yield begin + first, content[first:]
        rest = content[:first]
        if len(rest) > _LINE_BYTES_MAX:
            rest, torn = b"", True
        end = begin


def end_of_time(fd: int, end: int, time_of: Callable[[bytes], int | None], until: int) -> int:
    """An offset behind all lines up to the time `until`, near to the last of them, in a file sorted by time.

    `time_of`: the time of a line, None if it has none. Reads a little for each halving of the file. Raises OSError.
    """
    begin = 0
    while end - begin > 4 * _PROBE_BYTES:
        middle = (begin + end) // 2
        _, *lines = os.pread(fd, _PROBE_BYTES, middle).split(b"\n")
        found = next((time for line in lines[:-1] if (time := time_of(line)) is not None), until)
        if found > until:
            end = middle + _PROBE_BYTES
        else:
            begin = middle
    return end
