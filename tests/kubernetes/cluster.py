"""A Kubernetes cluster with real kubelets on this machine, isolated from it by machines.sh. It needs root."""

import json
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from deploy.needs import cache_directory
from tests.kubernetes import configuration, images, programs
from tests.support import waiting
from tests.support.environment import user_proxies
from tests.support.server import ROOT

WAIT_SECONDS: Final = 1200
"""The whole cluster may have less than one core."""
_MACHINES: Final = Path(__file__).with_name("machines.sh")
_UNPACKED: Final = images.HOME / "unpacked"


class Cluster:
    """There is one for each cache directory. It outlives this process until `down` is called."""

    def __init__(self) -> None:
        self.directory = cache_directory() / "kubernetes-cluster"
        self.environment = {
            "PATH": programs.search_path(),
            "HOME": str(self.directory),
            "KUBECONFIG": str(self.directory / "kubeconfig"),
            "AWS_EC2_METADATA_DISABLED": "true",
        }

    def exists(self) -> bool:
        return self.directory.exists()

    def up(self, nodes: int = 3) -> None:
        """Build the images, and start the control plane and the nodes."""
        assert Path("/sys/fs/cgroup/cpu/cpu.shares").exists(), "the nodes require cgroup v1"
        with user_proxies():
            names = images.build(programs.debian_root() / "usr/bin/catatonit")
        self.directory.mkdir()
        configuration.write_for_hub(self.directory)
        self._machines("start_hub")
        self._unpack(names)
        for _ in range(nodes):
            self.add_node()

    def down(self) -> None:
        """End every process, and delete the cluster with its volumes."""
        if (self.directory / "cgroups").exists():
            self._machines("stop_hub")
        shutil.rmtree(self.directory)

    def _unpack(self, names: list[str]) -> None:
        record = _UNPACKED.with_suffix(".json")
        before = json.loads(record.read_text()) if record.exists() and _UNPACKED.exists() else {}
        identifiers = {name: images.identifier(name) for name in names}
        if changed := [name for name in names if before.get(name) != identifiers[name]]:
            archive = self.directory / "images.tar"
            images.podman("save", "--multi-image-archive", "--output", archive, *changed)
            self._machines_in_hub("import_images", _UNPACKED, archive)
            archive.unlink()
            record.write_text(json.dumps(identifiers))

    # --- nodes

    def add_node(self) -> str:
        """Start a new node with empty volumes, and return its name."""
        number = len(list(self.directory.glob("node*"))) + 1
        home = self.directory / f"node{number}"
        (home / "lib").mkdir(parents=True)
        (home / "log").mkdir()
        subprocess.run(["cp", "--archive", "--link", _UNPACKED, home / "lib/containerd"], check=True)
        for database in (home / "lib/containerd").glob("*/*.db"):  # the only files that are changed in place
            content = database.read_bytes()
            database.unlink()
            database.write_bytes(content)
        configuration.write_for_node(home, number)
        self.kubectl("create", "--validate=false", f"--filename={home / 'volumes.json'}")
        self.start_node(home.name)
        return home.name

    def start_node(self, name: str) -> None:
        self._machines_in_hub("start_node", name.removeprefix("node"))
        self.wait_until(lambda: name in self.ready_nodes())

    def stop_node(self, name: str) -> None:
        """End all of its processes at once."""
        self._machines_in_hub("stop_node", name.removeprefix("node"))

    def destroy_node(self, name: str) -> None:
        """Stop a node, erase its volumes, and delete it and the claims of those volumes."""
        self.stop_node(name)
        shutil.rmtree(self.directory / name / "volumes")
        self.kubectl("delete", "node", name)
        for claim in self.objects("persistentvolumeclaims", "--all-namespaces"):
            if claim["spec"].get("volumeName", "").startswith(f"{name}-"):
                metadata = claim["metadata"]
                # A StatefulSet creates the claim again at once, and kubectl would wait for that one too.
                self.kubectl("delete", "pvc", metadata["name"], f"--namespace={metadata['namespace']}", "--wait=false")

    def ready_nodes(self) -> list[str]:
        return [node["metadata"]["name"] for node in self.objects("nodes") if is_ready(node)]

    # --- commands

    def in_hub(self, *command: str | Path, directory: Path = ROOT) -> list[str]:
        """The command line that runs a command where Services and their names are reachable."""
        script = ("env", f"--chdir={self.directory}", _MACHINES, "in_hub", directory)
        return [str(word) for word in (*script, *command)]

    def attempt(self, *command: str | Path, stdin: str = "") -> "subprocess.CompletedProcess[str]":
        """Run a command in the hub."""
        words = self.in_hub(*command)
        return subprocess.run(words, env=self.environment, input=stdin, capture_output=True, text=True, check=False)

    def run(self, *command: str | Path, stdin: str = "") -> str:
        """The output of a command in the hub that must succeed."""
        done = self.attempt(*command, stdin=stdin)
        assert done.returncode == 0, f"{command}: {done.stdout[-2000:]}{done.stderr[-2000:]}\n{self.describe()}"
        return done.stdout

    def kubectl(self, *words: str) -> str:
        return self.run("kubectl", *words)

    def objects(self, kind: str, *options: str) -> list[dict[str, Any]]:
        return list(json.loads(self.kubectl("get", kind, "--output=json", *options))["items"])

    def wait_until(self, condition: Callable[[], object]) -> None:
        waiting.wait_until(condition, WAIT_SECONDS, describe=self.describe, interval_s=2)

    def describe(self) -> str:
        return self.attempt("kubectl", "get", "nodes,pods,pdb", "--all-namespaces", "--output=wide").stdout

    def _machines_in_hub(self, *words: str | Path) -> None:
        self._machines("in_hub", self.directory, _MACHINES, *words)

    def _machines(self, *words: str | Path) -> None:
        command = [_MACHINES, *words]
        done = subprocess.run(command, cwd=self.directory, env=self.environment, capture_output=True, check=False)
        assert done.returncode == 0, f"{words}: {done.stderr.decode()}"


def is_ready(resource: dict[str, Any]) -> bool:
    """Whether a node or a pod is Ready, and is not being deleted."""
    conditions = {condition["type"]: condition["status"] for condition in resource["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in resource["metadata"]
