"""Runs the commands of the guide, and compares their output with the output that the page shows.

A block `sh NAME` is one step. A block `text` directly after it shows its output, or a part of it.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass

from tests.support.server import ROOT

GUIDE = ROOT / "docs/guide"
_STEP = re.compile(r"^```sh ([\w-]+)\n((?:(?!```).*\n)*)```\n(?:\n?```text\n((?:(?!```).*\n)*)```$)?", re.MULTILINE)
_UNIT = r"(?: (?:B|[KMGT]iB|[kMGT]B|bytes|ms|s|min|h|seconds?|minutes?))?"


@dataclass(frozen=True)
class Step:
    """The commands of one block, and the output that the page shows for them."""

    name: str
    script: str
    shown: str

    def missing_lines(self, output: str) -> list[str]:
        """The shown lines that `output` lacks, in their order.

        The width of blanks is ignored. A word with a digit stands for any word, because IDs, times, sizes and
        addresses vary. Three dots stand for any text.
        """
        remaining = [" ".join(line.split()) for line in output.splitlines()]
        missing = []
        for line in self.shown.splitlines():
            if line.strip() in ("", "..."):
                continue
            pattern = _pattern(line)
            index = next((at for at, real in enumerate(remaining) if pattern.fullmatch(real)), None)
            if index is None:
                missing.append(line)
            else:
                del remaining[: index + 1]
        return missing


def _pattern(line: str) -> re.Pattern[str]:
    pieces = re.split(rf"( ?\.\.\. ?|\S*\d\S*{_UNIT}(?!\S))", " ".join(line.split()))
    parts = []
    for index, piece in enumerate(pieces):
        if index % 2 == 0:
            parts.append(re.escape(piece))
        else:
            parts.append(".*" if piece.strip() == "..." else rf"\S+{_UNIT}")
    return re.compile("".join(parts))


class Chapter:
    """A page of the guide. A test runs its steps by name, and ends with `assert_all_ran`."""

    def __init__(self, page: str) -> None:
        found = [Step(*groups) for groups in _STEP.findall((GUIDE / page).read_text())]
        self.steps = {step.name: step for step in found}
        assert len(self.steps) == len(found), f"two blocks of {page} have the same name"
        self._waiting = set(self.steps)

    def run(self, name: str, shell: Callable[[str], str]) -> str:
        """Run a step, and check its output. `shell` runs a script, and returns its standard output and error."""
        step = self.steps[name]
        output = shell(step.script)
        missing = step.missing_lines(output)
        assert missing == [], f"the output of step {name} lacks {missing}:\n{output}"
        self._waiting.discard(name)
        return output

    def assert_all_ran(self, *, except_for: tuple[str, ...] = ()) -> None:
        """Fail if a step has not run. `except_for` names those that another test runs."""
        assert self._waiting == set(except_for)
