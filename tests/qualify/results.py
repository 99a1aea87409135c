"""Runs suites, and keeps their results in one directory for each commit."""

import os
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path

from deploy.needs import PATH
from tests.qualify.suites import Suite
from tests.scale.goals import GOAL_MISSED

PASSED = "passed"
MISSED = "goal missed"
FAILED = "FAILED"


def attempts(folder: Path, suite: Suite) -> list[list[str]]:
    """The verdict and the seconds of each run that ended."""
    path = folder / f"{suite.name}.result"
    return [line.rsplit(maxsplit=1) for line in path.read_text().splitlines()] if path.exists() else []


def run(folder: Path, suite: Suite) -> None:
    """An interrupted run records nothing."""
    (folder / suite.name).parent.mkdir(exist_ok=True)
    begun = time.monotonic()
    environment = os.environ | {"PATH": PATH, "SKIPS_FAIL": "1", "MAKEFLAGS": ""}
    with (folder / f"{suite.name}.log").open("ab") as log:
        command = ["bash", "-c", suite.command]
        done = subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log, check=False)
    outcomes = {0: PASSED, GOAL_MISSED: MISSED} if suite.has_goals else {0: PASSED}
    with (folder / f"{suite.name}.result").open("a") as results:
        results.write(f"{outcomes.get(done.returncode, FAILED)} {time.monotonic() - begun:.0f}\n")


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
