"""Admission, placement, scaling and upgrades of the chart, as Kubernetes itself decides them."""

import itertools
import json
import subprocess
import tomllib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.kubernetes.control_plane import ControlPlane, control_plane
from tests.support import helm, waiting
from tests.support.server import ROOT

pytestmark = pytest.mark.timeout(600)
RELEASE_0_2_0 = "87e6b5d"
WAIT_SECONDS = 120
PODS = {"manager": 3, "file": 3, "gateway": 2, "database": 3, "add-devices": 1}
ROLES = ("managers", "fileHosts", "gateways", "database")
EXCLUSIVE = ("manager", "file", "database")
WARNING = "may share a node"
_numbers = itertools.count()


def wait_until(condition: Callable[[], object], describe: Callable[[], object]) -> None:
    waiting.wait_until(condition, WAIT_SECONDS, describe=describe, interval_s=0.2)


class Namespace:
    """A namespace with its own nodes and volumes that enforces the Pod Security Standard `restricted`."""

    def __init__(self, plane: ControlPlane, nodes: int, taints: list[dict[str, str]] | None = None) -> None:
        self.plane = plane
        self.name = f"test-{next(_numbers)}"
        self.path = f"/api/v1/namespaces/{self.name}"
        metadata = {
            "name": self.name,
            "labels": {"pod-security.kubernetes.io/enforce": "restricted"},
            "annotations": {"scheduler.alpha.kubernetes.io/node-selector": f"pool={self.name}"},
        }
        plane.call("POST", "/api/v1/namespaces", {"metadata": metadata})
        for number in range(nodes):
            self.add_node(number, taints)
        for number in range(12):
            volume = {"capacity": {"storage": "1Ti"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/unused"}}
            plane.call(
                "POST", "/api/v1/persistentvolumes", {"metadata": {"name": f"{self.name}-{number}"}, "spec": volume}
            )

    def add_node(self, number: int, taints: list[dict[str, str]] | None = None) -> None:
        name = f"{self.name}-{number}"
        size = {"cpu": "16", "memory": "64Gi", "pods": "100"}
        node = {
            "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name, "pool": self.name}},
            "spec": {"taints": taints},
            "status": {"capacity": size, "allocatable": size},
        }
        self.plane.call("POST", "/api/v1/nodes", node)

    def run_helm(self, *words: str) -> "subprocess.CompletedProcess[str]":
        return helm.run(*words, "--namespace", self.name, kubeconfig=self.plane.kubeconfig)

    def apply(self, *options: str, chart: Path = helm.CHART) -> str:
        """Installs or upgrades the release, and returns its notes. No kubelet would run a hook."""
        done = self.run_helm("upgrade", "--install", "zapfs", str(chart), "--no-hooks", *options)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def pods(self, component: str) -> list[dict[str, Any]]:
        query = f"labelSelector=app.kubernetes.io/component={component}"
        return list(self.plane.call("GET", f"{self.path}/pods?{query}")["items"])

    def nodes_of(self, component: str, count: int) -> list[str]:
        """The sorted nodes of the pods once the scheduler has decided on `count`; "" for one that fits no node."""
        found: list[str] = []

        def decided() -> bool:
            found[:] = [node for pod in self.pods(component) if (node := _decision(pod)) is not None]
            return len(found) == count

        wait_until(decided, self.warnings)
        return sorted(found)

    def database_and_tls(self) -> tuple[int, str]:
        """The number of database pods, and node_tls."""
        database = self.plane.call("GET", f"/apis/apps/v1/namespaces/{self.name}/statefulsets/zapfs-database")
        gateways = self.plane.call("GET", f"/apis/apps/v1/namespaces/{self.name}/deployments/zapfs-gateway")
        name = settings_of(gateways["spec"]["template"])
        settings = tomllib.loads(self.plane.call("GET", f"{self.path}/configmaps/{name}")["data"]["zapfs.toml"])
        return database["spec"]["replicas"], settings.get("node_tls", "off")

    def refusal(self, *options: str) -> str:
        return self.run_helm("upgrade", "zapfs", str(helm.CHART), *options).stderr

    def warnings(self) -> set[str]:
        events = self.plane.call("GET", f"{self.path}/events?fieldSelector=type=Warning")["items"]
        return {event["message"] for event in events}

    def replace_pods(self, component: str) -> None:
        """Replaces each pod with one of the current template, which a rolling update does only for ready pods."""
        path = f"/apis/apps/v1/namespaces/{self.name}/statefulsets/zapfs-{component}"

        def observed() -> bool:
            found = self.plane.call("GET", path)
            return bool(found["status"]["observedGeneration"] == found["metadata"]["generation"])

        wait_until(observed, self.warnings)
        self.plane.call("PATCH", path, {"spec": {"updateStrategy": {"type": "OnDelete", "rollingUpdate": None}}})
        wait_until(observed, self.warnings)
        query = f"labelSelector=app.kubernetes.io/component={component}&gracePeriodSeconds=0"
        self.plane.call("DELETE", f"{self.path}/pods?{query}")
        self.plane.call("PATCH", path, {"spec": {"updateStrategy": {"type": "RollingUpdate"}}})


def _decision(pod: dict[str, Any]) -> str | None:
    if "nodeName" in pod["spec"]:
        return str(pod["spec"]["nodeName"])
    reasons = [each.get("message", "") for each in pod["status"].get("conditions", [])]
    return "" if any("anti-affinity" in reason for reason in reasons) else None


def settings_of(pod: dict[str, Any]) -> str:
    """The name of the ConfigMap with a pod's settings."""
    return str(next(volume["configMap"]["name"] for volume in pod["spec"]["volumes"] if volume["name"] == "settings"))


def separate(nodes: list[str]) -> bool:
    return "" not in nodes and len(set(nodes)) == len(nodes)


@pytest.fixture(scope="module")
def plane(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    with control_plane(tmp_path_factory.mktemp("kubernetes")) as started:
        yield started


@pytest.fixture(scope="module")
def old_chart(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("chart")
    archive = subprocess.run(
        ["git", "archive", RELEASE_0_2_0, "deploy/helm"], cwd=ROOT, capture_output=True, check=True
    )
    subprocess.run(["tar", "--extract"], cwd=directory, input=archive.stdout, check=True)
    return directory / "deploy/helm/zapfs"


def test_every_pod_is_admitted_under_a_quota_and_scheduled_on_tainted_nodes(plane: ControlPlane) -> None:
    space = Namespace(plane, 3, [{"key": "storage", "effect": "NoSchedule"}])
    hard = {"requests.cpu": "20", "requests.memory": "40Gi", "limits.memory": "40Gi"}
    plane.call("POST", f"{space.path}/resourcequotas", {"metadata": {"name": "quota"}, "spec": {"hard": hard}})
    wait_until(lambda: plane.call("GET", f"{space.path}/resourcequotas/quota")["status"].get("used"), space.warnings)
    role = json.dumps(
        {"resources": {"limits": {"memory": "1Gi"}}, "tolerations": [{"key": "storage", "operator": "Exists"}]}
    )
    space.apply(*(f"--set-json={name}={role}" for name in ROLES))
    for component, count in PODS.items():
        assert separate(space.nodes_of(component, count)), component
    space.run_helm("test", "zapfs", "--timeout=1s")  # creates the pod, which no kubelet runs
    assert separate(space.nodes_of("test", 1))


def test_the_third_pod_waits_for_a_third_node(plane: ControlPlane) -> None:
    space = Namespace(plane, 2)
    everywhere = {"nodeSelectorTerms": [{"matchExpressions": [{"key": "pool", "operator": "Exists"}]}]}
    affinity = json.dumps({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": everywhere}})
    assert "zapfs-file needs 3 nodes" in space.apply(f"--set-json=fileHosts.affinity={affinity}")
    for component in EXCLUSIVE:
        assert space.nodes_of(component, 3) == ["", f"{space.name}-0", f"{space.name}-1"]
    assert WARNING not in space.apply(), "a Pending pod is no reason to drop the rule"
    space.add_node(2)
    wait_until(lambda: all(separate(space.nodes_of(each, 3)) for each in EXCLUSIVE), space.warnings)


def test_pods_share_a_node_on_request_and_with_a_warning(plane: ControlPlane) -> None:
    space = Namespace(plane, 1)
    assert space.apply("--set=allowSharedNodes=true").count(WARNING) == 3
    for component in EXCLUSIVE:
        assert space.nodes_of(component, 3) == [f"{space.name}-0"] * 3


def test_scaling_with_helm_and_after_kubectl_scale(plane: ControlPlane) -> None:
    space = Namespace(plane, 5)
    space.apply()
    space.apply("--set=fileHosts.replicas=4")
    assert separate(space.nodes_of("file", 4))
    space.apply("--set=fileHosts.replicas=4,gateways.replicas=3")
    gateways = f"/apis/apps/v1/namespaces/{space.name}/deployments/zapfs-gateway"
    plane.call("PATCH", f"{gateways}/scale?fieldManager=kubectl", {"spec": {"replicas": 5}})
    values = "--set=fileHosts.replicas=4,gateways.replicas=4"
    assert "conflict" in space.run_helm("upgrade", "zapfs", str(helm.CHART), "--no-hooks", values).stderr
    space.apply(values, "--force-conflicts")
    assert plane.call("GET", gateways)["spec"]["replicas"] == 4
    space.apply("--set=fileHosts.replicas=4")
    assert plane.call("GET", gateways)["spec"]["replicas"] == 2


@pytest.mark.parametrize(("nodes", "option"), [(2, "--reuse-values"), (3, "--reset-then-reuse-values")])
def test_a_release_of_0_2_0_upgrades_and_all_its_pods_return(
    plane: ControlPlane, old_chart: Path, nodes: int, option: str
) -> None:
    space = Namespace(plane, nodes)
    space.apply("--set=settings.oidc_client_secret=of-the-issuer", chart=old_chart)
    for component in ("manager", "file"):
        assert len(set(space.nodes_of(component, 3))) == nodes
    keys = plane.call("GET", f"{space.path}/secrets/zapfs-secrets")["data"]
    assert (WARNING in space.apply(option)) == (nodes == 2)
    assert plane.call("GET", f"{space.path}/secrets/zapfs-secrets")["data"] == keys
    assert space.database_and_tls() == (1, "off")
    assert "of-the-issuer" not in str(plane.call("GET", f"{space.path}/configmaps"))
    for component in ("manager", "file"):
        space.replace_pods(component)
        placed = space.nodes_of(component, 3)
        assert "" not in placed
        assert len(set(placed)) == nodes
        assert {"affinity" in pod["spec"] for pod in space.pods(component)} == {nodes == 3}


def test_settings_are_kept_as_long_as_a_pod_uses_them(plane: ControlPlane) -> None:
    def config_maps() -> dict[str, Any]:
        return {
            item["metadata"]["name"]: item["data"] for item in plane.call("GET", f"{space.path}/configmaps")["items"]
        }

    space = Namespace(plane, 3)
    space.apply()
    space.nodes_of("file", 3)
    name = settings_of(space.pods("file")[0])
    before = config_maps()[name]
    space.apply("--set=settings.log_level=debug")
    assert config_maps()[name] == before
    space.replace_pods("file")
    space.nodes_of("file", 3)
    assert name not in map(settings_of, space.pods("file"))
    space.apply("--set=settings.log_level=debug")
    assert name not in config_maps()


def test_a_new_release_keeps_its_three_members_and_tls(plane: ControlPlane) -> None:
    space = Namespace(plane, 3)
    space.apply()
    assert space.database_and_tls() == (3, "require")
    assert separate(space.nodes_of("database", 3))
    assert "cannot be converted to a single server" in space.refusal("--set=database.members=1")
    assert "upgrade with prefer first" in space.refusal("--set=settings.node_tls=off")
    space.apply("--reuse-values")
    assert space.database_and_tls() == (3, "require")
    space.run_helm("uninstall", "zapfs")
    space.apply()
    assert space.database_and_tls() == (3, "require")


def test_a_single_database_is_converted_only_on_request(plane: ControlPlane, old_chart: Path) -> None:
    space = Namespace(plane, 3)
    space.apply(chart=old_chart)
    assert separate(space.nodes_of("database", 1))
    assert "single point of failure" in space.apply()
    assert space.database_and_tls() == (1, "off")
    assert "upgrade with prefer first" in space.refusal("--set=settings.node_tls=require")
    space.apply("--set=settings.node_tls=prefer")
    space.apply("--reset-values")
    assert space.database_and_tls() == (1, "prefer")

    space.run_helm("uninstall", "zapfs")
    wait_until(lambda: not space.pods("database") or "deletionTimestamp" in space.pods("database")[0]["metadata"], str)
    space.apply()
    assert space.database_and_tls()[0] == 1, "the claim of the single server is still there"

    assert "finish the conversion" in space.apply("--set=database.members=3")
    space.replace_pods("database")
    assert separate(space.nodes_of("database", 3))
    for pod in space.pods("database"):
        assert {"name": "CONVERT_DATABASE", "value": "true"} in pod["spec"]["containers"][0]["env"]
        assert {"claimName": f"data-{pod['metadata']['name']}"} in [
            each.get("persistentVolumeClaim") for each in pod["spec"]["volumes"]
        ]
