"""A server and a cluster of three machines, with the same means to break and to operate them."""

import json
import subprocess
from contextlib import ExitStack
from itertools import cycle
from pathlib import Path

from botocore.config import Config

from tests.chaos.full.disks import RESERVE_BYTES, Disk
from tests.support.cluster.node_machines import SECONDS_MAX, node_machines, start_cluster
from tests.support.preloaded import preloaded
from tests.support.server import Server, clean_environment
from tests.support.waiting import wait_until

SETTINGS = {"node_out_after_s": 10, "disk_reserve_bytes": RESERVE_BYTES}


class Installation:
    """What both kinds have in common. `absentee`: the disks that `begin_outage` takes away."""

    hosts: tuple[str, ...]
    absentee: list[Disk]

    def __init__(self, stack: ExitStack, root: Path) -> None:
        self._stack, self._root = stack, root
        self.disks: list[Disk] = []

    def mount(self, host: str, size_mib: int) -> Disk:
        self.disks.append(Disk(self._stack, host, self._root / f"disk-{host}{len(self.disks)}", size_mib))
        return self.disks[-1]

    def run(self, host: str, *words: str) -> "subprocess.CompletedProcess[str]":
        """Run `zapfs WORDS`."""
        raise NotImplementedError

    def admin(self, *words: str):
        """The JSON response of a command that must succeed."""
        done = self.run(self.hosts[0], "admin", *words, "--json")
        assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
        return json.loads(done.stdout)

    def status(self):
        """Empty while no manager responds."""
        return json.loads(self.run(self.hosts[0], "admin", "cluster", "status", "--json").stdout or "{}")

    def devices(self) -> dict[Disk, dict]:
        """The row of each disk that is a device."""
        rows = {row["device_id"]: row for row in self.admin("cluster", "devices")["devices"]}
        return {disk: rows[disk.device_id] for disk in self.disks if disk.device_id in rows}


class OneServer(Installation):
    """Its outage is that of a disk."""

    hosts = ("server",)

    def __init__(self, stack: ExitStack, root: Path, sizes_mib) -> None:
        super().__init__(stack, root)
        paths = ",".join(str(self.mount("server", size).path) for size in sizes_mib)
        settings = {f"ZAPFS_{name.upper()}": str(value) for name, value in SETTINGS.items()}
        server = Server(root / "data", dev=True, workers=1, arguments=["--devices", paths], environment=settings)
        self._server = stack.enter_context(server)
        self._server.keeps_ports = True
        self._client = server.client(config=Config(retries={"total_max_attempts": 1}))
        self.absentee = self.disks[-1:]

    def run(self, host, *words):
        whom = ("--endpoint", self._server.console, "--data-dir", str(self._server.data_dir), "--dev")
        return self._server.launch_raw([*words, *whom], SECONDS_MAX)

    def clients(self):
        return [self._client]

    def begin_outage(self) -> None:
        self.absentee[0].disconnect()

    def has_decided_outage(self) -> bool:
        """Whether `node_out_after_s` has passed."""
        return "has been down for" in self._server.log_path.read_text()

    def critical_conditions(self):
        """None are asked for, because the only process that could respond is the one that restarts."""
        return []

    def plan_change(self):
        """The command that adds a disk."""
        return "disk", "add", str(self.mount("server", self.disks[-1].size_mib).path)

    def finish_change(self) -> None:
        """An addition needs no second command."""

    def restart(self) -> None:
        self._server.stop()
        self._server.start()

    def log_tail(self) -> str:
        return self._server.log_tail(30)


class ThreeMachines(Installation):
    """Its outage is a power failure of the last machine. That one has larger disks: the reserve for uploads is a tenth
    of the smallest, and chance would otherwise decide whether the missed data fits without a new disk."""

    hosts = ("a", "b", "c")

    def __init__(self, stack: ExitStack, root: Path, sizes_mib) -> None:
        super().__init__(stack, root)
        scales = {"a": 1, "b": 1, "c": 1.25}
        disks = {host: [self.mount(host, int(size * scales[host])) for size in sizes_mib] for host in self.hosts}
        create = stack.enter_context(node_machines(root))
        self.machines = {host: create(host, number) for number, host in enumerate(self.hosts, 11)}
        self.absentee, self._asked, self._decisions = disks["c"], cycle(self.hosts), 0
        for host, machine in self.machines.items():
            with machine.config.open("a") as config:
                config.writelines(f"{name} = {value}\n" for name, value in SETTINGS.items())
            machine.device = ",".join(str(disk.path) for disk in disks[host])
        start_cluster(list(self.machines.values()), disks=len(sizes_mib))
        keys = self.machines["a"].root_credentials().values()
        self._clients = {host: machine.s3(*keys) for host, machine in self.machines.items()}

    def run(self, host, *words):
        machine = self.machines[host]
        program = preloaded("zapfs") if words[0] == "admin" else machine.program
        command = [*program, *words, "--data-dir", str(machine.directory.root)]
        return subprocess.run(command, env=clean_environment(), capture_output=True, text=True, check=False)

    def is_running(self, host: str) -> bool:
        return self.machines[host].process.poll() is None

    def is_ready(self, host: str) -> bool:
        file = self.machines[host].directory.status_file
        return self.is_running(host) and file.exists() and not file.read_text()

    def clients(self):
        return [client for host, client in self._clients.items() if self.is_ready(host)]

    def begin_outage(self) -> None:
        self._decisions = self._logged_decisions()
        self.machines["c"].kill()

    def has_decided_outage(self) -> bool:
        """Whether `node_out_after_s` has passed."""
        return self._logged_decisions() > self._decisions

    def _logged_decisions(self) -> int:
        return sum(
            machine.log.read_text(errors="replace").count("node unresponsive") for machine in self.machines.values()
        )

    def critical_conditions(self):
        """In the verdict of the next machine. One that stops or starts is not asked: its manager is not part of the
        cluster."""
        host = next(self._asked)
        verdict = json.loads(self.run(host, "admin", "check", "--json").stdout or "{}") if self.is_ready(host) else {}
        conditions = verdict.get("conditions", ()) if self.is_ready(host) else ()
        return [(one["code"], one["message"]) for one in conditions if one["severity"] == "critical"]

    def plan_change(self):
        """The command that drains the first disk."""
        return "cluster", "drain-devices", str(self.devices()[self.disks[0]]["number"])

    def finish_change(self) -> None:
        """Remove the drained disk. The machine must then close its files."""
        disk = self.disks[0]
        wait_until(lambda: not self.devices()[disk]["fragments"], describe=self.devices, interval_s=1)
        self.admin("cluster", "remove-devices", str(self.devices()[disk]["number"]))
        wait_until(disk.try_unmount, interval_s=1)

    def restart(self) -> None:
        done = self.run("a", "admin", "node", "restart", "--all", "--wait")
        assert done.returncode == 0, done.stderr
        assert "to catch up" in done.stderr
        assert "has not caught up" not in done.stderr

    def log_tail(self) -> str:
        return self.machines["a"].log_tail()
