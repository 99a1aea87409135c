"""The image and the compose files with podman, in a network of their own. The base, MariaDB and HAProxy come from the
Debian root of the hosts, because not every machine reaches a registry of images."""

import json
import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.rollout.engine import BIN, DOCKER, Engine, until
from tests.rollout.hosts import Run
from tests.support import helm
from tests.support.minio.minio_server import mc_program
from tests.support.server import ROOT

pytestmark = pytest.mark.timeout(3600)  # building takes minutes


@pytest.fixture(scope="module")
def engine(run: Run) -> Iterator[Engine]:
    made = Engine(run)
    try:
        made.build(zapfs="zapfs", database="zapfs-database")
        yield made
    finally:
        made.remove()


def test_image_serves_unprivileged_and_persists_data(engine: Engine) -> None:
    rights = ("--read-only", "--read-only-tmpfs=false", "--tmpfs=/tmp", "--cap-drop=ALL", "--user=12345:0")
    limits = ("--cpus=1", "--memory=1g", "--publish=127.0.0.1:8082:8082")
    engine.podman("run", "--detach", "--name=one", *rights, *limits, "localhost/zapfs")
    until(lambda: engine.podman("exec", "one", "zapfs", "health", check=False) == "ready\n", "ready")
    assert "(1 worker," in engine.podman("logs", "one"), "the limit of processors counts, not the machine's"
    root = dict(
        line.split("=", 1) for line in engine.podman("exec", "one", "cat", "/data/secrets/root-credentials").split()
    )
    assert root["AWS_SECRET_ACCESS_KEY"] not in engine.podman("logs", "one")
    engine.sign_as(root["AWS_ACCESS_KEY_ID"], root["AWS_SECRET_ACCESS_KEY"])
    engine.aws("mb", "s3://first")
    engine.aws("cp", "--no-progress", ROOT / "README.md", "s3://first/")

    engine.podman("kill", "--signal=KILL", "one")
    until(lambda: "exited" in engine.podman("inspect", "one", "--format={{.State.Status}}"), "an end")
    engine.podman("start", "one")
    until(lambda: engine.podman("exec", "one", "zapfs", "health", check=False) == "ready\n", "ready again")
    assert engine.aws("cp", "s3://first/README.md", "-") == (ROOT / "README.md").read_text()

    engine.podman("stop", "--time=10", "one")
    assert engine.podman("inspect", "one", "--format={{.State.ExitCode}}") == "0\n"
    engine.podman("rm", "--volumes", "one")


@pytest.mark.parametrize(("project", "folder"), [("single", DOCKER), ("root", ROOT)], ids=["deploy", "root"])
def test_the_compose_file_of_one_machine_serves(engine: Engine, project: str, folder: Path) -> None:
    compose = ("podman-compose", f"--project-name={project}", "-f", folder / "compose.yaml")
    engine.call(*compose, "up", "--detach", "--no-build")
    ready = (*compose, "exec", "-T", "zapfs", "zapfs", "health")
    until(lambda: "ready" in engine.call(*ready, check=False).splitlines(), "ready")
    said = engine.call(*compose, "exec", "-T", "zapfs", "cat", "/data/secrets/root-credentials")
    root = dict(line.split("=", 1) for line in said.split() if line.startswith("AWS_"))
    engine.sign_as(root["AWS_ACCESS_KEY_ID"], root["AWS_SECRET_ACCESS_KEY"])
    engine.aws("mb", "s3://first")
    engine.aws("cp", "--no-progress", ROOT / "README.md", "s3://first/")
    engine.call(*compose, "down")
    engine.call(*compose, "up", "--detach", "--no-build")
    until(lambda: "ready" in engine.call(*ready, check=False).splitlines(), "ready again")
    assert engine.aws("cp", "s3://first/README.md", "-") == (ROOT / "README.md").read_text()
    engine.call(*compose, "down")


