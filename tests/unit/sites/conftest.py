"""Two sites in this process."""

from collections.abc import Iterator

import pytest

from tests.support.sites.site_pair import SitePair


@pytest.fixture
def unpaired(tmp_path, monkeypatch) -> Iterator[SitePair]:
    """The future primary has the bucket "bucket"."""
    made = SitePair(tmp_path, monkeypatch)
    made.primary.ok("PUT", "/bucket")
    yield made
    made.close()


@pytest.fixture
def pair(unpaired) -> SitePair:
    """The first copy is complete, with the object "k", and the queue is empty."""
    unpaired.primary.ok("PUT", "/bucket/k", b"first")
    unpaired.follow()
    unpaired.drain()
    unpaired.round()
    return unpaired
