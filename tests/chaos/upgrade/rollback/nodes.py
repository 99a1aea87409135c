"""Three machines of `zapfs node` go from the latest release to today's, back, forward again, and are finalized."""

import sys
from collections.abc import Sequence
from contextlib import closing
from functools import partial
from importlib.metadata import version
from pathlib import Path

from tests.chaos.node_cluster import WrittenCluster, say, written_cluster
from tests.chaos.upgrade.balancer import Balancer
from tests.chaos.upgrade.rollback import checks
from tests.chaos.upgrade.rollback.contents import Contents, new_contents
from tests.chaos.upgrade.rollback.servers import restored_server
from tests.released.comparing import admin_get
from tests.support.cluster.node_machines import SECONDS_MAX, NodeMachine
from tests.support.server import ROOT, ZAPFS, Server
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials

_S3_PORT, _OPERATIONS_PORT = 8082, 8085
# With -E, it ignores the PYTHONPATH of the release that executes it.
_LAUNCHER = """#!{python} -E
import os, sys
sys.path.insert(0, {tree!r})
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
os.environ.update(PYTHONPATH={tree!r}, PYTHONSAFEPATH="1")
from app.cli import main
sys.exit(main())
"""


def run(root: Path, old: Sequence[str], old_tree: Path) -> None:
    with new_contents(root) as contents:

        def prepare(machine: NodeMachine) -> None:
            _install(old_tree, machine)
            with machine.config.open("a") as config:
                config.write(f'sse_c_over_http = true\nnotification_targets = ["{contents.notification_target}"]\n')

        with written_cluster(root, prepare) as cluster:
            addresses = [((each.address, _S3_PORT), (each.address, _OPERATIONS_PORT)) for each in cluster.machines]
            with closing(Balancer(addresses).start()) as balancer:
                _Scenario(cluster, old, old_tree, contents, balancer.endpoint).run()


def _install(tree: Path, *machines: NodeMachine) -> None:
    """As a package does: replace the command `zapfs`, which a running node executes at its next restart."""
    for machine in machines:
        launcher = machine.root / "zapfs"
        unpacked = launcher.with_suffix(".new")
        unpacked.write_text(_LAUNCHER.format(python=sys.executable, tree=str(tree)))
        unpacked.chmod(0o755)
        machine.program = (str(unpacked.replace(launcher)),)


