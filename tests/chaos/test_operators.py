"""A few seeds of the operator test; `make operators` runs a hundred."""

import pytest

from tests.chaos.operators.plans import plan_of
from tests.chaos.operators.scenario import run_plan
from tests.support.server import ROOT

STARTS_CLUSTER = True
pytestmark = pytest.mark.timeout(900)


@pytest.mark.parametrize("seed", [6, 9, 132])
def test_verdict_guards_and_remedies_hold_under_random_commands_and_faults(seed, tmp_path):
    assert run_plan(plan_of(seed), tmp_path, ROOT) == {}, (tmp_path / "story").read_text()
