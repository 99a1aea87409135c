"""The table of `tests.bench.versions`: what the manual keeps of it is found again."""

from tests.bench.turns import STEPS, Found
from tests.bench.versions import KEPT, kept_ratios, table


def test_a_run_is_compared_with_the_table_that_was_kept():
    before, now = Found(100.0, 10.0, 0.1), Found(150.0, 5.0, 0.1)
    page = "\n".join(["# Benchmarks", "", *table(iter([("HEAD", [before, now])]), {}), "", "More.", ""])
    assert kept_ratios(page) == {"HEAD": 1.5}
    *_, line = table(iter([("HEAD", [before, before])]), kept_ratios(page))
    assert line.endswith("| 0.67 |")


def test_the_manual_keeps_every_step():
    assert kept_ratios(KEPT.read_text()).keys() == STEPS.keys()
