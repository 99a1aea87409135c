"""Runs tests in a copy of a checkout, with and without a fault."""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from importlib.util import cache_from_source
from pathlib import Path

import pytest

from tests.faults.table import Fault

_SUITES = {"quick": ("--suite", "quick"), "system": ("--suite", "system", "-m", "not outside_gate")}


class Trial:
    """Works in `root`, a copy of the checkout that may be changed."""

    def __init__(self, root: Path) -> None:
        self._root = root

    @classmethod
    def of_checkout(cls, checkout: Path, root: Path) -> "Trial":
        """Includes uncommitted changes, and the history, from which tests take earlier releases."""
        subprocess.run(["git", "clone", "--quiet", "--shared", "--no-checkout", checkout, root], check=True)
        listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        for name in subprocess.check_output(listing, cwd=checkout, text=True).split("\0"):
            if (checkout / name).is_file():
                (root / name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(checkout / name, root / name)
        return cls(root)

    def suites_of(self, tests: Sequence[str]) -> dict[str, str]:
        """The suite of each of these tests that the gate runs."""
        gate = re.sub("#.*", "", (self._root / "tests/gate.txt").read_text()).split()
        listed = [test for test in tests if any(f"{test}::".startswith((f"{one}::", f"{one}[")) for one in gate)]
        suites = dict.fromkeys(self._collected("system", listed), "system")
        others = [test for test in tests if test not in suites]
        return suites | dict.fromkeys(self._collected("quick", others), "quick")

    def _collected(self, suite: str, tests: Sequence[str]) -> list[str]:
        files = sorted({test.partition("::")[0] for test in tests})
        lines = self.run(suite, "--collect-only", *files).stdout.splitlines() if files else []
        return [test for test in tests if any(line == test or line.startswith(f"{test}[") for line in lines)]

    def run(self, suite: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        """The processes that tests start import the copy too."""
        return subprocess.run(
            [sys.executable, "-m", "pytest", "-n", "0", *_SUITES[suite], *arguments],
            cwd=self._root,
            env=os.environ | {"PYTHONPATH": str(self._root)},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def failure_with(self, fault: Fault, suite: str) -> str:
        """The error of the fault's test; "" if it passes, or fails only because the changed code cannot run."""
        with self._containing(fault):
            done = self.run(suite, "--exitfirst", "--tb=short", fault.test)
        errors = re.findall(r"^E\s+(\S.*)", done.stdout, re.MULTILINE)
        if done.returncode != pytest.ExitCode.TESTS_FAILED or any(error.startswith("NameError") for error in errors):
            return ""
        return errors[0] if errors else "failed"

    @contextmanager
    def _containing(self, fault: Fault) -> Iterator[None]:
        path = self._root / fault.file
        source = path.read_text()
        _replace(path, fault.faulty(source))
        try:
            yield
        finally:
            _replace(path, source)


def _replace(path: Path, source: str) -> None:
    """Python would keep the compiled form of a file of the same size and second."""
    path.write_text(source)
    Path(cache_from_source(str(path))).unlink(missing_ok=True)
