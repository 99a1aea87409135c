"""Holds pages of the page cache in pipes, so that they can be sent to a socket later without a copy.

A pipe refers to the pages as a socket does after sendfile(2); see page_cache.py. They cannot be evicted and read again,
so they stay as they were verified, and sending them never waits for a disk.
"""

import fcntl
import os
from contextlib import ExitStack
from typing import Final

from app.core.limits import MIB
from app.core.model import IN_PIPE, FileSpan

_PIPE_BYTES: Final = MIB  # the default of fs.pipe-max-size


def pin_pages(fd: int, offset: int, length: int, held: ExitStack) -> list[FileSpan]:
    """A cached range of a file, as consecutive spans in pipes that `held` closes. Empty if the file ends before,
    or if the user's pipes have reached fs.pipe-user-pages-soft. Raises OSError."""
    spans = []
    end = offset + length
    while offset < end:
        outlet, inlet = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        held.callback(os.close, outlet)
        try:
            count = os.splice(fd, inlet, end - offset, offset_src=offset) if _enlarge(inlet) else 0
        finally:
            os.close(inlet)
        if not count:
            return []
        spans.append(FileSpan(outlet, IN_PIPE, count))
        offset += count
    return spans


def _enlarge(pipe: int) -> bool:
    try:
        fcntl.fcntl(pipe, fcntl.F_SETPIPE_SZ, _PIPE_BYTES)
    except PermissionError:
        return False
    return True
