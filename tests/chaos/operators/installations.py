"""A server and a cluster of real processes in a sandbox, with the same operations on their units."""

import copy
import json
import os
import re
import shutil
import signal
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

from app.cli.admin.client import AdminClient, AdminCredentials, RequestRefused
from app.cli.serve import local_cluster
from app.cli.serve.local_cluster import ClusterSize, LocalCluster, PlanOptions, write_plan
from app.cli.serve.role_processes import ClusterProcess, is_ready
from app.core.limits import DEVICE_CHECK_SECONDS
from tests.chaos.accidents.sandbox import call, mount_tmpfs, program
from tests.chaos.operators.plans import OperatorPlan
from tests.support.preloaded import preloaded
from tests.support.server import ROOT, pids_of_group
from tests.support.waiting import eventually, wait_until
from tests.support.wire.connection import RawClient
from tests.support.wire.signer import Credentials

TIGHT_MIB = 48
_LARGE_MIB = 400
_UNITS_MAX = 16
_START_SECONDS_MAX = 180
_RESERVE = "4MiB"
Result = subprocess.CompletedProcess[str]


class Installation(ABC):
    """The machines, as an operator with physical access sees them.

    `stopped`: units and managers that are switched off. `destroyed`: units that cannot be started again.
    `note` receives a line for each command."""

    keys = Credentials("AKOPERATOR000000", "secret-of-root".ljust(40, "0"))
    s3_at = control_at = gateway_at = ("127.0.0.1", 0)
    managers: tuple[str, ...] = ()
    _config: tuple[str, ...] = ()

    def __init__(self, directory: Path, release: Path, plan: OperatorPlan, note: Callable[[str], None]) -> None:
        self.root, self.logs, self.release, self.plan, self.note = (
            directory / "disks",
            directory / "logs",
            release,
            plan,
            note,
        )
        self.logs.mkdir()
        mount_tmpfs(self.root)
        self.recovery_file = self.root / "recovery.toml"
        self.disks: dict[str, Path] = {}
        self.stopped: set[str] = set()
        self.destroyed: set[str] = set()

    def s3(self) -> RawClient:
        return RawClient(*self.s3_at, self.keys)

    def get(self, path: str, *, at_gateway: bool = False) -> Any:
        """A response of the admin API; None if the request fails."""
        keys = AdminCredentials(self.keys.access_key, self.keys.secret_key)
        with suppress(RequestRefused):
            return AdminClient(self._url(at_gateway), keys, "us-east-1").request_all_pages("GET", path)
        return None

    def zapfs(self, *words: str, at_gateway: bool = False) -> Result:
        """Run a command with root's credentials."""
        line = preloaded("zapfs") if self.release == ROOT and words[0] == "admin" else program(self.release)
        keys = {"ZAPFS_ACCESS_KEY": self.keys.access_key, "ZAPFS_SECRET_KEY": self.keys.secret_key}
        environment = {**os.environ, **keys, "ZAPFS_ENDPOINT": self._url(at_gateway)}
        done = subprocess.run([*line, *words], env=environment, capture_output=True, text=True, timeout=300)
        self.note(
            f"$ zapfs {' '.join(words)}: {done.returncode} {done.stderr.strip()[-400:]}".replace(f"{self.root}/", "")
        )
        assert "Traceback" not in done.stderr, done.stderr
        assert "InternalError" not in done.stderr, done.stderr
        return done

    def admin(self, *words: str, at_gateway: bool = False) -> bool:
        """Run `zapfs admin`; returns whether it succeeded."""
        return self.zapfs("admin", *words, at_gateway=at_gateway).returncode == 0

    def backup(self, *words: str) -> bool:
        """Run `zapfs backup` on the server or gateway; returns whether it succeeded."""
        return self.zapfs("backup", *words, *self._config, at_gateway=True).returncode == 0

    @contextmanager
    def rehearsed(self) -> Iterator["Installation"]:
        """The newest backup, restored as a server beside this installation."""
        drill, directory = copy.copy(self), self.root / "drill"
        drill.s3_at, drill.control_at, drill._config = (
            ("127.0.0.1", 9900),
            ("127.0.0.1", 9901),
            ("--data-dir", str(directory)),
        )
        drill.gateway_at = drill.control_at
        assert drill.backup("restore", "--recovery-file", str(self.recovery_file))
        flags = [*drill._config, "--s3-bind", "127.0.0.1:9900", "--admin-bind", "127.0.0.1:9901", "--workers", "1"]
        process = ClusterProcess("drill", [*program(self.release), "server", *flags], self.logs / "drill.log")
        _start(process, drill.control_at)
        yield drill
        _shut_down(process)
        shutil.rmtree(directory)

    def fill(self, unit: str) -> None:
        """Let another program use all free space of a disk."""
        with suppress(OSError), (self.disks[unit] / "filler").open("ab", buffering=0) as file:
            while file.write(bytes(1 << 20)):
                pass

    def free_space(self) -> bool:
        """Delete the other program's files; returns whether there were any."""
        found = [disk / "filler" for disk in self.disks.values() if (disk / "filler").exists()]
        for path in found:
            path.unlink()
        return bool(found)

    def destroy(self, unit: str) -> None:
        self.stop(unit)
        self.destroyed.add(unit)

    def _url(self, at_gateway: bool) -> str:
        return "http://{}:{}".format(*(self.gateway_at if at_gateway else self.control_at))

    def _new_disk(self, unit: str, path: Path) -> None:
        is_small = self.plan.is_tight and 0 < len(self.disks) < self.plan.units
        self.disks[unit] = path
        _mount(path, TIGHT_MIB if is_small else _LARGE_MIB)

    @abstractmethod
    def install(self) -> None: ...

    @abstractmethod
    def states(self) -> dict[str, str]:
        """The units in the layout, with their states."""

    @abstractmethod
    def stop(self, name: str) -> None: ...

    @abstractmethod
    def start(self, name: str) -> None: ...

    @abstractmethod
    def add(self) -> bool: ...

    @abstractmethod
    def drain(self, unit: str) -> bool: ...

    @abstractmethod
    def remove(self, units: list[str], *flags: str) -> bool:
        """Remove units. An operator disposes of those whose removal has succeeded."""

    @abstractmethod
    def replace(self, unit: str, *flags: str) -> bool: ...

    @abstractmethod
    def back_up_database(self) -> bool: ...

    @abstractmethod
    def restore_database(self) -> bool: ...

    @abstractmethod
    def lose_and_restore(self) -> None:
        """Destroy a whole server, or the database of a cluster, and restore the newest backup."""

    @abstractmethod
    def recover_control_state(self) -> None:
        """Destroy the control state of the server or the managers, and recover it from the other copies."""


