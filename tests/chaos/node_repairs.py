"""A long outage and a replaced disk in a cluster of `zapfs node`, under a ledger. Each repair follows a printed step.

They need root, and namespaces of their own for the network and for mounts.
"""

import json
import re
import shlex
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from tests.chaos.ledger import Model, lines_of
from tests.chaos.nodes import BUCKET, LedgerWriter, say
from tests.support.cluster.node_machines import SECONDS_MAX, ZAPFS, NodeMachine, node_machines
from tests.support.server import clean_environment
from tests.support.waiting import wait_until

_OUT_AFTER_S = 15
_WRITES = 16  # half of them are stored on the devices


class _Cluster(NamedTuple):
    a: NodeMachine
    b: NodeMachine
    c: NodeMachine
    ledger: Path

    def await_writes(self) -> None:
        def acknowledged() -> int:
            model = Model()
            model.replay(lines_of(self.ledger))
            return model.acknowledged

        before = acknowledged()
        wait_until(lambda: acknowledged() >= before + _WRITES, SECONDS_MAX, describe=self.a.log_tail, interval_s=1)

    def await_log(self, text: str) -> None:
        logs = [machine.log for machine in (self.a, self.b, self.c)]
        wait_until(lambda: any(text.encode() in log.read_bytes() for log in logs), SECONDS_MAX, interval_s=1)

    def status(self) -> dict[str, Any]:
        done = self.a.run("admin", "cluster", "status", "--json")
        return json.loads(done.stdout) if done.returncode == 0 else {}

    def conditions(self) -> list[dict[str, str]]:
        done = self.a.run("admin", "check", "--json")
        return json.loads(done.stdout or "{}").get("conditions", [])

    def await_condition(self, code: str, text: str = "") -> dict[str, str]:
        def find() -> dict[str, str] | None:
            return next((one for one in self.conditions() if one["code"] == code and text in one["message"]), None)

        found = wait_until(find, SECONDS_MAX, describe=self.conditions, interval_s=2)
        say(f"{code}: {found['message']}; next step: {found['remedy']}")
        return found

    def await_comparison(self) -> None:
        """Until then, the guards refuse to give up a disk."""

        def is_compared() -> bool:
            return not any(profile["unswept"] for profile in self.status().get("profiles", [{"unswept": 1}]))

        wait_until(is_compared, SECONDS_MAX, describe=self.status, interval_s=2)

    def await_three_copies(self) -> None:
        def is_full() -> bool:
            status = self.status()
            redundancy = status.get("redundancy", {})
            return status.get("healed", False) and redundancy["data_hosts_may_fail"] == 2

        wait_until(is_full, SECONDS_MAX, describe=self.status, interval_s=3)
        self.a.wait_highly_available("a", "b", "c")
        say("all objects survive the loss of two machines")


@contextmanager
def _three_machines(root: Path, prepare: Callable[[NodeMachine], object]) -> Iterator[_Cluster]:
    """Highly available, and written to until the end, when every write and every fragment is verified."""
    with node_machines(root) as create:
        a, b, c = create("a", 11), create("b", 12), create("c", 13)
        for machine in (a, b, c):
            prepare(machine)
        a.enrol("node", "init")
        a.wait_ready()
        for machine, token in zip((b, c), a.printed_tokens(), strict=True):
            machine.enrol("node", "join", token)
        a.wait_highly_available("a", "b", "c")
        say("highly available")
        keys = list(a.root_credentials().values())
        a.s3(*keys).create_bucket(Bucket=BUCKET)
        cluster = _Cluster(a, b, c, root / "ledger")
        cluster.ledger.touch()
        writer = LedgerWriter(cluster.ledger, keys, [a, b])
        writer.start()
        try:
            cluster.await_writes()
            yield cluster
        finally:
            writer.stopping.set()
            writer.join()
        writer.verify(c)
        a.output("fsck")


def _printed_command(condition: dict[str, str]) -> list[str]:
    """The arguments of the `zapfs` command in a next step."""
    return shlex.split(re.search(r"`zapfs ([^`]+)`", condition["remedy"])[1])


def long_outage(root: Path) -> None:
    """One of three machines is down for longer than `node_out_after_s`: first in the layout, and then marked out."""

    def shorten_timer(machine: NodeMachine) -> None:
        machine.config.write_text(f"{machine.config.read_text()}node_out_after_s = {_OUT_AFTER_S}\n")

    with _three_machines(root, shorten_timer) as cluster:
        _outage_in_the_layout(cluster)
        _outage_marked_out(cluster)


