"""Database members on MariaDB 11.8, which Debian 13 and the container images have."""

import signal

import pytest

from app.core.sick_members import PEER_TABLE
from tests.support.cluster.debian_13 import with_mariadb_11_8
from tests.support.cluster.galera import running_galera
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(900)


@pytest.mark.cluster
def test_member_that_cannot_stop_itself_is_evicted_and_returns(tmp_path):
    with running_galera(tmp_path, prefix=with_mariadb_11_8()) as galera:

        def status(name: str) -> str:
            return galera.sql(0, f"SHOW STATUS LIKE '{name}'")[0][1]

        assert galera.sql(0, "SELECT @@version")[0][0].startswith("11.8.")
        galera.processes[2].send_signal(signal.SIGSTOP)  # only the supervisor: its server stays in the cluster
        wait_until(lambda: status("wsrep_cluster_size") == "2", 120, describe=galera.logs)
        excluded = f"SELECT name FROM {PEER_TABLE} WHERE symptom != ''"
        wait_until(lambda: galera.sql(0, excluded) == ((galera.names[2].encode(),),), describe=galera.logs)
        galera.processes[2].send_signal(signal.SIGCONT)
        galera.wait_synced()