class OperatedServer(Installation):
    """A unit is named by its path. An empty file system over a disk makes it unavailable."""

    s3_at = ("127.0.0.1", 9000)
    control_at = gateway_at = ("127.0.0.1", 9001)

    def install(self) -> None:
        self._configure()
        _start(self._process, self.control_at)

    def _configure(self) -> None:
        settings = {
            "data_dir": str(self.root / "data"),
            "devices": [self._connect_disk() for _ in range(self.plan.units)],
            "s3_bind": "{}:{}".format(*self.s3_at),
            "admin_bind": "{}:{}".format(*self.control_at),
            "root_access_key": self.keys.access_key,
            "root_secret_key": self.keys.secret_key,
            "workers": 1,
            "disk_reserve_bytes": _RESERVE,
            "node_out_after_s": self.plan.out_after_s,
        }
        config = self.root / "zapfs.toml"
        config.touch(0o600)
        config.write_text("".join(f"{name} = {json.dumps(value)}\n" for name, value in settings.items()))
        self._config = "--config", str(config)
        self._process = ClusterProcess(
            "server", [*program(self.release), "server", *self._config], self.logs / "server.log"
        )

    def states(self) -> dict[str, str]:
        return {row["path"]: row["state"] for row in wait_until(partial(self.get, "/v1/disks"))["disks"]}

    def stop(self, name: str) -> None:
        if name not in self.stopped:
            _mount(self.disks[name], _LARGE_MIB)
            self.stopped.add(name)
            self._wait_for_status(name, is_up=False)

    def start(self, name: str) -> None:
        call("umount", "--lazy", self.disks[name])
        self.stopped.remove(name)
        self._wait_for_status(name, is_up=True)

    def add(self) -> bool:
        return self.admin("disk", "add", self._connect_disk())

    def drain(self, unit: str) -> bool:
        return self.admin("disk", "remove", unit)

    def remove(self, units: list[str], *flags: str) -> bool:
        accepted = [unit for unit in units if self.admin("disk", "remove", unit, *flags)]
        for unit in accepted:
            if flags or unit not in self.states():
                self.destroy(unit)
        return bool(accepted)

    def replace(self, unit: str, *flags: str) -> bool:
        if is_replaced := self.admin("disk", "replace", unit, *flags):
            self.stopped.discard(unit)
            self.destroyed.discard(unit)
        return is_replaced

    def back_up_database(self) -> bool:
        return self.zapfs("checkpoint", "create", *self._config).returncode == 0

    def restore_database(self) -> bool:
        _shut_down(self._process)
        done = self.zapfs("checkpoint", "restore", *self._config)
        if consent := re.search(r"--allow ([\w,]+)", done.stderr):
            done = self.zapfs("checkpoint", "restore", "--allow", consent[1], *self._config)
        _start(self._process, self.control_at)
        return wait_until(partial(self.get, "/v1/gc"))["safety"]["lifecycle_paused"]

    def lose_and_restore(self) -> None:
        _shut_down(self._process)
        shutil.rmtree(self.root / "data")
        self._configure()
        assert self.backup("restore", "--recovery-file", str(self.recovery_file))
        _start(self._process, self.control_at)
        assert self.backup("promote")

    def recover_control_state(self) -> None:
        if not self.stopped and self.get("/v1/cluster")["health"]["state"] == "healthy":  # a standby is current
            _shut_down(self._process)
            shutil.rmtree(self.root / "data" / "cluster")
            _start(self._process, self.control_at)

    def _wait_for_status(self, unit: str, *, is_up: bool) -> None:
        """Open files outlast a change of the mount. Each process checks the path itself, so the status must hold for
        longer than their interval."""

        def differs() -> bool:
            rows = wait_until(partial(self.get, "/v1/disks"))["disks"]
            return any(row["path"] == unit and (row["status"] == "up") != is_up for row in rows)

        wait_until(lambda: not eventually(differs, 3 * DEVICE_CHECK_SECONDS, 1), interval_s=0.5)

    def _connect_disk(self) -> str:
        path = self.root / f"disk-{len(self.disks) + 1}"
        self._new_disk(str(path / "zapfs"), path)
        return str(path / "zapfs")