MINIO_COMPOSE = """\
services:
  minio:
    image: localhost/zapfs
    command: server /data --console-address ":9001"
    environment:
      MINIO_ROOT_USER: minioadmin
      MINIO_ROOT_PASSWORD: minioadmin
      MINIO_BROWSER: "on"
    ports: ["9000:9000", "9001:9001"]
    volumes: ["minio-data:/data"]
    healthcheck:
      test: ["CMD", "mc", "ready", "local"]
      interval: 5s
  init:
    image: localhost/mc
    depends_on:
      minio:
        condition: service_healthy
    volumes: ["./policy.json:/policy.json:ro"]
    entrypoint: >
      /bin/sh -ec "
      until mc alias set store http://minio:9000 minioadmin minioadmin; do sleep 1; done;
      mc ready store;
      mc mb --ignore-existing store/uploads;
      mc anonymous set download store/uploads/public;
      mc admin user add store app app-secret-1;
      mc admin policy create store uploads /policy.json;
      mc admin policy attach store uploads --user app;
      echo initialized"
volumes:
  minio-data:
"""


def test_a_compose_file_written_for_minio_works_with_only_the_image_changed(engine: Engine) -> None:
    folder = engine.folder / "minio"
    folder.mkdir()
    shutil.copy(mc_program(), folder)
    (folder / "Dockerfile").write_text("FROM localhost/debian\nCOPY mc /usr/bin/mc\n")
    engine.call("podman", "build", "--pull=never", "-t", "localhost/mc", folder, inside=False)
    (folder / "compose.yaml").write_text(MINIO_COMPOSE)
    allowed = {"Effect": "Allow", "Action": ["s3:*"], "Resource": ["arn:aws:s3:::uploads/*"]}
    (folder / "policy.json").write_text(json.dumps({"Version": "2012-10-17", "Statement": [allowed]}))
    compose = ("podman-compose", "--project-name=minio", "-f", folder / "compose.yaml")
    engine.call(*compose, "up", "--detach")
    until(lambda: "exited" in engine.podman("inspect", "minio_init_1", "--format={{.State.Status}}"), "the init script")
    assert "initialized" in engine.podman("logs", "minio_init_1"), engine.podman("logs", "minio_init_1")
    assert "minio_compatibility is on" in engine.podman("logs", "minio_minio_1")
    engine.podman("healthcheck", "run", "minio_minio_1")
    engine.podman("exec", "minio_minio_1", "curl", "--fail", "http://localhost:9000/minio/health/live")

    endpoint = "http://127.0.0.1:9000"
    engine.sign_as("app", "app-secret-1")
    for key in ("public/license", "private/license"):
        engine.aws("--endpoint-url", endpoint, "cp", "--no-progress", ROOT / "LICENSE", f"s3://uploads/{key}")
    assert engine.call("curl", "-s", f"{endpoint}/uploads/public/license") == (ROOT / "LICENSE").read_text()
    assert "AccessDenied" in engine.call("curl", "-s", f"{endpoint}/uploads/private/license")
    assert "AccessDenied" in engine.call(BIN / "aws", "--endpoint-url", endpoint, "s3", "mb", "s3://more", check=False)
    engine.call(*compose, "down")


def test_the_health_check_finds_a_server_with_minios_four_disks(engine: Engine) -> None:
    volumes = (f"--volume=/data{number}" for number in range(1, 5))
    engine.podman("run", "--detach", "--name=four", *volumes, "localhost/zapfs", "minio", "server", "/data{1...4}")
    until(lambda: engine.podman("exec", "four", "mc", "ready", "local", check=False).startswith("ready"), "ready")
    engine.podman("rm", "--force", "--volumes", "four")


