"""Firewalls, and what else `zapfs node init` and `join` find before they change a machine."""

import subprocess
import urllib.error
import urllib.request
from contextlib import contextmanager
from itertools import count

import pytest

from app.adapters.galera.programs import find_provider
from tests.support.cluster.debian_13 import with_mariadb_11_8
from tests.support.cluster.node_machines import SECONDS_MAX, node_machines
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(3 * SECONDS_MAX)


@contextmanager
def firewall(machine, action, ports="1:65535"):
    """Blocks new connections only, as ufw and firewalld do."""
    rule = ["INPUT", "-d", machine.address, "-p", "tcp", "--syn", "-m", "multiport", "--dports", ports, "-j", action]
    subprocess.run(["iptables", "-A", *rule], check=True)
    try:
        yield
    finally:
        subprocess.run(["iptables", "-D", *rule], check=True)


def refusal(machine, *words):
    machine.log.write_text("")
    machine.enrol(*words)
    assert machine.process.wait(SECONDS_MAX) == 1, machine.log.read_text()
    assert not machine.directory.root.exists()
    return machine.log.read_text()


@pytest.mark.cluster
def test_join_through_a_firewall_is_refused_and_a_later_firewall_is_reported(tmp_path):
    with node_machines(tmp_path) as create:
        a, b, c = create("a", 11), create("b", 12), create("c", 13)
        a.enrol("node", "init")
        a.wait_ready()
        tokens = a.printed_tokens()
        s3 = a.s3(*a.root_credentials().values())
        s3.create_bucket(Bucket="first")
        keys = count()

        def serves():
            key = str(next(keys))
            s3.put_object(Bucket="first", Key=key, Body=b"x" * 200_000)
            return s3.get_object(Bucket="first", Key=key)["Body"].read() == b"x" * 200_000

        with firewall(b, "DROP"):
            printed = refusal(b, "node", "join", tokens[0])
        assert "a cannot connect to the ports 8050-8051, 8060, 8081-8082, 8085-8086, 8306-8310 at 127.0.0.12" in printed
        assert "for a in 127.0.0.11; do ufw allow proto tcp from $a to any port 8050:8051,8060," in printed
        assert [machine["name"] for machine in a.listing()["machines"]] == ["a"]
        assert serves()

        b.enrol("node", "join", tokens[0])
        b.wait_ready()
        with firewall(b, "REJECT", "8307,8309"):  # nothing listens on these yet
            printed = refusal(c, "node", "join", tokens[1])
            assert "this machine cannot connect to the ports 8307, 8309 of b at 127.0.0.12" in printed
            blocked = wait_until(lambda: serves() and a.listing()["blocked_ports"], SECONDS_MAX, interval_s=2)
            assert [(one["machine"], one["sources"], one["ports"]) for one in blocked] == [("b", ["a"], [8307, 8309])]
            assert "a cannot connect to the ports 8307, 8309 of b" in a.run("admin", "check").stdout
        c.enrol("node", "join", tokens[1])
        a.wait_highly_available("a", "b", "c")
        assert a.listing()["blocked_ports"] == []

        (tmp_path / "extra.cnf").write_text("[mysqld]\nmax_conections = 500\n")
        c.config.write_text(f'database_options = "{tmp_path / "extra.cnf"}"\n')
        assert "unknown variable 'max_conections=500'" in c.run("node", "run", "--check", "--config", c.config).stderr

        with pytest.raises(urllib.error.HTTPError, match="403"):
            urllib.request.urlopen(f"http://{b.address}:8086/internal/probe-ports?address=127.0.0.11&port=8050")


@pytest.mark.cluster
def test_machine_with_an_older_mariadb_is_refused(tmp_path):
    with node_machines(tmp_path) as create:
        a, b = create("a", 11), create("b", 12)
        a.prefix = with_mariadb_11_8()
        a.enrol("node", "init")
        a.wait_ready()
        wait_until(lambda: a.listing()["machines"][0]["state"] == "up", SECONDS_MAX)
        assert a.listing()["machines"][0]["mariadb"].startswith("11.8.")
        printed = refusal(b, "node", "join", a.printed_tokens()[0])
        assert "Upgrade MariaDB on b to 11.8 or newer" in printed


@pytest.mark.cluster
def test_init_is_refused_if_mariadb_does_not_start(tmp_path):
    with node_machines(tmp_path) as create:
        a = create("a", 11)
        options = tmp_path / "extra.cnf"
        options.write_text("[mysqld]\nmax_conections = 500\n")
        a.config.write_text(f'database_options = "{options}"\n')
        assert "unknown variable 'max_conections=500'" in refusal(a, "node", "init")

        # The trial touches neither the files that the options name, nor the temporary tables of another server.
        elsewhere = tmp_path / "elsewhere"
        elsewhere.mkdir()
        options.write_text(f"[mysqld]\ninnodb_log_group_home_dir = {elsewhere}\n")
        (elsewhere / "#sql-temptable-1.MAD").touch()
        damage = f'mount --bind /dev/null {find_provider()} && TMPDIR={elsewhere} exec "$@"'
        a.prefix = ("unshare", "--mount", "sh", "-c", damage, "sh")
        assert "MariaDB does not start on this machine: " in refusal(a, "node", "init")
        assert [path.name for path in elsewhere.iterdir()] == ["#sql-temptable-1.MAD"]
