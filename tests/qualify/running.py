"""Runs suites, at most two at a time."""

import os
import subprocess
import time
from collections.abc import Callable, Iterable
from pathlib import Path

from deploy.needs import PATH
from tests.qualify.results import FAILED, MISSED, PASSED
from tests.qualify.suites import Suite
from tests.scale.goals import GOAL_MISSED
from tests.support.server import ROOT

_AT_ONCE = 2
_POLL_SECONDS = 0.1
_NARROWING = (
    "PYTEST_ADDOPTS",
    "ZAPFS_TESTS_ON",
    "ZAPFS_TESTS_SHARDED",
    "SUBJECT",
    "PART",
    "TESTS",
    "SEED",
    "SEEDS",
    "MYSQL",
)
"""With these variables a suite would run other tests, and its result would be kept nevertheless."""


def in_order(suites: Iterable[Suite]) -> list[Suite]:
    """Measurements come first, because their findings need a decision and often a fix, and then the gate. Of the suites
    that run in pairs, those with containers start first, because they are the longest and exclude each other."""
    return sorted(
        suites, key=lambda each: (not each.measures, each.name != "gate", each.runs_alone, not each.has_containers)
    )


class _Attempt:
    def __init__(self, suite: Suite, log: Path) -> None:
        self.suite = suite
        self.begun_s = time.monotonic()
        inherited = {name: value for name, value in os.environ.items() if name not in _NARROWING}
        environment = inherited | {"PATH": PATH, "SKIPS_FAIL": "1", "MAKEFLAGS": ""}
        log.parent.mkdir(parents=True, exist_ok=True)
        with log.open("ab") as file:
            command = ["bash", "-c", suite.command]
            self.process = subprocess.Popen(
                command, cwd=ROOT, env=environment, stdin=subprocess.DEVNULL, stdout=file, stderr=file
            )

    def verdict(self) -> str:
        outcomes = {0: PASSED, GOAL_MISSED: MISSED} if self.suite.has_goals else {0: PASSED}
        return outcomes.get(self.process.wait(), FAILED)


def run(
    suites: Iterable[Suite], on_start: Callable[[Suite], Path], on_end: Callable[[Suite, str, int], object]
) -> None:
    """Run two suites at a time where that is possible, because most use one core or wait for timers.

    `on_start` returns the file for the output. `on_end` gets the verdict and the seconds, except after an interruption.
    """
    waiting = in_order(suites)
    running: list[_Attempt] = []
    try:
        while waiting or running:
            others = [attempt.suite for attempt in running]
            ready = next((suite for suite in waiting if all(map(suite.can_run_beside, others))), None)
            if ready is not None and len(running) < _AT_ONCE:
                waiting.remove(ready)
                running.append(_Attempt(ready, on_start(ready)))
                continue
            time.sleep(_POLL_SECONDS)
            for attempt in [each for each in running if each.process.poll() is not None]:
                running.remove(attempt)
                on_end(attempt.suite, attempt.verdict(), round(time.monotonic() - attempt.begun_s))
    finally:
        for attempt in running:
            attempt.process.wait()
