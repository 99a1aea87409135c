"""The front process of every role: opens its sockets, then starts, watches and stops its child processes.

If one child ends by itself, all are stopped, unless it is replaceable. No child is ever left running.
"""

import os
import select
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, Protocol

import app
from app.cli.output import print_error
from app.cli.serve import prefork
from app.cli.serve.prefork import ForkedProcess
from app.cli.serve.probes import Probe, first_failure
from app.cli.serve.starting import ChildProgress
from app.cli.serve.watchdog import Watchdog
from app.core.callbacks import do_nothing, empty_text
from app.core.errors import Full, StoreError, Unavailable
from app.core.limits import READY_SECONDS_MAX
from app.operations.node.data_dir import CannotStart, InvalidSetting
from app.runtime import service_manager
from app.runtime.presence import exists
from app.runtime.process import adopt_orphans, descendants, give_terminal, lead_group, reap_orphans
from migrations.run import MigrationError, MigrationPending
from roles.node import inherited_config
from roles.node.inherited_config import InheritedConfig

_ROOT = Path(app.__file__).parent.parent
_STOPS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
_QUICK_SECONDS = 3.0
_DRAIN_MARGIN_SECONDS = 5.0  # beyond what the children themselves allow their requests
_PROBE_SECONDS = 0.05
_HANGING_SECONDS = 5.0  # for killed processes when a disk is lost
EXIT_FAILED: Final = 1
EXIT_NO_RESTART: Final = 2
"""Exit codes of the front process. After the second one, a restart with the same settings would not help."""
_NO_RESTART_CODES: Final = frozenset({EXIT_NO_RESTART, 4})  # 4: gunicorn's, after a worker that can never start
GUNICORN: Final = ("-m", "gunicorn", "-c", str(_ROOT / "gunicorn.conf.py"), "wsgi:application")
Process = subprocess.Popen[bytes] | ForkedProcess


@dataclass(slots=True)
class ChildProcess:
    """One child process. `descriptors`: what it inherits besides `listeners`. `arguments`: of the Python interpreter; a
    gunicorn master by default. `needs`: a file that must exist before it is started. `forked`: a process that waits to
    become this child; without one, a new interpreter is started."""

    role: str
    environment: dict[str, str]
    descriptors: tuple[int, ...]
    listeners: tuple[socket.socket, ...]
    arguments: tuple[str, ...] = GUNICORN
    needs: Path | None = None
    forked: ForkedProcess | None = None
    process: Process | None = None

    def start(self) -> bool:
        """Start it in this process group, if the file it needs exists; returns whether it was started. Its ports stay
        open exactly as long as its processes live."""
        if self.needs is not None and not exists(self.needs):
            return False
        descriptors = (*self.descriptors, *(listener.fileno() for listener in self.listeners))
        if self.forked is not None and self.forked.start(self.arguments, self.environment, descriptors):
            self.process = self.forked
        else:
            self.process = subprocess.Popen(  # noqa: S603 -- our own interpreter and files
                [sys.executable, *self.arguments], env=self.environment, stdin=subprocess.DEVNULL, pass_fds=descriptors
            )
        for listener in self.listeners:
            listener.close()
        return True


class ReplaceableChild(Protocol):
    """A child process that the server can run without. The supervisor stops its `process` with the others."""

    process: Process | None

    def check(self, *, may_start: bool) -> None:
        """Start or replace the process, and kill it if it hangs. Called at least once a second; never waits."""

    def close(self) -> None:
        """Called after the process has ended."""


class ServerFailed(Exception):
    """The server must end; the text says why. `code`: exit code. `at_once`: kill the children instead of draining
    them."""

    def __init__(self, reason: str, code: int = EXIT_FAILED, *, at_once: bool = False) -> None:
        super().__init__(reason)
        self.code = code
        self.at_once = at_once


