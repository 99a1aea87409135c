"""The core process of a manager: the replicated log (Raft) and the gRPC control plane.

The front process starts it as `python -m roles.manager_core`. It uses threads and asyncio, so gevent must not patch it,
and it never forks.
"""

import asyncio
import os
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from time import monotonic, sleep
from typing import Final, NoReturn

from app.adapters import node_tls
from app.adapters.cluster import state_file, state_machine
from app.adapters.cluster.listed_managers import encode_roster
from app.adapters.cluster.state_machine import ControlStateMachine, RaftLog
from app.adapters.raft import NotBootstrapped, RaftCorrupt, RaftError, RaftNode
from app.api.internal.control import ControlService, ControlServiceDeps, start_server
from app.core.cluster.commands import ConfirmRestore
from app.core.errors import StoreError
from app.core.limits import LOG_FLUSH_SECONDS
from app.operations.clock import new_id, now_ms
from app.operations.node.data_dir import CannotStart, InvalidSetting
from app.runtime import process
from app.runtime.process import silence_grpc
from app.runtime.telemetry.log import Log
from app.runtime.telemetry.tolerated import send_warnings_to
from app.services.cluster.control_plane import (
    CommandCodec,
    ControlPlane,
    HeartbeatRegistry,
    SilentNodeMonitor,
    is_recovery_evident,
)
from roles.control import manager_bootstrap
from roles.node import inherited_config
from roles.node.gateway_urls import manager_admin_url
from roles.node.inherited_config import InheritedConfig, change_working_directory

COMMAND_CODEC: Final = CommandCodec(state_file.encode_command, state_file.decode_command, state_machine.decode_result)
_RESIGN_SECONDS: Final = 1.0  # a transfer takes one round of votes
_STOP_SECONDS: Final = 1.0  # clients resume streams at another manager; only running calls are waited for
_STEP_SECONDS: Final = 1.0


