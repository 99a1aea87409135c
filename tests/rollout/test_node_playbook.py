"""nodes.yml with its example inventory, on fresh hosts without Python. The tests build on each other in their order."""

import json
import shutil
from pathlib import Path

import pytest
import yaml

from tests.rollout import debian, packages
from tests.rollout.cluster import VIRTUAL_ADDRESS, running_load
from tests.rollout.engine import until
from tests.rollout.hosts import Host, Run, call
from tests.rollout.playbooks import PLAYBOOKS, Inventory, Played
from tests.support.cluster.node_machines import guide_script

pytestmark = pytest.mark.timeout(7200)
ENDPOINT = f"https://{VIRTUAL_ADDRESS}"
CONTENT = Path("/usr/bin/bash")
INSTALLED = ("python3", "python3-apt", "xfsprogs", "haproxy", "keepalived")


class Site:
    """The hosts, under the names of the example inventory."""

    def __init__(self, run: Run) -> None:
        self.run = run
        self.hosts = dict(zip("abc", self.boot(3), strict=True))
        self.disk_counts = dict.fromkeys(self.hosts, 4)
        self.inventory = Inventory(run, {})
        self.variables = {"zapfs_virtual_address": VIRTUAL_ADDRESS, "zapfs_packages": str(packages.built())}
        self._connection = yaml.safe_load(self.inventory.path.read_text())["all"]["vars"]
        del self._connection["zapfs_database_memory"]
        self.authority = self.inventory.folder / "group_vars/zapfs_ca.pem"

    def boot(self, count: int) -> list[Host]:
        """Hosts have no route to Debian's archive, so each gets a local one."""
        booted = self.run.boot(count, disks=5, system=debian.FRESH_13)
        archive = self.run.folder / "archive"
        if not archive.exists():
            booted[0].download("install", *INSTALLED, *map(str, packages.built().glob("*.deb")))
            archive.mkdir()
            for package in booted[0].root.glob("var/cache/apt/archives/*.deb"):
                shutil.move(package, archive / package.name.replace("%", ""))
            call("sh", "-c", f"cd {archive} && dpkg-scanpackages . > Packages")
        for host in booted:
            shutil.copytree(archive, host.root / "srv/archive")
            (host.root / "etc/apt/sources.list").write_text("deb [trusted=yes] file:/srv/archive ./\n")
        return booted

    def play(self, *arguments: str, check: bool = True) -> Played:
        example = yaml.safe_load((PLAYBOOKS / "inventories/nodes.yml").read_text())
        example["all"]["vars"] |= self._connection | self.variables
        for name, variables in example["all"]["children"]["nodes"]["hosts"].items():
            disks = dict(zip("abcde", self.hosts[name].disks[: self.disk_counts[name]], strict=False))
            variables.update(ansible_host=self.hosts[name].address, zapfs_disks=disks)
        self.inventory.path.write_text(yaml.safe_dump(example))
        return self.inventory.play("nodes.yml", *arguments, check=check)

    def aws(self, *words: str, check: bool = True) -> str:
        return self.inventory.aws(*words, endpoint=ENDPOINT, check=check, AWS_CA_BUNDLE=str(self.authority))

    def machines(self) -> dict[str, dict]:
        listing = json.loads(self.hosts["b"].ssh("zapfs admin node list --json"))
        return {machine["name"]: machine for machine in listing["machines"]}

    def verify(self) -> None:
        """The first object is whole, and another can be written."""
        copy = self.run.folder / "copy"
        until(lambda: "upload: " in self.aws("s3", "cp", str(CONTENT), "s3://first/new", check=False), "no S3", 600)
        self.aws("s3", "cp", "s3://first/bash", str(copy))
        assert copy.read_bytes() == CONTENT.read_bytes()


@pytest.fixture(scope="module")
def site(run: Run) -> Site:
    return Site(run)