class Supervisor:
    """Runs the child processes from start to end."""

    def __init__(
        self,
        children: list[ChildProcess],
        drain_seconds: int,
        ready_seconds: float = READY_SECONDS_MAX,
        lost: Callable[[], str] = empty_text,
    ) -> None:
        """Configure the supervision.

        `ready_seconds`: how long the children may be unready without progress; infinite if they wait for others.
        `lost` is called every second; it returns why the server's directories were lost, "" while they are there.
        """
        self._children = children
        self._drain_seconds = drain_seconds
        self._ready_seconds = ready_seconds
        self._why_lost = lost
        self.replaceable: list[ReplaceableChild] = []
        self.at_stop: Callable[[], object] = do_nothing
        """Called when a signal asks for a stop, before the children drain."""
        self.before_drain: Callable[[], object] = do_nothing
        """Called before the children drain, for any reason."""
        self._stops = 0
        self._watchdog = Watchdog(service_manager.watchdog_seconds(os.environ))
        self._wake_r, self._wake_w = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)

    def run(self, probes: Sequence[Probe], announce: Callable[[], None]) -> int:
        """Run the children until they stop.

        `announce` is called once every probe succeeds. Returns 0 after a signal and a drained stop,
        EXIT_NO_RESTART if a restart would not help, else EXIT_FAILED.
        """
        self._check_replaceable(may_start=True)
        prefork.discard_unused()
        signal.set_wakeup_fd(self._wake_w, warn_on_full_buffer=False)
        for number in _STOPS:
            if signal.getsignal(number) is not signal.SIG_IGN:  # stays ignored under nohup
                signal.signal(number, self._stop_asked)
        signal.signal(signal.SIGCHLD, lambda *_: None)
        code, patience = 0, float("inf")
        parts: tuple[Callable[[], None], ...] = (lambda: self._serve(probes, announce), self._drain)
        for part in parts:
            try:
                part()
            except ServerFailed as end:
                print_error(str(end))
                service_manager.show_status(str(end))
                code = end.code
                if end.at_once:
                    patience = _HANGING_SECONDS
                    break
        for pid in descendants():  # a master that hangs in a call to a disk does not take its workers with it
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        _reap_all(patience)
        for child in self.replaceable:
            child.close()
        return code

    @property
    def was_stopped(self) -> bool:
        """Whether a signal has asked for a stop."""
        return bool(self._stops)

    def _stop_asked(self, *_: object) -> None:
        self._stops += 1

    def _serve(self, probes: Sequence[Probe], announce: Callable[[], None]) -> None:
        """Return when a signal asks for a stop. Raises ServerFailed."""
        with service_manager.long_step("its processes are starting"):
            self._wait_ready(probes)
        if not self._stops:
            announce()
            service_manager.notify("READY=1", "STATUS=serving")
        while not self._stops:
            self._check_running("; stopping the other processes")
            self._check_hanging()
            self._pause(1.0)

    def _wait_ready(self, probes: Sequence[Probe]) -> None:
        """Return when all probes succeed or a signal asks for a stop. Meanwhile the reason for waiting is printed
        from time to time. Raises ServerFailed."""
        advanced = printed = time.monotonic()
        progress = ChildProgress()
        waiting = list(self._children)
        reason = "its processes are still starting"
        while not self._stops:
            waiting = [child for child in waiting if not child.start()]
            self._check_running(" before it was ready")
            trouble = first_failure(probes)
            if not waiting and trouble is None:
                return
            if trouble and trouble != reason:
                reason = trouble
                service_manager.show_status(f"waiting: {reason}")
            now = time.monotonic()
            if now - printed > READY_SECONDS_MAX / 6:
                print_error(f"waiting: {reason}")
                advanced = now if progress.has_advanced(now - printed) else advanced
                printed = now
            if now - advanced > self._ready_seconds:
                raise ServerFailed(f"not ready, and no progress for {self._ready_seconds:.0f} seconds: {reason}")
            self._pause(_PROBE_SECONDS)

    def _check_running(self, then: str) -> None:
        """Raises ServerFailed if the directories are lost or a child ended; `then` is added to the message."""
        self._check_directories()
        for child in self._children:
            if child.process is not None and (code := child.process.poll()) is not None:
                raise ServerFailed(
                    f"the {child.role} process {describe_exit(code)}{then}",
                    EXIT_NO_RESTART if code in _NO_RESTART_CODES else EXIT_FAILED,
                )
        self._check_replaceable(may_start=not self._stops)
        reap_orphans({process.pid for process in self._processes()})

    def _check_replaceable(self, *, may_start: bool) -> None:
        for child in self.replaceable:
            child.check(may_start=may_start)

    def _check_hanging(self) -> None:
        """Raises ServerFailed for a child that hangs, when a service manager watches over the server."""
        pid = self._watchdog.poll([process.pid for process in self._living()])
        for child in self._children:
            if child.process is not None and child.process.pid == pid:
                child.process.kill()  # it would not finish its requests, however long the others take for theirs
                raise ServerFailed(
                    f"the {child.role} process is not responding; stopping all processes so that the service manager "
                    "restarts the server"
                )

    def _check_directories(self) -> None:
        reason = self._why_lost()
        if reason:
            raise ServerFailed(reason, EXIT_NO_RESTART, at_once=True)

    def _drain(self) -> None:
        """Stop the children after their requests; at once after a second signal or a timeout. Raises ServerFailed."""
        asked = self._stops
        if asked:
            self.at_stop()
        self.before_drain()
        self._check_directories()
        allowed = self._drain_seconds + _DRAIN_MARGIN_SECONDS
        service_manager.notify("STOPPING=1", *(["STATUS=finishing running requests"] if asked else []))
        service_manager.extend_timeout(allowed + 2 * _QUICK_SECONDS)
        self._signal(signal.SIGTERM)
        deadline = time.monotonic() + allowed
        while self._living() and time.monotonic() < deadline and self._stops <= max(asked, 1):
            self._pause(0.1)
            self._check_replaceable(may_start=False)
            self._check_directories()
        self._signal(signal.SIGQUIT)
        deadline = time.monotonic() + _QUICK_SECONDS
        while self._living() and time.monotonic() < deadline:
            self._pause(0.05)

    def _processes(self) -> list[Process]:
        processes = [child.process for child in self._children] + [child.process for child in self.replaceable]
        return [process for process in processes if process is not None]

    def _living(self) -> list[Process]:
        return [process for process in self._processes() if process.poll() is None]

    def _signal(self, number: signal.Signals) -> None:
        for process in self._living():
            process.send_signal(number)

    def _pause(self, seconds: float) -> None:
        """Sleep until the time is over or a signal comes."""
        waiting = select.poll()
        waiting.register(self._wake_r, select.POLLIN)
        waiting.poll(max(0.0, seconds) * 1000)
        try:
            os.read(self._wake_r, 4096)
        except BlockingIOError:
            return


