"""From fresh hosts to S3 by one playbook, which then changes nothing more."""

import time
from collections.abc import Mapping
from pathlib import Path

import pytest

from tests.rollout.hosts import Host, Run, call
from tests.rollout.playbooks import Inventory
from tests.support.server import ROOT

pytestmark = pytest.mark.timeout(7200)
BALANCER = "10.77.0.11"
PUBLIC = ("zapfs_root_access_key", "zapfs_node_tls")
"""Entries of the secrets file that are not secret."""


@pytest.fixture(scope="module", autouse=True)
def wheelhouse() -> None:
    """Made for the Python of the hosts."""
    if not list(ROOT.glob("build/wheelhouse/zapfs-*.whl")):
        call("make", "-C", ROOT, "wheelhouse")


def copy_through(inventory: Inventory, tmp_path: Path, endpoint: str, **environment: str) -> None:
    """An object of several chunks there and back."""
    content = Path("/dev/urandom").open("rb").read(20 << 20)  # noqa: SIM115
    (tmp_path / "sent").write_bytes(content)
    inventory.aws("s3", "mb", "s3://first", endpoint=endpoint, **environment)
    inventory.aws("s3", "cp", str(tmp_path / "sent"), "s3://first/", endpoint=endpoint, **environment)
    inventory.aws("s3", "cp", "s3://first/sent", str(tmp_path / "got"), endpoint=endpoint, **environment)
    assert (tmp_path / "got").read_bytes() == content


def console(host: Host, address: str, page: str, secrets: Mapping[str, str]) -> str:
    """A page of the web console after root has signed in, as the host's browser gets it."""
    form = {
        "access_key": secrets["zapfs_root_access_key"],
        "secret_key": secrets["zapfs_root_secret_key"],
        "next": f"/console{page}",
    }
    fields = " ".join(f"--data-urlencode {name}={value}" for name, value in form.items())
    return host.ssh(
        f"curl --silent --show-error --fail --location --cookie '' {fields} http://{address}/console/sign-in"
    )


def check_metrics(host: Host, address: str, secrets: Mapping[str, str]) -> None:
    """Prometheus reads them with the token of the playbooks, which is required."""
    ask = f"curl --silent --output /run/metrics --write-out '%{{http_code}}' http://{address}/metrics"
    assert host.ssh(ask) == "403"
    assert host.ssh(f"{ask} --header 'Authorization: Bearer {secrets['zapfs_metrics_token']}'") == "200"
    assert "zapfs_" in host.ssh("cat /run/metrics")


def test_three_fresh_hosts_become_a_cluster(run: Run, tmp_path: Path) -> None:
    hosts = run.boot(3, disks=1)
    everywhere = dict.fromkeys(("managers", "file_hosts", "gateways"), hosts)
    groups = everywhere | dict.fromkeys(("database", "balancers"), hosts[:1])
    inventory = Inventory(run, groups, zapfs_tls=True)
    tried = inventory.play("site.yml", "--check")
    assert min(tried.changed[host.name] for host in hosts) > 0
    assert [host.ssh("ls /opt /etc/zapfs /disks", check=False) for host in hosts] == ["/opt:\n"] * 3

    begin = time.monotonic()
    inventory.play("site.yml")
    authority = str(inventory.folder / "group_vars/zapfs_ca.pem")
    copy_through(inventory, tmp_path, f"https://{BALANCER}", AWS_CA_BUNDLE=authority)
    print(f"from three fresh hosts to S3: {time.monotonic() - begin:.0f} s")

    for host in hosts:
        for port in (8060, 8085, 8086):  # manager, gateway, file host
            check_metrics(host, f"{host.address}:{port}", inventory.secrets)
        # Each manager asks gateways of other hosts as well.
        assert "key=sent" in console(host, f"{host.address}:8060", "/buckets/first", inventory.secrets)

    # Only clients' ports are open to other machines.
    closed = [port for port in (22, 443, 3306, 8050, 8051, 8060, 8081, 8082, 8085) if not answers(run, port)]
    assert closed == [3306, 8050, 8051, 8060, 8081, 8082, 8085]
    logged = "".join(host.ssh("journalctl --no-pager --output=cat; ps -eo args") for host in hosts)
    assert [name for name, secret in inventory.secrets.items() if secret in logged and name not in PUBLIC] == []

    again = inventory.play("site.yml")
    assert again.changes == []
    assert set(again.changed.values()) == {0}

    # Without its secrets the cluster is left alone.
    (inventory.folder / "group_vars/zapfs_vault.yml").rename(inventory.folder / "lost")
    refused = inventory.play("site.yml", check=False)
    assert refused.code != 0
    assert "Restore that file from your backup" in refused.text
    assert set(refused.changed.values()) == {0}
    assert not (inventory.folder / "group_vars/zapfs_vault.yml").exists()
    for host in hosts:  # the next test needs the processors
        host.kill()


def answers(run: Run, port: int) -> bool:
    """Whether the first host accepts a connection from a machine outside the cluster."""
    command = f"timeout 3 bash -c 'echo > /dev/tcp/{BALANCER}/{port}' 2>/dev/null && echo yes"
    return "yes" in run.call("sh", "-c", command, check=False)


def test_a_single_machine_serves_from_its_disk(run: Run, tmp_path: Path) -> None:
    [host] = run.boot(1, disks=1)
    inventory = Inventory(run, {"servers": [host]}, run.folder / "single")
    host.ssh(f"mkfs.ext4 -q {host.disks[0]}")
    refused = inventory.play("site.yml", check=False)
    assert f"{host.disks[0]} is not blank" in refused.text
    assert set(refused.changed.values()) == {0}
    host.ssh(f"wipefs --quiet --all {host.disks[0]}")

    inventory.play("site.yml")
    copy_through(inventory, tmp_path, f"http://{host.address}:8082")
    check_metrics(host, "127.0.0.1:8060", inventory.secrets)
    assert "key=sent" in console(host, "127.0.0.1:8060", "/buckets/first", inventory.secrets)
    assert host.ssh("findmnt --noheadings --output SOURCE /disks/a").strip() == host.disks[0]
    assert host.ssh("ls /disks/a/zapfs")

    inventory.variables["zapfs_server_settings"] = {"log_level": "warning"}
    inventory.write({"servers": [host]})
    assert inventory.play("site.yml").changes == ["service : Write the settings", "service : Restart the service"]
    assert "sent" in inventory.aws("s3", "ls", "first", endpoint=f"http://{host.address}:8082")
