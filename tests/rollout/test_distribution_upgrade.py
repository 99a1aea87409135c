"""A node cluster of release 0.5.0 moves to the package, and then from Debian 12 to 13, while clients write."""

import json
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.chaos.upgrade.releases import LAST_WITHOUT_PACKAGE
from tests.rollout import debian, packages
from tests.rollout.cluster import running_load
from tests.rollout.engine import until
from tests.rollout.hosts import Host, Run
from tests.rollout.manual import blocks
from tests.support.cluster.node_machines import guide_script, page_block

pytestmark = pytest.mark.timeout(5400)
UNATTENDED = "set -e; export DEBIAN_FRONTEND=noninteractive"


def install_release(host: Host) -> None:
    """As its own manual does."""
    packages.copy(host, packages.released_wheelhouse())
    mariadb = blocks("cluster.md", "packages", LAST_WITHOUT_PACKAGE)[0]
    host.download("install", "python3-venv", *mariadb.splitlines()[0].split()[3:])
    host.ssh(f"{UNATTENDED}\n{blocks('server.md', 'server', LAST_WITHOUT_PACKAGE)[0]}\n{mariadb}")


@contextmanager
def balancer(run: Run) -> Iterator[str]:
    (run.folder / "haproxy.cfg").write_text(page_block("haproxy").replace("10.0.0.", "10.77.0.1"))
    with subprocess.Popen([*run.inside, "haproxy", "-db", "-f", run.folder / "haproxy.cfg"]) as process:
        try:
            yield "http://10.77.0.1:9000"
        finally:
            process.kill()


def listing(host: Host) -> dict:
    return json.loads(host.ssh("zapfs admin node list --json", check=False) or "{}")


def upgrade_distribution(run: Run, host: Host) -> None:
    change_sources, upgrade = blocks("reference/installing.md", "distribution")[0].splitlines()
    host.ssh(change_sources)
    host.download("full-upgrade")
    processes = host.ssh("pgrep --uid zapfs --oldest; pgrep --uid zapfs mariadbd")
    host.ssh(f"{UNATTENDED}\n{upgrade}")
    assert host.ssh("pgrep --uid zapfs --oldest; pgrep --uid zapfs mariadbd") == processes
    assert host.ssh("cat /etc/debian_version").startswith("13.")
    assert f"{host.name}: restart pending; replaced: mariadbd" in host.ssh("zapfs admin node list")
    stoppable = blocks("reference/installing.md", "stoppable")[0].strip().replace("10.0.0.1", host.address)
    until(lambda: host.ssh(f"{stoppable} >&2 && echo yes", check=False), f"{host.name} may not stop")
    host.stop()
    host.start()
    run.wait([host])
    until(lambda: listing(host).get("highly_available"), f"{host.name} has not caught up")


def test_no_request_fails_from_wheels_on_debian_12_to_the_package_on_debian_13(run: Run) -> None:
    hosts = run.boot(3, system=debian.FRESH_12)
    files = sorted(packages.built().glob("*.deb"))
    for host in hosts:
        install_release(host)
    first = hosts[0]
    commands = re.findall(r"zapfs node join .*", first.ssh(blocks("cluster.md", "first", LAST_WITHOUT_PACKAGE)[0]))
    for host, command in zip(hosts[1:], commands, strict=True):
        host.ssh(command)
    lines = first.ssh("cat /var/lib/zapfs/node/manager/secrets/root-credentials").split()
    credentials = dict(line.split("=") for line in lines) | {"AWS_DEFAULT_REGION": "us-east-1"}

    with balancer(run) as endpoint, running_load(run, credentials, endpoint, "--keep", "--retry") as load:
        for host in hosts:
            packages.copy(host, *files)
            host.download("install", *map(str, files))
            host.ssh(f"{UNATTENDED}\n{guide_script('packages')}")
        assert {machine["release"] for machine in listing(first)["machines"]} == {"0.5.0"}
        first.ssh("zapfs admin node restart --all --wait")
        for host in hosts:
            assert "-deb-" in host.ssh("readlink /proc/$(systemctl show -P MainPID zapfs-node)/exe")
            host.ssh("rm -r /opt/zapfs/releases/0.5.0")
        assert "system tables" not in first.ssh("zapfs database members")
        for host in hosts[:2]:
            upgrade_distribution(run, host)
        assert "h3 cannot rejoin" in first.ssh("zapfs admin check", check=False)
        upgrade_distribution(run, hosts[2])
    assert "failed" not in load.counts, load.errors
    assert load.is_complete
    upgraded = r"synced +\d+ +11\.8\.\d+ +a restart would need all members$"  # until the upgrade is finalized
    assert len(re.findall(upgraded, first.ssh("zapfs database members"), re.MULTILINE)) == 3
    assert "unreadable objects: 0" in first.ssh("zapfs fsck")
    for host in hosts:
        assert "system tables upgraded" in host.ssh("journalctl --unit zapfs-node --grep 'for MariaDB 11.8'")
