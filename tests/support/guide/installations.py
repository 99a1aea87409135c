"""Root's shell on a server or on a machine of a cluster, for the guide's chapters about operations.

The test plays `systemctl`, and the paths of the guide are below a temporary directory. A command must exit with 0, or
with 1 if its comment says so.
"""

import getpass
import json
import re
import subprocess
import time
from pathlib import Path
from typing import Any

from tests.support.cluster.node_machines import SECONDS_MAX, NodeMachine
from tests.support.guide.chapters import GUIDE
from tests.support.guide.terminal import Terminal
from tests.support.server import Server
from tests.support.waiting import wait_until


def settings_blocks(page: str) -> list[str]:
    """The TOML blocks of a chapter."""
    return re.findall(r"^```toml\n(.*?)^```$", (GUIDE / page).read_text(), re.MULTILINE | re.DOTALL)


class OperatorTerminal(Terminal):
    """Runs a script line by line. Its output has the guide's examples in place of the real values."""

    def __init__(self, home: Path, *options: str) -> None:
        super().__init__(home, *options)
        self._opened_ms = time.time() * 1000

    def __call__(self, script: str) -> str:
        printed = ""
        for line in script.splitlines():
            if line.startswith("systemctl "):
                self.systemctl(line.split()[1])
            else:
                printed += super().__call__(line, exit_code=int("# exits with 1" in line))
        return printed

    def translate(self, text: str) -> str:
        return super().translate(text).replace("-o zapfs -g zapfs", f"-o {getpass.getuser()}")

    def as_in_guide(self, output: str) -> str:
        for example, real in self.replacements.items():
            output = output.replace(real, example)
        return output.replace(str(self.home), "/root")

    def execute(self, script: str, typed: str = "") -> "subprocess.CompletedProcess[str]":
        self.variables |= self.connection()
        return super().execute(script, typed)

    def path(self, documented: str) -> Path:
        return self.home / self.translate(documented)

    def json(self, command: str) -> Any:
        """The response, whatever the exit code; empty while there is none."""
        return json.loads(self.execute(f"{command} --json 2> /dev/null").stdout or "{}")

    def await_verdict(self, state: str) -> None:
        def has_verdict() -> bool:
            return self.json("zapfs admin check").get("state") == state

        wait_until(has_verdict, SECONDS_MAX, describe=lambda: self.execute("zapfs admin check").stdout, interval_s=1)

    def await_jobs(self, *kinds: str) -> None:
        """Until backup jobs of these kinds are done. Those of a restored installation's original do not count."""

        def is_done() -> bool:
            jobs = self.json("zapfs backup status").get("jobs", ())
            own = (job for job in jobs if job["started_ms"] > self._opened_ms)
            return {job["kind"] for job in own if job["state"] == "done"} >= set(kinds)

        wait_until(is_done, SECONDS_MAX, describe=lambda: self("zapfs backup status"), interval_s=2)

    def connection(self) -> dict[str, str]:
        """The variables by which commands find the installation now."""
        return {}

    def systemctl(self, verb: str) -> None:
        raise AssertionError(f"this terminal has no service to {verb}")


def aws_variables(endpoint: str, access_key: str, secret_key: str) -> dict[str, str]:
    keys = {"AWS_ACCESS_KEY_ID": access_key, "AWS_SECRET_ACCESS_KEY": secret_key}
    return keys | {"AWS_ENDPOINT_URL": endpoint, "AWS_DEFAULT_REGION": "us-east-1"}


class ServerTerminal(OperatorTerminal):
    """A server with the files of the package. `backup_disk` is mounted at /disks/backup."""

    def __init__(self, home: Path, backup_disk: Path, *settings: str) -> None:
        super().__init__(home)
        self.replacements = {path: f"{home}{path}" for path in ("/etc/zapfs", "/var/lib/zapfs")}
        self.replacements["/disks/backup"] = str(backup_disk)
        credentials = self.path("/etc/zapfs/credentials")
        credentials.mkdir(parents=True)
        self.path("/var/lib/zapfs").mkdir(parents=True)
        self.config = self.path("/etc/zapfs/server.toml")
        for line in ('data_dir = "/var/lib/zapfs"', *settings):
            self.add_settings(line)
        environment = {"ZAPFS_CONFIG": str(self.config), "CREDENTIALS_DIRECTORY": str(credentials)}
        self.server = Server(self.path("/var/lib/zapfs"), workers=1, dev=True, environment=environment)

    def add_settings(self, text: str) -> None:
        with self.config.open("a") as file:
            file.write(f"{self.translate(text)}\n")

    def connection(self) -> dict[str, str]:
        keys = self.server.credentials
        aws = aws_variables(self.server.endpoint, keys.access_key, keys.secret_key)
        return aws | {"ZAPFS_CONFIG": str(self.config)}

    def systemctl(self, verb: str) -> None:
        if verb == "restart":
            self.server.stop()
        self.server.start()
        self.replacements["http://127.0.0.1:8060"] = self.server.console


class NodeTerminal(OperatorTerminal):
    """The only machine of a new cluster. Unlike a cluster of three, it must be allowed an outage to change settings."""

    def __init__(self, machine: NodeMachine) -> None:
        super().__init__(machine.root, "--data-dir", str(machine.directory.root))
        self.machine = machine
        self.replacements = {
            "/etc/zapfs": f"{machine.root}/etc/zapfs",
            "/var/lib/zapfs/node": str(machine.directory.root),
            "zapfs node configure": "zapfs node configure --allow-downtime",
        }
        self.path("/etc/zapfs").mkdir(parents=True)
        machine.enrol("node", "init")
        machine.wait_ready()
        self.keys = tuple(machine.root_credentials().values())

    def connection(self) -> dict[str, str]:
        return aws_variables(self.machine.endpoint, *self.keys)
