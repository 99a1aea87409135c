"""Forks the children of a front process before it opens anything.

A new interpreter would import the same modules again, which is most of the time that a start takes. A process that is
forked this early shares them, and inherits no thread, database connection or lock. It imports the rest of its role
while the front process checks the data directory, and then receives its environment and descriptors over a socket.
"""

import gc
import json
import os
import runpy
import signal
import socket
import sys
import warnings
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from importlib import import_module
from typing import Final, NoReturn

from setproctitle import setproctitle

from app.runtime.process import die_with_parent, prepare_fork
from roles.node import inherited_config

_DESCRIPTORS_MAX: Final = 3  # the configuration, the lock and a listener
_RECEIVE_BYTES: Final = 1 << 16


@dataclass(slots=True)
class ForkedProcess:
    """A child process, with the methods of subprocess.Popen that the supervisor uses."""

    pid: int
    channel: socket.socket | None = None  # until it is started
    returncode: int | None = None

    def start(self, arguments: Sequence[str], environment: Mapping[str, str], descriptors: Sequence[int]) -> bool:
        """Run `python -m MODULE ...` in it. `descriptors`: the inherited configuration, its lock and its listener.
        Returns False if the process has already exited."""
        assert self.channel is not None
        try:
            with self.channel:
                socket.send_fds(self.channel, [b" "], descriptors)
                self.channel.sendall(json.dumps([arguments, environment]).encode())
        except OSError:
            self.discard()
            return False
        return True

    def poll(self) -> int | None:
        """The exit code, negative for a signal; None while it runs."""
        return self._wait(os.WNOHANG)

    def send_signal(self, number: int) -> None:
        """Does nothing once the process has exited, because its ID may have been reused."""
        if self.poll() is None:
            os.kill(self.pid, number)

    def kill(self) -> None:
        """Send SIGKILL."""
        self.send_signal(signal.SIGKILL)

    def discard(self) -> None:
        """End a process that was not started, and wait for it."""
        if self.channel is not None:
            self.channel.close()
        self.kill()
        self._wait(0)

    def _wait(self, options: int) -> int | None:
        if self.returncode is None:
            try:
                pid, status = os.waitpid(self.pid, options)
                self.returncode = os.waitstatus_to_exitcode(status) if pid else None
            except ChildProcessError:  # it was reaped with the orphans
                self.returncode = 1
        return self.returncode


_waiting: dict[str, ForkedProcess] = {}


def share(modules: Sequence[str]) -> None:
    """Import modules that stay for the life of the process. Before `fork`, all children share their memory."""
    gc.disable()  # as in app/cli/command.py
    for module in modules:
        import_module(module)
    gc.freeze()
    gc.enable()


def fork(roles: Sequence[str]) -> None:
    """Fork a process for each role. In those processes this never returns: it raises SystemExit at their end."""
    parent = os.getpid()
    prepare_fork()
    for role in roles:
        ours, theirs = socket.socketpair()
        if (pid := os.fork()) == 0:
            for channel in (ours, *(other.channel for other in _waiting.values() if other.channel)):
                channel.close()
            _leave_front_process(role, parent, theirs.fileno())
            _run(role, theirs)
        theirs.close()
        _waiting[role] = ForkedProcess(pid, ours)


def take(role: str) -> ForkedProcess | None:
    """The process that was forked for a role. There is none for a second start, as after a failover."""
    return _waiting.pop(role, None)


def discard_unused() -> None:
    """End the processes that were not taken."""
    while _waiting:
        _waiting.popitem()[1].discard()


def _leave_front_process(role: str, parent: int, channel: int) -> None:
    for number in (signal.SIGINT, signal.SIGHUP):  # a terminal sends these to the group; the front process acts on them
        signal.signal(number, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    die_with_parent(parent)
    setproctitle(f"zapfs-{role}")
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    for name in os.listdir("/proc/self/fd"):  # such as the sockets that systemd passed
        if int(name) not in (0, 1, 2, channel):
            with suppress(OSError):  # the descriptor of the listing is closed already
                os.close(int(name))


def _run(role: str, channel: socket.socket) -> NoReturn:
    if role == inherited_config.MANAGER:  # S3 does not need it to serve, and would share the cores with its imports
        channel.recv(1, socket.MSG_PEEK)
    share(inherited_config.modules_of(role))
    with channel:
        _, descriptors, _, _ = socket.recv_fds(channel, 1, _DESCRIPTORS_MAX)
        if not descriptors:  # the front process refused to start
            os._exit(0)
        (_, module, *arguments), environment = json.loads(b"".join(iter(lambda: channel.recv(_RECEIVE_BYTES), b"")))
    os.environ.clear()
    os.environ.update(environment)
    _adopt(*descriptors)
    sys.argv[1:] = arguments
    warnings.filterwarnings("ignore", module="runpy")  # that the module is already imported
    runpy.run_module(module, run_name="__main__")
    sys.exit(0)


def _adopt(config: int, lock: int, listener: int = -1) -> None:
    """The descriptors have other numbers in this process than in the front process."""
    variable = inherited_config.DESCRIPTOR_VARIABLE
    os.environ[variable] = str(config)
    os.environ[variable] = str(inherited_config.write(replace(inherited_config.read(), lock=lock, listener=listener)))
    os.close(config)
