"""Healing's model, some seeds of it: `python -m tests.model.healing` runs as many as wanted."""

import pytest

from tests.model.healing import run
from tests.support.seeds import seeds


@pytest.mark.parametrize("seed", seeds(24, quick=4))
def test_acknowledged_data_is_fully_healed_after_random_faults(seed):
    run(seed, steps=100)
