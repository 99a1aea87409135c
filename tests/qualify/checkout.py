"""How the files of the checkout differ from the commits that have results."""

import subprocess
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

SAVED_RESULTS = "tests/qualification.jsonl"
"""A copy of build/qualify/results.jsonl. It is not a change, so saving it neither voids a pass nor hides a failure."""


class Checkout(NamedTuple):
    """The files on disk, and the commit that is checked out.

    `changes`: for each commit, the files that differ from it, including uncommitted, deleted and renamed ones.
    It lacks the commits that the repository does not have."""

    commit: str
    files: frozenset[str]
    changes: Mapping[str, Sequence[str]]

    def equals(self, commit: str) -> bool:
        return commit in self.changes and not self.changes[commit]


def short(commit: str) -> str:
    return commit[:8]


def read_checkout(root: Path, commits: Iterable[str] = ()) -> Checkout:
    """Compares contents and not history, so a commit from before a rebase serves as long as git keeps it."""

    def names(command: str, *arguments: str) -> list[str]:
        return subprocess.check_output(["git", command, "-z", *arguments], cwd=root, text=True).split("\0")[:-1]

    def exists(commit: str) -> bool:
        command = ["git", "cat-file", "-e", f"{commit}^{{commit}}"]
        return subprocess.call(command, cwd=root, stderr=subprocess.DEVNULL) == 0

    head = subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=root, text=True).strip()
    untracked = names("ls-files", "--others", "--exclude-standard")
    changes = {
        commit: sorted({*names("diff", "--name-only", "--no-renames", commit, "--"), *untracked} - {SAVED_RESULTS})
        for commit in filter(exists, {head, *commits})
    }
    return Checkout(head, frozenset({*names("ls-files"), *untracked} - {*names("ls-files", "--deleted")}), changes)
