"""A long outage and a replaced disk in a cluster of `zapfs node`. Each repair follows a printed next step."""

import os
import subprocess
from contextlib import ExitStack
from pathlib import Path

from app.config.settings import SETTINGS
from tests.chaos.node_cluster import WrittenCluster, interrupt, next_step, say, written_cluster
from tests.support.cluster.node_machines import DEFAULTS_VARIABLE, SECONDS_MAX, NodeMachine
from tests.support.waiting import wait_until

_OUT_AFTER_S = 15


def _await_outage(cluster: WrittenCluster, logged: str) -> None:
    """Until the managers have decided what to do about a machine that is down."""
    logs = [machine.log for machine in cluster.machines]
    seconds = SETTINGS["node_out_after_s"].default + SECONDS_MAX
    wait_until(lambda: any(logged.encode() in log.read_bytes() for log in logs), seconds, interval_s=1)


def _await_comparison(cluster: WrittenCluster) -> None:
    """Until then, the guards refuse to give up a disk."""

    def is_compared() -> bool:
        return not any(profile["unswept"] for profile in cluster.status().get("profiles", [{"unswept": 1}]))

    wait_until(is_compared, SECONDS_MAX, describe=cluster.status, interval_s=2)


def _await_three_copies(cluster: WrittenCluster) -> None:
    def is_full() -> bool:
        status = cluster.status()
        return status.get("healed", False) and status["redundancy"]["data_hosts_may_fail"] == 2

    wait_until(is_full, SECONDS_MAX, describe=cluster.status, interval_s=3)
    cluster.await_recovery()
    say("all objects survive the loss of two machines")


def long_outage(root: Path) -> None:
    """One of three machines is down for longer than `node_out_after_s`: first in the layout, and then marked out."""

    def shorten_timer(machine: NodeMachine) -> None:
        if not os.environ.get(DEFAULTS_VARIABLE):
            machine.config.write_text(f"{machine.config.read_text()}node_out_after_s = {_OUT_AFTER_S}\n")

    with written_cluster(root, shorten_timer) as cluster:
        _outage_in_the_layout(cluster)
        _outage_marked_out(cluster)
        cluster.writer.verify(cluster.machines[2])


def _outage_in_the_layout(cluster: WrittenCluster) -> None:
    a, _, c = cluster.machines
    before = cluster.status()
    c.kill()
    _await_outage(cluster, "its devices stay in")
    cluster.await_writes()
    assert cluster.await_condition("host_down", "file-c")["remedy"].startswith("start the machine c")
    a.output("admin", "cluster", "repair", "--pause")  # so that the state before the repair can be observed
    c.boot()
    c.wait_ready()
    wait_until(lambda: cluster.status().get("nodes", {}).get("file-c") == "up", SECONDS_MAX, interval_s=2)
    cluster.await_condition("redundancy_reduced")
    a.output(*next_step(cluster.await_condition("repair_paused")))
    _await_three_copies(cluster)
    after = cluster.status()
    assert (after["epoch"], after["conversions"]) == (before["epoch"], before["conversions"]), "data was moved"


def _outage_marked_out(cluster: WrittenCluster) -> None:
    """A storage class with two copies needs the rebuild."""
    a, _, c = cluster.machines
    a.output("admin", "cluster", "profile", "STANDARD_IA", "2")
    c.kill()
    _await_outage(cluster, "stored as 2 copies instead of 3 copies")
    cluster.await_writes()
    a.output("admin", "cluster", "rebalance", "--pause")  # it also pauses a conversion
    c.boot()
    assert cluster.await_condition("layout_degraded", "have 2 copies instead of 3")["remedy"].startswith("wait")
    a.output(*next_step(cluster.await_condition("maintenance_paused")))

    def is_converted() -> bool:
        profiles = [one for one in cluster.status().get("profiles", ()) if one["storage_class"] == "STANDARD"]
        return [one["redundancy"] for one in profiles if not one["retired"]] == ["3 copies"]

    wait_until(is_converted, SECONDS_MAX, describe=cluster.status, interval_s=3)
    a.wait_highly_available("a", "b", "c")
    assert "layout_degraded" not in [one["code"] for one in cluster.conditions()]
    say("the objects of the outage were converted")


def replaced_disk(root: Path) -> None:
    """The only disk of a machine is replaced at its path: once while it runs, and once while it is off."""
    with ExitStack() as disks:

        def give_disk(machine: NodeMachine) -> None:
            _mount(machine)
            disks.callback(_unmount, machine, check=False)

        with written_cluster(root, give_disk) as cluster:
            _replace_while_running(cluster, cluster.machines[2])
            _replace_while_off(cluster, cluster.machines[1])
            cluster.writer.verify(cluster.machines[2])


def _mount(machine: NodeMachine) -> None:
    machine.device.parent.mkdir(exist_ok=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=4g", "disk", machine.device.parent], check=True)


def _unmount(machine: NodeMachine, *, check: bool = True) -> None:
    subprocess.run(["umount", "--lazy", machine.device.parent], check=check)


def _assert_refused(machine: NodeMachine, words: list[str], cause: str) -> None:
    done = machine.run(*words)
    assert (done.returncode, cause in done.stderr) == (1, True), done
    assert not (machine.device / "device.json").exists()


def _replace_while_running(cluster: WrittenCluster, machine: NodeMachine) -> None:
    _unmount(machine)
    _assert_refused(machine, next_step(cluster.await_condition("disk_down", "not mounted")), "not mounted")
    _mount(machine)
    machine.device.mkdir()
    (machine.device / "photos").touch()
    _assert_refused(machine, next_step(cluster.await_condition("disk_down", "not empty")), "contains photos")
    (machine.device / "photos").unlink()
    machine.device.rmdir()
    words = next_step(cluster.await_condition("disk_down", "was replaced"))
    _await_comparison(cluster)
    known = machine.directory.root / "file/devices.json"
    before = known.read_bytes()
    for step in (machine.device.exists, (machine.device / "device.json").exists, lambda: known.read_bytes() != before):
        interrupt(machine, words, step)
        assert step()
    say(machine.output(*words).strip())
    _await_three_copies(cluster)
    machine.output(*words)


def _replace_while_off(cluster: WrittenCluster, machine: NodeMachine) -> None:
    machine.kill()
    cluster.await_condition("host_down")
    _unmount(machine)
    _mount(machine)
    machine.boot()
    replaced = cluster.await_condition("disk_down", "was replaced")
    assert [one for one in cluster.conditions() if one["code"] in ("disk_down", "host_down")] == [replaced]
    assert replaced["remedy"].endswith(f"as root on {machine.name}")
    _await_comparison(cluster)
    say(machine.output(*next_step(replaced)).strip())
    _await_three_copies(cluster)
