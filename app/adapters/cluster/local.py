"""The control state within one machine: one process writes it, the others follow its files and submit commands.

- `StateFileWriter` applies commands in the manager process of `zapfs server`. A change is durable, and visible to every
  follower's next `refresh`, before `submit` returns.
- `StateFileMirror` writes the state of a cluster to a node's disk, for its workers and for a start without managers.
- Workers submit commands over a Unix socket in the data directory, which only the server's user can open.

Manual: docs/internals/cluster.md.
"""

import fcntl
import json
import os
import socket
import struct
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from time import monotonic
from typing import Any, Final

from app.adapters.cluster import replaced_states, state_file
from app.adapters.cluster.state_file import file_signature
from app.adapters.cluster.state_journal import STATE_FILE, JournaledStateReader, JournaledStateWriter, JournalEntry
from app.core.callbacks import do_nothing
from app.core.cluster import ClusterState, Command, Outcome, apply
from app.core.cluster.restore_transitions import why_not_empty
from app.core.errors import Conflict, Corrupt, Missing, StoreError, Unavailable
from app.core.limits import (
    CLUSTER_POLL_SECONDS,
    COMMAND_SEEN_POLL_SECONDS,
    COMMAND_SEEN_SECONDS_MAX,
    COMMAND_SOCKET_CONNECTIONS_MAX,
    COMMAND_SOCKET_SECONDS_MAX,
    CONTROL_COMMAND_BYTES_MAX,
    CONTROL_DELTAS_KEPT,
    CONTROL_RETRY_SECONDS_MAX,
    STATE_CHECK_SECONDS,
    STATE_FILE_WRITE_SECONDS_MIN,
)
from app.ports.cluster import Cluster
from app.runtime.durable_files import make_directory
from app.runtime.telemetry.tolerated import warn_on_error

RunBlocking = Callable[..., Any]
"""Calls a function that may block: `ThreadPool.call` in a process with gevent, otherwise `run_in_this_thread`."""

SOCKET: Final = "commands"
_TRIES: Final = 2
_BARRIER: Final = b"barrier"  # sent instead of a command
_LENGTH: Final = struct.Struct(">I")


def run_in_this_thread(function: Callable[..., Any], *args: Any) -> Any:
    """A RunBlocking for processes without gevent."""
    return function(*args)


class StateFileFollower:
    """Reads acknowledged states. `refresh` is called every CLUSTER_POLL_SECONDS, and usually costs two stats."""

    def __init__(self, directory: Path, run: RunBlocking = run_in_this_thread) -> None:
        """Raises Missing without a state, Unavailable, and Corrupt with a text that says how to recover."""
        self._run = run
        self._turn = threading.Lock()
        self._files = JournaledStateReader(directory / STATE_FILE)

    def state(self) -> ClusterState:
        """The state as of the last refresh."""
        return self._files.state

    def submit(self, command: Command) -> Outcome:
        """Always raises Unavailable."""
        raise Unavailable(
            f"this process cannot change the control state ({type(command).__name__}); only the manager can"
        )

    def refresh(self) -> bool:
        """Read a changed state; whether there was one. Raises Corrupt, Unavailable, and keeps the old state then."""
        with self._turn:
            if not self._files.is_stale():
                return False
            before = self._files.state
            self._run(self._files.refresh)
            return self._files.state is not before

    def close(self) -> None:
        """Does nothing: no file stays open."""


