"""These stores take minutes to fetch and to start: the tests run only when they are named, as `make sources` does."""

from pathlib import Path

import pytest


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """None leaves the decision to others."""
    return None if any("tests/sources" in argument for argument in config.args) else True
