"""A server that runs jobs in pages of four keys."""

import pytest

from app.services.jobs import runner
from tests.support.job_server import JobServer


@pytest.fixture
def zapfs(tmp_path, monkeypatch):
    monkeypatch.setattr(runner, "PAGE_KEYS", 4)
    server = JobServer(tmp_path)
    yield server
    server.zapfs.close()
