"""What the chunk store's tests share: a device in a directory, a store on it, names and payloads."""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import lru_cache
from pathlib import Path

from app.adapters.storage import segments
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.index_recovery import RecoveryReport
from app.adapters.storage.recovery import recover
from app.adapters.storage.store import SegmentStore
from app.core.errors import Missing
from app.core.limits import MIB
from app.ports.storage import BlobName, Span
from app.runtime.tasks import ThreadPool


def name_of(number: int) -> BlobName:
    """A name that contains its number."""
    blob = number.to_bytes(16, "big")
    return BlobName(blob, blob + blob, blob)


def payload_of(number: int, length: int) -> bytes:
    """Bytes that differ for every number and at every place."""
    return _positions(length // 32 + 1).replace(b"#", b"%16d" % number)[:length]


@lru_cache(8)
def _positions(count: int) -> bytes:
    return (b"#%16d" * count) % tuple(range(count))


def device_at(root: Path, **settings: object) -> DeviceFiles:
    """A device with little appetite for space."""
    return DeviceFiles(root, **{"reserve_bytes": 0, "step_bytes": MIB, **settings})  # type: ignore[arg-type]


@contextmanager
def opened(device: DeviceFiles, *, recovering: bool = True) -> Iterator[SegmentStore]:
    """A store that is closed cleanly at the end."""
    if recovering:
        recover(device)
    offload = ThreadPool(4)
    store = SegmentStore(device, offload)
    try:
        yield store
    finally:
        store.close()
        offload.close()


def recovered_blobs(device: DeviceFiles) -> tuple[RecoveryReport, dict[bytes, bytes]]:
    """Recover a device, then every blob it knows, read and verified. Those whose deletion was cut off are missing."""
    report = recover(device)
    blobs = {}
    with opened(device, recovering=False) as store:
        for name in store.names():
            with suppress(Missing):
                blobs[name.blob_id] = read_all(store, name.blob_id)
    return report, blobs


def read_all(store: SegmentStore, blob_id: bytes) -> bytes:
    """A blob's bytes."""
    with store.open(blob_id) as reader:
        return bytes(reader.read(0, reader.length))


def bytes_of(span: Span) -> bytes:
    """What a response would send."""
    return bytes(span) if isinstance(span, memoryview) else os.pread(span.fd, span.length, span.offset)


def segment_files(device: DeviceFiles) -> list[Path]:
    """The segment files by age."""
    return sorted(device.segments.iterdir(), key=lambda path: path.stat().st_mtime_ns)


def flip(path: Path, offset: int, mask: int = 1) -> None:
    """Change bits of one byte of a file."""
    with path.open("r+b", buffering=0) as file:
        byte = os.pread(file.fileno(), 1, offset)
        os.pwrite(file.fileno(), bytes([byte[0] ^ mask]), offset)


def records_end(path: Path) -> int | None:
    """Where the records of a segment end, and its table of contents begins; None if it is not sealed."""
    with path.open("rb") as file:
        head = segments.read_head(file.fileno())
        return head and segments.read_end(file.fileno(), head)


def drop_contents(device: DeviceFiles) -> None:
    """Remove all tables of contents, as in the segments of 0.3.0."""
    for path in segment_files(device):
        if end := records_end(path):
            os.truncate(path, end)
