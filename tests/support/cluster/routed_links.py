"""Links with a limited rate and the short queues of a switch. Needs root, and a network namespace of the caller's own.

The switch is a router in a namespace of its own. On a bridge, a queued packet still belongs to its sender's socket, so
TCP would slow down without any loss, which no real switch can make it do.

    with closing(RoutedLinks()) as links:
        links.add_caller("10.79.0.1")
        inside = links.add_machine("10.79.0.11")
        links.limit("10.79.0.11", "100mbit")
        subprocess.run([*inside, "zapfs", ...])
"""

import json
import os
import subprocess
from collections.abc import Sequence

_OWN_ADDRESS = "169.254.0.1"  # the source of the router's ARP requests
_PREFIX_BITS = 24


class RoutedLinks:
    """All addresses are in one /24 network. Links are unlimited until `limit`."""

    def __init__(self) -> None:
        self._holders: list[subprocess.Popen[bytes]] = []
        self._ports: dict[str, tuple[str, Sequence[str]]] = {}
        self._pid, self._router = self._namespace()
        _run(self._router, f"ip address add {_OWN_ADDRESS}/32 dev lo")
        for setting in ("ip_forward", "conf/all/proxy_arp"):
            subprocess.run([*self._router, "sh", "-c", f"echo 1 > /proc/sys/net/ipv4/{setting}"], check=True)

    def add_machine(self, address: str) -> list[str]:
        """A new network namespace. Returns the prefix of a command that runs in it."""
        pid, inside = self._namespace()
        self._add_cable(address, pid, inside)
        return inside

    def add_caller(self, address: str) -> None:
        """Connect the namespace of this process, for the clients."""
        self._add_cable(address, os.getpid(), ())

    def plug(self, cable: str, address: str, inside: Sequence[str]) -> None:
        """Move the caller's end of a veth pair into the router. The other end is eth0 of a machine, with `address`."""
        _run((), f"ip link set {cable} netns {self._pid}")
        # Without segmentation offload, the queues hold and drop packets as they are on a wire.
        _run(self._router, f"ip link set {cable} mtu 1500 gso_max_segs 1 up")
        _run(inside, "ip link set eth0 mtu 1500 gso_max_segs 1 up")
        _run(inside, f"ip route replace {_OWN_ADDRESS} dev eth0")  # for a kernel that filters by the reverse path
        _run(self._router, f"ip route add {address} dev {cable}")
        _run(self._router, f"ip ntable change name arp_cache dev {cable} proxy_delay 0")
        self._ports[address] = cable, inside

    def limit(self, address: str, rate: str, queue_bytes: int = 512 * 1024) -> None:
        """Limit a machine's link in both directions. `rate`: as for tc(8). `queue_bytes`: of its port at the switch."""
        cable, inside = self._ports[address]
        for prefix, device in ((self._router, cable), (inside, "eth0")):
            _run(prefix, f"tc qdisc replace dev {device} root tbf rate {rate} burst 32kb limit {queue_bytes}")

    def dropped(self, address: str) -> int:
        """The packets for a machine that its port has dropped since `limit`."""
        (queue,) = json.loads(_run(self._router, f"tc -s -j qdisc show dev {self._ports[address][0]}"))
        return queue["drops"]

    def close(self) -> None:
        """A namespace ends with the last process in it."""
        while self._holders:
            self._holders.pop().communicate()

    def _namespace(self) -> tuple[int, list[str]]:
        """It is held by a process that ends when its input is closed, and so with the caller."""
        command = ["unshare", "--net", "sh", "-c", "echo; exec cat"]
        holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self._holders.append(holder)
        assert holder.stdout.readline(), "a network namespace needs root"
        inside = ["nsenter", f"--net=/proc/{holder.pid}/ns/net"]
        _run(inside, "ip link set lo up")
        return holder.pid, inside

    def _add_cable(self, address: str, pid: int, inside: Sequence[str]) -> None:
        cable = f"port{len(self._ports)}"
        _run((), f"ip link add name {cable} type veth peer name eth0 netns {pid}")
        _run(inside, f"ip address add {address}/{_PREFIX_BITS} dev eth0")
        self.plug(cable, address, inside)


def _run(prefix: Sequence[str], command: str) -> str:
    done = subprocess.run([*prefix, *command.split()], capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}: {done.stderr}"
    return done.stdout
