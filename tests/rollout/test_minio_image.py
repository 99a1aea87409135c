"""The image for MinIO's users runs the setups of public projects. `make setups` runs these tests."""

import os
import re
import shlex
import subprocess
import time
from datetime import datetime
from pathlib import Path

import pytest
import yaml

from tests.rollout.engine import Engine, until
from tests.support.minio.minio_server import ROOT_KEYS, MinioServer
from tests.support.server import ROOT

pytestmark = pytest.mark.timeout(3600)  # building takes minutes

IMAGE = "localhost/zapfs-minio"
SETUPS = yaml.safe_load(Path(__file__).with_name("minio_setups.yaml").read_text())
SECONDS_MAX = 60


@pytest.fixture(scope="module")
def engine(run):
    made = Engine(run)
    try:
        made.build(zapfs="zapfs", minio="zapfs-minio")
        made.podman("network", "create", "setup")
        yield made
    finally:
        made.remove()


@pytest.fixture(autouse=True)
def _clean(engine):
    yield
    print(engine.podman("logs", "--tail=30", "minio", check=False))
    engine.podman("rm", "--all", "--force", "--time=0", "--volumes")
    engine.podman("volume", "rm", "--all")


class Setup:
    """The containers of an entry of minio_setups.yaml."""

    def __init__(self, engine, folder, **facts):
        self._engine, self._folder, self._facts = engine, folder, facts
        self._port = facts.get("port", 9000)
        self._common = ("--detach", "--network=setup", f"--env=TARGET=http://minio:{self._port} admin password")

    def start(self):
        """Replaces the server's container. As with Docker, a missing directory of the host is created for root."""
        facts = self._facts
        for path in (self._folder / name for name in re.findall(r"-v \./(\w+)", facts["run"])):
            if not path.exists():
                path.mkdir()
                os.chown(path, *[1000 if path.name == "own" else 0] * 2)
        keys = dict(zip(facts.get("keys", ["ROOT_USER", "ROOT_PASSWORD"]), ["admin", "password"], strict=False))
        variables = (f"--env=MINIO_{name}={value}" for name, value in (keys | facts.get("env", {})).items())
        words = shlex.split(facts["run"].replace("IMAGE", IMAGE).replace("-v ./", f"-v {self._folder}/"))
        self._engine.podman("rm", "--force", "--ignore", "--time=0", "--volumes", "minio")
        self._engine.podman("run", "--name=minio", *self._common, *variables, "--publish", f"9000:{self._port}", *words)
        return self

    def start_init(self):
        if script := self._facts.get("init"):
            options = (*self._common, f"--timeout={SECONDS_MAX * 3}", "--entrypoint=/bin/sh")
            self._engine.podman("run", "--name=init", *options, IMAGE, "-ec", script)

    def wait_healthy(self, check, start_period, interval, timeout, retries):
        """Without systemd, podman schedules no checks. One must pass before Docker would have given up, which it does
        after the retries, each of which takes its interval and its own time."""
        started = self._engine.podman("inspect", "minio", "--format={{json .State.StartedAt}}").strip('"\n')
        deadline, attempts = datetime.fromisoformat(started).timestamp() + start_period + interval * retries, 0
        while (began := time.time()) <= deadline:
            script = f"timeout {timeout} {check} && echo PASSED || echo FAILED $?"
            if "PASSED" in (output := self._engine.podman("exec", "minio", "sh", "-c", script)):
                return
            attempts += 1
            deadline += min(timeout, time.time() - began) if "FAILED 124" in output and attempts < retries else 0
        pytest.fail(f"not healthy in time, after {attempts} checks")

    def request(self, path, *options, signed=True):
        """The body, followed by the status."""
        user = self._facts.get("user", "admin:password")
        signature = ("--aws-sigv4", "aws:amz:us-east-1:s3", "-u", user, "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD")
        url = f"{self._facts.get('scheme', 'http')}://127.0.0.1:9000/{path}"
        return self._engine.call("curl", "-skm30", "-w%{http_code}", *signature * signed, *options, url, check=False)

    def wait_for(self, path):
        until(lambda: self.request(path).endswith("200"), f"/{path} can be read", SECONDS_MAX)

    def check_objects(self):
        """PUT, GET and LIST work, and the objects outlive the container."""
        self.wait_for("")
        if not (buckets := self._facts.get("buckets")):
            assert self.request("created", "-XPUT") == "200"
        for bucket in buckets or ["created"]:
            self.wait_for(bucket)
            key = f"{bucket}/public/key"
            assert self.request(key, "-XPUT", "-dbody") == "200"
            assert self.request(key) == "body200"
            assert "<Key>public/key<" in self.request(bucket)
            assert self.request(key, signed=False).endswith("200" if bucket in self._facts.get("public", ()) else "403")
        if not self._facts.get("ephemeral"):
            self.start().wait_for(key)

    def server_users(self):
        rows = map(str.split, self._engine.podman("top", "minio", "user", "args").splitlines())
        return {row[0] for row in rows if "zapfs" in "".join(row[1:])}


@pytest.mark.parametrize("name", SETUPS)
def test_public_setup_works_with_only_the_image_changed(engine, tmp_path, name):
    facts = SETUPS[name]
    setup = Setup(engine, tmp_path, **facts).start()
    if not facts.get("waits"):
        setup.start_init()
    if "health" in facts:
        setup.wait_healthy(*facts["health"])
    if facts.get("waits"):
        setup.start_init()
    if "inside" in facts:
        engine.podman("exec", "minio", "timeout", str(SECONDS_MAX), "sh", "-ec", facts["inside"])
    if "init" in facts:
        code, log = int(engine.podman("wait", "init")), engine.podman("logs", "init")
        assert (code, facts.get("unsupported", "") in log) == (int("unsupported" in facts), True), log
    setup.check_objects()
    assert setup.server_users() & {"zapfs", "1000"}
    assert "running as root" not in engine.podman("logs", "minio")


