"""Compares the hosts of the group nodes with the cluster that they belong to, and says which commands nodes.yml runs.

A cluster is founded only if no host, no disk and no secrets file shows an earlier one. Whether a machine may join,
restart or be replaced is decided by `zapfs node`. The facts of a host are the words of roles/node/files/inspect.sh.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from ansible.plugins.action import ActionBase

Facts = Mapping[str, Sequence[str]]
Machines = Mapping[str, Mapping[str, Any]]
_VOTING_NODES: Final = 3


class MismatchError(Exception):
    """The inventory does not describe the hosts or their cluster."""


def _having(facts: Facts, *words: str) -> list[str]:
    return [host for host, found in facts.items() if all(word in found for word in words)]


def find_leader(facts: Facts, lost: Sequence[str] = (), known_from: str = "") -> dict[str, Any]:
    """The host that runs the commands, whether it founds the cluster, and the members whose service has never started.
    `known_from`: a secrets file that has the master key of a cluster. Raises MismatchError."""
    for host, found in facts.items():
        if "other" in found or ("enabled" in found and "member" not in found):
            raise MismatchError(
                f"{host} runs a ZapFS server, separate roles or a node with its own --data-dir, which nodes.yml does "
                "not convert. Take it out of the inventory"
            )
        # After `continue-alone`, the start of a former member could give a second cluster.
        if "member" in found and "started" in found and "running" not in found:
            raise MismatchError(
                f"zapfs-node is stopped on {host}. Start it or, if it has left the cluster, reinstall the host or take "
                "it out of the inventory"
            )
    if members := _having(facts, "member", "full"):
        unfinished = [host for host in _having(facts, "member") if "running" not in facts[host]]
        return {"leader": members[0], "founds": False, "unfinished": unfinished}
    signs = [
        *(f"{host} belongs to one" for host in _having(facts, "member") + _having(facts, "joining")),
        *(f"the disks of {host} have its data" for host in _having(facts, "data")),
        *([f"{known_from} has its master key"] if known_from else []),
        *(f"{host} is to be replaced in it" for host in lost),
    ]
    if signs:
        raise MismatchError(
            f"there has been a cluster ({signs[0]}), but no host of the group nodes runs its manager. Add its "
            "machines to the inventory, or see docs/guide/recover.md. A new cluster needs fresh hosts, blank disks and "
            "an inventory in another directory"
        )
    return {"leader": next(iter(facts)), "founds": True, "unfinished": []}


def plan(
    facts: Facts, listing: Mapping[str, Any], addresses: Mapping[str, str], release: str, lost: Sequence[str] = ()
) -> dict[str, Any]:
    """`listing`: that of `zapfs admin node list --json`, or empty for a new cluster. `release`: that of the packages.
    Raises MismatchError."""
    machines = {machine["name"]: machine for machine in listing.get("machines", ())}
    leader = next(iter(_having(facts, "member", "full") or facts))
    blank = [host for host in facts if "member" not in facts[host] and host != leader]
    replacing = [host for host in blank if host in lost]
    problems = [*_mismatches(facts, machines, addresses, lost), *_obstacles(facts, machines, replacing, release)]
    if problems:
        raise MismatchError(problems[0])
    queued = listing.get("restarting", ())
    outdated = [host for host in _having(facts, "member", "outdated") if host not in queued]
    return {
        "leader": leader,
        "founds": not _having(facts, "member"),
        "replacing": replacing,
        "joining": [host for host in blank if host not in lost],
        # Without names, the command waits for the restarts that an earlier run has begun.
        "restarts": [[]] * bool(queued) + [outdated] * bool(outdated),
        "adding_disks": [host for host in _having(facts, "member") if _has_new_disk(facts[host], machines[host])],
        "is_incomplete": sum(machine["voting"] for machine in machines.values()) < _VOTING_NODES,
        "settings_version": listing.get("settings_version", 0),
    }


def _has_new_disk(found: Sequence[str], machine: Mapping[str, Any]) -> bool:
    """An interrupted `add-disk` leaves a device that is not in service."""
    return "blank" in found or found.count("data") > sum(one["state"] != "waiting" for one in machine["devices"])


def _obstacles(facts: Facts, machines: Machines, replacing: Sequence[str], release: str) -> Iterator[str]:
    """`zapfs node join` would refuse these too, but only after the firewall and the packages have changed."""
    releases = {machine["release"] for machine in machines.values() if machine["state"] == "up"}
    for host in replacing:
        if host in machines and machines[host]["state"] in ("up", "degraded") and "joining" not in facts[host]:
            yield f"{host} is still running at {machines[host]['address']}. Turn it off before you replace it"
        if releases and release.partition("-")[0] not in releases:
            yield f"replace {host} with the packages of release {min(releases)}, which the cluster runs; then upgrade"


def _mismatches(facts: Facts, machines: Machines, addresses: Mapping[str, str], lost: Sequence[str]) -> Iterator[str]:
    for name in sorted(set(lost) - machines.keys()):
        yield f"the cluster has no machine {name}; its machines are {', '.join(machines)}"
    for name in sorted(machines.keys() - facts.keys()):
        yield (
            f"the cluster has the machine {name}, which the firewall would lock out. Add it to the group nodes under "
            f"that name, or run `zapfs admin node remove {name}`. If it is lost, give its name to the new host, and "
            f"add -e lost={name}"
        )
    new = [host for host, found in facts.items() if host in machines and not {"member", "joining"} & set(found)]
    if set(new) - set(lost):
        yield (
            f"the cluster has {', '.join(new)}, but that host is new or reinstalled. If the old machine is off for "
            f"good, add -e lost={','.join(new)}"
        )
    for host in _having(facts, "member"):
        if host not in machines:
            yield f"{host} belongs to another cluster, or was removed. Take it out of the inventory, or reinstall it"
        elif machines[host]["address"] != addresses[host]:
            yield (
                f"{host} has the address {machines[host]['address']} in the cluster. Correct the inventory, or run "
                f"`zapfs node move {addresses[host]}` on it"
            )


class ActionModule(ActionBase):  # type: ignore[misc]
    """Usage: `zapfs_nodes:` with the arguments of `find_leader`, or with those of `plan`."""

    _VALID_ARGS = frozenset({"facts", "lost", "known_from", "listing", "addresses", "release"})

    def run(self, tmp: str | None = None, task_vars: dict[str, Any] | None = None) -> dict[str, Any]:
        result: dict[str, Any] = super().run(tmp, task_vars)
        arguments = self._task.args
        try:
            result.update(plan(**arguments) if "listing" in arguments else find_leader(**arguments))
        except MismatchError as error:
            result.update(failed=True, msg=str(error))
        return result