class OperatedCluster(Installation):
    """One gateway on SQLite. There are three managers if the plan stops any, and the first one always runs."""

    _GATEWAY = "gateway-1"

    def install(self) -> None:
        (self.root / "logs").symlink_to(self.logs)
        size = ClusterSize(3 if "stop manager" in self.plan.steps else 1, gateways=1, hosts=_UNITS_MAX, devices=1)
        extra = {"manager": {"node_out_after_s": self.plan.out_after_s}, "file": {"disk_reserve_bytes": _RESERVE}}
        plan = write_plan(self.root, size, PlanOptions(False, extra))
        self._cluster = LocalCluster(plan, zapfs=program(self.release))
        self.keys, gateway = Credentials(plan.access_key, plan.secret_key), self._cluster.members[self._GATEWAY]
        first, *others = plan.of_kind(local_cluster.MANAGER)
        self.s3_at, self.gateway_at, self.control_at = gateway.bind("s3_bind"), gateway.ready_at, first.ready_at
        self._config = "--config", str(gateway.config)
        self.managers = tuple(one.node_id for one in others)
        for name in (first.node_id, *self.managers):
            _start(self._cluster.processes[name], self._cluster.members[name].ready_at)
        hosts = [self._connect_host() for _ in range(self.plan.units)]
        wait_until(lambda: self.states().keys() == set(hosts), _START_SECONDS_MAX, interval_s=0.5)
        assert self.admin("cluster", "add-devices", "--waiting")
        _start(self._cluster.processes[self._GATEWAY], self.gateway_at)

    def states(self) -> dict[str, str]:
        return {row["node_id"]: row["state"] for row in self._devices()}

    def stop(self, name: str) -> None:
        if name not in self.stopped:
            process = self._cluster.processes[name]
            assert process.pid
            os.killpg(process.pid, signal.SIGKILL)
            wait_until(lambda: process.wait(1) and not pids_of_group(process.pid or 0))
            self.stopped.add(name)

    def start(self, name: str) -> None:
        self._cluster.processes[name].start()
        self.stopped.remove(name)
        member = self._cluster.members[name]
        eventually(partial(is_ready, member.ready_at if name in self.managers else member.bind("blob_bind")), 30, 0.5)

    def add(self) -> bool:
        return bool(self._spare()) and self.admin("cluster", "add-devices", "--waiting")

    def drain(self, unit: str) -> bool:
        return self.admin("cluster", "drain-devices", unit)

    def remove(self, units: list[str], *flags: str) -> bool:
        if is_removed := self.admin("cluster", "remove-devices", *units, *flags):
            for unit in units:
                self.destroy(unit)
        return is_removed

    def replace(self, unit: str, *flags: str) -> bool:
        spare = self._spare()
        is_replaced = bool(spare) and self.admin("cluster", "replace-devices", unit, "--by", spare, *flags)
        if is_replaced and self.states().get(unit, "out") == "out":
            self.destroy(unit)
        return is_replaced

    def back_up_database(self) -> bool:
        self._copy_database(self._database(), self.root / "backup")
        return wait_until(partial(is_ready, self.gateway_at), _START_SECONDS_MAX, interval_s=0.5)

    def restore_database(self) -> bool:
        self._copy_database(self.root / "backup", self._database())
        wait_until(partial(self.get, "/v1/config", at_gateway=True), _START_SECONDS_MAX, interval_s=0.5)
        assert self.admin("cluster", "accept-database", at_gateway=True)
        return wait_until(partial(is_ready, self.gateway_at), _START_SECONDS_MAX, interval_s=0.5)

    def lose_and_restore(self) -> None:
        _shut_down(self._cluster.processes[self._GATEWAY])
        shutil.rmtree(self.root / self._GATEWAY)
        assert self.backup("restore", "--recovery-file", str(self.recovery_file))
        _start(self._cluster.processes[self._GATEWAY], self.gateway_at)

    def recover_control_state(self) -> None:
        self.stop("manager-1")
        shutil.rmtree(self.root / "manager-1")
        self.stopped.remove("manager-1")
        _start(self._cluster.processes["manager-1"], self.control_at)
        assert self.admin("restore", "--from-nodes")

        def is_interrupted() -> bool:
            return not is_ready(self.gateway_at) or self.s3().call("GET", "/").status != 200

        wait_until(lambda: not eventually(is_interrupted, 10, 0.5), _START_SECONDS_MAX, interval_s=1)

    def _database(self) -> Path:
        return self.root / self._GATEWAY / "metadata"

    def _copy_database(self, source: Path, target: Path) -> None:
        _shut_down(self._cluster.processes[self._GATEWAY])
        target.mkdir(exist_ok=True)
        for path in target.glob("zapfs.db*"):
            path.unlink()
        for path in source.glob("zapfs.db*"):
            shutil.copy(path, target)
        self._cluster.processes[self._GATEWAY].start()

    def _devices(self) -> list[dict[str, Any]]:
        return wait_until(partial(self.get, "/v1/cluster/devices"))["devices"]

    def _spare(self) -> str:
        """The number of a waiting device, on a new host if necessary; "" without a majority of the managers."""

        def waiting() -> str:
            rows = (row for row in self._devices() if row["state"] == "waiting" and row["node_id"] not in self.stopped)
            return next((str(row["number"]) for row in rows), "")

        if len(self.stopped.intersection(self.managers)) > 1:
            return ""
        if not waiting():
            self._connect_host()
        return wait_until(waiting, _START_SECONDS_MAX, interval_s=0.5)

    def _connect_host(self) -> str:
        name = f"file-{len(self.disks) + 1}"
        self._new_disk(name, local_cluster.device_directories(self._cluster.plan, name)[0])
        self._cluster.processes[name].start()
        return name


def _mount(path: Path, mebibytes: int) -> None:
    path.mkdir(parents=True, exist_ok=True)
    call("mount", "-t", "tmpfs", "-o", f"size={mebibytes}m,mode=700", "tmpfs", path)


def _start(process: ClusterProcess, address: tuple[str, int]) -> None:
    process.start()
    wait_until(lambda: is_ready(address) or not process.alive(), _START_SECONDS_MAX, interval_s=0.3)
    assert process.alive(), process.last_line()


def _shut_down(process: ClusterProcess) -> None:
    process.signal(signal.SIGTERM)
    assert process.wait(_START_SECONDS_MAX), f"SIGTERM did not end {process.name}"
