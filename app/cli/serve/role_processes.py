"""Starts and stops the role processes of `zapfs cluster` and `zapfs node`."""

import http.client
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import Final

import app
from app.cli.serve.prefork import ForkedProcess
from app.cli.serve.role_plan import DATABASE, FILE_HOST, GATEWAY, MANAGER, Member

INHERITED_VARIABLES: Final = ("ZAPFS_LDAP_", "ZAPFS_OIDC_", "ZAPFS_IDENTITY_", "ZAPFS_AUDIT_")
"""Variables that the nodes inherit, because they do not affect the layout."""
STOP_ORDER: Final = (GATEWAY, FILE_HOST, MANAGER, DATABASE)
"""Each role needs those after it to finish its work."""
_STEP_SECONDS: Final = 0.1
_EXIT_POLL_SECONDS: Final = 0.01
_ROOT = Path(app.__file__).parent.parent


class ClusterProcess:
    """The front process of a node, or the database server. `log`: None to share the output of this process."""

    def __init__(self, name: str, command: Sequence[str], log: Path | None) -> None:
        self.name = name
        self.command = list(command)
        self.log = log
        self._process: subprocess.Popen[bytes] | ForkedProcess | None = None

    def start(self, at_birth: Callable[[], None] | None = None) -> None:
        """Start it in its own session, so that Ctrl-C does not reach it. `at_birth` runs in the child before the
        command. Raises OSError."""
        environment = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith("ZAPFS_") or name.startswith(INHERITED_VARIABLES)
        }
        with self.log.open("ab") if self.log else nullcontext() as log:
            self._process = subprocess.Popen(  # noqa: S603 -- our own interpreter, or a server found on this machine
                self.command,
                cwd=_ROOT,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
                preexec_fn=at_birth,
            )

    def adopt(self, process: ForkedProcess) -> None:
        """Watch a process that was forked instead of started."""
        self._process = process

    @property
    def pid(self) -> int | None:
        """Its process id, which is also the id of its session and group; None before the start."""
        return None if self._process is None else self._process.pid

    def ended(self) -> int | None:
        """Its exit code; None while it runs or if it was never started."""
        return None if self._process is None else self._process.poll()

    def alive(self) -> bool:
        """Whether it runs."""
        return self._process is not None and self._process.poll() is None

    def signal(self, number: signal.Signals) -> None:
        """Send a signal to the front process, which stops its children."""
        if self.alive() and self._process is not None:
            self._process.send_signal(number)

    def wait(self, seconds: float) -> bool:
        """Wait for its end; returns whether it came in time."""
        deadline = time.monotonic() + seconds
        while self.alive() and time.monotonic() < deadline:
            time.sleep(_EXIT_POLL_SECONDS)
        return not self.alive()

    def last_line(self) -> str:
        """The last line of its log."""
        try:
            lines = self.log.read_text(errors="replace").strip().splitlines() if self.log else []
        except OSError:
            return ""
        return lines[-1] if lines else ""


ZAPFS: Final = (sys.executable, "-m", "app.cli")
"""The command line of this program."""


def process_of_member(member: Member, logs: Path, zapfs: Sequence[str] = ZAPFS) -> ClusterProcess:
    """The process of a node, not started yet."""
    command = [*zapfs, *member.kind.split(), "--config", str(member.config)]
    return ClusterProcess(member.node_id, command, logs / f"{member.node_id}.log")


def run_migration(member: Member, logs: Path, zapfs: Sequence[str] = ZAPFS) -> bool:
    """Run `zapfs migrate` for the database; returns whether it succeeded."""
    command = [*zapfs, "migrate", "--config", str(member.config)]
    with (logs / "migrate.log").open("ab") as log:
        return subprocess.run(command, stdout=log, stderr=log, stdin=subprocess.DEVNULL, check=False).returncode == 0  # noqa: S603 -- our own


def is_ready(address: tuple[str, int]) -> bool:
    """Whether /ready of a node returns 200."""
    connection = http.client.HTTPConnection(*address, timeout=2.0)
    try:
        connection.request("GET", "/ready")
        return connection.getresponse().status == 200
    except (OSError, http.client.HTTPException):
        return False
    finally:
        connection.close()


def stop_processes(processes: Iterable[ClusterProcess], seconds: float, hurried: Callable[[], bool]) -> list[str]:
    """Stop them together. Returns the names of those that had to be killed after `seconds`, or because of `hurried`."""
    living = [process for process in processes if process.alive()]
    for process in living:
        process.signal(signal.SIGTERM)
    deadline = time.monotonic() + seconds
    killed = []
    for process in living:
        while not process.wait(_STEP_SECONDS) and time.monotonic() < deadline and not hurried():
            pass
        if process.alive():
            process.signal(signal.SIGKILL)
            process.wait(seconds)
            killed.append(process.name)
    return killed