def test_one_run_gives_a_tls_cluster_and_logs_no_secret(site: Site) -> None:
    played = site.play("-vvv")
    until(lambda: "make_bucket" in site.aws("s3", "mb", "s3://first", check=False), "no host has the virtual address")
    site.aws("s3", "cp", str(CONTENT), "s3://first/")
    site.verify()
    assert [len(machine["devices"]) for machine in site.machines().values()] == [4, 4, 4]
    assert "any one machine may fail" in played.text
    assert "can be used until" not in site.hosts["a"].ssh("zapfs admin node list")

    secrets = site.inventory.secrets
    assert secrets["zapfs_iam_master_key"] == site.hosts["c"].ssh("cat /var/lib/zapfs/node/master.key").strip()
    logs = played.text + "".join(host.ssh("journalctl --no-pager") for host in site.hosts.values())
    key = secrets["zapfs_made_key"].splitlines()[1]
    for secret in ("zapfs1-", secrets["zapfs_root_secret_key"], secrets["zapfs_iam_master_key"], key):
        assert secret not in logs
    assert site.hosts["a"].ssh("find /run /var/lib/zapfs -name root-credentials -o -name zapfs-join-token") == ""


def test_the_firewall_admits_clients_only_to_s3(site: Site) -> None:
    def is_open(port: int) -> bool:
        probe = f"timeout 3 bash -c 'echo > /dev/tcp/{site.hosts['a'].address}/{port}' && echo open"
        return "open" in site.run.call("sh", "-c", probe, check=False)

    assert [port for port in (443, 8060, 8082, 8085, 8306, 8443) if is_open(port)] == [443]


def test_a_second_run_changes_nothing(site: Site) -> None:
    assert site.play().changes == []


def test_a_certificate_that_was_published_by_hand_stays(site: Site) -> None:
    host = site.hosts["a"]
    publish = "zapfs node configure --set tls_certificates={} --set tls_keys={}"
    host.ssh(guide_script("certificate") + publish.format("/etc/zapfs/tls/s3.crt", "/etc/zapfs/tls/s3.key"))
    assert site.play().changes == []
    host.ssh(publish.format("/etc/zapfs/tls/certificate.pem", "/etc/zapfs/tls/key.pem"))


def test_no_cluster_is_founded_while_the_first_machine_is_off_or_new(site: Site) -> None:
    site.run.kill(list(site.hosts.values()))
    for name in "bc":
        site.hosts[name].start()
    site.run.wait([site.hosts["b"], site.hosts["c"]])
    site.verify()
    played = site.play(check=False)
    assert played.code != 0
    assert "[a]: UNREACHABLE" in played.text
    assert played.changes == []

    [site.hosts["a"]] = site.boot(1)
    played = site.play(check=False)
    assert played.code != 0
    assert "add -e lost=a" in played.text
    assert not (site.hosts["a"].root / "var/lib/zapfs").exists()


def test_a_run_replaces_the_lost_machine_and_adds_a_disk(site: Site) -> None:
    site.disk_counts["b"] = 5
    site.play("-e", "lost=a")
    until(lambda: "any one machine may fail" in site.hosts["a"].ssh("zapfs admin node list"), "not healed", 600)
    machines = site.machines()
    assert machines["a"]["address"] == site.hosts["a"].address
    assert [device["state"] for device in machines["b"]["devices"]] == ["in"] * 5
    site.verify()


def test_a_run_mounts_a_new_disk_and_leaves_the_old_one_to_the_operator(site: Site) -> None:
    host = site.hosts["c"]
    host.ssh("umount --lazy /disks/a")
    host.disks[0] = host.disks[4]
    until(lambda: "disk_down" in host.ssh("zapfs admin check", check=False), "the disk is not missed")
    host.ssh("wipefs --all --force $(blkid --label zapfs-a)")
    played = site.play(check=False)
    assert played.code != 0
    assert "zapfs node replace-disk /disks/a/zapfs" in played.text
    assert "is now device" in host.ssh("zapfs node replace-disk /disks/a/zapfs")


def test_a_run_upgrades_while_clients_work(site: Site, tmp_path: Path) -> None:
    for package in (packages.with_version("90.1"), *packages.built().glob("zapfs-node_*.deb")):
        shutil.copy(package, tmp_path)
    site.variables["zapfs_packages"] = str(tmp_path)
    credentials = {
        "AWS_ACCESS_KEY_ID": site.inventory.secrets["zapfs_root_access_key"],
        "AWS_SECRET_ACCESS_KEY": site.inventory.secrets["zapfs_root_secret_key"],
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_CA_BUNDLE": str(site.authority),
    }
    with running_load(site.run, credentials, ENDPOINT, "--keep", "--retry") as load:
        site.play()
    assert "failed" not in load.counts, load.errors
    for host in site.hosts.values():
        assert "/releases/90.1-deb-" in host.ssh("cat /proc/$(systemctl show -P MainPID zapfs-node)/cmdline")
