"""Checks the inventory before anything is changed, and says which host has which part and address.

Every mistake is one line that names the host or variable and the next step. Only the inventory is read, no host.
"""

import difflib
import ipaddress
import json
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from ansible.plugins.action import ActionBase

CLUSTER: Final = ("managers", "file_hosts", "gateways")
CLUSTER_HOSTS: Final = (*CLUSTER, "database", "balancers")
GROUPS: Final = (*CLUSTER_HOSTS, "servers")
NODE_VARIABLES: Final = frozenset(
    f"zapfs_{name}"
    for names in (
        ("address", "zone", "disks", "devices", "packages", "secrets_file", "shared_settings"),
        ("balancer_port", "virtual_address", "virtual_interface", "firewall", "clients", "admins"),
        ("tls", "tls_certificate", "tls_key", "tls_names"),
    )
    for name in names
)
"""Those that nodes.yml uses."""
NODE_PORTS: Final = (8050, 8051, 8060, 8081, 8082, 8085, 8086, *range(8306, 8311), 8443)
REGISTERED: Final = frozenset({"zapfs_cluster", "zapfs_found", "zapfs_made"})
"""The results of earlier plays."""


class InventoryError(Exception):
    """A mistake in the inventory."""


class Inventory:
    """Hosts of each group, with their variables."""

    groups: tuple[str, ...] = GROUPS
    cluster_groups: tuple[str, ...] = CLUSTER_HOSTS

    def __init__(self, groups: Mapping[str, list[str]], hostvars: Mapping[str, Mapping[str, Any]]) -> None:
        self._groups = groups
        self._hostvars = hostvars

    def hosts(self, *groups: str) -> list[str]:
        """Each host once, in the order of the inventory."""
        return list(dict.fromkeys(host for group in groups for host in self._groups.get(group, ())))

    def value(self, host: str, name: str) -> Any:
        return self._hostvars[host].get(name)

    def address(self, host: str) -> str:
        """In the network of the cluster: zapfs_address, else ansible_host, else the host's name."""
        for name in ("zapfs_address", "ansible_host"):
            given = self.value(host, name)
            if given and (name == "zapfs_address" or _is_ipv4(given)):
                if _is_ipv4(given):
                    return str(given).strip()
                raise InventoryError(f"{host}: zapfs_address must be an IPv4 address, not {given}")
        if _is_ipv4(host):
            return host
        raise InventoryError(f"{host}: zapfs_address is required: set it to the IPv4 address on the cluster network")

    def check(self, known: frozenset[str]) -> None:
        """Raises InventoryError for the first mistake. `known` has the variables that there are."""
        self._check_names(known)
        cluster = self.hosts(*CLUSTER)
        if not cluster and not self.hosts("servers"):
            if self.hosts("nodes"):
                raise InventoryError(
                    "this playbook is for separate roles and servers. Run nodes.yml for the group nodes"
                )
            raise InventoryError("no host has a role: use the groups managers, file_hosts and gateways, or servers")
        for host in self.hosts("servers"):
            if host in cluster:
                raise InventoryError(
                    f"{host}: a host in the group servers is standalone and cannot be part of a cluster"
                )
        self._check_hosts()
        if cluster:
            self._check_cluster()

    def _check_names(self, known: frozenset[str]) -> None:
        every = self.hosts(*self.groups)
        for group, hosts in self._groups.items():
            near = difflib.get_close_matches(re.sub(r"\W", "_", group.lower()), self.groups, n=1, cutoff=0.8)
            if near and group not in self.groups and not set(hosts) <= set(every):
                raise InventoryError(f"there is no group {group}; did you mean {near[0]}?")
        for host in every:
            for name in self._hostvars[host]:
                if not name.startswith("zapf") or name in known:
                    continue
                near = difflib.get_close_matches(name, known, n=1)
                hint = f"; did you mean {near[0]}?" if near else "; roles/zapfs/defaults/main.yml lists all variables"
                raise InventoryError(f"{host}: there is no variable {name}{hint}")

    def _check_hosts(self) -> None:
        """Two names of one host would start each service twice."""
        owners: dict[str, str] = {}
        for host in self.hosts(*self.groups):
            for own in (self.address(host), _node_name(host)):
                other = owners.setdefault(own, host)
                if other != host:
                    raise InventoryError(f"{other} and {host} are both {own}: names and addresses must be unique")
            self._check_values(host)
            self._check_cluster_values(host)
            self._check_backup_values(host)
        self._check_backup_owners()

    def _check_values(self, host: str) -> None:
        for variable in ("zapfs_tls", "zapfs_node_tls", "zapfs_firewall", "zapfs_backup_metadata_only"):
            if str(self.value(host, variable) or False).lower() not in ("true", "false", "yes", "no", "0", "1"):
                raise InventoryError(f"{host}: {variable} must be true or false, not {self.value(host, variable)}")
        if bool(self.value(host, "zapfs_tls_certificate")) != bool(self.value(host, "zapfs_tls_key")):
            raise InventoryError("zapfs_tls_certificate and zapfs_tls_key must be set together")
        examples = {"zapfs_disks": {"a": "/dev/sdb"}, "zapfs_devices": ["/disks/a/zapfs"]}
        for variable, example in examples.items():
            given = self.value(host, variable)
            if given and not isinstance(given, type(example)):
                raise InventoryError(f"{host}: {variable} must have the form {json.dumps(example)}, not {given}")
        disks = self.value(host, "zapfs_disks") or {}
        for name, device in disks.items():
            if list(disks.values()).count(device) > 1:
                raise InventoryError(f"{host}: zapfs_disks lists {device} more than once")
            if not re.fullmatch(r"[A-Za-z0-9_-]{1,6}", str(name)) or not str(device).startswith("/dev/"):
                raise InventoryError(
                    f"{host}: zapfs_disks must have names of 1 to 6 letters and digits with devices under /dev, "
                    f"not {name}: {device}"
                )

        for device in self.value(host, "zapfs_devices") or ():
            if not str(device).startswith("/disks/"):
                raise InventoryError(f"{host}: zapfs_devices must be under /disks, where ZapFS can write, not {device}")

    def _check_cluster_values(self, host: str) -> None:
        if self.value(host, "zapfs_shared_settings"):
            raise InventoryError(f"{host}: zapfs_shared_settings is for nodes.yml; use the settings of each role")
        redundancy = self.value(host, "zapfs_redundancy")
        if redundancy and not re.fullmatch(r" *[1-9]\d* *(\+ *[1-9]\d* *)?", str(redundancy)):
            raise InventoryError(
                f"{host}: zapfs_redundancy must be a number of copies such as 3, or DATA+PARITY such as 4+2, "
                f"not {redundancy}"
            )
        for variable in ("zapfs_gateway_settings", "zapfs_file_settings"):
            if "node_tls" in (self.value(host, variable) or ()):
                raise InventoryError(f"{host}: remove node_tls from {variable}, and set zapfs_node_tls instead")

    def _check_backup_values(self, host: str) -> None:
        interval = self.value(host, "zapfs_backup_interval_s")
        if interval is not None and not re.fullmatch(r"[1-9]\d*", str(interval)):
            raise InventoryError(f"{host}: zapfs_backup_interval_s must be a number of seconds, not {interval}")
        self._check_destination(host, "zapfs_database_backup_to", "/var/lib/zapfs", "gateways")
        for group, writable in (("gateways", "/var/lib/zapfs"), ("servers", "/disks")):
            if host in self.hosts(group):
                self._check_destination(host, "zapfs_backup_to", writable, group)

    def _check_destination(self, host: str, variable: str, writable: str, group: str) -> None:
        destination = str(self.value(host, variable) or "")
        if destination.startswith("/") and not destination.startswith(f"{writable}/"):
            raise InventoryError(
                f"{host}: a directory in {variable} must be mounted under {writable}, "
                f"where {group} can write, not {destination}"
            )
        keys = (self.value(host, "zapfs_backup_access_key"), self.value(host, "zapfs_backup_secret_key"))
        if destination.startswith("http") and not all(keys):
            raise InventoryError(f"a URL in {variable} requires zapfs_backup_access_key and zapfs_backup_secret_key")

    def _check_backup_owners(self) -> None:
        gateways, owners = self.hosts("gateways"), dict[str, str]()
        if len({self.value(host, "zapfs_backup_to") or "" for host in gateways}) > 1:
            raise InventoryError("zapfs_backup_to must be the same on all gateways")
        for host in gateways[:1] + self.hosts("servers"):
            destination = str(self.value(host, "zapfs_backup_to") or "").rstrip("/")
            if destination.startswith("http") and (other := owners.setdefault(destination, host)) != host:
                raise InventoryError(f"{other} and {host} have the same zapfs_backup_to: give each its own prefix")

    def _check_cluster(self) -> None:
        for group, need in (("managers", "1, 3 or 5"), ("file_hosts", "at least one"), ("gateways", "at least one")):
            if not self.hosts(group):
                raise InventoryError(f"the group {group} is empty: a cluster needs {need}")
        _check_quorum(len(self.hosts("managers")), "managers")
        self._check_database()
        self._check_virtual_address()

    def _check_virtual_address(self) -> None:
        balancers = self.hosts("balancers")
        given = {
            str(self.value(host, "zapfs_virtual_address") or "").strip() for host in self.hosts(*self.cluster_groups)
        }
        if given == {""}:
            return
        if len(given) > 1:
            raise InventoryError("zapfs_virtual_address must be the same on all hosts: set it for the group all")
        try:
            address = self.virtual_address()
        except ValueError:
            raise InventoryError(
                f"zapfs_virtual_address must be an IPv4 address such as 10.0.0.100 or 10.0.0.100/24, not {given.pop()}"
            ) from None
        if len(balancers) < 2:
            raise InventoryError(
                f"zapfs_virtual_address needs at least 2 hosts in the group balancers, which has {len(balancers)}"
            )
        for host in self.hosts(*self.groups):
            if address in (self.address(host), self.value(host, "ansible_host")):
                raise InventoryError(f"zapfs_virtual_address {address} belongs to {host}: choose an unused address")

    def virtual_address(self) -> str:
        """The address that the load balancers share, without a prefix length. It is empty if there is none."""
        given = [self.value(host, "zapfs_virtual_address") for host in self.hosts(*self.cluster_groups)]
        text = str(next(iter(given), "") or "").strip()
        return text and str(ipaddress.IPv4Interface(text).ip)

    def _check_database(self) -> None:
        own = self.value(self.hosts("gateways")[0], "zapfs_metadata_url")
        hosts = self.hosts("database")
        if own and hosts:
            raise InventoryError(
                f"zapfs_metadata_url is set, but the group database also installs a database on {hosts[0]}"
            )
        if not own and not hosts:
            raise InventoryError(
                "the gateways need a database: put 1, 3 or 5 hosts into the group database, or set zapfs_metadata_url"
            )
        if hosts:
            _check_quorum(len(hosts), "database members")

    def parts(self, host: str) -> dict[str, Any]:
        """What the roles need to know of the whole."""
        entrances = self.hosts("balancers") or self.hosts("gateways")
        return {
            "has_nodes": False,
            "address": self.address(host),
            "name": _node_name(host),
            "managers": [f"{self.address(manager)}:8050" for manager in self.hosts("managers")],
            "gateways": [{"name": gateway, "address": self.address(gateway)} for gateway in self.hosts("gateways")],
            "file_nodes": [f"file-{_node_name(node)}" for node in self.hosts("file_hosts")],
            "nodes": [self.address(node) for node in self.hosts(*CLUSTER)],
            "balancers": [self.address(balancer) for balancer in self.hosts("balancers")],
            "database": [self.address(member) for member in self.hosts("database")],
            "virtual_address": self.virtual_address(),
            "servers": [self.address(server) for server in self.hosts("servers")],
            "tls_names": self._tls_names(entrances + self.hosts("servers")),
        }

    def _tls_names(self, hosts: list[str]) -> list[str]:
        """What clients may call these hosts."""
        names = {"localhost", "127.0.0.1", self.virtual_address()} - {""}
        for host in hosts:
            names |= {host, self.address(host), str(self.value(host, "ansible_host") or host)}
            names |= set(map(str, self.value(host, "zapfs_tls_names") or ()))
        return sorted(names)


