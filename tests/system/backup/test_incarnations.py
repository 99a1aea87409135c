"""A drill runs beside its live original, which then loses its manager."""

import json
import os
import shutil
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from threading import Event

import pytest

from app.adapters.cluster.local import StateFileFollower
from app.cli.serve.local_cluster import ClusterSize, LocalCluster, PlanOptions, write_plan
from app.cli.serve.role_plan import GATEWAY, MANAGER
from tests.support.cluster.local_cluster import client
from tests.support.ports import own_ports
from tests.support.server import DEVELOPMENT, ROOT, ZAPFS, Server, clean_environment
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
pause = partial(time.sleep, 0.1)
ENCRYPTED = {"x-amz-server-side-encryption": "AES256"}


class Site(LocalCluster):
    """A cluster on MariaDB. With an `original`, it has the same secrets and no file host."""

    def __init__(self, root, original=None):
        root.mkdir()
        if original:
            (root / "cluster.json").write_text(json.dumps(original.plan.kept | {"ports": {}}))
        extra = {GATEWAY: {"gc_grace_s": 1, "gc_interval_s": 1}}
        options = PlanOptions(database=True, extra=extra, usual_ports=False, ports=own_ports())
        super().__init__(write_plan(root, ClusterSize(1, 1, 0 if original else 1, 3), options))
        self.gateway, self.objects = self.members["gateway-1"], {}

    def zapfs(self, *words, code=0, stdin=""):
        keys = clean_environment(ZAPFS_ACCESS_KEY=self.plan.access_key, ZAPFS_SECRET_KEY=self.plan.secret_key)
        command = [*ZAPFS, *map(str, words)]
        done = subprocess.run(command, cwd=ROOT, env=keys, input=stdin, capture_output=True, text=True, check=False)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    def administer(self, *words, node="manager-1", **options):
        return self.zapfs("admin", *words, "--endpoint", "http://{}:{}".format(*self.members[node].ready_at), **options)

    def start_node(self, name):
        self.processes[name].start()
        self.wait_ready([self.members[name]], pause)

    def stop_node(self, name):
        self.processes[name].signal(signal.SIGTERM)
        assert self.processes[name].wait(60)

    def state(self, name):
        return StateFileFollower(self.plan.root / name / "cluster").state()

    def has_logged(self, name, text):
        return text in self.processes[name].log.read_text()

    def call(self, *request, **options):
        return client(self.plan.root).call(*request, **options)

    def put(self, key, headers=None):
        body = os.urandom(100_000)
        assert self.call("PUT", f"/bucket/{key}", body, headers=headers or {}).status == 200
        self.objects[f"/bucket/{key}"] = body

    def serves(self, objects):
        return all(self.call("GET", path).body == body for path, body in objects.items())


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    site = Site(tmp_path_factory.mktemp("incarnations") / "original")
    with Server(site.plan.root.parent / "tier", dev=True, workers=1).start() as tier:
        try:
            site.start(pause)
            tier.client().create_bucket(Bucket="cold")
            keys = "--access-key", DEVELOPMENT.access_key
            site.administer("remote", "add", "far", tier.endpoint, *keys, stdin=DEVELOPMENT.secret_key)
            site.administer("tier", "add", "COLD", "--remote", "far", "--bucket", "cold", node="gateway-1")
            assert site.call("PUT", "/bucket").status == 200
            site.put("plain")
            site.put("encrypted", ENCRYPTED)
            site.put("tiered", {"x-amz-storage-class": "COLD"})
            wait_until(lambda: tier.client().list_objects_v2(Bucket="cold")["KeyCount"], 60)
            yield site
        finally:
            site.stop()


@contextmanager
def failing_no_request(site):
    done = Event()

    def load():
        while not done.wait(0.2):
            site.put("load")
            assert site.serves(site.objects)

    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(load)
        try:
            yield
        finally:
            done.set()
        result.result()


def test_a_drill_deletes_nothing_of_its_original(original, tmp_path):
    drill, objects = Site(tmp_path / "drill", original), dict(original.objects)
    try:
        drill.processes["manager-1"].start()
        drill._start_database(pause, None)
        original.administer("backup", tmp_path / "control")
        original.zapfs("database", "backup", "--to", tmp_path / "dump", "--config", original.gateway.config)
        with failing_no_request(original):
            restored = drill.zapfs("database", "restore", "--from", tmp_path / "dump", "--config", drill.gateway.config)
            assert "unlocked: newer object locks" in restored
            drill.wait_ready(drill.plan.of_kind(MANAGER), pause)
            assert "isolated copy" in drill.administer("restore", tmp_path / "control")
            drill.start_node("gateway-1")
            assert drill.serves(objects)
            drill.administer("gc", "resume", "--release-holds", node="gateway-1")
            assert {drill.call("DELETE", path).status for path in objects} == {204}
            wait_until(lambda: original.has_logged("file-1", "follow different managers"), 90)
            wait_until(lambda: "is isolated" in drill.administer("tier", "list", "--json", node="gateway-1"), 60)
            assert drill.call("PUT", "/bucket/new", os.urandom(100_000)).status == 503
            backup = "database", "backup", "--to", tmp_path / "dump", "--config", drill.gateway.config
            assert "is isolated" in drill.zapfs(*backup, code=1)
    finally:
        drill.stop()
    assert original.serves(original.objects)


def test_an_older_backup_keeps_newer_keys_and_profiles_and_needs_consent(original, tmp_path):
    original.administer("user", "create", "leaver")
    original.administer("backup", tmp_path / "control")
    original.administer("user", "delete", "leaver")
    original.administer("kms", "rotate", "aws/s3")
    original.administer("cluster", "profile", "STANDARD", "2+1")
    wait_until(lambda: original.state("gateway-1").placement.profile_for("STANDARD").erasure)
    original.put("newer", ENCRYPTED)
    original.stop_node("manager-1")
    shutil.rmtree(original.plan.root / "manager-1")
    original.put("without-managers", ENCRYPTED)
    original.start_node("manager-1")

    def offering_nodes():
        return json.loads(original.administer("restore", "--from-nodes", "--dry-run", "--json"))["nodes"]

    wait_until(lambda: len(offering_nodes()) == 2)  # each node makes its offer when it has reconnected
    for source in ("--from-nodes", original.plan.root / "file-1"):
        preview = json.loads(original.administer("restore", source, "--dry-run", "--json"))
        assert (preview["nodes"], preview["users"], preview["harm"]) == (["file-1", "gateway-1"], 0, [])
    assert "root/leaver" in original.administer("restore", tmp_path / "control", "--dry-run", code=1)
    assert "--allow unrestricted" in original.administer("restore", tmp_path / "control", code=1)
    original.administer("restore", tmp_path / "control", "--allow", "unrestricted")
    for name in ("gateway-1", "file-1"):
        wait_until(lambda name=name: (state := original.state(name)).restored and not state.origin.is_copy, 60)
        assert len(list((original.plan.root / name / "cluster").glob("*.replaced"))) == 1
    original.put("recovered", ENCRYPTED)
    assert original.serves(original.objects)
    original.zapfs("database", "backup", "--to", tmp_path / "dump", "--config", original.gateway.config)
