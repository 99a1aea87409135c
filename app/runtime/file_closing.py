"""Makes `os.close` work on a file system that has shut down.

gevent's version calls `fstat` first, and leaves the descriptor open if that fails, as it does on such an XFS. The file
system could then not be mounted again until the process ends.
"""

import os
import posix  # not patched by gevent
import stat


def close_files_natively() -> None:
    """Call after gevent's patch. Sockets and pipes keep gevent's version, because the event loop may watch them."""
    close_watched = os.close

    def close(fd: int) -> None:
        try:
            mode = os.fstat(fd).st_mode
        except OSError:  # close(2) reports an invalid descriptor itself
            mode = stat.S_IFREG
        (posix.close if stat.S_ISREG(mode) or stat.S_ISDIR(mode) else close_watched)(fd)

    os.close = close
