"""Compares the hosts of the group nodes with the cluster that they belong to, and says which commands nodes.yml runs.

A cluster is founded only if no host, no disk and no secrets file shows an earlier one. Whether a machine may join,
restart or be replaced is decided by `zapfs node`. The facts of a host are the words of roles/node/files/inspect.sh.
"""

from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final

from ansible.plugins.action import ActionBase

Facts = Mapping[str, Collection[str]]
_VOTING_NODES: Final = 3


class MismatchError(Exception):
    """The inventory does not describe the hosts or their cluster."""


def _having(facts: Facts, *words: str) -> list[str]:
    return [host for host, found in facts.items() if all(word in found for word in words)]


def find_leader(facts: Facts, lost: str = "", known_from: str = "") -> dict[str, Any]:
    """The host that runs the commands, and whether it founds the cluster. `known_from`: a secrets file that has the
    master key of a cluster. Raises MismatchError."""
    if others := _having(facts, "other"):
        raise MismatchError(
            f"{others[0]} runs a ZapFS server or separate roles, which nodes.yml does not convert. Use site.yml for it"
        )
    if members := _having(facts, "member", "full"):
        return {"leader": members[0], "founds": False}
    signs = [
        *(f"{host} belongs to one" for host in _having(facts, "member") + _having(facts, "joining")),
        *(f"the disks of {host} have its data" for host in _having(facts, "data")),
        *([f"{known_from} has its master key"] if known_from else []),
        *([f"{lost} is to be replaced in it"] if lost else []),
    ]
    if signs:
        raise MismatchError(
            f"there has been a cluster ({signs[0]}), but no host of the group nodes runs its manager. Add its "
            "machines to the inventory, or see docs/guide/recover.md. A new cluster needs fresh hosts, blank disks and "
            "an inventory in another directory"
        )
    return {"leader": next(iter(facts)), "founds": True}


def plan(facts: Facts, listing: Mapping[str, Any], addresses: Mapping[str, str], lost: str = "") -> dict[str, Any]:
    """`listing`: that of `zapfs admin node list --json`, or empty for a new cluster. Raises MismatchError."""
    start = find_leader(facts, lost)
    machines = {machine["name"]: machine["address"] for machine in listing.get("machines", ())}
    if problem := next(_mismatches(facts, machines, addresses, lost), None):
        raise MismatchError(problem)
    blank = [host for host in facts if "member" not in facts[host] and host != start["leader"]]
    return start | {
        "replacing": [host for host in blank if host == lost],
        "joining": [host for host in blank if host != lost],
        "outdated": _having(facts, "member", "outdated"),
        "is_incomplete": len(machines) < _VOTING_NODES,
        "settings_version": listing.get("settings_version", 0),
    }


def _mismatches(facts: Facts, machines: Mapping[str, str], addresses: Mapping[str, str], lost: str) -> Iterator[str]:
    if lost and lost not in machines:
        yield f"the cluster has no machine {lost}; its machines are {', '.join(machines)}"
    for name in sorted(machines.keys() - facts.keys()):
        yield (
            f"the cluster has the machine {name}, which the firewall would lock out. Add it to the group nodes under "
            f"that name, or run `zapfs admin node remove {name}`. If it is lost, give its name to the new host, and "
            f"add -e lost={name}"
        )
    for host, found in facts.items():
        if "member" not in found:
            if host in machines and host != lost and "joining" not in found:
                yield (
                    f"{host} is a machine of the cluster, but this host is new or reinstalled. If the old machine is "
                    f"off for good, add -e lost={host}"
                )
        elif host not in machines:
            yield f"{host} belongs to another cluster, or was removed. Take it out of the inventory, or reinstall it"
        elif machines[host] != addresses[host]:
            yield (
                f"{host} has the address {machines[host]} in the cluster. Correct the inventory, or run "
                f"`zapfs node move {addresses[host]}` on it"
            )


class ActionModule(ActionBase):  # type: ignore[misc]
    """Usage: `zapfs_nodes:` with the arguments of `find_leader`, or with those of `plan`."""

    _VALID_ARGS = frozenset({"facts", "lost", "known_from", "listing", "addresses"})

    def run(self, tmp: str | None = None, task_vars: dict[str, Any] | None = None) -> dict[str, Any]:
        result: dict[str, Any] = super().run(tmp, task_vars)
        arguments = self._task.args
        try:
            result.update(plan(**arguments) if "listing" in arguments else find_leader(**arguments))
        except MismatchError as error:
            result.update(failed=True, msg=str(error))
        return result
