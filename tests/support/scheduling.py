"""Distributes tests over the test processes."""

import re
from functools import cache
from pathlib import Path

from xdist.scheduler import LoadScopeScheduling
from xdist.workermanage import WorkerController

_ROOT = Path(__file__).parents[2]
_ONE_BY_ONE = ("tests/chaos/", "tests/unit/operations/", "tests/unit/roles/")
"""Slow tests, which are distributed singly unless their module has a shared fixture."""

_STARTS_CLUSTER = re.compile(
    r"\b(ClusterUnderTest|LocalCluster|running_galera)\(|local_cluster import .*\brunning\b"
    r"|tests\.chaos\.(database|upgrade\.rolling)|^STARTS_CLUSTER = True",
    re.MULTILINE,
)
"""Matches the source of a test module that starts a cluster. A module that uses another helper sets the constant."""


@cache
def _source(module: str) -> str:
    path = _ROOT / module
    return path.read_text() if path.is_file() else ""


@cache
def starts_cluster(scope: str) -> bool:
    return bool(_STARTS_CLUSTER.search(_source(scope.partition("::")[0])))


class BySharing(LoadScopeScheduling):
    """Runs tests that share expensive fixtures in one process: usually those of one module.

    Only the first `--clusters` processes get system tests that start a cluster, and they get those first. A lock would
    set the same limit, but leave processes idle and use up the timeouts of the waiting tests. When only cluster
    tests remain, the limit doubles and the other processes exit.
    """

    def _split_scope(self, nodeid: str) -> str:
        module = nodeid.partition("::")[0]
        if module.startswith(_ONE_BY_ONE) and 'scope="module"' not in _source(module):
            return nodeid
        if module.startswith(("tests/integration/", "tests/tidy/")):  # one server; one parsed source tree
            return module.split("/")[1]
        if module.startswith("tests/contract/") and ("mysql" in nodeid or "mariadb" in nodeid):
            return "database server"
        return module

    def _assign_work_unit(self, node: WorkerController) -> None:
        if self.config.getoption("suite") == "system":
            active = [each for each in self.nodes if not each.shutting_down]
            limit = max(1, self.config.getoption("clusters"))
            runs_clusters = node in active[:limit]
            scope = next((each for each in self.workqueue if starts_cluster(each) == runs_clusters), None)
            if scope is not None:
                self.workqueue.move_to_end(scope, last=False)
            elif node not in active[: 2 * limit]:
                node.shutdown()
                return
        super()._assign_work_unit(node)