class NodeInventory(Inventory):
    """An inventory for nodes.yml. In the others, a group named nodes has no meaning."""

    groups = cluster_groups = ("nodes", "balancers")

    def check(self, known: frozenset[str]) -> None:
        self._check_names(known)
        nodes = self.hosts("nodes")
        if others := self.hosts(*CLUSTER, "database", "servers"):
            raise InventoryError(f"{others[0]} has a separate role or is a server: run site.yml for this inventory")
        if len(nodes) < 3:
            raise InventoryError(f"a cluster needs at least 3 hosts in the group nodes, which has {len(nodes)}")
        self._check_hosts()
        self._check_virtual_address()
        for host in nodes:
            if _node_name(host) != host or len(host) > 40:
                raise InventoryError(
                    f"{host} cannot name a machine: use 1 to 40 lower-case letters, digits or inner hyphens, and put "
                    "the address or domain name into ansible_host"
                )
            if not self.value(host, "zapfs_packages"):
                raise InventoryError(f"{host}: set zapfs_packages to the directory with the Debian packages")
        for name in ("zapfs_shared_settings", "zapfs_tls", "zapfs_tls_certificate", "zapfs_secrets_file"):
            if any(self.value(host, name) != self.value(nodes[0], name) for host in self.hosts(*self.groups)):
                raise InventoryError(f"{name} must be the same on all hosts: set it for the group all")

    def _check_cluster_values(self, host: str) -> None:
        for name in self._hostvars[host]:
            if name.startswith("zapfs_") and name not in NODE_VARIABLES | REGISTERED:
                raise InventoryError(
                    f"{host}: nodes.yml does not use {name}. Put settings into zapfs_shared_settings, and use "
                    "`zapfs admin` for the rest"
                )
        settings = self.value(host, "zapfs_shared_settings") or {}
        if not isinstance(settings, Mapping):
            raise InventoryError(f"{host}: zapfs_shared_settings must have the form {{region: eu-1}}")
        for name in ("s3_bind", "tls_listeners", "tls_certificates", "tls_keys"):
            if name in settings:
                raise InventoryError(
                    f"remove {name} from zapfs_shared_settings, because the firewall and the load balancers depend on "
                    "it. Use zapfs_balancer_port, zapfs_tls and zapfs_tls_certificate"
                )
        if (port := self.value(host, "zapfs_balancer_port")) and str(port).strip() in map(str, NODE_PORTS):
            raise InventoryError(f"{host}: ZapFS uses port {port}; choose another zapfs_balancer_port")

    def parts(self, host: str) -> dict[str, Any]:
        nodes = self.hosts("nodes")
        return super().parts(host) | {
            "has_nodes": True,
            "gateways": [{"name": node, "address": self.address(node)} for node in nodes],
            "nodes": [self.address(node) for node in nodes],
            "tls_names": self._tls_names(self.hosts(*self.groups)),
        }


