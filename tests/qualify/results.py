"""Runs suites, and keeps their results in one directory for each commit."""

import os
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from app.core.callbacks import do_nothing
from deploy.needs import PATH
from tests.qualify.suites import Suite
from tests.scale.goals import GOAL_MISSED

PASSED = "passed"
MISSED = "goal missed"
FAILED = "FAILED"
_AT_ONCE = 2
_POLL_SECONDS = 0.1


def attempts(folder: Path, suite: Suite) -> list[list[str]]:
    """The verdict and the seconds of each run that ended."""
    path = folder / f"{suite.name}.result"
    return [line.rsplit(maxsplit=1) for line in path.read_text().splitlines()] if path.exists() else []


class Attempt:
    """A running suite. It records its result only in `has_ended`, so an interrupted run records nothing."""

    def __init__(self, folder: Path, suite: Suite) -> None:
        self.suite = suite
        self._result = folder / f"{suite.name}.result"
        self._result.parent.mkdir(exist_ok=True)
        self._begun_s = time.monotonic()
        environment = os.environ | {"PATH": PATH, "SKIPS_FAIL": "1", "MAKEFLAGS": ""}
        with (folder / f"{suite.name}.log").open("ab") as log:
            command = ["bash", "-c", suite.command]
            self._process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def wait(self) -> None:
        self._process.wait()

    def has_ended(self) -> bool:
        code = self._process.poll()
        if code is not None:
            outcomes = {0: PASSED, GOAL_MISSED: MISSED} if self.suite.has_goals else {0: PASSED}
            with self._result.open("a") as results:
                results.write(f"{outcomes.get(code, FAILED)} {time.monotonic() - self._begun_s:.0f}\n")
        return code is not None


def run(folder: Path, suites: Sequence[Suite], on_start: Callable[[Suite], object] = do_nothing) -> None:
    """Run two suites at a time where that is possible, because most use one core or wait for timers. Those with
    containers start first, because they are the longest and exclude each other."""
    waiting = sorted(suites, key=lambda suite: (suite.runs_alone, not suite.has_containers))
    running: list[Attempt] = []
    try:
        while waiting or running:
            others = [attempt.suite for attempt in running]
            ready = next((suite for suite in waiting if all(map(suite.can_run_beside, others))), None)
            if ready is not None and len(running) < _AT_ONCE:
                waiting.remove(ready)
                on_start(ready)
                running.append(Attempt(folder, ready))
            else:
                time.sleep(_POLL_SECONDS)
                running = [attempt for attempt in running if not attempt.has_ended()]
    finally:
        for attempt in running:
            attempt.wait()


def verdict(folder: Path, suite: Suite) -> str:
    """A repetition does not hide a failure."""
    verdicts = [each[0] for each in attempts(folder, suite)]
    if not verdicts:
        return f"not run: {suite.obstacle()}".removesuffix(": ")
    if len(set(verdicts)) == 1:
        return verdicts[0]
    worst = FAILED if FAILED in verdicts else MISSED
    return f"{worst} in {verdicts.count(worst)} of {len(verdicts)} runs"


def exit_code(folder: Path, suites: Sequence[Suite]) -> int:
    """1 if a suite has failed or has not run, otherwise GOAL_MISSED if one has missed a goal."""
    others = [text for suite in suites if (text := verdict(folder, suite)) != PASSED]
    if not others:
        return 0
    return GOAL_MISSED if all(text.startswith(MISSED) for text in others) else 1


def table(folder: Path, suites: Sequence[Suite]) -> str:
    lines = [f"| suite | result for {folder.name} | seconds |", "|---|---|---|"]
    for suite in suites:
        seconds = ", ".join(each[1] for each in attempts(folder, suite))
        lines.append(f"| {suite.name} | {verdict(folder, suite)} | {seconds} |")
    return "\n".join([*lines, ""])
