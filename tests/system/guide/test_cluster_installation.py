"""The guide's cluster is installed with TLS, loses a disk and a machine, and grows. tests/rollout runs the steps that
need apt, systemd or block devices."""

import json
import re
import shlex
import subprocess
from contextlib import ExitStack
from functools import partial

import pytest

from app.operations.node.node_directory import NodeDirectory
from tests.support.cluster.node_machines import SECONDS_MAX, node_machines
from tests.support.guide.chapters import GUIDE, Chapter
from tests.support.guide.machines import MachineTerminal, run_until_shown, unmounting, workstation
from tests.support.preloaded import preloaded
from tests.support.server import clean_environment
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(4 * SECONDS_MAX)


class Cluster:
    """The machines and their shells, by name."""

    def __init__(self, root, stack):
        self.root, self._stack = root, stack
        stack.enter_context(unmounting(root))
        self._create = stack.enter_context(node_machines(root))
        self.machines, self.shells = {}, {}
        self._balancer = None

    def enrol(self, name, number, script):
        """Run an `init` or `join` step on a new machine, in the foreground instead of a service."""
        machine = self.machines[name] = self._create(name, number)
        shell = self.shells[name] = MachineTerminal(machine.root, "--data-dir", f"{machine.root}/var/lib/zapfs/node")
        machine.directory = NodeDirectory(machine.root / "var/lib/zapfs/node")
        machine.config = machine.config.rename(machine.root / "etc/zapfs/node.toml")
        for letter in "abcd":
            shell.mount(letter)
        machine.enrol(*shlex.split(shell.translate(script))[1:])

    def wait_announced(self, name, step):
        """Until a machine's log has the output of its `init` or `join` step."""

        def missing():
            return step.missing_lines(
                self.shells[name].as_in_guide(self.machines[name].log.read_text(errors="replace"))
            )

        wait_until(lambda: not missing(), describe=missing, interval_s=1)

    def balance(self):
        """Start HAProxy with the guide's settings, and the present address of c."""
        text = re.search(r"^```haproxy\n(.*?)^```", (GUIDE / "cluster.md").read_text(), re.MULTILINE | re.DOTALL)[1]
        (self.root / "haproxy.cfg").write_text(
            self.shells["a"].translate(text.replace("10.0.0.3", self.machines["c"].address))
        )
        if self._balancer is not None:
            self._balancer.kill()
            self._balancer.wait()
        self._balancer = self._stack.enter_context(
            subprocess.Popen(["haproxy", "-db", "-f", self.root / "haproxy.cfg"])
        )
        self._stack.callback(self._balancer.kill)

    def wait_for(self, command, text):
        """Until a command of `zapfs admin` prints a text."""
        run = partial(self.shells["a"], f"zapfs admin {command}", exit_code=None)
        wait_until(lambda: text in run(), SECONDS_MAX, interval_s=3)

    def status(self):
        command = [*preloaded("zapfs"), "admin", "cluster", "status", "--json", *self.shells["a"].options]
        done = subprocess.run(command, env=clean_environment(), capture_output=True, text=True, check=False)
        return json.loads(done.stdout) if done.returncode == 0 else {}

    def wait_compared(self):
        """Until then, the cluster refuses to give up a disk."""
        wait_until(
            lambda: not any(one["unswept"] for one in self.status().get("profiles", [{"unswept": 1}])),
            SECONDS_MAX,
            describe=self.status,
            interval_s=3,
        )

    def wait_healed(self):
        self.wait_for("node list", "\nany one machine may fail")
        wait_until(lambda: self.status().get("healed"), SECONDS_MAX, describe=self.status, interval_s=3)


