"""A cluster of which each node runs a chosen release."""

import os
import signal
import time
from functools import partial
from pathlib import Path

from app.cli.admin.client import RequestRefused
from app.cli.serve import local_cluster
from app.cli.serve.local_cluster import ClusterSize, LocalCluster, PlanOptions, claim_directory, write_plan
from app.cli.serve.role_plan import FILE_HOST, GATEWAY, MANAGER
from app.cli.serve.role_processes import ZAPFS, is_ready, run_migration
from app.runtime.durable_files import write_durably
from app.runtime.process import die_with_parent
from tests.chaos.upgrade.balancer import Balancer
from tests.chaos.upgrade.releases import old_settings
from tests.support.ports import own_ports
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials

READY_SECONDS_MAX = 90.0
STOP_SECONDS_MAX = 60.0


class RollingCluster:
    """Started whole with one program, then replaced node by node. Without a database server it has one gateway."""

    def __init__(self, root: Path, size: ClusterSize, zapfs: tuple[str, ...], *, database: bool) -> None:
        self._at_birth = partial(die_with_parent, os.getpid())
        self._lock = claim_directory(root)
        self.plan = write_plan(root, size, PlanOptions(database, usual_ports=False, ports=own_ports()))
        for member in self.plan.members:
            write_durably(member.config, old_settings(member.settings))
        self.cluster = LocalCluster(self.plan, zapfs=zapfs)
        self.balancer = Balancer([(one.bind("s3_bind"), one.ready_at) for one in self.plan.of_kind(GATEWAY)])

    def __enter__(self) -> "RollingCluster":
        try:
            self.cluster.start(lambda: time.sleep(0.1), self._at_birth)
        except BaseException:
            self.close()
            raise
        self.balancer.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """End all."""
        self.balancer.close()
        self.cluster.stop()
        os.close(self._lock)

    @property
    def credentials(self) -> Credentials:
        """Root's."""
        return Credentials(self.plan.access_key, self.plan.secret_key)

    def names(self, *kinds: str) -> list[str]:
        """Node ids in the order of an upgrade."""
        return [one.node_id for kind in kinds or (MANAGER, GATEWAY, FILE_HOST) for one in self.plan.of_kind(kind)]

    def endpoint(self, name: str) -> str:
        """The S3 endpoint of one gateway."""
        return "http://{}:{}".format(*self.cluster.members[name].bind("s3_bind"))

    def replace(self, name: str, zapfs: tuple[str, ...] = ZAPFS) -> float:
        """Stop a node, start it with another program, and wait until it is ready; how many seconds it was not."""
        begun = time.monotonic()
        self.stop(name)
        self.start(name, zapfs)
        self.wait_ready(name)
        return time.monotonic() - begun

    def stop(self, name: str) -> None:
        """As a service manager does."""
        process = self.cluster.processes[name]
        process.signal(signal.SIGTERM)
        assert process.wait(STOP_SECONDS_MAX), f"{name} does not end"

    def start(self, name: str, zapfs: tuple[str, ...] = ZAPFS) -> None:
        """Does not wait."""
        process = local_cluster.process_of_member(self.cluster.members[name], self.plan.logs, zapfs)
        self.cluster.processes[name] = process
        process.start(self._at_birth)

    def wait_ready(self, name: str) -> None:
        """Until /ready says so."""
        process, deadline = self.cluster.processes[name], time.monotonic() + READY_SECONDS_MAX
        while not is_ready(self.cluster.members[name].ready_at):
            assert process.alive(), f"{name} ended with {process.ended()}: {process.last_line()}"
            assert time.monotonic() < deadline, f"{name} is not ready: {process.last_line()}"
            time.sleep(0.1)

    def migrate(self, zapfs: tuple[str, ...] = ZAPFS) -> None:
        """Run `zapfs migrate`."""
        assert run_migration(self.plan.of_kind(GATEWAY)[0], self.plan.logs, zapfs), "zapfs migrate failed"

    def finalize(self) -> None:
        """Finalize the upgrade through a manager, once every node has reported today's release."""
        admin = self.cluster.admin(self.plan.of_kind(MANAGER)[0])
        status = partial(admin.request, "GET", "/v1/upgrade")
        wait_until(lambda: not status()["obstacles"], describe=status, interval_s=0.5)
        admin.request("POST", "/v1/upgrade/finalize")

    def status(self) -> dict[str, object]:
        """GET /v1/cluster of the first manager that responds."""
        refused = RequestRefused("no manager")
        for member in self.plan.of_kind(MANAGER):
            try:
                return dict(self.cluster.admin(member).request("GET", "/v1/cluster"))
            except RequestRefused as error:
                refused = error
        raise refused