class StateFileWriter:
    """Applies commands and writes the state. One process per directory. Each `submit` costs one fdatasync."""

    def __init__(
        self,
        directory: Path,
        run: RunBlocking = run_in_this_thread,
        *,
        create: bool = False,
        copy: Callable[[ClusterState], object] = do_nothing,
    ) -> None:
        """Open the control state for writing.

        `create`: begin with an empty state where there is none. `copy` is called with the state after each change of
        the files, before it is acknowledged; it may block.

        Without `create` a missing state raises Missing, because its accounts may have been lost. Raises Unavailable
        when another process writes here, Corrupt.
        """
        self._path = directory / STATE_FILE
        self._run = run
        self._copy = copy
        self._turn = threading.Lock()
        self._files = JournaledStateWriter(self._path)
        if create:
            make_directory(directory, 0o700, parents=True)
        self._lock = _writer_lock(directory)
        try:
            self._state = self._load_or_create(create)
            self._written = self._files.signatures()
        except BaseException:
            self._unlock()
            raise

    def _load_or_create(self, create: bool) -> ClusterState:
        if file_signature(self._path) is not None:
            return self._files.read()
        if not create:
            raise Missing(f"{self._path}, which stores the accounts, is missing. Restore it from a backup")
        state = ClusterState()
        self._files.replace(state)
        return state

    def state(self) -> ClusterState:
        """The newest state."""
        return self._state

    def submit(self, command: Command) -> Outcome:
        """See Cluster. Raises Full, Unavailable; the old state remains valid then."""
        return self.submit_all([command])[0]

    def submit_all(self, commands: Sequence[Command]) -> list[Outcome]:
        """Apply several commands in order, with one fdatasync for all."""
        with self._turn:
            if self._lock < 0:
                raise Unavailable("the control state is closed")
            state, outcomes, changes = self._state, [], []
            for command in commands:
                new_state, outcome = apply(state, command)
                if new_state is not state:
                    changes.append(JournalEntry(new_state.version, state_file.encode_command(command)))
                state = new_state
                outcomes.append(outcome)
            if changes:
                self._run(self._append, state, changes)
                self._state = state
                self._run(self._copy, state)
            return outcomes

    def repair(self) -> bool:
        """Write the files again from memory if they were damaged, deleted or replaced; whether they were. Reads both
        files. Raises Full, Unavailable."""
        with self._turn:
            if self._lock < 0 or not self._run(self._repair):
                return False
            self._run(self._copy, self._state)
            return True

    def _append(self, state: ClusterState, changes: Sequence[JournalEntry]) -> None:
        if self._files.signatures() != self._written:
            self._repair()
        self._files.append(state, changes)
        self._written = self._files.signatures()

    def _repair(self) -> bool:
        if not self._files.repair():
            return False
        self._written = self._files.signatures()
        return True

    def close(self) -> None:
        """Close the files and release the writer's lock. Idempotent."""
        if self._lock >= 0:
            with self._turn:
                with warn_on_error("control state not repaired", StoreError, path=str(self._path)):
                    self._repair()
                self._files.close()
                try:
                    self._copy(self._state)
                finally:
                    self._unlock()

    def _unlock(self) -> None:
        os.close(self._lock)
        self._lock = -1


def _writer_lock(directory: Path) -> int:
    try:
        fd = os.open(directory / "writer.lock", os.O_RDWR | os.O_CREAT, 0o600)
    except OSError as error:
        raise Unavailable(f"{directory}: {error.strerror}") from error
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        os.close(fd)
        raise Unavailable(f"{directory}: another process writes the control state; stop it first") from None
    return fd


class StateFileMirror:
    """Writes the newest state given to `save` to disk, at most once every STATE_FILE_WRITE_SECONDS_MIN."""

    def __init__(self, directory: Path, run: RunBlocking = run_in_this_thread) -> None:
        make_directory(directory, 0o700, parents=True)
        self._path = directory / STATE_FILE
        self._run = run
        self._files = JournaledStateWriter(self._path)
        self._turn = threading.Lock()
        self._writing = threading.Lock()  # guards `_files`
        self._newest: ClusterState | None = None
        self._saved = ClusterState()
        self.on_saved: Callable[[], object] = do_nothing  # called by the writing thread after each write
        self._changes: list[JournalEntry] | None = None  # since the state on disk; None: write the whole state
        self._replaced: list[ClusterState] = []  # by restores, and not set aside yet
        self._wake = threading.Event()
        self._closing = threading.Event()
        self._thread: threading.Thread | None = None

    def load(self) -> ClusterState | None:
        """The state that an earlier run saved. None when it is missing or damaged: the managers have it.

        Raises Unavailable when it cannot be read.
        """
        if file_signature(self._path) is None:
            return None
        try:
            self._newest = self._files.read()
        except Corrupt:
            return None
        self._changes = []
        self._saved = self._newest
        return self._newest

    def saved(self) -> ClusterState:
        """The state on disk; an empty one before the first."""
        return self._saved

    def start(self, on_error: Callable[[StoreError], object]) -> None:
        """Start writing, in a thread of its own. After an error `on_error` is called, and the write is retried."""
        self._thread = threading.Thread(target=self._serve, args=(on_error,), name="mirror", daemon=True)
        self._thread.start()

    def save(self, state: ClusterState, command: bytes = b"") -> None:
        """Queue a state for writing. `command`: the one that led to it from the last saved state, b"" if unknown.

        Raises Conflict when the state is of another cluster than the saved one. An empty cluster may change its id by
        the restore of a backup.
        """
        cluster_id = self._newest.cluster_id if self._newest is not None else ""
        was_restored = state.restored and self._newest is not None and not why_not_empty(self._newest)
        if cluster_id and state.cluster_id != cluster_id and not was_restored:
            managed = f"cluster {state.cluster_id}" if state.cluster_id else "no cluster"
            raise Conflict(f"{self._path} belongs to cluster {cluster_id}, but the managers manage {managed}")
        with self._turn:
            if state is self._newest:
                return
            old = self._newest
            if old and (old.restored, old.imported) != (state.restored, state.imported) and why_not_empty(old):
                self._replaced.append(replace(old, staged=None))
            if not command or (self._changes is not None and len(self._changes) >= CONTROL_DELTAS_KEPT):
                self._changes = None
            if self._changes is not None:
                self._changes.append(JournalEntry(state.version, command))
            self._newest = state
        self._wake.set()

    def repair(self) -> bool:
        """See StateFileWriter."""
        with self._writing:
            return not self._closing.is_set() and bool(self._run(self._files.repair))

    def close(self) -> None:
        """Write the newest state if possible, then stop."""
        self._closing.set()
        self._wake.set()
        if self._thread is not None:
            self._thread.join()
        with self._writing:
            self._files.close()

    def _serve(self, on_error: Callable[[StoreError], object]) -> None:
        last = False
        while not last:
            self._wake.wait()
            self._wake.clear()
            last = self._closing.is_set()
            pause = STATE_FILE_WRITE_SECONDS_MIN
            try:
                with self._writing:
                    self._write()
            except StoreError as error:
                on_error(error)
                self._wake.set()
                pause = CONTROL_RETRY_SECONDS_MAX
            self._closing.wait(pause)

    def _write(self) -> None:
        with self._turn:
            newest, changes = self._newest, self._changes
            self._changes = []
        if newest is None or changes == []:
            return
        try:
            while self._replaced:
                self._run(replaced_states.set_aside, self._path.parent, self._replaced[0])
                del self._replaced[0]
            if changes is None:
                self._run(self._files.replace, newest)
            else:
                self._run(self._files.append, newest, changes)
        except StoreError:
            with self._turn:
                self._changes = None
            raise
        self._saved = newest
        self.on_saved()


