"""In-memory files. The `os` module lacks them in Python builds for old systems, such as those of conda-forge and
many of uv."""

import ctypes
import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from app.runtime.durable_files import write_whole

if TYPE_CHECKING:
    import ssl

_CLOSE_ON_EXEC = 1


def create_memory_file(name: str) -> int:
    """The descriptor of a new, empty file that is in no directory; `name` is for users who list descriptors.

    Programs that this process starts do not inherit it. See memfd_create(2). Raises OSError.
    """
    library = ctypes.CDLL(None, use_errno=True)
    fd = int(library.memfd_create(name.encode(), _CLOSE_ON_EXEC))
    if fd < 0:
        error = ctypes.get_errno()
        raise OSError(error, os.strerror(error))
    return fd


@contextmanager
def memory_path(content: bytes) -> Iterator[str]:
    """For libraries that only read files: a path that is valid in this process, within the block. The content reaches
    no disk, and no other user can open it. Raises OSError."""
    fd = create_memory_file("zapfs-pem")
    try:
        os.fchmod(fd, 0o600)
        write_whole(fd, content)
        yield f"/proc/self/fd/{fd}"
    finally:
        os.close(fd)


def load_key_and_certificate(context: "ssl.SSLContext", pem: bytes) -> None:
    """The ssl module loads keys only from files. This uses one in memory. Raises OSError."""
    with memory_path(pem) as path:
        context.load_cert_chain(path)
