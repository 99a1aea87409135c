"""The configuration files of the machines in machines.sh."""

import json
import resource
import secrets
from pathlib import Path
from typing import Any, Final

from tests.kubernetes import images, programs
from tests.kubernetes.control_plane import write_account_key

HUB: Final = "10.200.0.1"
VOLUMES_PER_NODE: Final = 20
_COREFILE: Final = """\
cluster.local in-addr.arpa {{
    bind {hub}
    kubernetes cluster.local in-addr.arpa {{
        kubeconfig {kubeconfig} test
    }}
    cache 30
}}
. {{
    bind {hub}
    template ANY ANY {{
        rcode NXDOMAIN
    }}
}}
"""
_CONTAINERD: Final = """\
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{pause}"
restrict_oom_score_adj = true  # a lower score requires CAP_SYS_RESOURCE
disable_apparmor = true
cni = {{bin_dir = "{plugins}", conf_dir = "/run/cni-config"}}
"""
_KUBELET: Final = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "cgroupDriver": "cgroupfs",
    "clusterDNS": [HUB],
    "clusterDomain": "cluster.local",
    "resolvConf": "",
    "protectKernelDefaults": True,
    "oomScoreAdj": 0,
    "maxOpenFiles": resource.getrlimit(resource.RLIMIT_NOFILE)[1],
    "failSwapOn": False,
    "makeIPTablesUtilChains": False,
    "localStorageCapacityIsolation": False,
    "imageGCHighThresholdPercent": 100,
    "evictionHard": {"memory.available": "100Mi"},
    "volumePluginDir": "/var/lib/kubelet/volume-plugins",
}
_STORAGE_CLASS: Final = {
    "apiVersion": "storage.k8s.io/v1",
    "kind": "StorageClass",
    "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
    "provisioner": "kubernetes.io/no-provisioner",
    "volumeBindingMode": "WaitForFirstConsumer",
}
_PROXY_NODE: Final = {  # kube-proxy exits when its node is deleted
    "apiVersion": "v1",
    "kind": "Node",
    "metadata": {"name": "hub"},
    "spec": {"unschedulable": True},
    "status": {"addresses": [{"type": "InternalIP", "address": HUB}]},
}


def write_for_hub(directory: Path) -> None:
    token = secrets.token_hex(16)
    server = {"server": f"https://{HUB}:6443", "certificate-authority": str(directory / "apiserver.crt")}
    kubeconfig = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": server}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    files = {
        "tokens": f"{token},admin,admin,system:masters\n",
        "kubeconfig": json.dumps(kubeconfig),
        "resolv.conf": f"nameserver {HUB}\n",
        "Corefile": _COREFILE.format(hub=HUB, kubeconfig=directory / "kubeconfig"),
        "containerd.toml": _CONTAINERD.format(pause=images.PAUSE, plugins=programs.debian_root() / "usr/lib/cni"),
        "kubelet.json": json.dumps(_KUBELET),
        "objects.json": _as_list([_STORAGE_CLASS, _PROXY_NODE]),
    }
    for name, text in files.items():
        (directory / name).touch(0o600)
        (directory / name).write_text(text)
    write_account_key(directory)


def write_for_node(directory: Path, number: int) -> None:
    """Its volumes are `local`, because the kubelet does not apply fsGroup to hostPath. Each is used once."""
    addresses = {"type": "host-local", "subnet": f"10.244.{number}.0/24"}
    bridge = {"type": "bridge", "bridge": "pods", "isDefaultGateway": True, "ipam": addresses}
    (directory / "pods.conflist").write_text(json.dumps({"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]}))
    paths = [directory / "volumes" / str(index) for index in range(VOLUMES_PER_NODE)]
    for path in paths:
        (path / "lost+found").mkdir(0o700, parents=True)
    (directory / "volumes.json").write_text(_as_list([_volume(directory.name, path) for path in paths]))


def _volume(node: str, path: Path) -> dict[str, Any]:
    on_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]}
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": f"{node}-{path.name}"},
        "spec": {
            "capacity": {"storage": "100Gi"},
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": "local",
            "local": {"path": str(path)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [on_node]}},
        },
    }


def _as_list(objects: list[dict[str, Any]]) -> str:
    return json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
