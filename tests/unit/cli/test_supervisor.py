"""What the front process asks of those it waits for, and what it says of them."""

from dataclasses import dataclass

from app.cli.serve.probes import Probe, first_failure


@dataclass(frozen=True, slots=True)
class Asked(Probe):
    """A probe with its response, which notes that it was asked."""

    answer: str | None = None
    asked: list[str] | None = None

    def reason(self) -> str | None:
        if self.asked is not None:
            self.asked.append(self.path)
        return self.answer


def test_probing_stops_at_first_failure():
    asked: list[str] = []
    keeper = Asked(("127.0.0.1", 1), "keeper", answer="no device is in the layout", asked=asked)
    workers = Asked(("127.0.0.1", 2), "workers", asked=asked)
    assert first_failure([keeper, workers]) == "no device is in the layout"
    assert asked == ["keeper"]


def test_readiness_requires_probing_every_process():
    asked: list[str] = []
    probes = [Asked(("127.0.0.1", number), str(number), asked=asked) for number in (1, 2)]
    assert first_failure(probes) is None
    assert asked == ["1", "2"]


def test_one_that_gives_no_reason_is_in_the_way_all_the_same():
    assert first_failure([Asked(("127.0.0.1", 1), answer="")]) == ""
