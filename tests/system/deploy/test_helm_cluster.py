"""The chart's pods as processes of this machine: their commands, variables, files and addresses make a cluster.

Each pod has a loopback address and a directory of its own, in which its volumes are. What Kubernetes would do is done
here: names become addresses, paths lead into the directory, Secrets and ConfigMaps become files.
"""

import base64
import http.client
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from app.adapters.metadata import mysql
from tests.support import helm
from tests.support.server import ROOT, clean_environment, pids_of_group
from tests.support.sql_server import Mariadb
from tests.support.waiting import eventually

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]
VALUES = {
    "fileHosts": {"replicas": 1, "devices": 3, "zones": True, "redundancy": "2+1"},
    "gateways": {"replicas": 1},
    "settings": {"node_tls": "require"},
}
WAIT_SECONDS = 300
"""For twenty processes that start at once, on a machine that may be busy."""
NOT_HERE = {"PATH", "PYTHONDONTWRITEBYTECODE"}
"""Variables of the image that suit its files, which are compiled and read-only."""


def variables_of_the_image() -> dict[str, str]:
    """What deploy/docker/Dockerfile sets."""
    text = (ROOT / "deploy/docker/Dockerfile").read_text().replace("\\\n", " ")
    words = [word for line in re.findall(r"^ENV (.*)$", text, re.MULTILINE) for word in shlex.split(line)]
    return {name: value for name, _, value in (word.partition("=") for word in words) if name not in NOT_HERE}


