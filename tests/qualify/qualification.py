"""Selects the suites that a checkout needs, runs them, and records their results in build/qualify."""

import sys
from collections.abc import Collection, Sequence
from pathlib import Path

from tests.qualify import results, running
from tests.qualify.checkout import read_checkout, short
from tests.qualify.suites import Suite


class Qualification:
    """Runs the suites without a valid result, or only those whose name or family is in `names`."""

    def __init__(self, root: Path, suites: Sequence[Suite], names: Collection[str] = ()) -> None:
        self._root = root
        self._suites = running.in_order(suites)
        self._names = names
        self._file = root / "build/qualify/results.jsonl"
        self._results = results.read(self._file)
        self._checkout = read_checkout(root, {result.commit for result in self._results})
        self._folder = self._file.with_name(short(self._checkout.commit))

    def preview(self) -> str:
        """Uncommitted changes count as if they were committed."""
        standings = self._standings()
        return results.preview(standings, [each for each in standings if self._is_selected(each)])

    def run(self) -> int:
        """Prints the table, and returns the exit code."""
        if not self._checkout.equals(self._checkout.commit):
            sys.exit("make: the checkout has uncommitted changes, so results would not describe a commit. Commit them")
        self._folder.mkdir(parents=True, exist_ok=True)
        try:
            running.run([each.suite for each in self._standings() if self._is_selected(each)], self._start, self._end)
        finally:
            standings = self._standings()
            (self._folder / "results.md").write_text(table := results.table(self._checkout.commit, standings))
            print(table)
        return results.exit_code(standings)

    def _standings(self) -> list[results.Standing]:
        return [results.standing(suite, self._results, self._checkout) for suite in self._suites]

    def _is_selected(self, standing: results.Standing) -> bool:
        suite = standing.suite
        is_wanted = suite.name in self._names or suite.family in self._names if self._names else not standing.runs
        return is_wanted and not suite.obstacle()

    def _start(self, suite: Suite) -> Path:
        self._require_same_files(f"before {suite.name}")
        log = self._folder / f"{suite.name}.log"
        print(f"make: running {suite.name}; its output is in {log}", flush=True)
        return log

    def _end(self, suite: Suite, verdict: str, seconds: int) -> None:
        if verdict != results.FAILED:  # otherwise an earlier success would stand
            self._require_same_files(f"during {suite.name}, so its result was discarded")
        self._results.append(results.Result(suite.name, suite.command, self._checkout.commit, verdict, seconds))
        results.append(self._file, self._results[-1])
        print(f"make: {suite.name}: {verdict}", flush=True)

    def _require_same_files(self, when: str) -> None:
        commit = self._checkout.commit
        if not read_checkout(self._root, [commit]).equals(commit):
            sys.exit(f"make: the checkout has changed {when}. Commit or undo the change, and run `make qualify` again")