def describe_exit(code: int) -> str:
    """How a process ended, as the predicate of a sentence."""
    return f"was killed by signal {-code}" if code < 0 else f"exited with code {code}"


def _reap_all(patience: float) -> None:
    """Wait for all child processes, including workers whose master was killed; at most `patience` seconds. One that
    hangs in a call to a lost disk does nothing more after it. Only this process group counts: the process that
    accesses a backup directory has its own, and holds no lock or port."""
    deadline = time.monotonic() + patience
    with suppress(ChildProcessError):
        while time.monotonic() < deadline:
            if os.waitpid(0, os.WNOHANG)[0] == 0:
                time.sleep(_PROBE_SECONDS)


# --- preparation: the environment of the children


def run_front_process(serve: Callable[[], int], roles: Sequence[str]) -> int:
    """Run `serve` as the front process, which leads its process group. `roles`: of the children that it may start.
    Returns the exit code: of `serve`, 2 for a wrong or missing setting, 1 for another reason not to start."""
    terminal = lead_group()
    adopt_orphans()
    os.umask(0o077)  # other users of the machine must not read what is stored
    prefork.fork(roles)
    try:
        return serve()
    except CannotStart as refusal:
        print_error(str(refusal))
        service_manager.show_status(str(refusal))
        return refusal.code
    finally:
        prefork.discard_unused()
        if terminal is not None:
            give_terminal(terminal)


def refusal_for(error: StoreError | MigrationError) -> CannotStart:
    """The refusal to start after an error. Some pass by themselves, and a restart helps; the others are for the
    operator."""
    passes = isinstance(error, Unavailable | Full | MigrationPending)
    return CannotStart(str(error)) if passes else InvalidSetting(str(error))


def prepare_child(config: InheritedConfig, listener: socket.socket | None, lock: int, metrics: Path) -> ChildProcess:
    """The process for the role of `config`. It gets its settings only from there, not from the environment."""
    environment = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("ZAPFS_", "GUNICORN_")) and name not in service_manager.VARIABLES
    }
    fd = inherited_config.write(replace(config, lock=lock))
    environment[inherited_config.DESCRIPTOR_VARIABLE] = str(fd)
    environment["PROMETHEUS_MULTIPROC_DIR"] = str(metrics)
    program = inherited_config.PROGRAMS.get(config.role)
    return ChildProcess(
        config.role,
        environment,
        descriptors=(fd, lock),
        listeners=() if listener is None else (listener,),
        arguments=GUNICORN if program is None else ("-m", program),
        forked=prefork.take(config.role),
    )
