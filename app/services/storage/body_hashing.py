"""Hashes a body while it is received: each algorithm runs in a native thread of its own, in order."""

from collections.abc import Iterable

from app.core import limits
from app.core.checksums import Hasher, hasher
from app.runtime.buffers import Buffer
from app.runtime.tasks import ThreadJob, ThreadPool

CHUNK_ID_ALGORITHM = "BLAKE3"


class ParallelHasher:
    """The digests of one body, and the id of the chunk being received.

    `buffer`: the Buffer that a slice is in, which each thread holds while it reads. None for memory that is not reused.
    """

    def __init__(self, offload: ThreadPool, algorithms: Iterable[str]) -> None:
        self._offload = offload
        self._hashers: dict[str, Hasher] = {name: hasher(name) for name in algorithms}
        self._chunk: Hasher | None = None
        self._jobs: list[ThreadJob[object]] = []
        self._chunk_job: ThreadJob[object] | None = None

    def update(self, view: memoryview, buffer: Buffer | None, in_chunk: bool) -> None:
        """Hash the next slice. On return the slice *before* it is no longer read; this one may still be.

        `in_chunk`: the slice belongs to the chunk being received. Inline bytes and plaintext of encrypted chunks do
        not.
        """
        self.wait()
        if in_chunk:
            self.hash_chunk(view, buffer)
        if len(view) < limits.OFFLOAD_BYTES_MIN:
            for each in self._hashers.values():
                each.update(view)
        else:
            self._jobs = [self._submit(each, view, buffer) for each in self._hashers.values()]

    def hash_chunk(self, view: memoryview, buffer: Buffer | None) -> None:
        """Hash stored bytes into the chunk's id only: those of an encrypted chunk differ from the body's.

        The slice may still be read until the next `update`, `chunk_id` or `wait` returns.
        """
        if len(view) < limits.OFFLOAD_BYTES_MIN:
            self._chunk_hasher().update(view)
        else:
            self._chunk_job = self._submit(self._chunk_hasher(), view, buffer)

    def _submit(self, running: Hasher, view: memoryview, buffer: Buffer | None) -> ThreadJob[object]:
        job = self._offload.submit(running.update, view)
        if buffer is not None:
            job.when_done(buffer.hold())
        return job

    def chunk_id(self) -> bytes:
        """The id of the chunk hashed since the last call. The body's own digests may still be running."""
        if self._chunk_job is not None:
            self._chunk_job.wait()
            self._chunk_job = None
        finished, self._chunk = self._chunk_hasher(), None
        return finished.digest()

    def _chunk_hasher(self) -> Hasher:
        if self._chunk is None:
            self._chunk = hasher(CHUNK_ID_ALGORITHM)
        return self._chunk

    def wait(self) -> None:
        """Return when no hasher reads any slice."""
        if self._chunk_job is not None:
            self._chunk_job.wait()
            self._chunk_job = None
        for job in self._jobs:
            job.wait()
        self._jobs = []

    def finish(self) -> dict[str, bytes]:
        """The body's digests by algorithm."""
        self.wait()
        return {name: each.digest() for name, each in self._hashers.items()}
