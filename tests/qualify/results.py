"""The results of all runs, and which of them still count for the checkout."""

import json
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from tests.qualify import areas
from tests.qualify.checkout import Checkout, short
from tests.qualify.suites import Suite
from tests.scale.goals import GOAL_MISSED

PASSED = "passed"
MISSED = "goal missed"
FAILED = "FAILED"


class Result(NamedTuple):
    """One run of a suite that has ended."""

    suite: str
    command: str
    commit: str
    verdict: str
    seconds: int


def read(path: Path) -> list[Result]:
    """Oldest first. Exits at a damaged line, because it may have recorded a failure."""
    found = []
    for number, line in enumerate(path.read_text().splitlines() if path.exists() else [], 1):
        try:
            found.append(Result(**json.loads(line)))
        except (TypeError, ValueError):
            raise SystemExit(f"make: line {number} of {path} is damaged. Delete it, and repeat its suite") from None
    return found


def append(path: Path, result: Result) -> None:
    with path.open("a") as file:
        file.write(json.dumps(result._asdict()) + "\n")


class Standing(NamedTuple):
    """The state of one suite for the checkout.

    `runs`: the results that count. `reason`: why there are none.
    `failed_on`: other commits on which the suite failed, although nothing that it covers has changed since.
    `seconds`: the duration of its latest run, whether that counts or not.
    """

    suite: Suite
    runs: Sequence[Result]
    reason: str = ""
    failed_on: Sequence[str] = ()
    seconds: int | None = None

    @property
    def verdict(self) -> str:
        """A repetition does not hide a failure."""
        verdicts = [run.verdict for run in self.runs]
        if not verdicts:
            return f"not run: {self.suite.obstacle() or self.reason}"
        if len(set(verdicts)) == 1:
            return verdicts[0]
        worst = FAILED if FAILED in verdicts else MISSED
        return f"{worst} in {verdicts.count(worst)} of {len(verdicts)} runs"

    @property
    def commits(self) -> str:
        return ", ".join(dict.fromkeys(short(run.commit) for run in self.runs))


def _difference(suite: Suite, result: Result, checkout: Checkout) -> str:
    """Why the result may not describe the checkout; "" if it does."""
    if result.command != suite.command:
        return "its command has changed"
    if result.commit not in checkout.changes:
        return f"git no longer has {short(result.commit)}, the commit of its result"
    changes = checkout.changes[result.commit]
    if not changes:
        return ""
    if covered := [file for file in changes if areas.matches(file, suite.covers) or areas.is_shared(file)]:
        first = covered[0] + (" (shared by all suites)" if areas.is_shared(covered[0]) else "")
        others = f" and {len(covered) - 1} more" if len(covered) > 1 else ""
        return f"changed since {short(result.commit)}: {first}{others}"
    for path in suite.covers:
        if not areas.matches_any(path, checkout.files):
            return f"it covers {path}, which matches no file; correct that in tests/qualify"
    return ""


def standing(suite: Suite, results: Sequence[Result], checkout: Checkout) -> Standing:
    """Every result for exactly these files counts. Without one, the latest commit with the same covered files counts.

    A failure is not taken from another commit, because its fix may lie outside the covered paths.
    """
    own = [result for result in results if result.suite == suite.name]
    if not own:
        return Standing(suite, [], "no result")
    latest = own[-1]
    matching = [result for result in own if not _difference(suite, result, checkout)]
    runs = [result for result in matching if checkout.equals(result.commit)]
    if not runs:
        runs = [result for result in matching if result.commit == matching[-1].commit]
        failure = next((result for result in (latest, *runs) if result.verdict == FAILED), None)
        if failure or not runs:
            reason = f"failed on {short(failure.commit)}" if failure else _difference(suite, latest, checkout)
            return Standing(suite, [], reason, seconds=latest.seconds)
    failed_on = (short(result.commit) for result in matching if result.verdict == FAILED and result not in runs)
    return Standing(suite, runs, failed_on=list(dict.fromkeys(failed_on)), seconds=latest.seconds)


def exit_code(standings: Sequence[Standing]) -> int:
    """1 if a suite has failed or has not run, otherwise GOAL_MISSED if one has missed a goal."""
    others = [text for each in standings if (text := each.verdict) != PASSED]
    if not others:
        return 0
    return GOAL_MISSED if all(text.startswith(MISSED) for text in others) else 1


def table(commit: str, standings: Sequence[Standing]) -> str:
    lines = [f"| suite | result for {short(commit)} | ran on | seconds |", "|---|---|---|---|"]
    for each in standings:
        note = f"; failed on {', '.join(each.failed_on)} with the same covered files" if each.failed_on else ""
        seconds = ", ".join(str(run.seconds) for run in each.runs)
        lines.append(f"| {each.suite.name} | {each.verdict}{note} | {each.commits} | {seconds} |")
    return "\n".join([*lines, ""])


def preview(standings: Sequence[Standing], selected: Sequence[Standing]) -> str:
    """What a run would do with each suite, and why."""
    lines = ["| suite | would | because | last seconds |", "|---|---|---|---|"]
    for each in standings:
        if each in selected:
            action, reason = "run", each.reason or "it is named"
        elif each.runs:
            action, reason = "keep", f"{each.verdict} on {each.commits}"
        else:
            action, reason = "not run", each.suite.obstacle() or "it is not named"
        lines.append(f"| {each.suite.name} | {action} | {reason} | {'' if each.seconds is None else each.seconds} |")
    known = [each.seconds for each in selected if each.seconds is not None]
    total = f"{len(selected)} of {len(standings)} suites would run."
    if known:
        total += f" The last runs of {len(known)} of them took {sum(known) / 60:.0f} minutes."
    return "\n".join([*lines, "", total])