@dataclass
class Pod:
    """One pod, of which each start is a new process on the same volumes."""

    name: str
    address: str
    spec: Mapping[str, Any]
    root: Path
    process: "subprocess.Popen[bytes] | None" = None
    environment: dict[str, str] = field(default_factory=dict)

    def execute(self, *command: str | Path, stdin: str = "") -> str:
        """As `kubectl exec -i`. The command has to succeed."""
        done = subprocess.run(
            command, cwd=self.root, env=self.environment, input=stdin, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    @property
    def log(self) -> Path:
        return self.root / "log"


@dataclass
class Namespace:
    """The rendered objects, and the pods that controllers would make of them."""

    root: Path
    objects: list[dict[str, Any]]
    network: str = field(default_factory=lambda: f"127.{os.getpid() >> 8 & 127 | 64}.{os.getpid() & 255}")
    pods: dict[str, Pod] = field(default_factory=dict)

    def __post_init__(self) -> None:
        for each in self.objects:
            if each["kind"] in ("StatefulSet", "Deployment", "Job", "Pod"):
                for number in range(each["spec"].get("replicas", 1)):
                    name = f"{each['metadata']['name']}-{number}"
                    root = self.root / name
                    address = f"{self.network}.{len(self.pods) + 1}"
                    self.pods[name] = Pod(name, address, each["spec"].get("template", each)["spec"], root)
                    for claim in each["spec"].get("volumeClaimTemplates", []):
                        (root / claim["metadata"]["name"]).mkdir(parents=True)

    def named(self, kind: str, name: str) -> dict[str, Any]:
        return next(each for each in self.objects if (each["kind"], each["metadata"]["name"]) == (kind, name))

    def secret(self, name: str, key: str) -> str:
        return base64.b64decode(self.named("Secret", name)["data"][key]).decode()

    def resolve(self, text: str) -> str:
        """With addresses in place of the names that the cluster's DNS has."""
        for pod in self.pods.values():
            service = pod.name.rpartition("-")[0]
            text = text.replace(f"{pod.name}.{service}.storage.svc.cluster.local", pod.address)
        for each in self.objects:
            if each["kind"] == "Service":
                name, wanted = each["metadata"]["name"], each["spec"]["selector"]["app.kubernetes.io/component"]
                behind = next(pod.address for pod in self.pods.values() if f"-{wanted}-" in pod.name)
                text = text.replace(f"{name}.storage.svc.cluster.local", behind)
        return text

    # --- what the kubelet does

    def start(self, name: str, container: str = "") -> Pod:
        """Start the pod's container, or the init container of this name."""
        pod = self.pods[name]
        every = [*pod.spec["containers"], *pod.spec.get("initContainers", [])]
        chosen = next(each for each in every if container in ("", each["name"]))
        places = {mount["mountPath"]: self._volume(pod, mount["name"]) for mount in chosen["volumeMounts"]}
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        environment = clean_environment(PATH=path, TMPDIR="/tmp") | variables_of_the_image()
        known: dict[str, str] = {}
        for variable in chosen["env"]:
            assert variable["name"] not in known
            known[variable["name"]] = self._expanded(self._value(pod, variable), known)
        environment |= {key: self._local(pod, value, places) for key, value in known.items()}
        pod.environment = environment
        words = chosen.get("command") or ["zapfs"]
        command = [self._local(pod, self._expanded(word, known), places) for word in [*words, *chosen.get("args", [])]]
        with pod.log.open("ab") as log:
            pod.process = subprocess.Popen(
                command,
                cwd=pod.root,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                process_group=0,
            )
        return pod

    def run(self, name: str, container: str = "") -> str:
        """What a pod or an init container has said when it ends; it has to succeed."""
        pod = self.start(name, container)
        assert pod.process is not None
        assert pod.process.wait(WAIT_SECONDS) == 0, pod.log.read_text()
        return pod.log.read_text()

    def _value(self, pod: Pod, variable: Mapping[str, Any]) -> str:
        source = variable.get("valueFrom", {})
        if "secretKeyRef" in source:
            return self.secret(source["secretKeyRef"]["name"], source["secretKeyRef"]["key"])
        if "fieldRef" in source:
            fields = {
                "metadata.name": pod.name,
                "status.podIP": pod.address,
                "metadata.labels['topology.kubernetes.io/zone']": f"zone-{pod.name[-1]}",
            }
            return fields[source["fieldRef"]["fieldPath"]]
        return str(variable["value"])

    @staticmethod
    def _expanded(text: str, known: Mapping[str, str]) -> str:
        return re.sub(r"\$\((\w+)\)", lambda match: known[match[1]], text)

    def _local(self, pod: Pod, text: str, places: Mapping[str, Path]) -> str:
        text = self.resolve(text).replace("0.0.0.0:", f"{pod.address}:")
        paths = "|".join(sorted(places, key=len, reverse=True))
        return re.sub(rf"(?<![\w/-])({paths})(?=/|,|$)", lambda match: str(places[match[1]]), text)

    def _volume(self, pod: Pod, name: str) -> Path:
        room = pod.root / name
        room.mkdir(parents=True, exist_ok=True)
        source = next((each for each in pod.spec["volumes"] if each["name"] == name), {})
        if "configMap" in source:
            for file, text in self.named("ConfigMap", source["configMap"]["name"])["data"].items():
                (room / file).write_text(text)
        for each in [source, *source.get("projected", {}).get("sources", [])]:
            if "secret" in each:
                secret = each["secret"].get("name") or each["secret"]["secretName"]
                for item in each["secret"]["items"]:
                    if not each["secret"].get("optional") or item["key"] in self.named("Secret", secret)["data"]:
                        (room / item["path"]).write_text(self.resolve(self.secret(secret, item["key"])))
        return room

    def ready(self, name: str) -> bool:
        """What the readiness probe would find."""
        pod = self.pods[name]
        (container,) = pod.spec["containers"]
        probe = container["readinessProbe"]["httpGet"]
        port = next(each["containerPort"] for each in container["ports"] if each["name"] == probe["port"])
        connection = http.client.HTTPConnection(pod.address, port, timeout=10)
        try:
            connection.request("GET", probe["path"])
            return connection.getresponse().status == 200
        except OSError:
            return False
        finally:
            connection.close()

    def logs(self) -> dict[str, str]:
        """The ends of all pods' logs."""
        return {name: pod.log.read_text()[-1500:] for name, pod in self.pods.items() if pod.log.exists()}

    def stop(self) -> None:
        """End every process that is left."""
        running = [pod.process for pod in self.pods.values() if pod.process is not None and pod.process.poll() is None]
        for process in running:
            os.killpg(process.pid, signal.SIGKILL)
        for process in running:
            process.wait()


@pytest.fixture
def namespace(tmp_path: Path) -> Iterator[Namespace]:
    """Everything is started but the Job."""
    made = Namespace(tmp_path, helm.manifests(VALUES))
    database = Mariadb()
    try:
        start_database(made, database)
        for name in made.pods:
            if "-manager-" in name or "-file-" in name:
                made.start(name)
        made.run("zapfs-gateway-0", "migrate")
        made.start("zapfs-gateway-0")
        yield made
    finally:
        made.stop()
        database.end()


def start_database(made: Namespace, database: Mariadb) -> None:
    """As MariaDB's image does, with the chart's arguments."""
    pod = made.pods["zapfs-database-0"]
    database.start(
        *pod.spec["containers"][0]["args"], "--skip-networking=0", f"--bind-address={pod.address}", "--port=3306"
    )
    connection = database.connect("mysql")
    cursor = connection.cursor()
    cursor.execute("CREATE DATABASE zapfs")
    cursor.execute("CREATE USER zapfs IDENTIFIED BY %s", (made.secret("zapfs-secrets", "database_password"),))
    cursor.execute("GRANT ALL ON zapfs.* TO zapfs")
    mysql.drop_connection(connection)


def managers(made: Namespace) -> str:
    return admin(made, "manager", "list")


def admin(made: Namespace, *words: str) -> str:
    """The output of `zapfs admin cluster`, sent to the address of the admin Service."""
    keys = {"ZAPFS_ACCESS_KEY": "root_access_key", "ZAPFS_SECRET_KEY": "root_secret_key"}
    result = subprocess.run(
        [sys.executable, "-m", "app.cli", "admin", "cluster", *words],
        cwd=ROOT,
        env=clean_environment(
            ZAPFS_ENDPOINT=made.resolve("http://zapfs-admin.storage.svc.cluster.local:8060"),
            **{name: made.secret("zapfs-secrets", key) for name, key in keys.items()},
        ),
        capture_output=True,
        text=True,
        check=False,
    )
    return result.stdout


def back_up_and_restore_as_a_server(cluster: Namespace) -> None:
    """Commands in the pods need no settings or secrets besides those of the chart."""
    gateway, destination, file = cluster.pods["zapfs-gateway-0"], cluster.root / "backups", cluster.root / "recovery"
    gateway.execute("zapfs", "backup", "create", destination)
    gateway.execute("zapfs", "backup", "recovery-file", file, destination)
    new = Namespace(
        cluster.root / "new",
        helm.manifests({"mode": "server", "fullnameOverride": "zapfs-server", "backup": {"restoring": True}}),
    )
    try:
        server = new.start("zapfs-server-0")
        restored = server.execute("zapfs", "backup", "restore", "--recovery-file", "-", stdin=file.read_text())
        assert restored.startswith("restored backup")
    finally:
        new.stop()


def test_the_pods_make_a_cluster_and_a_manager_without_its_volume_comes_back(namespace: Namespace) -> None:
    namespace.run(next(name for name in namespace.pods if "-devices-" in name))
    serving = [name for name in namespace.pods if re.search("-(manager|file|gateway)-", name)]
    assert eventually(lambda: all(map(namespace.ready, serving)), WAIT_SECONDS), namespace.logs()

    assert namespace.run("zapfs-test-0") == "an object was stored and read back\n"
    assert re.search(r"STANDARD .* 2\+1 ", admin(namespace, "profiles"))
    assert eventually(lambda: "required by all" in admin(namespace, "status"), WAIT_SECONDS, 1.0)

    back_up_and_restore_as_a_server(namespace)

    lost = namespace.pods["zapfs-manager-1"]
    before = (lost.root / "data" / "node-id").read_text()
    assert before in managers(namespace)
    assert lost.process is not None
    os.killpg(lost.process.pid, signal.SIGKILL)
    group = lost.process.pid
    lost.process.wait()
    assert eventually(lambda: not pids_of_group(group))
    shutil.rmtree(lost.root / "data")
    namespace.start(lost.name)
    assert eventually(lambda: namespace.ready(lost.name), WAIT_SECONDS), namespace.logs()
    after = (lost.root / "data" / "node-id").read_text()
    assert after != before
    listed = managers(namespace)
    assert after in listed
    assert before not in listed