class Project:
    """A copy of the Compose cluster with new secrets."""

    def __init__(self, engine: Engine, name: str) -> None:
        self._engine = engine
        self._name = name
        self.folder = engine.folder / name
        shutil.copytree(DOCKER, self.folder, ignore=shutil.ignore_patterns("secrets", ".env"))
        engine.call(self.folder / "make-secrets")
        engine.sign_as(*(self.secret(f"root_{each}_key") for each in ("access", "secret")))

    def secret(self, name: str) -> str:
        return (self.folder / "secrets" / name).read_text().strip()

    def compose(self, *words: str) -> None:
        self._engine.call("podman-compose", f"--project-name={self._name}", "-f", self.folder / "cluster.yaml", *words)

    def container(self, service: str) -> str:
        return f"{self._name}_{service}_1"

    def wait_for_s3(self, what: str) -> None:
        """Wait until a request that needs the database succeeds."""
        until(
            lambda: self._responds() and "error" not in self._engine.call(BIN / "aws", "s3", "ls", check=False).lower(),
            what,
        )

    def wait_for_members(self) -> None:
        self._engine.podman("exec", self.container("database"), "zapfs", "database", "members", "--wait=600")

    def wait_for_log(self, service: str, text: str) -> None:
        until(lambda: text in self._engine.podman("logs", self.container(service), check=False), text)

    def _responds(self) -> bool:
        curl = ("curl", "-s", "-o", "/dev/null", "-w", "%{http_code}", "http://127.0.0.1:8082")
        return self._engine.call(*curl, check=False) == "403"


def test_the_cluster_of_the_compose_file_survives_the_end_of_its_nodes_and_of_all(engine: Engine) -> None:
    project = Project(engine, "cluster")
    project.compose("up", "--detach")
    project.wait_for_s3("S3 of a new cluster")
    project.wait_for_members()
    engine.aws("mb", "s3://first")
    engine.aws("cp", "--no-progress", ROOT / "CHANGELOG.md", "s3://first/before")
    status = ("exec", project.container("manager-1"), "zapfs", "admin", "cluster", "status")
    until(lambda: "required by all" in engine.podman(*status, check=False), "TLS between the nodes")
    until(lambda: bool(engine.podman("exec", project.container("gateway-2"), "ls", "/backups")), "a database backup")
    for service in ("file-2", "manager-3", "gateway-1", "database"):
        engine.podman("kill", project.container(service))
    project.wait_for_s3("S3 without some nodes")
    engine.aws("cp", "--no-progress", ROOT / "LICENSE", "s3://first/meanwhile")

    project.compose("down")
    assert engine.podman("ps", "--all", "--quiet") == ""
    project.compose("up", "--detach")
    project.wait_for_s3("S3 after a stop of all")
    assert engine.aws("cp", "s3://first/before", "-") == (ROOT / "CHANGELOG.md").read_text()
    assert engine.aws("cp", "s3://first/meanwhile", "-") == (ROOT / "LICENSE").read_text()
    project.compose("down")


def test_a_project_with_one_database_server_keeps_it_until_it_is_converted(engine: Engine) -> None:
    project = Project(engine, "old")
    settings, url = project.folder / ".env", project.folder / "secrets/metadata_url"
    members_url = url.read_text()
    settings.unlink()
    url.write_text(f"mysql://zapfs:{project.secret('mariadb_password')}@database:3306/zapfs")
    project.compose("up", "--detach")
    project.wait_for_s3("S3 with one database server")
    assert "database-2" not in engine.podman("ps", "--all", "--format={{.Names}}")
    engine.aws("mb", "s3://first")
    engine.aws("cp", "--no-progress", ROOT / "CHANGELOG.md", "s3://first/before")
    project.compose("down", "--timeout=60")

    settings.write_text("DATABASE=replicated\n")
    project.compose("up", "--detach", "--no-deps", "database")
    project.wait_for_log("database", "contains the database of a single MariaDB server")
    remove = ("rm", "--force", "--time=0", project.container("database"))
    until(lambda: "Error" not in engine.podman(*remove, check=False), "removed")  # podman fails between two restarts

    settings.write_text("DATABASE=replicated\nCONVERT_DATABASE=true\n")
    url.write_text(members_url)
    project.compose("up", "--detach")
    project.wait_for_members()
    project.wait_for_s3("S3 after the conversion")
    assert engine.aws("cp", "s3://first/before", "-") == (ROOT / "CHANGELOG.md").read_text()
    project.compose("down")

    settings.unlink()
    project.compose("up", "--detach", "--no-deps", "database")
    project.wait_for_log("database", "ibdata1")  # the single server fails instead of creating an empty database
    project.compose("down")