class ManagerCore:
    """The control plane of one manager, from opening its log to the end of the process."""

    def __init__(self, config: InheritedConfig, log: Log) -> None:
        """Raises CannotStart."""
        self.config = config
        self.log = log
        self.member = manager_bootstrap.own_member(config.settings)
        self.machine = ControlStateMachine(self._halt)
        self.raft = self._opened()
        self.heartbeats = HeartbeatRegistry(now_ms, monotonic, lambda: self.machine.state().placement)
        self.authority = ControlPlane(self.raft, self.machine, COMMAND_CODEC, new_id)
        self._silence = SilentNodeMonitor(
            self.heartbeats,
            lambda: self.machine.state().placement,
            self.authority.submit,
            new_id,
            config.settings.node_out_after_s,
        )
        self._ending = threading.Event()

    def _opened(self) -> RaftLog:
        raft_config = manager_bootstrap.raft_config(self.config.settings, self.member)
        try:
            return RaftLog(RaftNode(raft_config, self.machine, os.urandom, self.machine.destroyed_keys))
        except (RaftCorrupt, NotBootstrapped) as error:
            raise InvalidSetting(f"manager {self.member.node_id}: {error}") from error
        except RaftError as error:
            raise CannotStart(f"manager {self.member.node_id}: {error}") from error

    async def serve(self) -> int:
        """Serve until SIGTERM; returns the exit code 0."""
        settings = self.config.settings
        admin_url = manager_admin_url(self.config, self.member.grpc_address)
        deps = ControlServiceDeps(
            self.member.node_id, self.authority, self.heartbeats, self.machine, settings.zone, admin_url, encode_roster
        )
        service = ControlService(deps)
        self.machine.watch(service.on_state_changed)
        own = node_tls.create_identity(settings.cluster_secret, settings.node_id, settings.cluster_secret_secondary)
        try:
            server, _ = await start_server(service, str(settings.grpc_bind), node_tls.server_credentials(own))
        except RuntimeError as error:
            raise CannotStart(f"control address {settings.grpc_bind} cannot be used") from error
        self.log.write("info", "manager core started", role=self.config.role, pid=os.getpid())
        self._every(_STEP_SECONDS, "silence", self._check_silent_nodes)
        self._every(_STEP_SECONDS, "recovery", self._confirm_recovery)
        self._every(
            _STEP_SECONDS,
            "seat",
            manager_bootstrap.ManagerBootstrap(self.config, self.member, self.authority, self._print_line).step,
        )
        stop = asyncio.Event()
        for number in (signal.SIGTERM, signal.SIGQUIT):
            asyncio.get_running_loop().add_signal_handler(number, stop.set)
        while not stop.is_set():
            with suppress(TimeoutError):  # wakes up every second, which shows the front process that it does not hang
                await asyncio.wait_for(stop.wait(), _STEP_SECONDS)
        self._ending.set()
        try:
            await asyncio.to_thread(self.raft.resign, _RESIGN_SECONDS)
        except StoreError as error:
            self.log.write("info", "leadership not transferred", reason=str(error))
        await server.stop(_STOP_SECONDS)
        service.close()
        if calls := asyncio.all_tasks() - {asyncio.current_task()}:  # gRPC prints a traceback if the loop cancels one
            await asyncio.wait(calls, timeout=_STOP_SECONDS)
        return 0

    def close(self) -> None:
        """Close the log. Everything acknowledged is durable already."""
        self._ending.set()
        self.raft.close()

    def _print_line(self, line: str) -> None:
        """Print a line for the operator. It may contain secrets, so it is not logged."""
        sys.stdout.write(line + "\n")
        sys.stdout.flush()

    def _check_silent_nodes(self) -> None:
        for line in self._silence.step(self.authority.is_leader(self.member.node_id)):
            self.log.write("warning", "node unresponsive", reason=line)

    def _confirm_recovery(self) -> None:
        state = self.machine.state()
        if state.origin.awaited and is_recovery_evident(state, self.heartbeats.health()):
            self.authority.submit(ConfirmRestore(new_id().hex(), state.restored))
            self.log.write("info", "recovery confirmed", reason="the original file hosts follow these managers")

    def _every(self, seconds: float, name: str, step: Callable[[], object]) -> None:
        """Run `step` periodically in a thread. A failure is logged, and the next turn comes anyway."""

        def run() -> None:
            while not self._ending.wait(seconds):
                try:
                    step()
                except StoreError as error:
                    self.log.write("info", "task deferred", task=name, reason=str(error))
                except Exception as error:  # noqa: BLE001 -- background work: its next turn must still come
                    self.log.failure("task failed", error, task=name)

        threading.Thread(target=run, name=name, daemon=True).start()

    def _halt(self, reason: str) -> NoReturn:
        self.log.write("error", "manager core halted", reason=reason)
        self.log.flush()
        os._exit(InvalidSetting.code)  # a restart would end in the same way


def main(config: InheritedConfig) -> int:
    """Serve until stopped; returns the exit code. The reason for not starting is printed in one line."""
    process.die_with_parent(config.parent)
    silence_grpc()
    for number in (
        signal.SIGINT,
        signal.SIGHUP,
    ):  # a terminal sends these to the whole group; only the front process acts on them
        signal.signal(number, signal.SIG_IGN)
    log = Log(config.settings.log_level, now_ms)
    send_warnings_to(log)
    threading.Thread(target=_flush_log, args=(log,), daemon=True).start()
    try:
        core = ManagerCore(config, log)
        try:
            return asyncio.run(core.serve())
        finally:
            core.close()
    except CannotStart as refusal:
        log.flush()
        sys.stderr.write(f"zapfs: {refusal}\n")
        return refusal.code
    finally:
        log.flush()


def _flush_log(log: Log) -> None:
    queued = threading.Event()
    log.on_queued = queued.set
    while True:
        if log.is_empty():
            queued.wait()
        queued.clear()
        log.flush()
        sleep(LOG_FLUSH_SECONDS)


if __name__ == "__main__":
    sys.exit(main(change_working_directory(inherited_config.read())))
