"""Restarts the node process with the release and the settings that are installed now, if they can start."""

import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Final

from app.cli.output import print_error, print_line
from app.runtime import service_manager

_CHECK_SECONDS_MAX: Final = 50.0  # the node does nothing else meanwhile, so this must not trigger its watchdog
_RECHECK_SECONDS: Final = 20.0
_OBSTACLE_CHARS_MAX: Final = 500


class Restart:
    """Keeps the roles running while their next start would fail. `obstacle`: why, for the operator."""

    def __init__(self, root: Path, config: Path | None) -> None:
        self._arguments = ["--data-dir", str(root), *(("--config", str(config)) if config else ())]
        self._due_s = 0.0
        self.obstacle = ""

    def is_possible(self, settings_version: int = 0) -> bool:
        """Run the check, unless it has just failed. `settings_version`: of the shared settings, if they are new."""
        if time.monotonic() < self._due_s:
            return False
        reason = self._check()
        prefix = settings_obstacle(settings_version) if settings_version else "cannot restart until this is fixed"
        obstacle = reason and f"{prefix}: {reason}"[:_OBSTACLE_CHARS_MAX]
        if obstacle not in ("", self.obstacle):
            print_error(obstacle)
        self.obstacle = obstacle
        self._due_s = time.monotonic() + _RECHECK_SECONDS
        return not obstacle

    def forget(self) -> None:
        """No restart is requested."""
        self.obstacle = ""
        self._due_s = 0.0

    def _check(self) -> str:
        command = [*_program(), "node", "run", "--check", *self._arguments]
        environment = {name: value for name, value in os.environ.items() if name not in service_manager.VARIABLES}
        try:
            done = subprocess.run(  # noqa: S603 -- this program
                command, env=environment, capture_output=True, timeout=_CHECK_SECONDS_MAX, check=False
            )
        except subprocess.TimeoutExpired:
            return "`zapfs node run --check` does not finish"
        except OSError as error:
            return f"{command[0]} cannot be executed: {error.strerror}"
        lines = done.stderr.decode(errors="replace").splitlines()
        mistakes = [line.removeprefix("zapfs: ") for line in lines if line.startswith("zapfs: ")] or lines[-1:]
        return "" if done.returncode == 0 else "; ".join(mistakes) or f"the check exited with code {done.returncode}"


def settings_obstacle(version: int) -> str:
    """How the problem of a machine begins that cannot adopt this version."""
    return f"cannot apply version {version} of the shared settings"


def execute_again(reason: str) -> None:
    """Replace this process."""
    program = _program()
    print_line(f"restarting, as {reason}")
    os.execv(program[0], [*program, *sys.argv[1:]])  # noqa: S606 -- this program


def _program() -> list[str]:
    return [sys.executable, "-m", "app.cli"] if sys.argv[0].endswith(".py") else [sys.argv[0]]
