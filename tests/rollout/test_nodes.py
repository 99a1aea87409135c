"""The commands of docs/guide/cluster.md that need apt and systemd, on three fresh hosts, and the Compose file with
three nodes.

The tests of the hosts build on each other in their order.
"""

import json
import re
import shlex
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.rollout import debian, packages
from tests.rollout.engine import DOCKER, Engine, until
from tests.rollout.hosts import Host, Run
from tests.rollout.manual import shell_of, with_disks
from tests.support.cluster.node_machines import guide_script
from tests.support.guide.chapters import Chapter

AWS = str(Path(sys.executable).with_name("aws"))
CREDENTIALS = "/var/lib/zapfs/node/manager/secrets/root-credentials"
FIREWALLS = {
    "ufw": ("ufw allow ssh && ufw logging off && ufw --force enable", "ufw disable"),
    "firewalld": ("systemctl start firewalld", "systemctl disable --now firewalld"),
}
"""The commands that turn each one on, with its default rules, and off."""
pytestmark = pytest.mark.timeout(3600)


def install(host: Host) -> None:
    files = sorted(packages.built().glob("*.deb"))
    packages.copy(host, *files)
    host.download("install", *map(str, files))
    host.ssh(guide_script("packages"))


def summary(host: Host) -> str:
    return host.ssh("zapfs admin node list", check=False)


def aws(run: Run, hosts: list[Host], host: Host, *words: str) -> str:
    keys = (hosts[0].root / CREDENTIALS.lstrip("/")).read_text().split()
    return run.call(
        "env", *keys, "AWS_DEFAULT_REGION=us-east-1", AWS, f"--endpoint-url=http://{host.address}:8082", *words
    )


def wait_serving(run: Run, host: Host) -> None:
    until(lambda: "ready" in run.call("curl", "-sf", f"http://{host.address}:8085/ready", check=False), host.name)


def is_serving(engine: Engine) -> bool:
    """The managers report a loss before the database has a new writer and the balancer has noticed."""
    return "upload: " in engine.call(AWS, "s3", "cp", "/usr/bin/bash", "s3://first/probe", check=False)


@pytest.fixture(scope="module", params=[debian.FRESH_12, debian.FRESH_13], ids=["debian-12", "debian-13"])
def hosts(run: Run, request: pytest.FixtureRequest) -> Iterator[list[Host]]:
    booted = run.boot(3, disks=4, system=request.param)
    for host in booted:
        install(host)
        host.download("install", "e2fsprogs")
        host.ssh("apt-get install --yes e2fsprogs")
        Chapter("cluster.md").run("disk", lambda script, host=host: shell_of(host)(with_disks(script, host)))
    yield booted
    for host in booted:
        host.remove()
    run.known_hosts.write_text("")


def test_two_commands_on_each_machine_give_a_cluster_that_serves_aws_cli(run: Run, hosts: list[Host]) -> None:
    assert hosts[0].ssh("systemctl is-enabled mariadb; pgrep mariadbd", check=False) == "disabled\n"
    assert hosts[0].ssh("systemctl is-enabled mariadb.socket", check=False) == "disabled\n"
    chapter = Chapter("cluster.md")
    printed = shell_of(hosts[0])(guide_script("init"))
    assert chapter.steps["init"].missing_lines(printed.replace("h1", "a")) == [], printed
    assert "h1 must not fail" in printed
    for host, command in zip(hosts[1:], re.findall(r"zapfs node join .*", printed), strict=True):
        assert shlex.split(command)[:-1] == shlex.split(guide_script("join"))[:-1]
        printed = shell_of(host)(command)
    assert chapter.steps["join"].missing_lines(printed.replace("h3", "c")) == [], printed
    aws(run, hosts, hosts[0], "s3", "mb", "s3://first")
    aws(run, hosts, hosts[1], "s3", "cp", "/usr/bin/bash", "s3://first/")
    assert "unreadable objects: 0" in hosts[2].ssh("zapfs fsck")
    assert hosts[2].ssh("zapfs database members --wait 60").count("synced") == 3
    assert "zapfs1-" not in hosts[0].ssh("journalctl --no-pager")


@pytest.mark.parametrize("firewall", ["ufw", "firewalld"])
def test_a_firewall_is_named_and_the_printed_command_opens_it(run: Run, hosts: list[Host], firewall: str) -> None:
    host = hosts[2]
    host.download("install", "--no-install-recommends", firewall)
    start, stop = FIREWALLS[firewall]
    host.ssh(f"apt-get install --yes --no-install-recommends {firewall} && {start}")
    until(lambda: "h1, h2 cannot connect to the ports 8050-8051, " in summary(hosts[0]), "no firewall is named")
    [command] = re.findall(rf"With {firewall}, run `(.*?)`", summary(hosts[0]))
    host.ssh(command)
    until(lambda: "any one machine may fail" in summary(hosts[0]), "the ports are still blocked")
    assert "cannot connect" not in summary(hosts[0])
    host.ssh(stop)


