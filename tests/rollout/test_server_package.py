"""A single server on fresh hosts: from the Debian package, from an earlier release, and from a virtual environment."""

import sys
from collections.abc import Callable, Iterator

import pytest

from tests.chaos.upgrade import releases
from tests.rollout import debian, packages
from tests.rollout.cluster import wheelhouse
from tests.rollout.engine import until
from tests.rollout.hosts import Host, Run, call
from tests.rollout.manual import Reader, blocks, shell_of, with_disks
from tests.rollout.playbooks import Inventory
from tests.support.cluster.node_machines import guide_script
from tests.support.guide.chapters import Chapter
from tests.support.server import ROOT

pytestmark = pytest.mark.timeout(1800)
READ = "aws --endpoint-url=http://$SERVER:8082 s3 cp s3://first/README.md - | cmp - README.md"
RELEASE = "readlink /proc/$(systemctl show -P MainPID zapfs-server)/exe"
KEPT = "find /etc/zapfs /var/lib/zapfs -type f -exec sha256sum {} + | sort; id zapfs"


@pytest.fixture
def boot(run: Run) -> Iterator[Callable[[debian.System], Host]]:
    yield lambda system: run.boot(1, system=system)[0]
    for host in run.hosts:
        host.remove()
    run.known_hosts.write_text("")


def install(host: Host, package) -> str:
    packages.copy(host, package)
    host.download("install", str(package))
    return host.ssh(f"apt-get install --yes ./{package.name} 2>&1")


def test_guide_installs_a_server_with_disks_and_https_and_replaces_a_disk(run, boot, tmp_path):
    [host] = run.boot(1, disks=5, system=debian.FRESH_12)
    reader, shell, replacing = Reader(run, host, tmp_path), shell_of(host), Chapter("replace.md")
    reader.install_package()
    reader.chapter.run("disk", lambda script: shell(with_disks(script, host)))
    for name in ("devices", "certificate", "https", "start", "environment"):
        reader.step(name)
    reader.sign_in()
    reader.trust_certificate()
    reader.step("secrets")
    reader.step("forget")
    reader.client(reader.addressed(reader.chapter.steps["client"].script))
    reader.client("aws --endpoint-url=https://$SERVER s3 cp /usr/bin/bash s3://first/")

    def wait_for(text: str) -> None:
        until(lambda: text in shell("zapfs admin status"), f"the status lacks {text}")

    wait_for("full (2+2)")
    replacing.run("unmount", shell)
    wait_for("disk_down")
    # The old disk cannot be taken out, so the new one needs another label.
    shell(f"sed -i s/={host.name}-b/={host.name}-n/ /etc/fstab")
    replacing.run("new-disk", lambda script: shell(with_disks(script.replace("zapfs-b", "zapfs-n"), host, 4)))
    replacing.run("server-replace", shell)
    wait_for("full (2+2)")
    host.stop()
    host.start()
    run.wait([host])
    wait_for("full (2+2)")
    reader.client("aws --endpoint-url=https://$SERVER s3 cp s3://first/bash - | cmp - /usr/bin/bash")


@pytest.mark.parametrize("system", [debian.FRESH_12, debian.FRESH_13], ids=["debian-12", "debian-13"])
def test_server_is_installed_upgraded_and_purged_without_losing_data(run, boot, tmp_path, system):
    host = boot(system)
    reader = Reader(run, host, tmp_path)
    reader.install()
    assert host.ssh("command -v python3 gcc pip", check=False) == ""
    assert host.ssh("ls /usr/share/man/man1/zapfs.1.gz && bash -n /usr/share/bash-completion/completions/zapfs")
    assert "already installed" in host.ssh("zapfs install")
    host.ssh("/opt/zapfs/.venv/bin/python -c 'import gunicorn_h1c, confluent_kafka, nats, amqp, redis, lzma, bz2'")

    for version in ("90.1", "90.2"):
        install(host, packages.with_version(version))
        assert f"/releases/{version}-deb-" in host.ssh(RELEASE)
    assert [name.partition("-")[0] for name in host.ssh("ls /opt/zapfs/releases").split()] == ["90.1", "90.2"]
    reader.client(READ)

    host.ssh("apt-get remove --yes zapfs")
    assert host.ssh("pgrep --uid zapfs; ls /opt", check=False) == ""
    kept = host.ssh(KEPT)
    host.ssh("apt-get purge --yes zapfs")
    assert host.ssh(KEPT) == kept
    install(host, packages.main_package())
    assert reader.of_unit("ActiveState") == "inactive"
    host.ssh("systemctl enable --now zapfs-server")
    launcher = host.ssh("ls --inode /opt/zapfs/.venv/bin/zapfs")
    host.ssh("dpkg-reconfigure zapfs")
    assert host.ssh("ls --inode /opt/zapfs/.venv/bin/zapfs") == launcher
    reader.client(READ)

    host.ssh("echo 'nonsense = 1' >> /etc/zapfs/server.toml")
    with pytest.raises(RuntimeError, match="the server does not start with this release"):
        host.ssh("apt-get install --yes ./zapfs_90.1_*.deb")


