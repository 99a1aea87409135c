"""Bad sectors and reconnections of a device, without root."""

import errno
import os
import subprocess
from contextlib import suppress
from pathlib import Path

from app.adapters.storage.segment_format import PAGE


class BadSectors:
    """Makes reads of chosen pages fail. A file is known by its name without the suffix, so a bad sector survives a
    rename and `remount`. It ends when its page is freed or overwritten.

    `failed`: a directory in which every read fails, as on a file system that has shut down.
    """

    def __init__(self, monkeypatch):
        self.pages = set()
        self.failed = None
        pread, preadv, pwritev, unlink = os.pread, os.preadv, os.pwritev, os.unlink

        def failing_pread(fd, length, offset):
            self._check(fd, offset, length)
            return pread(fd, length, offset)

        def failing_preadv(fd, buffers, offset, *flags):
            self._check(fd, offset, sum(map(len, buffers)))
            return preadv(fd, buffers, offset, *flags)

        def replacing_pwritev(fd, buffers, offset, *flags):
            end = offset + pwritev(fd, buffers, offset, *flags)
            self.pages = self.pages - {(_path_of(fd).stem, at) for at in range(offset, end - PAGE + 1, PAGE)}
            return end - offset

        def freeing_unlink(path, **options):
            unlink(path, **options)
            if Path(path).parent.name not in ("pending", ""):  # "": a former mount is removed
                self.pages = {page for page in self.pages if page[0] != Path(path).stem}

        monkeypatch.setattr(os, "pread", failing_pread)
        monkeypatch.setattr(os, "preadv", failing_preadv)
        monkeypatch.setattr(os, "pwritev", replacing_pwritev)
        monkeypatch.setattr(os, "unlink", freeing_unlink)

    def add(self, path, offset):
        self.pages = self.pages | {(Path(path).stem, offset // PAGE * PAGE)}

    def _check(self, fd, offset, length):
        path = _path_of(fd)
        touched = (at for name, at in self.pages if name == path.stem and offset - PAGE < at < offset + length)
        if (self.failed and path.is_relative_to(self.failed)) or any(_has_data(fd, at) for at in touched):
            raise OSError(errno.EIO, os.strerror(errno.EIO))


def _path_of(fd):
    return Path(os.readlink(f"/proc/self/fd/{fd}").removesuffix(" (deleted)"))


def _has_data(fd, offset):
    with suppress(OSError):  # beyond the end
        return os.lseek(fd, offset, os.SEEK_DATA) == offset
    return False


def remount(root, former):
    """Put the same files with a new identity at `root`. Open descriptors lead to `former` from now on."""
    root.rename(former)
    subprocess.run(["cp", "--archive", "--sparse=always", former, root], check=True)


def files_in_use(directory):
    """The descriptors and mappings that this process has within a directory."""
    targets = [os.path.realpath(link) for link in Path("/proc/self/fd").iterdir()]
    targets += [line.split(maxsplit=5)[-1] for line in Path("/proc/self/maps").read_text().splitlines()]
    return [target for target in targets if Path(target).is_relative_to(directory)]