class _Scenario:
    """The cluster first runs the release `old`, whose files are in `old_tree`. `endpoint`: of the balancer."""

    def __init__(
        self, cluster: WrittenCluster, old: Sequence[str], old_tree: Path, contents: Contents, endpoint: str
    ) -> None:
        self._cluster = cluster
        self._machines = cluster.machines
        self._old = old
        self._old_tree = old_tree
        self._contents = contents
        keys = Credentials(*cluster.writer.keys)
        self._gateways = [
            Server(each.root, credentials=keys, host=each.address, s3_port=_S3_PORT, admin_port=_OPERATIONS_PORT)
            for each in self._machines
        ]
        self._clients = checks.Clients(endpoint, self._gateways[0], 2)
        self._destination = str(cluster.root / "backups")
        self._recovery_file = cluster.root / "recovery.toml"

    def run(self) -> None:
        for step in (self._begin, self._upgrade, self._roll_back, self._upgrade_again, self._finalize):
            step()
            say(f"passed: {step.__name__.strip('_').replace('_', ' ')}")
        say(self._clients.describe())

    def _begin(self) -> None:
        with self._clients.running():
            self._use("old")
        self._back_up_and_restore(self._old)

    def _upgrade(self) -> None:
        with self._clients.running():
            self._contents.begin_work(self._gateways[0])
            _install(ROOT, *self._machines)
            self._restart("--all")
            self._await_releases(*[version("zapfs")] * 3)
            self._take_over("new")
            assert self._await_no_obstacles()["finalizes_ms"]
            self._machines[1].output("admin", "upgrade", "--hold")
        self._back_up_and_restore(self._old)

    def _roll_back(self) -> None:
        with self._clients.running():
            self._contents.begin_work(self._gateways[0])
            _install(self._old_tree, *self._machines)
            self._restart("--all")
            self._await_releases(*[checks.OLD_VERSION] * 3)
            self._take_over("back")
        self._machines[0].output("fsck")
        self._back_up_and_restore(self._old)

    def _upgrade_again(self) -> None:
        a, *others = self._machines
        with self._clients.running():
            _install(ROOT, a)
            self._restart(a.name)
            self._await_releases(version("zapfs"), checks.OLD_VERSION, checks.OLD_VERSION)
            self._assert_finalization_is_refused(others)
            self._use("mixed")
            self._await_contents(self._gateways[1])
            self._contents.begin_work(self._gateways[0])
            _install(ROOT, *others)
            self._restart(*(each.name for each in others))
            self._await_releases(*[version("zapfs")] * 3)
            self._take_over("again")
            assert self._await_no_obstacles()["held"]
        self._back_up_and_restore(ZAPFS, checks.assert_unfinalized)

    def _finalize(self) -> None:
        with self._clients.running():
            self._machines[2].output("admin", "upgrade", "--finalize")
            for gateway in self._gateways:
                checks.assert_finalized(gateway)
            self._assert_old_release_refuses(self._machines[2])
            self._contents.verify(self._gateways[0])
            self._use("final")
            self._contents.await_work(self._gateways[0])
        self._back_up_and_restore(ZAPFS, checks.assert_finalized)

    # --- steps

    def _restart(self, *which: str) -> None:
        self._machines[0].output("admin", "node", "restart", *which, "--wait")
        self._contents.accept_events()
        self._cluster.await_recovery()

    def _await_releases(self, *expected: str) -> None:
        def releases() -> list[str]:
            return [each["release"] for each in self._machines[0].listing().get("machines", ())]

        wait_until(lambda: releases() == list(expected), describe=releases, interval_s=1)

    def _await_no_obstacles(self) -> dict[str, object]:
        status = partial(checks.assert_unfinalized, self._gateways[0])
        wait_until(lambda: not status()["obstacles"], describe=status, interval_s=1)
        return status()

    def _await_contents(self, gateway: Server) -> None:
        """At another gateway, which learns of changes of the control state a moment later."""
        users = admin_get(self._gateways[0], "/v1/iam/users")
        wait_until(lambda: admin_get(gateway, "/v1/iam/users") == users)
        self._contents.verify(gateway)

    def _take_over(self, state: str) -> None:
        gateway = self._gateways[0]
        self._contents.verify(gateway)
        checks.assert_admin_api_answers(gateway)
        self._use(state)

    def _use(self, state: str) -> None:
        self._contents.extend(self._gateways[0], state)
        self._contents.record(self._gateways[0])

    def _back_up_and_restore(self, program: Sequence[str], check_copy=checks.assert_old_release) -> None:
        """Into a server, which is much cheaper than a second cluster."""
        a, original = self._machines[0], self._gateways[0]
        a.output("backup", "create", self._destination)
        if not self._recovery_file.exists():
            a.output("backup", "recovery-file", str(self._recovery_file), self._destination)
        with restored_server(program, original.credentials, self._recovery_file) as copy:
            self._contents.verify(copy)
            assert self._clients.stored(copy) == self._clients.stored(original)
            check_copy(copy)

    def _assert_finalization_is_refused(self, older: Sequence[NodeMachine]) -> None:
        gateway = self._gateways[0]
        refused = self._machines[0].run("admin", "upgrade", "--finalize", "--endpoint", gateway.console)
        assert refused.returncode == 1, refused
        assert f"runs release {checks.OLD_VERSION}" in refused.stderr, refused
        status = checks.assert_unfinalized(gateway)
        assert status["finalizes_ms"] is None
        assert status["obstacles"]

    def _assert_old_release_refuses(self, machine: NodeMachine) -> None:
        """First as the check before a restart, which keeps the machine running, and then as its start."""
        for each in self._machines:
            wait_until(lambda each=each: each.directory.read_record().is_finalized)
        _install(self._old_tree, machine)
        config = "--config", str(machine.config)
        assert machine.run("node", "run", "--check", *config).returncode == 2
        machine.process.terminate()
        assert machine.process.wait(SECONDS_MAX) == 0
        with checks.changing_nothing(machine.directory.root, machine.device):
            for words in (("--check",), ()):
                refused = machine.run("node", "run", *words, *config)
                assert refused.returncode == 2, refused
        _install(ROOT, machine)
        machine.boot()
        machine.wait_ready()
        self._cluster.await_recovery()
