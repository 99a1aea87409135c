"""A rolling upgrade under load, in the order of docs/reference/upgrading.md, with a stop halfway."""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import permutations
from pathlib import Path

from app.cli.serve.local_cluster import ClusterSize
from app.cli.serve.role_plan import FILE_HOST, GATEWAY, MANAGER
from app.core.cluster.state import FORMATS, ROLLBACK_FORMATS
from app.core.limits import FORMATS_SETTLE_SECONDS
from tests.chaos.upgrade.clients import Application, Figures, Load, client_of
from tests.chaos.upgrade.cluster import RollingCluster
from tests.chaos.upgrade.operator import Operator

BUCKET = "load"
RAISED_SECONDS_MAX = FORMATS_SETTLE_SECONDS + 60.0


@dataclass(frozen=True, slots=True)
class Outcome:
    """Of applications with the default retries, and of one that tries once."""

    patient: Figures
    once: Figures

    def faults(self) -> list[str]:
        """What must not be: wrong responses, and failures in spite of retries."""
        return [*self.patient.wrong, *self.once.wrong, *self.patient.failed]


@dataclass(frozen=True, slots=True)
class Plan:
    """The parameters of a rolling upgrade.

    `nodes`: those to replace, by default all, in order. `clients`: with the default retries.
    """

    size: ClusterSize
    database: bool
    nodes: Sequence[str] = ()
    clients: int = 3


def upgrade(root: Path, plan: Plan, zapfs: tuple[str, ...], say: Callable[[str], object]) -> Outcome:
    """Start a cluster with the program of an earlier release, and bring it to today's."""
    begun = time.monotonic()

    def tell(line: str) -> None:
        say(f"{time.monotonic() - begun:6.1f} s  {line}")

    with RollingCluster(root, plan.size, zapfs, database=plan.database) as cluster:
        tell("the cluster of the earlier release is ready")
        endpoint, root_keys = cluster.balancer.endpoint, cluster.credentials
        client_of(endpoint, root_keys).create_bucket(Bucket=BUCKET)
        patient = [Application(client_of(endpoint, root_keys), BUCKET, f"a{n}", 1) for n in range(plan.clients)]
        once = Application(client_of(endpoint, root_keys, attempts=1), BUCKET, "once", 1)
        load = Load([*patient, once]).start()
        operator = Operator(root_keys)
        _replace(cluster, plan, operator, tell)
        load.stop()
        tell("everything is read back")
        figures = Figures()
        for one in patient:
            figures = figures.plus(one.figures)
        figures.wrong += operator.wrong
        return Outcome(figures, once.figures)


def _replace(cluster: RollingCluster, plan: Plan, operator: Operator, tell: Callable[[str], object]) -> None:
    """Managers, database, gateways, file hosts. The operator works over every pair of gateways once the first is new,
    and again at the end."""
    chosen = plan.nodes or cluster.names()
    gateways = cluster.names(GATEWAY)

    def replace(name: str) -> None:
        tell(f"{name} was away for {cluster.replace(name):.1f} s")

    def operate() -> None:
        for here, there in permutations(gateways, 2) if len(gateways) > 1 else [(gateways[0], gateways[0])]:
            operator.round(cluster.endpoint(here), cluster.endpoint(there))
            tell(f"changes at {here} are seen at {there}: {operator.wrong or 'all'}")

    for name in (one for one in cluster.names(MANAGER) if one in chosen):
        replace(name)
    if plan.database:
        cluster.migrate()
        tell("the database is migrated")
    first, *others = (one for one in cluster.names(GATEWAY, FILE_HOST) if one in chosen)
    replace(first)
    tell(f"warnings: {cluster.status()['warnings']}")
    operate()
    for name in others:
        replace(name)
    if set(chosen) == set(cluster.names()):
        _wait_for_formats(cluster, ROLLBACK_FORMATS)
        tell(f"formats of level {ROLLBACK_FORMATS} are written")
        operate()
        cluster.finalize()
        _wait_for_formats(cluster, FORMATS)
        tell(f"the upgrade is finalized, at level {FORMATS}")
        operate()


def _wait_for_formats(cluster: RollingCluster, level: int) -> None:
    deadline = time.monotonic() + RAISED_SECONDS_MAX
    while cluster.status()["formats"] != level:
        assert time.monotonic() < deadline, f"the formats are not of level {level}: {cluster.status()}"
        time.sleep(0.5)