def _outage_in_the_layout(cluster: _Cluster) -> None:
    before = cluster.status()
    cluster.c.kill()
    cluster.await_log("its devices stay in")
    cluster.await_writes()
    assert cluster.await_condition("host_down")["remedy"].startswith("start the host")
    cluster.a.output("admin", "cluster", "repair", "--pause")  # so that the state before the repair can be observed
    cluster.c.boot()
    cluster.c.wait_ready()
    wait_until(lambda: cluster.status().get("nodes", {}).get("file-c") == "up", SECONDS_MAX, interval_s=2)
    cluster.await_condition("redundancy_reduced")
    cluster.a.output(*_printed_command(cluster.await_condition("repair_paused")))
    cluster.await_three_copies()
    after = cluster.status()
    assert (after["epoch"], after["conversions"]) == (before["epoch"], before["conversions"]), "data was moved"


def _outage_marked_out(cluster: _Cluster) -> None:
    """A storage class with two copies needs the rebuild."""
    cluster.a.output("admin", "cluster", "profile", "STANDARD_IA", "2")
    cluster.c.kill()
    cluster.await_log("stored as 2 copies instead of 3 copies")
    cluster.await_writes()
    cluster.a.output("admin", "cluster", "rebalance", "--pause")  # it also pauses a conversion
    cluster.c.boot()
    assert cluster.await_condition("layout_degraded", "have 2 copies instead of 3")["remedy"].startswith("wait")
    cluster.a.output(*_printed_command(cluster.await_condition("maintenance_paused")))

    def is_converted() -> bool:
        profiles = [one for one in cluster.status().get("profiles", ()) if one["storage_class"] == "STANDARD"]
        return [one["redundancy"] for one in profiles if not one["retired"]] == ["3 copies"]

    wait_until(is_converted, SECONDS_MAX, describe=cluster.status, interval_s=3)
    cluster.a.wait_highly_available("a", "b", "c")
    assert "layout_degraded" not in [one["code"] for one in cluster.conditions()]
    say("the objects of the outage were converted")


def replaced_disk(root: Path) -> None:
    """The only disk of a machine is replaced at its path: once while it runs, and once while it is off."""
    with ExitStack() as disks:

        def give_disk(machine: NodeMachine) -> None:
            _mount(machine)
            disks.callback(_unmount, machine, check=False)

        with _three_machines(root, give_disk) as cluster:
            _replace_while_running(cluster, cluster.c)
            _replace_while_off(cluster, cluster.b)


def _mount(machine: NodeMachine) -> None:
    machine.device.parent.mkdir(exist_ok=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=4g", "disk", machine.device.parent], check=True)


def _unmount(machine: NodeMachine, *, check: bool = True) -> None:
    subprocess.run(["umount", "--lazy", machine.device.parent], check=check)


def _assert_refused(machine: NodeMachine, words: list[str], cause: str) -> None:
    done = machine.run(*words)
    assert (done.returncode, cause in done.stderr) == (1, True), done
    assert not (machine.device / "device.json").exists()


def _replace_while_running(cluster: _Cluster, machine: NodeMachine) -> None:
    _unmount(machine)
    _assert_refused(machine, _printed_command(cluster.await_condition("disk_down", "not mounted")), "not mounted")
    _mount(machine)
    machine.device.mkdir()
    (machine.device / "photos").touch()
    _assert_refused(machine, _printed_command(cluster.await_condition("disk_down", "not empty")), "contains photos")
    (machine.device / "photos").unlink()
    machine.device.rmdir()
    words = _printed_command(cluster.await_condition("disk_down", "was replaced"))
    cluster.await_comparison()
    known = machine.directory.root / "file/devices.json"
    before = known.read_bytes()
    for step in (machine.device.exists, (machine.device / "device.json").exists, lambda: known.read_bytes() != before):
        _kill_after(machine, words, step)
    say(machine.output(*words).strip())
    cluster.await_three_copies()
    machine.output(*words)


def _kill_after(machine: NodeMachine, words: list[str], is_taken: Callable[[], bool]) -> None:
    command = [ZAPFS, *words, "--data-dir", str(machine.directory.root)]
    with subprocess.Popen(command, env=clean_environment()) as running:
        try:
            wait_until(lambda: running.poll() is not None or is_taken(), SECONDS_MAX, interval_s=0.001)
        finally:
            running.kill()
    assert is_taken(), f"the command exited with {running.returncode}"


def _replace_while_off(cluster: _Cluster, machine: NodeMachine) -> None:
    machine.kill()
    cluster.await_condition("host_down")
    _unmount(machine)
    _mount(machine)
    machine.boot()
    replaced = cluster.await_condition("disk_down", "was replaced")
    assert [one for one in cluster.conditions() if one["code"] in ("disk_down", "host_down")] == [replaced]
    assert replaced["remedy"].endswith(f"as root on {machine.name}")
    cluster.await_comparison()
    say(machine.output(*_printed_command(replaced)).strip())
    cluster.await_three_copies()