def test_server_that_was_installed_from_wheels_moves_to_the_package_in_place(run, boot, tmp_path):
    host = boot(debian.FRESH_12)
    packages.copy(host, packages.released_wheelhouse())
    host.download("install", "python3-venv")
    for block in blocks("server.md", "server", releases.LAST_WITHOUT_PACKAGE)[:2]:
        host.ssh(f"set -e\n{block}")
    reader = Reader(run, host, tmp_path)
    reader.upload()
    edited = "/etc/systemd/system/zapfs-file.service"
    host.ssh(f"sed s/65536/70000/ /opt/zapfs/.venv/share/zapfs/systemd/zapfs-file.service > {edited}")

    assert f"{edited} was edited" in install(host, packages.main_package())
    assert "-deb-" in host.ssh(RELEASE)
    assert "70000" in host.ssh(f"cat {edited}")
    host.ssh("cmp /etc/systemd/system/zapfs-server.service /usr/lib/systemd/system/zapfs-server.service")
    host.ssh("rm -r /opt/zapfs/releases/0.5.0 && apt-get purge --yes python3-minimal")
    host.stop()
    host.start()
    run.wait([host])
    reader.client(READ)


def test_mariadb_of_the_user_keeps_running(boot):
    host = boot(debian.FRESH_13)
    files = sorted(packages.built().glob("*.deb"))
    packages.copy(host, *files)
    host.download("install", *map(str, files))
    host.ssh("apt-get install --yes mariadb-server && mariadb --execute 'CREATE DATABASE mine'")
    before = host.ssh("systemctl show -P MainPID mariadb")
    for step in ("packages", "init"):
        host.ssh(guide_script(step))
    assert host.ssh("systemctl is-enabled --quiet mariadb && systemctl show -P MainPID mariadb") == before
    host.ssh("mariadb mine --execute 'SELECT 1'")

    # This kernel has no AppArmor, so the generator reads another file for it.
    privileges = "grep NoNewPrivs /proc/$(pgrep --uid zapfs mariadbd)/status"
    assert host.ssh(privileges).split() == ["NoNewPrivs:", "1"]
    host.ssh("sed -i s,/sys/module/apparmor/parameters,/etc, /usr/lib/systemd/system-generators/zapfs-apparmor")
    host.ssh("echo Y > /etc/enabled && echo 'profile mariadbd /usr/sbin/mariadbd {' > /etc/apparmor.d/mariadbd")
    host.ssh("systemctl daemon-reload && systemctl restart zapfs-node && zapfs database members --wait 300")
    assert host.ssh(privileges).split() == ["NoNewPrivs:", "0"]


def test_one_command_installs_the_units_from_a_virtual_environment(run, boot, tmp_path):
    host = boot(debian.FRESH_12)
    wheels = wheelhouse()
    call(sys.executable, "-m", "pip", "wheel", "--quiet", "--no-deps", "--wheel-dir", host.root / "root", ROOT)
    packages.copy(host, wheels)
    host.download("install", "python3-venv")
    host.ssh("apt-get install --yes python3-venv && rm wheelhouse/zapfs-*")
    script = (
        f"export PIP_NO_INDEX=1 PIP_FIND_LINKS=/root/wheelhouse\n{blocks('reference/installing.md', 'environment')[0]}"
    )

    assert "chmod -R a+rX /opt/zapfs/releases/new" in host.ssh(f"exec 2>&1; umask 077\n{script}", check=False)
    assert host.ssh("ls /etc/systemd/system | grep zapfs", check=False) == ""
    host.ssh("chmod -R a+rX /opt/zapfs")
    host.ssh(f"set -e\n{script}")
    host.ssh("systemctl enable --now zapfs-server")
    Reader(run, host, tmp_path).upload()

    unit = "/etc/systemd/system/zapfs-server.service"
    host.ssh(f"echo '# mine' | tee --append {unit} /etc/zapfs/server.toml")
    assert f"replacing {unit}" in host.ssh("zapfs install 2>&1")
    assert host.ssh("grep -c '# mine' /etc/zapfs/server.toml /etc/zapfs/replaced/systemd/system/*").count(":1") == 2


def test_playbooks_install_and_upgrade_the_package(run, boot):
    host = boot(debian.PREPARED)
    host.download("install", "--no-install-recommends", str(packages.main_package()))
    inventory = Inventory(run, {"servers": [host]}, zapfs_packages=str(packages.built()))
    endpoint = f"http://{host.address}:8082"
    inventory.play("site.yml", "--check")
    inventory.play("site.yml")
    inventory.aws("s3", "mb", "s3://first", endpoint=endpoint)
    assert "-deb-" in host.ssh(RELEASE)
    assert inventory.play("site.yml").changes == []

    newer = ("-e", f"zapfs_packages={packages.with_version('90.1').parent}")
    assert "upgrade : Restart the service" in inventory.play("upgrade.yml", *newer).changes
    assert "/releases/90.1-deb-" in host.ssh(RELEASE)
    assert inventory.play("upgrade.yml", *newer).changes == []
    assert "first" in inventory.aws("s3", "ls", endpoint=endpoint)
