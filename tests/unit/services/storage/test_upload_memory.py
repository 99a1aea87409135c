"""How much memory uploads take at a time."""

import gevent
import pytest

from app.core import limits
from app.core.checksums import NOTHING_DECLARED
from app.core.s3.headers import NO_WRITE_OPTIONS
from app.runtime.buffers import BufferPool
from app.services.context import ObjectRef, UploadBody
from tests.support.in_process_server import BytesBody, noise

pytestmark = pytest.mark.system

CHUNK = limits.CHUNK_BYTES_MAX


class InterleavedBody(BytesBody):
    """Its client sends at the same time as others."""

    def receive(self, view: memoryview) -> int:
        gevent.sleep(0)
        return super().receive(view)


@pytest.mark.parametrize(("uploads", "most"), [(1, 2 * CHUNK), (2, 4 * CHUNK), (6, 6 * CHUNK)])
def test_only_a_few_uploads_receive_a_chunk_while_they_store_another(zapfs, monkeypatch, uploads, most):
    lent, take = [0], BufferPool.take

    def spy(pool, size):
        buffer = take(pool, size)
        lent.append(pool.lent_bytes)
        return buffer

    monkeypatch.setattr(BufferPool, "take", spy)
    bodies = [noise(4 * CHUNK, number) for number in range(uploads)]

    def upload(number: int) -> None:
        target, body = ObjectRef("bucket", b"%d" % number), InterleavedBody(bodies[number])
        zapfs.objects.put(zapfs.call(), target, NO_WRITE_OPTIONS, UploadBody(body, NOTHING_DECLARED))

    gevent.joinall([gevent.spawn(upload, number) for number in range(uploads)], raise_error=True)
    assert uploads * CHUNK <= max(lent) <= most
    assert all(zapfs.get(b"%d" % number) == body for number, body in enumerate(bodies))
