"""`zapfs node move` gives machines new addresses. Manual: docs/reference/nodes.md.

A copy of a machine has the same key. So the old address must be silent, and either the managers confirm that they do
not hear the machine, or the operator confirms that the original is not running.
"""

import argparse
import ipaddress
import time
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from typing import Final

from app.adapters.cluster.client import ManagerAccess, RemoteCluster
from app.cli.node import running_node
from app.cli.node.own_address import has_address, resolve_address
from app.cli.node.peers import responds
from app.cli.node.plan import MachinePlan
from app.cli.output import print_line
from app.core.cluster.commands import PutRoster
from app.core.cluster.machines import GRPC_PORT, Machine, Move, Roster
from app.core.cluster.state import SHARED_SETTINGS
from app.core.errors import Unavailable
from app.core.limits import HEARTBEAT_SECONDS_MAX
from app.operations.clock import new_id
from app.operations.node.data_dir import CannotStart, InvalidSetting
from app.runtime.process import owner_rights

_SILENCE_WAIT_SECONDS: Final = 60.0  # a node that has lost its address stops its roles within this time


def run(given: argparse.Namespace, plan: MachinePlan) -> int:
    """Returns the exit code. Raises CannotStart, OSError, StoreError."""
    saved = plan.directory.read_committed_roster()
    wanted = _wanted_addresses(plan, given.addresses)
    moves = _moves(saved, wanted)
    is_confirmed = True
    if moves:
        is_confirmed = _commit(plan, wanted, saved.moved(moves), accepts_others=given.not_a_copy)
        if not is_confirmed:
            _require_whole_move(plan, saved, moves, is_original=given.not_a_copy)
    if moves != plan.directory.read_moves():
        with owner_rights(plan.directory.root):
            plan.directory.status_file.unlink(missing_ok=True)  # it asks for this command
            plan.directory.write_moves(moves)
    running_node.start(plan.directory)
    if is_confirmed:
        running_node.wait(lambda: running_node.why_unready(plan.directory))
        address = wanted[plan.machine.public_key]
        print_line(f"{plan.machine.name} serves at {address}. Update firewalls, load balancers, DNS and certificates.")
    else:
        print_line("The new addresses are saved. Run the same command on each other machine, then `zapfs admin check`.")
    return 0


def _wanted_addresses(plan: MachinePlan, words: Sequence[str]) -> dict[str, str]:
    """Of all machines, by their keys."""
    wanted = {machine.public_key: machine.address for machine in plan.roster.machines}
    for word in words:
        name, _, text = word.rpartition("=")
        machine = plan.roster.named(name.strip().lower()) if name else plan.machine
        if machine is None:
            names = ", ".join(other.name for other in plan.roster.machines)
            raise InvalidSetting(f"there is no machine {name}; the machines are: {names}")
        wanted[machine.public_key] = resolve_address(text)
    own = wanted[plan.machine.public_key]
    if not has_address(own):
        raise InvalidSetting(f"{own} is not an address of this machine, {plan.machine.name}; `ip address` shows them")
    _check_addresses(list(wanted.values()))
    return wanted


def _check_addresses(addresses: list[str]) -> None:
    if repeated := [address for address in addresses if addresses.count(address) > 1]:
        raise InvalidSetting(f"two machines would have the address {repeated[0]}; specify NAME=ADDRESS for both")
    parsed = [ipaddress.ip_address(address) for address in addresses]
    if len({address.is_loopback for address in parsed}) > 1:
        raise InvalidSetting("the other machines cannot reach a loopback address; specify another")


def _moves(roster: Roster, wanted: Mapping[str, str]) -> tuple[Move, ...]:
    changed = (machine for machine in roster.machines if wanted[machine.public_key] != machine.address)
    return tuple(Move(machine.public_key, machine.address, wanted[machine.public_key]) for machine in changed)