def install(cluster, chapter):
    cluster.enrol("a", 11, chapter.steps["init"].script)
    first = cluster.machines["a"]
    first.wait_ready()
    for name, number, token in zip("bc", (12, 13), first.printed_tokens(), strict=True):
        cluster.enrol(name, number, chapter.steps["join"].script.replace("TOKEN", token))
    cluster.wait_healed()
    for machine in cluster.machines.values():
        machine.wait_ready()
    cluster.wait_announced("a", chapter.steps["init"])
    cluster.wait_announced("c", chapter.steps["join"])
    shell = cluster.shells["a"]
    run_until_shown(chapter, "list", cluster.shells["b"])
    secrets = chapter.run("secrets", shell)
    for step in ("forget", "certificate", "https"):
        chapter.run(step, shell)
    return workstation(cluster.root / "workstation", secrets, shell)


def wait_serving(desk):
    wait_until(
        lambda: "served" in desk("aws --endpoint-url https://localhost s3 ls && echo served", exit_code=None),
        SECONDS_MAX,
    )


def stop_and_start(cluster, chapter, desk):
    machine = cluster.machines["c"]
    cluster.wait_healed()
    assert "systemctl stop zapfs-node" in chapter.run("stop", cluster.shells["c"])
    machine.process.terminate()
    assert machine.process.wait(SECONDS_MAX) == 0
    run_until_shown(chapter, "degraded", cluster.shells["a"])
    chapter.run("survive", desk)
    assert "systemctl start zapfs-node" in chapter.run("start", cluster.shells["c"])
    machine.boot()
    cluster.wait_healed()


def replace_disk(cluster, chapter):
    shell = cluster.shells["c"]
    shell("umount --lazy /disks/a")
    run_until_shown(chapter, "cluster-check", cluster.shells["a"])
    shell.mount("a")
    cluster.wait_for("check", "was replaced")
    cluster.wait_compared()
    chapter.run("cluster-replace", shell)
    cluster.wait_healed()
    run_until_shown(chapter, "cluster-status", cluster.shells["a"])


def join(cluster, chapter, purpose, name, number):
    token = re.search(r"zapfs1-\S+", chapter.run(f"{purpose}-token", cluster.shells["a"]))[0]
    cluster.enrol(name, number, chapter.steps[f"{purpose}-join"].script.replace("TOKEN", token))
    cluster.machines[name].wait_ready()
    cluster.wait_announced(name, chapter.steps[f"{purpose}-join"])
    cluster.machines["a"].wait_highly_available(*cluster.machines, disks=4)
    cluster.wait_healed()


def replace_machine(cluster, chapter):
    cluster.machines["c"].kill()
    run_until_shown(chapter, "machine-down", cluster.shells["a"])
    join(cluster, chapter, "replace", "c", 14)
    cluster.balance()
    run_until_shown(chapter, "replaced", cluster.shells["c"])


def add_disk(cluster, chapter):
    shell = cluster.shells["b"]
    shell.mount("e")
    chapter.run("cluster-add", shell)


@pytest.mark.cluster
def test_cluster_is_installed_with_tls_repaired_and_extended(tmp_path):
    installing, replacing = Chapter("cluster.md"), Chapter("replace.md")
    with ExitStack() as stack:
        cluster = Cluster(tmp_path, stack)
        desk = install(cluster, installing)
        cluster.balance()
        wait_serving(desk)
        installing.run("client", desk)
        assert "<html" in desk("curl -sSfL --cacert $AWS_CA_BUNDLE https://localhost:8443/")
        stop_and_start(cluster, installing, desk)
        installing.assert_all_ran(except_for=("packages", "disk", "init", "join"))

        replace_disk(cluster, replacing)
        replace_machine(cluster, replacing)
        join(cluster, replacing, "add", "d", 15)
        add_disk(cluster, replacing)
        assert "unreadable objects: 0" in cluster.shells["d"]("zapfs fsck")
        desk("aws --endpoint-url https://localhost s3 cp s3://first/second.bin - | cmp - test.bin")
        others = [name for name in replacing.steps if name.startswith("server-")]
        replacing.assert_all_ran(except_for=(*others, "unmount", "new-disk", "replace-join", "add-join"))
