"""What a node does before it starts any role.

It waits for its address, and asks the other managers for the roster. A machine that returns thereby learns that it was
removed or has moved, and receives the shared settings, before it serves.
"""

import signal
import subprocess
import sys
import time
from collections.abc import Callable
from typing import Final

from app.cli.node import shared
from app.cli.node.own_address import why_missing
from app.cli.node.peers import responding_voters
from app.cli.node.plan import MachinePlan, read_plan
from app.cli.node.restart import Restart
from app.cli.output import print_error
from app.operations.node.data_dir import CannotStart
from app.runtime import service_manager
from app.runtime.durable_files import delete_durably, write_durably
from app.runtime.presence import exists

_POLL_SECONDS: Final = 1.0
_FETCH_SECONDS_MAX: Final = 30.0
_BEGUN: Final = b"begun"


def prepare_start(source: shared.SettingsSource, show_status: Callable[[str], object]) -> MachinePlan:
    """The caller holds the lock of the node's directory. Raises CannotStart, SettingsError, OSError, StoreError."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    show_status("starting")
    service_manager.notify("READY=1")  # the roles may wait for other machines, which may boot later
    plan = _wait_for_address(source, show_status)
    if exists(plan.directory.alone_file):
        show_status("preparing to continue as the only voting node")
        _continue_alone(plan)
    elif not plan.record.is_founding and plan.roster.voters != [plan.machine]:
        show_status(f"asking the other machines for changes to the cluster, for at most {_FETCH_SECONDS_MAX:g} s")
        _fetch_roster(plan)
    show_status("starting")
    plan = _wait_for_address(source, show_status)
    if plan.pending_version and Restart(plan.directory.root, source.config).is_possible(plan.pending_version):
        try:
            shared.adopt(plan.directory, plan.pending_settings() or plan.record.shared)
        except OSError as error:  # such as a full disk, with which the other roles can run
            print_error(f"the shared settings cannot be saved: {error}")
    return read_plan(source.read())


def _wait_for_address(source: shared.SettingsSource, show_status: Callable[[str], object]) -> MachinePlan:
    """An address may appear late after a boot, and `zapfs node move` may change it."""
    while problem := why_missing((plan := read_plan(source.read())).machine.address):
        show_status(problem)
        service_manager.notify("WATCHDOG=1")
        time.sleep(_POLL_SECONDS)
    return plan


def _fetch_roster(plan: MachinePlan) -> None:
    """A failure is no obstacle, because the roles pass on the roster too."""
    try:
        _run_module("roster_fetch", plan, _FETCH_SECONDS_MAX)
    except (subprocess.SubprocessError, OSError) as error:
        print_error(f"the other machines were not asked for the roster: {error}")
    service_manager.notify("WATCHDOG=1")


def _continue_alone(plan: MachinePlan) -> None:
    """The confirmation may be old, so its condition is checked again before the first change."""
    request = plan.directory.alone_file
    if request.read_bytes() != _BEGUN:
        if others := responding_voters(plan):
            delete_durably(request)
            print_error(f"this machine does not continue alone, because {others[0].name} responds again")
            return
        write_durably(request, _BEGUN)
    try:
        _run_module("sole_voter", plan, None)
    except subprocess.CalledProcessError as error:
        raise CannotStart("this machine could not become the only voting node; the reason is above") from error


def _run_module(name: str, plan: MachinePlan, seconds: float | None) -> None:
    """In another process, because the roles are forked from this one, and must not inherit gRPC or Raft."""
    command = [sys.executable, "-m", f"app.cli.node.{name}", str(plan.directory.root)]
    subprocess.run(command, timeout=seconds, check=True)  # noqa: S603 -- this program