def test_documented_commands_restore_a_server_as_a_server_and_as_a_cluster(engine: Engine) -> None:
    engine.podman("rm", "--all", "--force", "--time=0")
    keys = ("--env=ZAPFS_ROOT_ACCESS_KEY=backups", "--env=ZAPFS_ROOT_SECRET_KEY=secret-of-the-destination")
    far = ("--network=host", "--env=ZAPFS_S3_BIND=10.77.0.1:9000", "--env=ZAPFS_ADMIN_BIND=127.0.0.1:9001")
    engine.podman("run", "--detach", "--name=far", *keys, *far, "--env=ZAPFS_BUCKETS=backups", "localhost/zapfs")
    until(lambda: engine.podman("exec", "far", "zapfs", "health", check=False).startswith("ready"), "the destination")
    project = Project(engine, "restored")
    (project.folder / "secrets/backup").write_text("secret-of-the-destination")
    with (project.folder / ".env").open("a") as file:
        file.write("ZAPFS_SERVER_BACKUP_TO=http://10.77.0.1:9000/backups\nZAPFS_BACKUP_ACCESS_KEY=backups\n")
        file.write("BACKUP_SECRET_FILE=./secrets/backup\n")
    section = (ROOT / "docs/reference/containers.md").read_text().partition("## Backup")[2]
    save, restore_server, restore_cluster = re.findall(r"```bash\n(.*?)```", section, re.DOTALL)

    def follow(name: str, text: str) -> None:
        text = text.replace("docker compose -f deploy/docker/", f"podman-compose --project-name={name} -f ")
        text = re.sub(r"docker exec -i zapfs-(?:cluster-)?(\S+)-1", rf"podman exec -i {name}_\1_1", text)
        engine.call("bash", "-ec", f"cd {project.folder}\n{text.replace('--wait', '--detach --no-build')}")

    follow("original", restore_server.splitlines()[-1])
    status = ("exec", "original_zapfs_1", "zapfs", "backup", "status", "--json")
    until(lambda: '"done"' in engine.podman(*status, check=False), "a scheduled backup")
    root = engine.podman("exec", "original_zapfs_1", "cat", "/data/secrets/root-credentials")
    engine.sign_as(*(line.partition("=")[2] for line in root.split()))
    engine.aws("mb", "s3://first")
    engine.aws("cp", "--no-progress", ROOT / "CHANGELOG.md", "s3://first/kept")
    follow("original", save)
    engine.podman("stop", "original_zapfs_1")

    follow("second", restore_server)
    project.wait_for_s3("the restored server")
    assert engine.aws("cp", "s3://first/kept", "-") == (ROOT / "CHANGELOG.md").read_text()
    engine.podman("stop", "second_zapfs_1")

    engine.sign_as(project.secret("root_access_key"), project.secret("root_secret_key"))
    project.compose("up", "--detach")
    project.wait_for_s3("the new cluster")
    follow("restored", restore_cluster)
    project.wait_for_s3("the restored cluster")
    assert engine.aws("cp", "s3://first/kept", "-") == (ROOT / "CHANGELOG.md").read_text()
    engine.podman("exec", project.container("gateway-1"), "zapfs", "backup", "promote")
    follow("restored", save.replace("zapfs-zapfs-1", "zapfs-cluster-gateway-1-1"))


def test_make_dist_builds_every_file_with_its_checksum(engine: Engine) -> None:
    options = ("--engine=podman", "--network=host", "--pull=never", "--build-arg=BASE=localhost/debian")
    engine.call(BIN / "python", ROOT / "deploy/dist.py", "--helm", helm.program(), *options, inside=False)
    out = ROOT / "build/dist"
    assert engine.call("env", f"--chdir={out}", "sha256sum", "--check", "SHA256SUMS").count(": OK") == 17
    bill = json.loads(next(out.glob("zapfs-database-image-*.cdx.json")).read_text())
    assert {"zapfs", "gunicorn-h1c", "galera-4", "aws-lc"} <= {each["name"] for each in bill["components"]}
    shutil.rmtree(out)
