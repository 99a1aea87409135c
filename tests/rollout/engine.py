"""podman, and the images that it builds on the Debian root of the hosts."""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tests.rollout import debian
from tests.rollout.hosts import Run
from tests.support import waiting
from tests.support.fetched import fetch_from_conda_forge
from tests.support.server import ROOT

DOCKER = ROOT / "deploy" / "docker"
BIN = Path(sys.executable).parent
PROGRAMS = """\
FROM localhost/debian
RUN find /var/lib/mysql -mindepth 1 -delete && usermod --non-unique --uid 999 mysql
COPY start /start
ENTRYPOINT ["/start"]
"""
START = """\
#!/bin/sh
# HAProxy, or MariaDB where the variables of its official image are set.
set -eu
[ -n "${MARIADB_DATABASE:-}" ] || exec haproxy -W -db -f /usr/local/etc/haproxy/haproxy.cfg
cd /var/lib/mysql
chown 999:999 .
[ -d mysql ] || mariadb-install-db --user=mysql --datadir="$PWD" >/dev/null
chown -R 999:999 .
cat >/tmp/init.sql <<END
CREATE DATABASE IF NOT EXISTS $MARIADB_DATABASE;
CREATE USER IF NOT EXISTS $MARIADB_USER IDENTIFIED BY '$(cat "$MARIADB_PASSWORD_FILE")';
GRANT ALL ON $MARIADB_DATABASE.* TO $MARIADB_USER;
END
chmod 644 /tmp/init.sql
mkdir -p /run/mysqld && chown mysql /run/mysqld
exec mariadbd --no-defaults --user=mysql --datadir="$PWD" --init-file=/tmp/init.sql "$@"
"""
STORAGE = '[storage]\ndriver = "overlay"\nrunroot = "{0}/run"\ngraphroot = "{0}/storage"\n'
CONTAINERS = """\
[containers]
default_ulimits = ["nofile=20000:20000", "nproc=4096:4096"]
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
tmp_dir = "{0}/run/libpod"
volume_path = "{0}/volumes"
[network]
network_config_dir = "{0}/networks"
"""


class Place(NamedTuple):
    """For an engine whose containers use this machine's network."""

    folder: Path
    inside: tuple[str, ...] = ()


class Engine:
    """podman with its own storage below the run's folder."""

    def __init__(self, run: Run | Place) -> None:
        self._run = run
        self.folder = run.folder / "engine"
        self.folder.mkdir()
        (self.folder / "storage.conf").write_text(STORAGE.format(self.folder))
        (self.folder / "containers.conf").write_text(CONTAINERS.format(self.folder))
        self.environment = os.environ | {
            "CONTAINERS_STORAGE_CONF": str(self.folder / "storage.conf"),
            "CONTAINERS_CONF": str(self.folder / "containers.conf"),
            "ZAPFS_IMAGE": "localhost/zapfs",
            "ZAPFS_DATABASE_IMAGE": "localhost/zapfs-database",
            "ZAPFS_NODE_IMAGE": "localhost/zapfs-node",
            "MARIADB_IMAGE": "localhost/programs",
            "HAPROXY_IMAGE": "localhost/programs",
            "AWS_ENDPOINT_URL": "http://127.0.0.1:8082",
            "AWS_DEFAULT_REGION": "us-east-1",
        }

    def call(self, *command: str | Path, check: bool = True, inside: bool = True) -> str:
        """Everything that a command says. `inside`: it runs in the containers' network, which has no way out."""
        words = [str(word) for word in (*(self._run.inside if inside else ()), *command)]
        done = subprocess.run(
            words, env=self.environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False
        )
        assert not check or done.returncode == 0, f"{words} ended with {done.returncode}: {done.stdout[-4000:]}"
        return done.stdout

    def podman(self, *words: str | Path, check: bool = True) -> str:
        return self.call("podman", *words, check=check)

    def aws(self, *words: str | Path) -> str:
        """Of `aws s3`, as root of the server that was named last."""
        return self.call(BIN / "aws", "s3", *words)

    def sign_as(self, access_key: str, secret_key: str) -> None:
        self.environment |= {"AWS_ACCESS_KEY_ID": access_key, "AWS_SECRET_ACCESS_KEY": secret_key}

    def build(self, **images: str) -> None:
        """The images by target, on a base that trusts what this machine trusts, and one with the other programs."""
        tar = self.folder / "base.tar"
        # Certificates that this machine trusts, for package registries behind a proxy.
        own = Path("/usr/local/share/ca-certificates")
        root = (f"--directory={debian.root()}", f"--exclude=.{own}", ".")
        self.call("tar", "--create", f"--file={tar}", *root, inside=False)
        if own.exists():
            self.call("tar", "--append", f"--file={tar}", "--directory=/", str(own).lstrip("/"), inside=False)
        self.call("podman", "import", tar, "localhost/imported", inside=False)
        tar.unlink()
        build = ["podman", "build", "--network=host", "--pull=never", "--format=docker"]
        (self.folder / "trusting").write_text("FROM localhost/imported\nRUN update-ca-certificates\n")
        self.call(*build, "-t", "localhost/debian", "-f", self.folder / "trusting", self.folder / "run", inside=False)
        programs = self.folder / "programs"
        programs.mkdir()
        (programs / "Dockerfile").write_text(PROGRAMS)
        (programs / "start").write_text(START)
        (programs / "start").chmod(0o755)
        self.call(*build, "-t", "localhost/programs", programs, inside=False)
        base = ("--build-arg", "BASE=localhost/debian")
        for target, name in images.items():
            names = (f"--target={target}", "-t", f"localhost/{name}")
            self.call(*build, *base, "-f", DOCKER / "Dockerfile", *names, ROOT, inside=False)

    @contextmanager
    def docker_compose(self, file: Path) -> Iterator[Callable[..., str]]:
        """Docker's own Compose for a file, with podman serving Docker's API."""
        program = next(fetch_from_conda_forge("docker-compose ==5.5.1").rglob("docker-compose"))
        socket = self.folder / "api.sock"
        serve = [*self._run.inside, "podman", "system", "service", "--time=0", f"unix://{socket}"]
        with subprocess.Popen(serve, env=self.environment) as service:
            try:
                until(socket.exists, "podman does not serve its API")
                yield partial(self.call, "env", f"DOCKER_HOST=unix://{socket}", program, "-f", file)
            finally:
                service.terminate()

    def remove(self) -> None:
        self.podman("rm", "--all", "--force", "--time=0", "--volumes", check=False)
        self.call("umount", self.folder / "storage/overlay", check=False, inside=False)


def until(holds: Callable[[], bool], what: str, seconds: float = 600) -> None:
    waiting.wait_until(holds, seconds, describe=lambda: what, interval_s=0.5)
