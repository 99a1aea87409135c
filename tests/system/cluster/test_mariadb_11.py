"""Database members on MariaDB 11.8, which Debian 13 and the container images have."""

import re
import shutil
import signal

import pytest

from app.adapters.metadata import mysql
from app.core.database_members import Data
from app.core.sick_members import PEER_TABLE
from tests.support.cluster.debian_13 import with_mariadb_11_8
from tests.support.cluster.galera import Galera, running_galera
from tests.support.database_observation import observe_database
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


def upgrade(galera: Galera, number: int) -> None:
    galera.processes[number].terminate()
    assert galera.processes.pop(number).wait() == 0
    galera.prefixes[number] = with_mariadb_11_8()
    galera.start(number)


def reinstall(galera: Galera, number: int) -> None:
    galera.kill(number)
    shutil.rmtree(galera.directory(number))
    galera.start(number)


def has_new_system_tables(galera: Galera, number: int) -> bool:
    """MariaDB 11 added this column."""
    return bool(galera.sql(number, "SHOW COLUMNS FROM mysql.servers LIKE 'Options'"))


@pytest.mark.cluster
def test_members_move_from_10_11_to_11_8_one_at_a_time(tmp_path):
    with running_galera(tmp_path) as galera:
        galera.sql(0, "CREATE TABLE kept (id INT PRIMARY KEY)", "INSERT INTO kept VALUES (1)")
        assert "system tables upgraded" not in galera.logs()
        assert not has_new_system_tables(galera, 0)

        upgrade(galera, 0)
        galera.wait_synced()
        assert has_new_system_tables(galera, 0)
        assert not has_new_system_tables(galera, 1)
        shown = galera.command(1, "members")
        assert re.findall(r"synced +\d+ +(\d+\.\d+)", shown.stdout) == ["11.8", "10.11", "10.11"]
        observed = observe_database(mysql.parse_mysql_url(galera.url)).members
        assert [member.version for member in observed] == [galera.reports()[name].version for name in galera.names]

        reinstall(galera, 2)
        galera.wait_synced()
        assert 'wsrep_sst_donor = "member-2"\n' in (galera.directory(2) / "server.cnf").read_text()

        galera.prefixes[1] = with_mariadb_11_8()
        reinstall(galera, 1)
        galera.wait_synced()
        assert has_new_system_tables(galera, 1)

        galera.processes[2].terminate()
        assert galera.processes.pop(2).wait() == 0
        galera.sql(0, "INSERT INTO kept VALUES (2)")
        galera.start(2)
        advice = "Upgrade MariaDB on this machine to 11.8 or newer"
        wait_until(lambda: advice in galera.command(0, "members").stdout, 120, describe=galera.logs)
        assert galera.reports()[galera.names[2]].data is Data.INTACT

        upgrade(galera, 2)
        galera.wait_synced()
        assert galera.sql(2, "SELECT id FROM kept") == ((1,), (2,))
        assert has_new_system_tables(galera, 2)
        assert [report.detail for report in galera.reports().values()] == ["", "", ""]
