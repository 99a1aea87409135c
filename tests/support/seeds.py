"""Splits the seeds of a randomized test between the two suites."""

from typing import Any

import pytest


def seeds(count: int, *, quick: int) -> list[Any]:
    """Parameters from 0 to `count` - 1. The first `quick` run in `make test`, and the others in `make test-system`."""
    return [pytest.param(seed, marks=() if seed < quick else pytest.mark.system) for seed in range(count)]