def test_cluster_survives_the_loss_of_the_first_machine(run: Run, hosts: list[Host]) -> None:
    hosts[0].kill()
    until(lambda: "h2, h3 must not fail" in summary(hosts[1]), "the loss is not reported")
    wait_serving(run, hosts[1])
    aws(run, hosts, hosts[1], "s3", "cp", "s3://first/bash", "s3://first/second")
    hosts[0].start()
    run.wait(hosts[:1])
    until(lambda: "any one machine may fail" in summary(hosts[0]), "h1 has not caught up")


def test_cluster_is_back_after_a_power_failure_of_all_machines(run: Run, hosts: list[Host], tmp_path: Path) -> None:
    run.kill(hosts)
    for host in hosts:
        host.start()
    run.wait(hosts)
    until(lambda: "any one machine may fail" in summary(hosts[2]), "the cluster is not back")
    aws(run, hosts, hosts[2], "s3", "cp", "s3://first/second", str(tmp_path / "copy"))
    assert (tmp_path / "copy").read_bytes() == Path("/usr/bin/bash").read_bytes()


def test_neither_apt_nor_needrestart_restarts_a_node(hosts: list[Host]) -> None:
    processes = "pgrep --uid zapfs 'zapfs|mariadbd'"
    before = [host.ssh(processes) for host in hosts]
    for host in hosts:
        packages.copy(host, packages.with_version("90.1"))
        assert "keeps running its present release" in host.ssh("apt-get install --yes ./zapfs_90.1_*.deb")
    library = "/usr/lib/*/libssl.so.3"
    replace = f"cp --remove-destination $(realpath {library}) /root/copy && mv /root/copy $(realpath {library})"
    assert "zapfs-node.service" in hosts[0].ssh(f"{replace} && needrestart -r a -l 2>&1")
    until(lambda: "h1: restart pending; replaced: ZapFS, libssl.so.3\n" in summary(hosts[1]), "nothing is pending")
    until(lambda: "`zapfs admin node restart --all --wait`" in summary(hosts[1]), "not all machines report it")
    assert [host.ssh(processes) for host in hosts] == before


def test_restart_changes_to_the_new_package_and_new_settings(hosts: list[Host]) -> None:
    hosts[0].ssh("echo 'cors_origins = [\"https://example.com\"]' >> /etc/zapfs/node.toml")
    assert "the setting cors_origins differs: h1 | h2, h3" in hosts[0].ssh("zapfs admin node restart --all --wait")
    for host in hosts:
        assert "/releases/90.1-deb-" in host.ssh("cat /proc/$(systemctl show -P MainPID zapfs-node)/cmdline")
        assert host.ssh("systemctl show -P NRestarts zapfs-node").strip() == "0"
    until(lambda: "restart pending" not in summary(hosts[0]), "a restart is still pending")


def test_compose_file_survives_the_loss_of_a_node_and_of_all(run: Run) -> None:
    engine = Engine(run)
    try:
        engine.build(node="zapfs-node")
        with engine.docker_compose(DOCKER / "nodes.yaml") as compose:

            def listing(node: str) -> dict:
                text = compose("exec", "-T", node, "zapfs", "admin", "node", "list", "--json", check=False)
                return json.loads(text) if text.startswith("{") else {}

            compose("up", "-d")
            until(lambda: listing("node-1").get("highly_available"), "the nodes are not highly available", 900)
            keys = compose("exec", "-T", "node-1", "cat", CREDENTIALS.replace("/var/lib/zapfs", "/data"))
            engine.sign_as(*(line.partition("=")[2] for line in keys.split()))
            engine.aws("mb", "s3://first")
            # A gateway can still be restarting with the new list of database members.
            health = partial(compose, "exec", "-T", "node-2", "zapfs", "health", check=False)
            until(lambda: health().startswith("ready"), "node-2 is not healthy")
            compose("kill", "node-1")
            until(lambda: listing("node-2").get("must_not_fail") == ["node-2", "node-3"], "the loss is not reported")
            until(partial(is_serving, engine), "the other nodes have not taken over")
            engine.aws("cp", "/usr/bin/bash", "s3://first/")
            compose("kill", "node-2", "node-3")
            compose("up", "-d")
            until(lambda: listing("node-3").get("highly_available"), "the nodes are not back", 900)
            until(partial(is_serving, engine), "the balancer has no node")
            engine.aws("cp", "s3://first/bash", engine.folder / "copy")
            assert (engine.folder / "copy").read_bytes() == Path("/usr/bin/bash").read_bytes()
    finally:
        engine.remove()
