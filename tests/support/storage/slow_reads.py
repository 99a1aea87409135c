"""Reads of an InProcessServer that stay open while garbage is collected."""

from contextlib import closing

from app.services.context import ObjectRef
from app.services.s3.objects import ReadSelection
from app.services.storage.byte_streams import ByteStream
from tests.support.in_process_server import InProcessServer


def start_read(zapfs: InProcessServer, key: bytes) -> ByteStream:
    return zapfs.objects.get(zapfs.call(), ObjectRef("bucket", key), ReadSelection()).pieces


def finish(stream: ByteStream) -> bytes:
    with closing(stream):
        return b"".join(bytes(piece) for piece in stream)


def collect(zapfs: InProcessServer) -> int:
    """Collect in a hurry; returns the number of blobs that remain."""
    for _ in range(3):
        zapfs.later(10)
        zapfs.gc.run(hurry=True)
    return zapfs.blob_count()
