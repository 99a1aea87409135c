"""The estimate of when redundancy is restored."""

from app.services.cluster.redundancy_history import REDUCED, RedundancyHistory, has_stalled


def test_no_end_is_estimated_while_repair_makes_no_progress():
    now = [1_000_000]
    history = RedundancyHistory(lambda: now[0])

    def after(seconds: int, waiting: int) -> tuple[int | None, int | None]:
        now[0] += seconds * 1000
        history.observe({"all": (REDUCED, waiting)})
        found = history.progress("all", REDUCED, waiting)
        return found["restored_percent"], found["done_ms"]

    assert not has_stalled(*after(0, 150))
    assert after(10, 6)[1] > now[0]
    assert after(5, 6)[1] > now[0]
    assert after(60, 6) == (96, None)
    assert has_stalled(*after(60, 6))
    assert after(5, 3)[1] > now[0]
