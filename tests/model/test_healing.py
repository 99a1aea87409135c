"""Healing's model, some seeds of it: `python -m tests.model.healing` runs as many as wanted."""

import pytest

from app.services.background.rewrite_guard import RewriteGuard
from app.services.healing.moves import SafeMoves
from tests.model.healing import run
from tests.support.seeds import seeds


@pytest.mark.parametrize("seed", seeds(24, quick=6))
def test_acknowledged_data_is_fully_healed_after_random_faults(seed):
    run(seed, steps=100)


@pytest.mark.system
@pytest.mark.parametrize(
    ("kind", "check", "skipped", "finding"),
    [
        (SafeMoves, "_deletable", lambda self, view, located: located, "without fragment"),
        (RewriteGuard, "_check", lambda *_: None, "that became"),
    ],
    ids=["moves", "rewrites"],
)
def test_model_fails_without_a_check(monkeypatch, kind, check, skipped, finding):
    monkeypatch.setattr(kind, check, skipped)
    with pytest.raises(AssertionError, match=finding):
        all(run(seed, steps=100) for seed in range(24))
