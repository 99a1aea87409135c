"""A few seeds of the operator test; `make operators` runs a hundred."""

import pytest

from tests.chaos.operators.plans import MISTAKES, plan_of
from tests.chaos.operators.scenario import run_plan
from tests.support.server import ROOT

pytestmark = pytest.mark.timeout(900)


@pytest.mark.cluster
@pytest.mark.parametrize(
    "plan", [plan_of(6), plan_of(9), plan_of(132)._replace(steps=MISTAKES)], ids=lambda plan: str(plan.seed)
)
def test_verdict_guards_and_remedies_hold_under_random_commands_and_faults(plan, tmp_path):
    assert run_plan(plan, tmp_path, ROOT) == {}, (tmp_path / "story").read_text()
