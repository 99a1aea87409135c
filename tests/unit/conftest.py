"""What several unit tests begin with. A module that needs another one defines its own under the same name."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from app.services.s3.buckets import NewBucket
from tests.support.in_process_server import InProcessServer


@pytest.fixture
def zapfs(tmp_path: Path) -> Iterator[InProcessServer]:
    """A server with the bucket "bucket"."""
    made = InProcessServer(tmp_path)
    made.buckets.create(made.call(), "bucket", NewBucket())
    yield made
    made.close()
