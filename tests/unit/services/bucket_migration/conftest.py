from collections.abc import Iterator

import pytest

from tests.support.in_process_server import InProcessServer


@pytest.fixture
def zapfs(tmp_path) -> Iterator[InProcessServer]:
    made = InProcessServer(tmp_path)
    yield made
    made.check()
    made.close()
