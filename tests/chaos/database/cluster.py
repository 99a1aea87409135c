"""A cluster whose database members run on hosts of their own, and the questions that tests ask those members."""

import base64
from functools import partial
from pathlib import Path

import pymysql

from app.adapters.galera.peers import Peers
from app.adapters.node_tls import create_identity
from app.cli.serve.local_cluster import ClusterSize
from app.core.database_members import Phase
from tests.chaos.cluster.under_test import QUICK, ClusterUnderTest
from tests.chaos.database.hosts import ADDRESSES, DISK_BYTES, Host, create_network
from tests.support.waiting import wait_until

SHAPE = ClusterSize(managers=1, gateways=2, hosts=1, devices=1, databases=3)


class DatabaseCluster:
    """Not started yet. `seconds_max`: for any step of a recovery. `disk_bytes`, `memory`: of each member."""

    def __init__(
        self, root: Path, seconds_max: float = 400.0, disk_bytes: int = DISK_BYTES, memory: str = "64MiB"
    ) -> None:
        self.seconds_max, self._disk_bytes, self._memory = seconds_max, disk_bytes, memory
        self.cluster, self.hosts = self._create(root)
        self.identity = create_identity(base64.b64decode(self.cluster.cluster.plan.kept["cluster_secret"]), "test")
        self.peers = Peers([host.name for host in self.hosts], self.identity)

    def _create(self, root: Path) -> tuple[ClusterUnderTest, list[Host]]:
        create_network()
        members = {f"database-{number + 1}": {"database_memory": self._memory} for number in range(SHAPE.databases)}
        cluster = ClusterUnderTest(root, SHAPE, {**QUICK, **members}, database_hosts=ADDRESSES)
        return cluster, self._hosts_of(cluster)

    def _hosts_of(self, cluster: ClusterUnderTest) -> list[Host]:
        local, size = cluster.cluster, self._disk_bytes
        return [
            Host(member.settings["advertise"], local.databases[member.node_id], Path(member.settings["data_dir"]), size)
            for member in local.plan.databases
        ]

    def wait_synced(self) -> None:
        """Until all members are in one cluster and caught up. A supervisor's report can be a second old."""

        def is_synced() -> bool:
            reports = self.peers.collect().values()
            if [report.phase for report in reports] != [Phase.SYNCED] * len(self.hosts):
                return False
            status = "SHOW STATUS WHERE Variable_name IN ('wsrep_cluster_size', 'wsrep_local_state')"
            try:
                return all(sorted(value for _, value in self.query(host, status)) == ["3", "4"] for host in self.hosts)
            except pymysql.MySQLError:
                return False

        wait_until(is_synced, self.seconds_max, describe=self.peers.collect, interval_s=0.5)

    def wait_majority_rule(self) -> None:
        """Until any two members can restart the database."""

        def applies() -> bool:
            ballots = [report.ballot for report in self.peers.collect().values()]
            return sum(bool(one and one.members and not one.pledges) for one in ballots) == len(self.hosts)

        wait_until(applies, self.seconds_max, describe=self.peers.collect, interval_s=0.5)

    def others(self, *hosts: Host) -> list[Host]:
        return [host for host in self.hosts if host not in hosts]

    def wait_excluded(self, host: Host) -> None:
        other = self.others(host)[0]
        size = partial(self.query, other, "SHOW STATUS LIKE 'wsrep_cluster_size'")
        wait_until(lambda: size()[0][1] == "2", self.seconds_max, describe=self.peers.collect, interval_s=0.5)

    def transactions(self, host: Host | None = None) -> int:
        return int(self.query(host or self.hosts[0], "SHOW STATUS LIKE 'wsrep_last_committed'")[0][1])

    def writer(self, asked: int = 0) -> Host:
        ((name,),) = self.query(
            self.hosts[asked], "SET STATEMENT wsrep_sync_wait = 1 FOR SELECT DISTINCT writer FROM writer_fence"
        )
        return next(host for host in self.hosts if host.name == name)

    @staticmethod
    def query(host: Host, statement: str):
        with host.connect() as connection:
            cursor = connection.cursor()
            cursor.execute(statement)
            return cursor.fetchall()
