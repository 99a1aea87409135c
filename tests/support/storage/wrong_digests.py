"""Stores objects as releases up to 0.6.0 could: with intact data, and the digests of other bytes."""

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from app.services.storage.body_hashing import ParallelHasher


@contextmanager
def wrong_digests(*algorithms: str) -> Iterator[None]:
    """Uploads in this process compute these algorithms wrongly, unless they are stored inline."""
    finish = ParallelHasher.finish

    def finish_wrongly(hashing: ParallelHasher) -> dict[str, bytes]:
        found = finish(hashing)
        return {
            name: bytes(~each & 255 for each in found[name]) if name in algorithms else found[name] for name in found
        }

    with patch.object(ParallelHasher, "finish", finish_wrongly):
        yield