def _commit(plan: MachinePlan, wanted: Mapping[str, str], moved: Roster, *, accepts_others: bool) -> bool:
    """Let the managers record this machine's new address. False if they have no leader."""
    addresses = [voter.at(GRPC_PORT) for voter in moved.voters if voter.name != plan.machine.name]
    secret, secondary = plan.cluster_secrets()
    access = ManagerAccess(addresses, plan.machine.file_host, secret, "", secondary)
    with closing(RemoteCluster(access, time.monotonic)) as cluster:
        cluster.start()
        try:
            cluster.read_barrier()
        except Unavailable:
            return False
        roster = cluster.state().roster
        own = roster.with_key(plan.machine.public_key)
        if own is None:
            raise CannotStart("this machine was removed from its cluster, or replaced")
        saved = plan.directory.read_committed_roster()
        named = {key for key in wanted if wanted[key] != saved.address_of(key)}
        others = [one for one in roster.machines if one != own and one.public_key in named]
        if unmoved := [one.name for one in others if one.address != wanted[one.public_key]]:
            if accepts_others:
                return False
            raise CannotStart(f"the cluster is running, so each machine moves itself. Run this on {', '.join(unmoved)}")
        if own.address != wanted[own.public_key]:
            _move_own(cluster, plan, own, wanted[own.public_key])
    return True


def _move_own(cluster: RemoteCluster, plan: MachinePlan, own: Machine, address: str) -> None:
    if not cluster.state().all_nodes_read(SHARED_SETTINGS):
        raise CannotStart("upgrade all machines before you move one")
    _require_silence(plan, own)
    _require_no_heartbeats(cluster, own)
    cluster.read_barrier()
    roster = cluster.state().roster.moved([Move(own.public_key, own.address, address)])
    _check_addresses([machine.address for machine in roster.machines])
    outcome = cluster.submit(PutRoster(new_id().hex(), replace(roster, revision=roster.revision + 1)))
    if outcome.error or roster.address_of(own.public_key) != address:
        raise CannotStart("the machines have just been changed; repeat the command")


def _require_silence(plan: MachinePlan, machine: Machine) -> None:
    if responds(plan, machine.address):
        raise _still_running(machine, f"responds at {machine.address}")


def _require_no_heartbeats(cluster: RemoteCluster, own: Machine) -> None:
    """A new leader has no heartbeats at first, so one observation is not enough."""
    began_s = time.monotonic()
    heard_s = began_s
    while time.monotonic() - heard_s <= HEARTBEAT_SECONDS_MAX:
        if any(node.up for name, node in cluster.fetch_health().items() if name in (own.gateway, own.file_host)):
            heard_s = time.monotonic()
        if heard_s - began_s > _SILENCE_WAIT_SECONDS:
            raise _still_running(own, "sends heartbeats")
        time.sleep(1)


def _still_running(machine: Machine, evidence: str) -> CannotStart:
    return CannotStart(
        f"{machine.name} still {evidence}, so nothing was changed. To move it, first run `systemctl stop zapfs-node` "
        "on it. A copy of a running machine cannot join its cluster"
    )


def _require_whole_move(plan: MachinePlan, saved: Roster, moves: Sequence[Move], *, is_original: bool) -> None:
    moved = saved.moved(moves)
    taken = {machine.address for machine in moved.machines}
    for machine in saved.machines:
        if machine.address not in taken:
            _require_silence(plan, machine)
    if not is_original:
        addresses = " ".join(f"{machine.name}={machine.address}" for machine in moved.machines)
        raise CannotStart(
            "no majority of the managers responds, so nothing was changed. Start the other machines, and repeat the "
            "command. If they cannot reach each other because their addresses have changed, make sure that these "
            "machines are not a copy of a cluster that still runs. Otherwise two clusters accept writes, and delete "
            "each other's backups and tiered data. Then run this on every machine, with the current addresses: "
            f"`zapfs node move {addresses} --not-a-copy`"
        )
