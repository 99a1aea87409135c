"""A Helm release on the cluster of cluster.py."""

import base64
import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.kubernetes import images
from tests.kubernetes.cluster import WAIT_SECONDS, Cluster, is_ready
from tests.support import helm

_SERVING = "--selector=app.kubernetes.io/component in (server,manager,file,gateway,database)"


class Release:
    """The release `zapfs` in a namespace."""

    def __init__(self, cluster: Cluster, namespace: str) -> None:
        self.cluster = cluster
        self.endpoint = f"http://zapfs-s3.{namespace}.svc.cluster.local:8082"
        self.in_namespace = f"--namespace={namespace}"
        self.ledger = cluster.directory / "ledger"

    def helm_upgrade(self, *options: str, chart: Path = helm.CHART) -> list[str]:
        """The command that installs or upgrades the release, and waits for it."""
        where = (self.in_namespace, "--create-namespace", f"--set=image.repository={images.REPOSITORY}")
        return [
            "helm",
            "upgrade",
            "--install",
            "zapfs",
            str(chart),
            *where,
            "--wait",
            f"--timeout={WAIT_SECONDS}s",
            *options,
        ]

    def apply(self, *options: str, chart: Path = helm.CHART) -> None:
        self.cluster.run(*self.helm_upgrade(*options, chart=chart))

    def kubectl(self, *words: str, stdin: str = "") -> str:
        return self.cluster.run("kubectl", self.in_namespace, *words, stdin=stdin)

    def execute(self, pod: str, *command: str, stdin: str = "") -> str:
        return self.kubectl("exec", "--stdin", pod, "--", *command, stdin=stdin)

    def admin(self, *words: str) -> Any:
        """The JSON output of `zapfs admin cluster`."""
        return json.loads(self.execute("service/zapfs-admin", "zapfs", "admin", "cluster", *words, "--json"))

    def pods(self) -> dict[str, dict[str, Any]]:
        """The pods that serve, by name."""
        return {pod["metadata"]["name"]: pod for pod in self.cluster.objects("pods", self.in_namespace, _SERVING)}

    def wait_until_ready(self, count: int) -> None:
        self.cluster.wait_until(lambda: [is_ready(pod) for pod in self.pods().values()] == [True] * count)

    def root_key(self, kind: str) -> str:
        """One of root's keys. `kind`: access or secret."""
        encoded = self.kubectl("get", "secret", "zapfs-secrets", f"--output=jsonpath={{.data.root_{kind}_key}}")
        return base64.b64decode(encoded).decode()

    def client(self, *command: str | Path) -> list[str | Path]:
        """A command with root's keys."""
        keys = f"AWS_ACCESS_KEY_ID={self.root_key('access')}", f"AWS_SECRET_ACCESS_KEY={self.root_key('secret')}"
        return ["env", *keys, *command]

    # --- the ledger

    def _ledger_command(self, action: str) -> list[str | Path]:
        return self.client(sys.executable, "-m", "tests.kubernetes.ledger", action, self.endpoint, self.ledger)

    @contextmanager
    def under_load(self) -> Iterator[dict[str, int]]:
        """Write to the ledger during the block, and verify all of it afterwards. The counts are set at the end."""
        counts: dict[str, int] = {}
        command = self.cluster.in_hub(*self._ledger_command("write"))
        before = self._acknowledged()
        pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen(command, env=self.cluster.environment, **pipes) as writer:
            try:
                self.cluster.wait_until(lambda: writer.poll() is not None or self._acknowledged() >= before + 20)
                assert writer.poll() is None
                yield counts
            finally:
                output = writer.communicate()[0]
        counts |= json.loads(output)
        print(f"requests under load: {counts}")
        if "failed" in counts:
            self._print_logs()
        assert counts.keys() <= {"written", "intact", "failed"}
        self.verify_ledger()

    def verify_ledger(self) -> None:
        done = self.cluster.attempt(*self._ledger_command("verify"))
        assert json.loads(done.stdout or "{}") == {"intact": self._acknowledged()}, done.stderr[-2000:]
        print(f"verified {self._acknowledged()} objects")

    def _print_logs(self) -> None:
        """They are deleted with the cluster."""
        logs = ("logs", _SERVING, "--all-containers", "--prefix", "--timestamps", "--tail=200")
        for words in (("get", "events", "--sort-by=.lastTimestamp"), logs):
            done = self.cluster.attempt("kubectl", self.in_namespace, *words)
            print(done.stdout, done.stderr)

    def _acknowledged(self) -> int:
        return len(self.ledger.read_text().splitlines()) if self.ledger.exists() else 0
