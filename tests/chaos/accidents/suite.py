"""Runs seeds in sandboxes, against one release."""

import shutil
import threading
from pathlib import Path

from tests.chaos.accidents.damage import SWAP
from tests.chaos.accidents.layouts import CLUSTER, FOUR_DISKS, ONE_DISK
from tests.chaos.accidents.sandbox import run_in_sandbox
from tests.chaos.accidents.scenario import Outcome, Plan, make_other_server, run_seed
from tests.support.server import ROOT

BROKEN = "the seed could not be run"


class Suite:
    """The logs of failed seeds stay in `directory`. `release`: a directory with the source of ZapFS. Thread-safe."""

    def __init__(self, directory: Path, release: Path = ROOT) -> None:
        self._directory, self._release = directory, str(release)
        self._locks = {layout: threading.Lock() for layout in (ONE_DISK, FOUR_DISKS, CLUSTER)}

    def run(self, plan: Plan) -> Outcome:
        """Run one seed."""
        directory = self._directory / f"seed-{plan.seed}"
        try:
            other = str(self._other_server(plan.layout)) if plan.accident in ("", SWAP) else ""
            outcome = Outcome(**run_in_sandbox(run_seed, directory, plan, self._release, other))
        except AssertionError as error:
            return Outcome(violations={BROKEN: str(error)})
        if not outcome.violations:
            shutil.rmtree(directory)
        return outcome

    def close(self) -> None:
        """Remove the other servers."""
        shutil.rmtree(self._directory / "other", ignore_errors=True)

    def _other_server(self, layout: str) -> Path:
        directory = self._directory / "other" / layout.replace(" ", "-")
        with self._locks[layout]:
            if not (directory / "files").exists():
                shutil.rmtree(directory, ignore_errors=True)
                run_in_sandbox(make_other_server, directory, layout, self._release)
        return directory / "files"
