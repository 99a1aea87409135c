"""Records how long each test takes, which decides the order of the tests and their division into parts.

Every run of a suite writes build/durations/SUITE.tsv. `python -m tests.support.durations FILE...` replaces
tests/durations.tsv with the slow tests of such files.
"""

import sys
from collections import Counter
from collections.abc import Mapping
from pathlib import Path

import pytest

RECORDED = Path(__file__).parents[1] / "durations.tsv"
SLOW_SECONDS = 1.0
"""Faster tests are not kept in RECORDED."""


def read(path: Path) -> dict[str, float]:
    """Seconds by test ID."""
    rows = (line.split("\t", 1) for line in path.read_text().splitlines())
    return {test: float(seconds) for seconds, test in rows}


def write(path: Path, seconds: Mapping[str, float]) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("".join(f"{seconds[test]:.1f}\t{test}\n" for test in sorted(seconds)))


class Recorder:
    """A plugin of the main process. A test's duration includes the fixtures that it was the first or last to use."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._seconds: Counter[str] = Counter()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._seconds[report.nodeid] += report.duration

    def pytest_sessionfinish(self) -> None:
        if self._seconds:
            write(self._path, self._seconds)


def main(files: list[str]) -> None:
    measured = {test: seconds for file in files for test, seconds in read(Path(file)).items()}
    assert measured, __doc__
    write(RECORDED, {test: seconds for test, seconds in measured.items() if seconds >= SLOW_SECONDS})


if __name__ == "__main__":
    main(sys.argv[1:])
