"""Runs suites, and keeps their results in one directory for each commit."""

import os
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path

from deploy.needs import PATH
from tests.qualify.suites import Suite

PASSED, FAILED = "passed", "FAILED"


def attempts(folder: Path, suite: Suite) -> list[list[str]]:
    """The verdict and the seconds of each run that ended."""
    path = folder / f"{suite.name}.result"
    return [line.split() for line in path.read_text().splitlines()] if path.exists() else []


def run(folder: Path, suite: Suite) -> None:
    """An interrupted run records nothing."""
    (folder / suite.name).parent.mkdir(exist_ok=True)
    begun = time.monotonic()
    environment = os.environ | {"PATH": PATH, "SKIPS_FAIL": "1", "MAKEFLAGS": ""}
    with (folder / f"{suite.name}.log").open("ab") as log:
        command = ["bash", "-c", suite.command]
        done = subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log, check=False)
    with (folder / f"{suite.name}.result").open("a") as results:
        results.write(f"{FAILED if done.returncode else PASSED} {time.monotonic() - begun:.0f}\n")


def verdict(folder: Path, suite: Suite) -> str:
    """A repetition does not hide a failure."""
    verdicts = [each[0] for each in attempts(folder, suite)]
    if not verdicts:
        return f"not run: {suite.obstacle()}".removesuffix(": ")
    return verdicts[0] if len(set(verdicts)) == 1 else f"{FAILED} in {verdicts.count(FAILED)} of {len(verdicts)} runs"


def table(folder: Path, suites: Sequence[Suite]) -> str:
    lines = [f"| suite | result for {folder.name} | seconds |", "|---|---|---|"]
    for suite in suites:
        seconds = ", ".join(each[1] for each in attempts(folder, suite))
        lines.append(f"| {suite.name} | {verdict(folder, suite)} | {seconds} |")
    return "\n".join([*lines, ""])
