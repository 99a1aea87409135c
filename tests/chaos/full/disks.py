"""Small disks that can be disconnected, and the fragments that were written to them."""

import os
import shutil
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path

from app.adapters.storage import segment_format
from app.core.limits import MIB
from app.operations.storage.replaced_disks import identify

RESERVE_BYTES = 4 * MIB


class Disk:
    """A tmpfs. It is also mounted at a second path, so it keeps its contents while it is disconnected."""

    def __init__(self, stack: ExitStack, host: str, mount_point: Path, size_mib: int) -> None:
        self.host, self.mount_point, self.size_mib = host, mount_point, size_mib
        self.path = mount_point / "zapfs"
        self.is_connected = self.is_destroyed = False
        self._medium = mount_point.with_suffix(".medium")
        self._id = None
        self._records = {}
        for directory in (self._medium, mount_point):
            directory.mkdir()
            stack.callback(subprocess.run, ["umount", "--quiet", "--lazy", directory], check=False, capture_output=True)
        self.renew()

    @property
    def device_id(self):
        self._id = self._id or identify(self._medium / "zapfs")
        return self._id

    @property
    def is_full(self) -> bool:
        return self.is_connected and shutil.disk_usage(self._medium).free < RESERVE_BYTES + 2 * MIB

    def renew(self) -> None:
        """Mount an empty disk of the same size."""
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={self.size_mib * MIB}", "disk", self._medium], check=True)
        (self._medium / "zapfs").mkdir()
        self._id, self.is_destroyed = None, False
        self.connect()

    def connect(self) -> None:
        subprocess.run(["mount", "--bind", self._medium, self.mount_point], check=True)
        self.is_connected = True

    def disconnect(self) -> None:
        subprocess.run(["umount", "--lazy", self.mount_point], check=True)
        self.is_connected = False

    def destroy(self) -> None:
        assert self.device_id
        self.disconnect()
        subprocess.run(["umount", "--lazy", self._medium], check=True)
        self.is_destroyed = True

    def try_unmount(self) -> bool:
        """False while a process has a file open."""
        self.is_connected = bool(
            subprocess.run(["umount", self.mount_point], check=False, capture_output=True).returncode
        )
        return not self.is_connected

    def records(self) -> dict[tuple[str, int], int]:
        """The length of each record that this or an earlier call has found. Unlike the number of fragments, this
        shows one that was deleted and received again."""
        for path in (self._medium / "zapfs").rglob("*.seg"):
            with suppress(FileNotFoundError), path.open("rb", buffering=0) as file:
                self._records |= {(path.name, offset): length for offset, length in _records_of(file.fileno())}
        return dict(self._records)


def _records_of(fd):
    page = offset = segment_format.PAGE
    segment = segment_format.decode_segment_head(os.pread(fd, page, 0))
    while segment and len(data := os.pread(fd, page, offset)) == page:
        if head := segment_format.decode_record_head(segment, offset, data):
            yield offset, head.length
        offset += segment_format.record_size(head.length) if head else page