def test_environment_file_keeps_the_data_in_its_volume(engine, tmp_path):
    (tmp_path / "env").write_text('MINIO_VOLUMES="/mnt/data"\n')
    run = "-v ./env:/etc/config.env -v ./data:/mnt/data IMAGE server --console-address :9090"
    Setup(engine, tmp_path, run=run, env={"CONFIG_ENV_FILE": "/etc/config.env"}).start().check_objects()
    assert ((tmp_path / "data").stat().st_uid, (tmp_path / "data/.zapfs").stat().st_uid) == (0, 10001)
    engine.podman("exec", "minio", "curl", "-f", "http://localhost:9090/minio/health/live")
    engine.podman("exec", "minio", "wget", "-q", "--spider", "http://localhost:9090/minio/health/live")
    page = ("curl", "-fs", "-o/dev/null", "-w%{redirect_url}", "http://localhost:9090/minio/index.html")
    assert engine.podman("exec", "minio", *page) == "http://localhost:9090/console/"
    engine.podman("exec", "minio", "zapfs", "health")
    assert "created" in engine.podman("exec", "minio", "zapfs", "admin", "bucket", "list", "--data-dir=/mnt/data")
    engine.podman("stop", "minio")
    assert engine.podman("wait", "minio") == "0\n"


def test_every_start_without_credentials_names_the_variables(engine, tmp_path):
    setup = Setup(engine, tmp_path, run="-v data:/data IMAGE server /data", keys=[], user="minioadmin:minioadmin")
    for _ in range(2):
        setup.start().wait_for("minio/health/ready")
        assert "set MINIO_ROOT_USER and MINIO_ROOT_PASSWORD" in engine.podman("logs", "minio")
        assert setup.request("").endswith("403")


def test_certificates_that_only_root_can_read_turn_on_tls_or_stop_the_other_image(engine, tmp_path):
    run = "-v ./certs:/root/.minio/certs -v data:/data IMAGE server /data"
    Setup(engine, tmp_path, run=run).start().wait_for("")
    command = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=minio -keyout private.key -out public.crt"
    subprocess.run(command.split(), cwd=tmp_path / "certs", check=True, capture_output=True)
    Setup(engine, tmp_path, run=run, scheme="https").start().check_objects()
    client = ("run", "--network=setup", "--env=MC_HOST_s=https://admin:password@minio:9000", IMAGE)
    assert "created/" in engine.podman(*client, "--insecure", "ls", "s")
    assert "is not trusted" in engine.podman(*client, "ls", "s", check=False)
    other = (f"--volume={tmp_path}/certs:/root/.minio/certs", f"--timeout={SECONDS_MAX}", "localhost/zapfs")
    assert "cannot read the certificates" in engine.podman("run", *other, "server", "/data", check=False)


@pytest.mark.parametrize(
    "arguments",
    [
        "--cap-drop=ALL --read-only --read-only-tmpfs=false -v ./data:/data IMAGE server /data",
        "-v ./disks:/mnt IMAGE server /mnt/d{1...4}",
        "-v data:/data IMAGE server data",
    ],
)
def test_unusual_start_keeps_its_data(engine, tmp_path, arguments):
    Setup(engine, tmp_path, run=arguments).start().check_objects()


def test_compose_example_of_the_manual_takes_over_a_volume_without_changing_it(engine, tmp_path):
    with MinioServer(tmp_path, MINIO_KMS_SECRET_KEY="") as minio:
        minio.client().create_bucket(Bucket="old")
        minio.client().put_object(Bucket="old", Key="key", Body=b"body")
    engine.podman("volume", "create", "takeover_data")
    volume = Path(engine.podman("volume", "inspect", "takeover_data", "--format={{.Mountpoint}}").strip())
    engine.call("cp", "--archive", f"{tmp_path}/drive/.", volume)
    before = {path: path.stat().st_ctime_ns for path in volume.rglob("*")}
    example = re.search("```yaml\n(.*?)```", (ROOT / "docs/guide/minio.md").read_text(), re.DOTALL)[1]
    (tmp_path / "compose.yaml").write_text(example.replace("USER: admin", f"USER: {ROOT_KEYS.access_key}"))
    compose = ("env", f"MINIO_ROOT_PASSWORD={ROOT_KEYS.secret_key}", "podman-compose", "--project-name=takeover")
    engine.call(*compose, "-f", tmp_path / "compose.yaml", "up", "--detach")
    setup = Setup(engine, tmp_path, user=f"{ROOT_KEYS.access_key}:{ROOT_KEYS.secret_key}")
    setup.wait_for("old/key")
    zapfs = ("exec", "takeover_minio_1", "zapfs")
    status = (*zapfs, "admin", "migrate", "status", "minio", "--data-dir=/data")
    until(lambda: "finished" in engine.podman(*status, check=False), "the end of the takeover", SECONDS_MAX)
    assert {path: path.stat().st_ctime_ns for path in before} == before
    engine.podman(*zapfs, "migrate", "--delete-minio-files", "--data-dir=/data")
    assert setup.request("old/key") == "body200"
