"""Under load: enables TLS during an upgrade from 0.2.0, rotates the cluster secret, and disables TLS again.

Run it with `python -m tests.chaos.upgrade.credentials`. It follows docs/reference/tls.md and docs/reference/cluster.md,
needs MariaDB, and takes several minutes.
"""

import base64
import os
import shutil
import sys
import tempfile
import time
from itertools import zip_longest
from pathlib import Path
from typing import Any

from app.cli.serve.local_cluster import ClusterSize
from app.cli.serve.role_plan import FILE_HOST, GATEWAY, MANAGER
from app.runtime.durable_files import write_durably
from tests.chaos.upgrade import releases
from tests.chaos.upgrade.clients import Application, Load, client_of
from tests.chaos.upgrade.cluster import RollingCluster
from tests.support.waiting import wait_until

WITHOUT_TLS = "87e6b5d"
BUCKET = "load"
FALLBACK = "file host does not offer TLS"


class Rollouts:
    """Restarts a cluster with changed settings, one node of each role at a time, as if they shared a machine."""

    def __init__(self, cluster: RollingCluster) -> None:
        self._cluster = cluster
        self._settings = {name: dict(member.settings) for name, member in cluster.cluster.members.items()}

    def change(self, *kinds: str, **settings: Any) -> None:
        roles = [self._cluster.plan.of_kind(kind) for kind in kinds or (MANAGER, GATEWAY, FILE_HOST)]
        for machine in zip_longest(*roles):
            members = list(filter(None, machine))
            for member in members:
                self._settings[member.node_id] |= settings
                write_durably(member.config, releases.old_settings(self._settings[member.node_id]))
                self._cluster.stop(member.node_id)
            for member in members:
                self._cluster.start(member.node_id)
            self._cluster.cluster.wait_ready(members, lambda: time.sleep(0.5))
        wait_until(lambda: set(self._cluster.status()["nodes"].values()) == {"up"}, describe=self._cluster.status)
        print(f"{' and '.join(kinds or ['all'])}: restarted with {', '.join(settings) or 'this release'}", flush=True)

    def expect_tls(self, mode: str) -> None:
        expected = {
            "enforced": mode == "require",
            "nodes": dict.fromkeys(self._cluster.names(GATEWAY, FILE_HOST), mode),
        }
        wait_until(lambda: self._cluster.status()["node_tls"] == expected, describe=self._cluster.status)

    def logged(self, text: str) -> int:
        return sum(log.read_text().count(text) for log in self._cluster.plan.logs.iterdir())


def run(cluster: RollingCluster) -> None:
    rollouts = Rollouts(cluster)
    rollouts.change(MANAGER)
    cluster.migrate()
    rollouts.change(GATEWAY, node_tls="prefer")
    wait_until(lambda: rollouts.logged(FALLBACK))
    rollouts.change(FILE_HOST, node_tls="prefer")
    rollouts.expect_tls("prefer")
    fallbacks = rollouts.logged(FALLBACK)
    rollouts.change(FILE_HOST, GATEWAY, node_tls="require")
    rollouts.expect_tls("require")

    old, new = cluster.plan.kept["cluster_secret"], base64.b64encode(os.urandom(32)).decode()
    for primary, secondary in ((old, new), (new, old), (new, "")):
        rollouts.change(cluster_secret=primary, cluster_secret_secondary=secondary)
    rollouts.expect_tls("require")
    assert rollouts.logged(FALLBACK) == fallbacks

    for mode in ("prefer", "off"):
        rollouts.change(FILE_HOST, GATEWAY, node_tls=mode)
        rollouts.expect_tls(mode)
    for refusal in ("requires TLS", "cluster secrets", "cluster_secret differs"):
        assert not rollouts.logged(refusal), f"a node logged: {refusal}"


def main() -> int:
    """Returns 1 if data was lost or wrong, or if a request failed despite the client's default retries."""
    root = Path(tempfile.mkdtemp(prefix="zapfs-credentials-"))
    print(f"the logs are in {root}", flush=True)
    zapfs = releases.unpack(WITHOUT_TLS, root / "release")
    with RollingCluster(root / "cluster", ClusterSize(3, 2, 3, 1), zapfs, database=True) as cluster:
        client = client_of(cluster.balancer.endpoint, cluster.credentials)
        client.create_bucket(Bucket=BUCKET)
        application = Application(client, BUCKET, "application", 1)
        load = Load([application]).start()
        try:
            run(cluster)
        finally:
            load.stop()
    figures = application.figures
    print(figures.describe(), *figures.wrong, sep="\n")
    if figures.wrong or figures.failed:
        return 1
    shutil.rmtree(root)
    return 0


if __name__ == "__main__":
    sys.exit(main())
