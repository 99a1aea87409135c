"""The simulator replaces the library's clock for the whole process. A real node in a later test needs the real one."""

import pytest

from app.adapters.raft.pysyncobj_adapter import library


@pytest.fixture(autouse=True)
def restore_clock(monkeypatch):
    monkeypatch.setattr(library, "monotonicTime", library.monotonicTime)