class CommandSocketClient:
    """app.ports.cluster.Cluster for workers: follows the state on disk, and submits commands over the node's socket."""

    def __init__(self, directory: Path, follower: StateFileFollower) -> None:
        """Use the state and the socket in `directory`."""
        self._directory = directory
        self._follower = follower
        self._follow_at = self._last_check_s = 0.0
        self.state = follower.state  # the newest state known here
        self._pause = threading.Event()  # never set; waiting for it pauses only the calling thread or greenlet

    def refresh(self) -> bool:
        """See StateFileFollower."""
        return self._follower.refresh()

    def follow(self) -> None:
        """Before a request: read a state that has changed, so that a revoked key is rejected by the next request.
        Checks at most every STATE_CHECK_SECONDS, and less often while checks are slow or fail. One slow check
        does not count: the process may just have been preempted."""
        began = monotonic()
        if began < self._follow_at:
            return
        try:
            took = 0.0 if self._follower.refresh() else monotonic() - began
            pause, self._last_check_s = 20 * min(took, self._last_check_s), took
        except StoreError:  # the periodic refresh reports it
            pause = CLUSTER_POLL_SECONDS
        self._follow_at = began + min(max(pause, STATE_CHECK_SECONDS), CLUSTER_POLL_SECONDS)

    def submit(self, command: Command) -> Outcome:
        """See Cluster. This process has the change on return, unless reading it takes over COMMAND_SEEN_SECONDS_MAX.

        Other workers have it after their next `refresh`.
        """
        reply = self._exchange(state_file.encode_command(command))
        if "away" in reply:
            raise Unavailable(str(reply["away"]))
        self.wait_for_version(int(reply["version"]))
        return Outcome(str(reply["error"]), str(reply["message"]))

    def read_barrier(self) -> None:
        """Wait until the state here has every change that was acknowledged before the call. Raises Unavailable."""
        reply = self._exchange(_BARRIER)
        if "away" in reply:
            raise Unavailable(str(reply["away"]))
        self.wait_for_version(int(reply["version"]))
        if self.state().version < int(reply["version"]):
            raise Unavailable(f"timed out waiting for version {reply['version']} of the control state")

    def close(self) -> None:
        """Does nothing: every command has a connection of its own."""

    def _exchange(self, document: bytes) -> dict[str, Any]:
        reason = ""
        for _ in range(_TRIES):
            try:
                with _socket_path(self._directory) as path, socket.socket(socket.AF_UNIX) as connection:
                    connection.settimeout(COMMAND_SOCKET_SECONDS_MAX)
                    connection.connect(path)
                    _send(connection, document)
                    reply: dict[str, Any] = json.loads(_receive(connection))
                    return reply
            except (OSError, ValueError) as error:
                reason = f"{type(error).__name__}: {error}"
        raise Unavailable(f"this node's control process does not respond ({reason})")

    def catch_up(self) -> None:
        """Read newer states for CLUSTER_POLL_SECONDS. Within that time those arrive that were acknowledged before; the
        first to arrive may be older than the one that a caller waits for."""
        self.wait_for_version(sys.maxsize, CLUSTER_POLL_SECONDS)

    def wait_for_version(self, version: int, seconds: float = COMMAND_SEEN_SECONDS_MAX) -> None:
        """Wait until the state here has this version, at most `seconds`."""
        for _ in range(int(seconds / COMMAND_SEEN_POLL_SECONDS)):
            if self._follower.state().version >= version:
                return
            if not self._follower.refresh():
                self._pause.wait(COMMAND_SEEN_POLL_SECONDS)


