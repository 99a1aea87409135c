"""`zapfs node continue-alone` makes the last voting node a cluster again. Manual: docs/reference/recovery.md."""

import argparse
from collections.abc import Iterator
from dataclasses import replace

from app.cli.node import running_node
from app.cli.node.peers import other_voters, responding_voters
from app.cli.node.plan import MachinePlan, read_plan
from app.cli.node.sole_voter import member_directory
from app.cli.output import print_lines
from app.cli.serve.role_plan import MANAGER
from app.core.cluster.machines import VOTING
from app.core.database_members import Data
from app.core.placement.cluster_map import Placement
from app.operations.database.gateway_database import saved_state
from app.operations.node.data_dir import CannotStart
from app.runtime.durable_files import write_durably
from app.runtime.presence import exists
from app.runtime.process import owner_rights
from app.services.cluster.last_copies import classes_on_devices


def run(given: argparse.Namespace, plan: MachinePlan) -> int:
    """Returns the exit code. Raises CannotStart, OSError, StoreError, RequestRefused."""
    directory = plan.directory
    is_alone = not other_voters(plan) and any(machine.is_lost for machine in plan.roster.machines)
    if not (given.never_restart and (is_alone or exists(directory.alone_file))):  # unless the command is repeated
        _require_last_voter(plan)
        _require_confirmation(plan, given.never_restart or [])
        with owner_rights(directory.root):
            write_durably(directory.alone_file, b"")
    running_node.start(directory)
    running_node.wait(lambda: _why_unfinished(plan))
    running_node.wait(lambda: running_node.why_unready(directory))
    lost = sorted(machine.name for machine in read_plan(plan.settings).roster.machines if machine.is_lost)
    print_lines(
        [
            f"{plan.machine.name} is the only voting node, and accepts uploads. Next steps:",
            *(f"  run `zapfs node token --replace {name}`" for name in lost),
            "  on a new machine for each, which takes the old name, run `zapfs node join --devices DIR TOKEN`",
            "  run `zapfs fsck` to list unreadable objects, and keep the lost machines' disks until it lists none",
            "  repeat recent revocations of access keys, take a backup, and run `zapfs admin gc resume`",
        ]
    )
    return 0


def _require_last_voter(plan: MachinePlan) -> None:
    if plan.machine.vote != VOTING:
        raise CannotStart("this machine has no current copy of the database; run the command on a voting node")
    if not other_voters(plan):
        raise CannotStart("this machine is already the only voting node; `zapfs admin check` shows its state")
    if running := responding_voters(plan):
        raise CannotStart(
            f"{running[0].name} responds, so nothing was changed. Two voting nodes are a majority; `zapfs admin check` "
            "shows their next step"
        )
    member = member_directory(plan.directory.root)
    data, _ = member.examine()
    if data is not Data.INTACT:
        raise CannotStart(
            f"the database in {member.data} is {data}. Mount its disk, or restore a backup (docs/reference/recovery.md)"
        )


def _require_confirmation(plan: MachinePlan, confirmed: list[str]) -> None:
    names = sorted(voter.name for voter in other_voters(plan))
    placement = saved_state(replace(plan.settings, data_dir=plan.data_dir(MANAGER))).placement
    print_lines(_preview(plan, placement))
    if sorted({name for word in confirmed for name in word.lower().split(",") if name}) != names:
        raise CannotStart(
            f"nothing was changed. If possible, start {' and '.join(names)} instead, which loses nothing. Otherwise "
            "make sure that they are not merely unreachable, and will never start again: together they restart their "
            "database by themselves, and two clusters would accept writes. "
            f"Then run `zapfs node continue-alone --never-restart {' '.join(names)}`"
        )


def _preview(plan: MachinePlan, placement: Placement) -> Iterator[str]:
    lost = other_voters(plan)
    hosts = {machine.file_host for machine in lost}
    devices = {number for number, device in placement.devices.items() if device.node_id in hosts}
    yield f"Without {' and '.join(sorted(machine.name for machine in lost))}, these may be lost:"
    yield f"  the last writes before the failure, and all writes while {plan.machine.name} was down or excluded"
    yield "  changes of users, keys and policies from those times, so a revoked key may work again"
    if classes := classes_on_devices(placement, devices):
        yield f"  any object of {', '.join(classes)}, because too few copies or fragments may remain"
    yield "Garbage collection and lifecycle rules will be paused."


def _why_unfinished(plan: MachinePlan) -> str:
    """Gateways refuse a database that lacks writes, which the operator has just given up."""
    if exists(plan.directory.alone_file):
        return "the node is stopping its roles"
    current = read_plan(plan.settings)
    if other_voters(current):
        raise CannotStart("another voting node has responded again, so nothing was changed")
    if current.record.needs_pause:
        return running_node.why_unready(plan.directory) or "starting"
    running_node.admin_client(plan.directory.root).request("POST", "/v1/cluster/accept-database", {})
    return ""