def _check_quorum(count: int, what: str) -> None:
    if count not in (1, 3, 5):
        why = "losing either one loses the quorum" if count == 2 else "use an odd number of at most five"
        raise InventoryError(f"there are {count} {what}, and there must be 1, 3 or 5: {why}")


def _is_ipv4(text: object) -> bool:
    try:
        return bool(ipaddress.IPv4Address(str(text).strip()))
    except ValueError:
        return False


def _node_name(host: str) -> str:
    """The host's part of a node id, which has letters, digits and inner hyphens."""
    return re.sub(r"[^a-z0-9]+", "-", host.lower()).strip("-")[:50].strip("-")


class ActionModule(ActionBase):  # type: ignore[misc]
    """Validates the inventory. Usage: `zapfs_inventory:`, without arguments."""

    def run(self, tmp: str | None = None, task_vars: dict[str, Any] | None = None) -> dict[str, Any]:
        variables = task_vars or {}
        result: dict[str, Any] = super().run(tmp, variables)
        if "zapfs_cluster" in variables:  # an earlier play has looked
            return {**result, **variables["zapfs_cluster"]}
        kind = NodeInventory if variables.get("zapfs_deploys_nodes") else Inventory
        inventory = kind(variables["groups"], variables["hostvars"])
        try:
            inventory.check(frozenset(self._known()))
            if variables["inventory_hostname"] in inventory.hosts(*inventory.groups):
                result.update(inventory.parts(variables["inventory_hostname"]))
        except InventoryError as error:
            result.update(failed=True, msg=f"inventory: {error}")
        return result

    def _known(self) -> Iterator[str]:
        """The variables that have a default, in the one table of them."""
        table = Path(__file__).parents[1] / "roles/zapfs/defaults/main.yml"
        yield from self._loader.load_from_file(str(table))
        yield from REGISTERED