class CommandSocketServer:
    """Receives commands of the node's workers and submits them. One per node."""

    def __init__(
        self,
        directory: Path,
        cluster: Cluster,
        on_error: Callable[[BaseException], object],
        read_barrier: Callable[[], object] = do_nothing,
    ) -> None:
        """Raises Unavailable when the socket cannot be created. `on_error` is called with unexpected exceptions.
        `read_barrier`: brings the state of `cluster` up to date."""
        self._read_barrier = read_barrier
        self._cluster = cluster
        self._on_error = on_error
        self._free = threading.BoundedSemaphore(COMMAND_SOCKET_CONNECTIONS_MAX)
        self._listener = socket.socket(socket.AF_UNIX)
        try:
            with _socket_path(directory) as path:
                with suppress(FileNotFoundError):
                    os.unlink(path)
                self._listener.bind(path)
                os.chmod(path, 0o600)
            self._listener.listen(socket.SOMAXCONN)  # with a full backlog, connect() fails instead of waiting
        except OSError as error:
            self._listener.close()
            raise Unavailable(f"{directory / SOCKET}: {error.strerror}") from error
        threading.Thread(target=self._serve, name="commands", daemon=True).start()

    def close(self) -> None:
        """Accept no more commands."""
        with suppress(OSError):  # it only wakes the thread that accepts
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _serve(self) -> None:
        while True:
            self._free.acquire()
            try:
                connection, _ = self._listener.accept()
            except OSError:
                return
            threading.Thread(target=self._handle, args=(connection,), name="command", daemon=True).start()

    def _handle(self, connection: socket.socket) -> None:
        try:
            with connection:
                connection.settimeout(COMMAND_SOCKET_SECONDS_MAX)
                _send(connection, json.dumps(self._submit(_receive(connection))).encode())
        except OSError:
            return  # the worker has disconnected, and tries again
        finally:
            self._free.release()

    def _submit(self, document: bytes) -> dict[str, str | int]:
        try:
            if document == _BARRIER:
                self._read_barrier()
                return {"version": self._cluster.state().version}
            outcome = self._cluster.submit(state_file.decode_command(document))
        except StoreError as error:
            if isinstance(error, Corrupt):
                self._on_error(error)
            return {"away": str(error)}
        except Exception as error:  # noqa: BLE001 -- the worker gets a response, the log gets the traceback
            self._on_error(error)
            return {"away": "internal error; the log of this node has the traceback"}
        return {"error": outcome.error, "message": outcome.message, "version": self._cluster.state().version}


@contextmanager
def _socket_path(directory: Path) -> Iterator[str]:
    """The socket's path through a descriptor of its directory: the plain path may exceed the limit for sockets."""
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield f"/proc/self/fd/{fd}/{SOCKET}"
    finally:
        os.close(fd)


def _send(connection: socket.socket, document: bytes) -> None:
    connection.sendall(_LENGTH.pack(len(document)) + document)


def _receive(connection: socket.socket) -> bytes:
    """One frame. Raises OSError when it is incomplete or too long."""
    (length,) = _LENGTH.unpack(_receive_exactly(connection, _LENGTH.size))
    if length > CONTROL_COMMAND_BYTES_MAX:
        raise OSError(f"a frame of {length} bytes exceeds the limit of {CONTROL_COMMAND_BYTES_MAX}")
    return _receive_exactly(connection, length)


def _receive_exactly(connection: socket.socket, length: int) -> bytes:
    received = bytearray()
    while len(received) < length:
        data = connection.recv(length - len(received))
        if not data:
            raise OSError("connection closed in the middle of a frame")
        received += data
    return bytes(received)
