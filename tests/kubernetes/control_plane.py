"""etcd and Kubernetes' API server, controller manager and scheduler, on loopback.

There is no kubelet: nodes are only objects, and pods are admitted and scheduled but never run.
"""

import json
import secrets
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import urllib3
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from tests.kubernetes.programs import ETCD, SERVER
from tests.support.fetched import fetch_from_conda_forge
from tests.support.ports import free_port

START_SECONDS = 240
CONTROLLERS = "statefulset,deployment,replicaset,job,resourcequota,persistentvolume-binder,garbagecollector"
UNTHROTTLED = ("--leader-elect=false", "--secure-port=0", "--kube-api-qps=500", "--kube-api-burst=500")


class ControlPlane:
    """A client of the API server with all permissions."""

    def __init__(self, directory: Path, port: int) -> None:
        self.directory = directory
        self.url = f"https://127.0.0.1:{port}"
        self.kubeconfig = directory / "kubeconfig"
        self._token = secrets.token_hex(16)
        certificate = str(directory / "apiserver.crt")  # written by the API server when it starts
        self._http = urllib3.PoolManager(ca_certs=certificate, retries=False, timeout=60)
        (directory / "tokens").write_text(f"{self._token},admin,admin,system:masters\n")
        config = {
            "clusters": [{"name": "test", "cluster": {"server": self.url, "certificate-authority": certificate}}],
            "users": [{"name": "test", "user": {"token": self._token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(json.dumps(config))

    def call(self, method: str, path: str, body: object = None) -> Any:
        """The JSON response to a request that must succeed."""
        response = self._request(method, path, body)
        assert response.status < 300, response.data
        return response.json()

    def _request(self, method: str, path: str, body: object = None) -> urllib3.BaseHTTPResponse:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": kind}
        return self._http.request(method, self.url + path, body=json.dumps(body) if body else None, headers=headers)

    def wait_until_ready(self, server: "subprocess.Popen[bytes]") -> None:
        deadline = time.monotonic() + START_SECONDS
        while server.poll() is None and time.monotonic() < deadline:
            try:
                if self._request("GET", "/readyz").status == 200:
                    return
            except urllib3.exceptions.HTTPError:
                pass
            time.sleep(0.2)
        raise AssertionError((self.directory / "kube-apiserver.log").read_text()[-3000:])


@contextmanager
def control_plane(directory: Path) -> Iterator[ControlPlane]:
    """Runs the four processes, with their logs in `directory`."""
    programs = fetch_from_conda_forge(SERVER) / "bin"
    etcd = fetch_from_conda_forge(ETCD) / "bin" / "etcd"
    client, peer, port = (free_port() for _ in range(3))
    plane = ControlPlane(directory, port)
    with ExitStack() as stack:

        def start(program: Path, *options: str) -> "subprocess.Popen[bytes]":
            with (directory / f"{program.name}.log").open("wb") as log:
                process = subprocess.Popen([program, *options], cwd=directory, stdout=log, stderr=log)
            stack.callback(process.wait)
            stack.callback(process.kill)
            return process

        store = f"http://127.0.0.1:{client}"
        start(
            etcd,
            f"--listen-client-urls={store}",
            f"--advertise-client-urls={store}",
            f"--listen-peer-urls=http://127.0.0.1:{peer}",
        )
        plane.wait_until_ready(start(programs / "kube-apiserver", *_api_server_options(directory, store, port)))
        common = (f"--kubeconfig={plane.kubeconfig}", *UNTHROTTLED)
        start(programs / "kube-scheduler", *common)
        start(programs / "kube-controller-manager", *common, f"--controllers={CONTROLLERS}")
        yield plane


def write_account_key(directory: Path) -> None:
    """The key that signs the tokens of ServiceAccounts."""
    key = rsa.generate_private_key(65537, 2048)
    (directory / "accounts.key").write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))


def _api_server_options(directory: Path, store: str, port: int) -> list[str]:
    write_account_key(directory)
    return [
        f"--etcd-servers={store}",
        f"--secure-port={port}",
        f"--cert-dir={directory}",
        "--bind-address=127.0.0.1",
        "--advertise-address=127.0.0.1",
        "--endpoint-reconciler-type=none",
        "--token-auth-file=tokens",
        "--authorization-mode=RBAC",
        "--service-account-issuer=zapfs-tests",
        "--service-account-key-file=accounts.key",
        "--service-account-signing-key-file=accounts.key",
        "--service-cluster-ip-range=10.96.0.0/16",
        "--enable-admission-plugins=PodNodeSelector",  # gives each namespace its own nodes
        "--disable-admission-plugins=TaintNodesByCondition",  # no kubelet reports a node as ready
    ]
