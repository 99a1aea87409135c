"""The charts of the console: round axes, gaps, and rates."""

import pytest

from app.api.console import live
from app.api.console.charts import SIZES, Scale, Span, draw, usage_charts
from app.api.console.formats import NOTHING
from app.runtime.telemetry.activity import COUNTS, KINDS, LATENCY_BOUNDS_S

SPAN = Span(1_000, 1_100, 10)


@pytest.mark.parametrize(
    ("largest", "scale", "top"),
    [
        (0, Scale(), "2"),
        (0.03, Scale(), "0.04"),
        (7, Scale(), "8"),
        (10, Scale(), "10"),
        (1_001, Scale(), "2,000"),
        (1_000, SIZES, "1.0 KiB"),
        (1_030, SIZES, "2.0 KiB"),
        (900 * 2**20, SIZES, "1.0 GiB"),
    ],
)
def test_an_axis_ends_at_a_round_number(largest, scale, top):
    assert draw("requests", SPAN, [1_000], {"a": [largest]}, scale).levels[0] == top


def test_a_line_has_a_gap_where_there_is_no_value():
    chart = draw("requests", SPAN, [1_000, 1_010, 1_030, 1_040], {"a": [1, 2, 4, None]}, Scale())
    [line] = chart.lines
    assert line.path == "M30.0 90.0h0L90.0 60.0M210.0 0.0h0"
    assert line.texts == ["1", "2", "4", NOTHING]


def test_a_bucket_without_any_size_has_charts_too():
    assert [chart.times for chart in usage_charts({"step_s": 3_600, "steps": []})] == [[], []]


def answer(times, covered_s, **reads):
    zeros = [0] * len(times)
    counts = dict.fromkeys(COUNTS, zeros) | {"latencies": [[0] * (len(LATENCY_BOUNDS_S) + 1)] * len(times)}
    kinds = dict.fromkeys(KINDS, counts)
    return {"step_s": 5, "times": times, "covered_s": covered_s, "operations": kinds | {"read": counts | reads}}


def test_rates_count_only_the_covered_part_of_a_step():
    activity = live._activity_of(answer([1_000, 1_005, 1_010], [5, 5, 1], requests=[10, 20, 4], failed=[0, 0, 3]))
    assert {at: point.rates["reads"] for at, point in activity.points.items()} == {1_000: 2, 1_005: 4, 1_010: 4}
    assert (activity.total["requests"], activity.total["failed"]) == (34, 3)
    assert live._activity_of(answer([], [])).total["requests"] == 0


def test_the_stages_of_a_request_fill_its_bar():
    parts = live._parts({"seconds": 2.0, "stages": {"receive": 0.5, "of a later release": 0.5}})
    assert [(part.begin, part.width) for part in parts] == [(0, 25), (25, 25), (50, 50)]
    assert parts[0].name == "Receive"
    assert parts[1].name == parts[2].name == "Other"


def test_the_time_axis_has_clock_times_or_dates():
    day = 86_400
    assert [tick.text for tick in Span(day, day + 3600, 60).ticks] == ["00:00", "00:15", "00:30", "00:45", "01:00"]
    assert [tick.text for tick in Span(day, 4 * day, day).ticks] == ["Jan 02", "Jan 03", "Jan 04", "Jan 05"]
