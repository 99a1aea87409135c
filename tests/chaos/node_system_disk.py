"""Fills the system disks of `zapfs node` under a ledger, and follows only the next steps that are printed."""

import errno
import json
import os
import re
import shutil
import subprocess
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from http import HTTPStatus
from pathlib import Path
from typing import Any

from botocore.exceptions import ClientError

from app.core.limits import MIB
from tests.chaos.node_cluster import BUCKET, assert_certificate_required, next_step, say, written_cluster
from tests.support.cluster.node_machines import NodeMachine
from tests.support.waiting import wait_until

_SECONDS_MAX = 180
_HIGHLY_AVAILABLE = "any one machine may fail"


@contextmanager
def _system_disk(machine: NodeMachine) -> Iterator[None]:
    """The node's directory is on it. The data disk and the log are not."""
    mount = machine.root / "system"
    mount.mkdir()
    image = machine.root / "system.img"
    subprocess.run(["mkfs.ext4", "-q", "-m", "0", image, "8G"], check=True, stdout=subprocess.DEVNULL)
    subprocess.run(["mount", "-o", "loop", image, mount], check=True)
    machine.directory = replace(machine.directory, root=mount / "node")
    try:
        yield
    finally:
        machine.kill()
        subprocess.run(["umount", "--lazy", mount], check=True)


class _Filler(threading.Thread):
    """Another program, which also takes the space that ZapFS releases. `spared`: the bytes that it leaves."""

    def __init__(self, machine: NodeMachine, spared: int) -> None:
        super().__init__(daemon=True)
        self._path = machine.directory.root.with_name("filler")
        self._spared = spared
        self._stopping = threading.Event()
        self.start()

    def run(self) -> None:
        with self._path.open("wb") as file:
            while not self._stopping.wait(0.5):
                try:
                    if (free := shutil.disk_usage(self._path).free - self._spared) > 0:
                        os.posix_fallocate(file.fileno(), self._path.stat().st_size, free)
                except OSError as error:  # the node has taken some of that space meanwhile
                    if error.errno != errno.ENOSPC:
                        raise

    def remove(self) -> None:
        self._stopping.set()
        self.join()
        self._path.unlink(missing_ok=True)


def _wait_for_condition(machine: NodeMachine, code: str, is_settled: Callable[[dict[str, Any]], bool]) -> Any:
    """The first condition with this code, once `zapfs admin check` shows it in such a verdict."""
    seen: dict[str, Any] = {}

    def found() -> Any:
        seen.update(json.loads(machine.run("admin", "check", "--json").stdout or "{}"))
        conditions = seen["conditions"] if seen and is_settled(seen) else ()
        return next((condition for condition in conditions if condition["code"] == code), None)

    return wait_until(found, _SECONDS_MAX, describe=lambda: f"{seen}\n{machine.log_tail()}", interval_s=1)


def _upload(clients: Sequence[Any]) -> None:
    """An object for the database and one for the devices through each client, without a retry."""
    for client in clients:
        for size in 100, 40_000:
            client.put_object(Bucket=BUCKET, Key=f"probe-{size}", Body=os.urandom(size))


def _upload_status(client: Any) -> int:
    try:
        _upload([client])
    except ClientError as error:
        return error.response["ResponseMetadata"]["HTTPStatusCode"]
    return HTTPStatus.OK


def _exclude(full: NodeMachine, others: Sequence[NodeMachine], keys: Sequence[str], *, is_writer: bool) -> None:
    """Wait until the status names the member. Uploads through the others may fail only while the writer fails over."""
    clients = [machine.s3(*keys) for machine in others]
    observer = others[0]

    def is_excluded(verdict: dict[str, Any]) -> bool:
        if not is_writer:
            _upload(clients)
        return verdict["writable"] and "so the member is excluded" in str(verdict)

    condition = _wait_for_condition(observer, "database_member_full", is_excluded)
    assert condition["subject"].startswith(f"{full.address}:"), condition
    assert condition["remedy"].startswith("free space on that disk"), condition
    listing = observer.output("admin", "node", "list")
    assert condition["remedy"] in listing, listing
    assert _HIGHLY_AVAILABLE not in listing, listing
    members = observer.run(*next_step(condition)).stdout
    assert re.search(rf"^{full.address}:\d+ +excluded .* free, and it needs 995", members, re.MULTILINE), members
    _upload(clients)
    say(f"{full.name} is excluded, and uploads through the others succeed")


def _writer_of(machines: Sequence[NodeMachine]) -> NodeMachine:
    members = json.loads(machines[0].output("database", "members", "--json", "--wait", "60"))["members"]
    (name,) = (member["name"] for member in members if member["is_writer"])
    return next(machine for machine in machines if name.startswith(f"{machine.address}:"))


def _fill_disks(machines: Sequence[NodeMachine], keys: Sequence[str], cleanup: ExitStack) -> None:
    def fill(machine: NodeMachine, spared: int = 0) -> _Filler:
        filler = _Filler(machine, spared)
        cleanup.callback(filler.remove)
        say(f"filling the system disk of {machine.name}")
        return filler

    writer = _writer_of(machines)
    first, observer = (machine for machine in machines if machine is not writer)
    filler = fill(first)
    _exclude(first, [observer, writer], keys, is_writer=False)
    filler.remove()
    observer.wait_highly_available("a", "b", "c")
    say(f"{first.name} has returned")

    fillers = [fill(writer)]
    _exclude(writer, [observer, first], keys, is_writer=True)
    fillers.append(fill(first, 64 * MIB))  # enough for its manager, which the status needs now
    condition = _wait_for_condition(observer, "database_disk_full", lambda verdict: verdict["state"] == "critical")
    assert condition["remedy"].startswith("free some space"), condition
    assert _HIGHLY_AVAILABLE not in observer.run("admin", "node", "list").stdout
    wait_until(
        lambda: _upload_status(observer.s3(*keys)) == HTTPStatus.INSUFFICIENT_STORAGE, _SECONDS_MAX, interval_s=1
    )
    say("no majority has space, so uploads are rejected")
    for filler in fillers:
        filler.remove()
    observer.wait_highly_available("a", "b", "c")
    say("all members have returned")


def full_system_disk(root: Path) -> None:
    """Fill the disk of a follower of the database, then that of its writer, and then both."""
    with ExitStack() as disks, written_cluster(root, lambda one: disks.enter_context(_system_disk(one))) as cluster:
        assert_certificate_required(cluster.machines[0])
        with ExitStack() as fillers:
            _fill_disks(cluster.machines, cluster.writer.keys, fillers)
        assert_certificate_required(cluster.machines[0])
        for machine in cluster.machines:
            cluster.writer.verify(machine)
        cluster.machines[0].output("backup", "create", str(root / "backup"))
