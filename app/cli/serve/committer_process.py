"""Starts the committer of a server or gateway, and replaces it if it exits or hangs. The workers commit by themselves
meanwhile, so the node keeps running.

Manual: docs/internals/committer.md.
"""

import os
import socket
import time
from dataclasses import replace
from pathlib import Path
from typing import Final

import app
from app.cli.output import print_error
from app.cli.serve.supervisor import Process, describe_exit, prepare_child
from app.core.errors import Unavailable
from app.core.limits import COMMITTER_HEARTBEAT_SECONDS, COMMITTER_HEARTBEATS_MISSED_MAX, WORKER_SILENT_SECONDS_MAX
from app.runtime.installation import Installation
from app.runtime.process import runnable_cpu_seconds, waits_for_disk
from roles.node.inherited_config import InheritedConfig

_PAUSE_SECONDS_MAX: Final = 60.0  # before a replacement; a committer that ran for longer is replaced at once
_installation: Final = Installation(Path(app.__file__).parent.parent, ("app", "roles", "migrations"))


class CommitterProcess:
    """supervisor.ReplaceableChild. Arguments as for `prepare_child`."""

    def __init__(self, config: InheritedConfig, lock: int, metrics: Path) -> None:
        self._config = config
        self._lock = lock
        self._metrics = metrics
        self.process: Process | None = None
        self._heartbeats: socket.socket | None = None
        self._checks_left = 0.0  # without a heartbeat; counted, so that a pause of the whole machine is no hang
        self._cpu_seconds: float | None = None  # at the last check without a heartbeat, if it was runnable
        self._checked = 0.0
        self._started = 0.0
        self._next_start = 0.0
        self._pause_seconds = 0.0

    def check(self, *, may_start: bool) -> None:
        """See ReplaceableChild."""
        if self.process is not None:
            if (code := self.process.poll()) is None:
                self._kill_if_hung(self.process)
                return
            self.close()
            if may_start:
                self._schedule_replacement(describe_exit(code))
        if may_start and time.monotonic() >= self._next_start:
            self._start()

    def close(self) -> None:
        """See ReplaceableChild."""
        self.process = None
        if self._heartbeats is not None:
            self._heartbeats.close()
            self._heartbeats = None

    def _start(self) -> None:
        is_replacement = bool(self._started)
        self._started = time.monotonic()
        try:
            if is_replacement:  # a new interpreter must not run another release than the workers
                _installation.require_unchanged()
            self._launch()
        except Unavailable as error:
            print_error(f"warning: the committer process is not replaced, so concurrent writes are slower: {error}")
            self._next_start = float("inf")
        except OSError as error:
            self.close()
            self._schedule_replacement(f"could not be started ({error})")

    def _launch(self) -> None:
        self._heartbeats, theirs = socket.socketpair()
        self._heartbeats.setblocking(False)
        with theirs:
            child = prepare_child(replace(self._config, listener=theirs.fileno()), theirs, self._lock, self._metrics)
            try:
                child.start()
            finally:
                os.close(child.descriptors[0])  # its configuration
        self.process = child.process
        self._checks_left = round(WORKER_SILENT_SECONDS_MAX / COMMITTER_HEARTBEAT_SECONDS)

    def _schedule_replacement(self, reason: str) -> None:
        print_error(f"warning: the committer process {reason}; workers commit by themselves until it is replaced")
        now = time.monotonic()
        if now - self._started > _PAUSE_SECONDS_MAX:
            self._pause_seconds = 0.0
        self._next_start = now + self._pause_seconds
        self._pause_seconds = min(_PAUSE_SECONDS_MAX, max(1.0, 2 * self._pause_seconds))

    def _kill_if_hung(self, process: Process) -> None:
        """A process that waits for a disk is not hung: a signal would not end the wait, and DatabaseWatch acts."""
        now = time.monotonic()
        if now - self._checked < COMMITTER_HEARTBEAT_SECONDS:
            return
        self._checked = now
        if self._has_heartbeat():
            self._checks_left = COMMITTER_HEARTBEATS_MISSED_MAX
            self._cpu_seconds = None
        elif waits_for_disk(process.pid):
            self._checks_left = max(self._checks_left, COMMITTER_HEARTBEATS_MISSED_MAX)
        elif self._checks_left > 0:
            self._checks_left -= self._share_of_processor(process)
            if self._checks_left <= 0:
                print_error("warning: the committer process is not responding, and is killed")
                process.kill()

    def _share_of_processor(self, process: Process) -> float:
        """How much the last interval counts: a process that waits for a processor cannot send heartbeats."""
        earlier = self._cpu_seconds
        self._cpu_seconds = runnable_cpu_seconds(process.pid)
        if earlier is None or self._cpu_seconds is None:
            return 1.0
        return min(max(self._cpu_seconds - earlier, 0.0) / COMMITTER_HEARTBEAT_SECONDS, 1.0)

    def _has_heartbeat(self) -> bool:
        assert self._heartbeats is not None
        try:
            return bool(self._heartbeats.recv(1 << 16))
        except (BlockingIOError, ConnectionError):
            return False
