"""Root's shell on a server or on a machine of a cluster, for the guide's chapters about operations.

The test plays `systemctl`, and the paths of the guide are below a temporary directory. A command must exit with 0, or
with 1 if its comment says so.
"""

import getpass
import json
import os
import re
import shlex
import subprocess
import time
from pathlib import Path
from typing import Any

from tests.support.cluster.node_machines import SECONDS_MAX, ZAPFS, NodeMachine
from tests.support.guide import GUIDE
from tests.support.preloaded import install_aws, preloaded
from tests.support.server import Server, clean_environment
from tests.support.waiting import wait_until


def settings_blocks(page: str) -> list[str]:
    """The TOML blocks of a chapter."""
    return re.findall(r"^```toml\n(.*?)^```$", (GUIDE / page).read_text(), re.MULTILINE | re.DOTALL)


class Terminal:
    """Runs scripts in `home`. `actual`: what stands for each text of the guide, in commands and in their output."""

    def __init__(self, home: Path, *options: str) -> None:
        """Every `zapfs` command gets the `options`."""
        self.home = home
        self.actual: dict[str, str] = {}
        self._opened_ms = time.time() * 1000
        self._programs = home / "bin"
        self._programs.mkdir(parents=True, exist_ok=True)
        install_aws(self._programs)
        words, quick = f'"$@" {shlex.join(options)}', shlex.join(preloaded("zapfs"))
        (self._programs / "zapfs").write_text(
            f'#!/bin/sh\ncase "$1" in admin|backup) exec {quick} {words};; *) exec {ZAPFS} {words};; esac\n'
        )
        (self._programs / "zapfs").chmod(0o755)

    def __call__(self, script: str) -> str:
        """Both outputs of the commands, with the paths and addresses of the guide."""
        printed = "".join(self._run(line) for line in script.splitlines())
        for documented, actual in self.actual.items():
            printed = printed.replace(actual, documented)
        printed = printed.replace(str(self.home), "/root")
        print(f"$ {script.strip()}\n{printed}")  # for the report of a failure
        return printed

    def translate(self, text: str) -> str:
        for documented, actual in self.actual.items():
            text = text.replace(documented, actual)
        return text.replace("-o zapfs -g zapfs", f"-o {getpass.getuser()}")

    def path(self, documented: str) -> Path:
        return self.home / self.translate(documented)

    def json(self, command: str) -> Any:
        """The response, whatever the exit code; empty while there is none."""
        return json.loads(self._start(f"{command} --json").stdout or "{}")

    def await_verdict(self, state: str) -> None:
        def has_verdict() -> bool:
            return self.json("zapfs admin check").get("state") == state

        wait_until(has_verdict, SECONDS_MAX, describe=lambda: self._start("zapfs admin check").stdout, interval_s=1)

    def await_jobs(self, *kinds: str) -> None:
        """Until backup jobs of these kinds are done. Those of a restored installation's original do not count."""

        def is_done() -> bool:
            jobs = self.json("zapfs backup status").get("jobs", ())
            own = (job for job in jobs if job["started_ms"] > self._opened_ms)
            return {job["kind"] for job in own if job["state"] == "done"} >= set(kinds)

        wait_until(is_done, SECONDS_MAX, describe=lambda: self("zapfs backup status"), interval_s=2)

    def variables(self) -> dict[str, str]:
        return {}

    def systemctl(self, verb: str) -> None:
        raise AssertionError(f"this terminal has no service to {verb}")

    def _run(self, line: str) -> str:
        if line.startswith("systemctl "):
            self.systemctl(line.split()[1])
            return ""
        done = self._start(f"exec 2>&1; set -o pipefail; {self.translate(line)}")
        assert done.returncode == int("# exits with 1" in line), f"{line}\n{done.stdout}"
        return done.stdout

    def _start(self, command: str) -> "subprocess.CompletedProcess[str]":
        path = f"{self._programs}:{os.environ['PATH']}"
        environment = clean_environment(PATH=path, HOME=str(self.home), **self.variables())
        return subprocess.run(
            ["bash", "-c", command], cwd=self.home, env=environment, capture_output=True, text=True, timeout=SECONDS_MAX
        )


def aws_variables(endpoint: str, access_key: str, secret_key: str) -> dict[str, str]:
    keys = {"AWS_ACCESS_KEY_ID": access_key, "AWS_SECRET_ACCESS_KEY": secret_key}
    return keys | {"AWS_ENDPOINT_URL": endpoint, "AWS_DEFAULT_REGION": "us-east-1"}


class ServerTerminal(Terminal):
    """A server with the files of the package. `backup_disk` is mounted at /disks/backup."""

    def __init__(self, home: Path, backup_disk: Path, *settings: str) -> None:
        super().__init__(home)
        self.actual = {path: f"{home}{path}" for path in ("/etc/zapfs", "/var/lib/zapfs")}
        self.actual["/disks/backup"] = str(backup_disk)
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

    def variables(self) -> dict[str, str]:
        keys = self.server.credentials
        aws = aws_variables(self.server.endpoint, keys.access_key, keys.secret_key)
        return aws | {"ZAPFS_CONFIG": str(self.config)}

    def systemctl(self, verb: str) -> None:
        if verb == "restart":
            self.server.stop()
        self.server.start()
        self.actual["http://127.0.0.1:8060"] = self.server.console


class NodeTerminal(Terminal):
    """The only machine of a new cluster. Unlike a cluster of three, it must be allowed an outage to change settings."""

    def __init__(self, machine: NodeMachine) -> None:
        super().__init__(machine.root, "--data-dir", str(machine.directory.root))
        self.machine = machine
        self.actual = {
            "/etc/zapfs": f"{machine.root}/etc/zapfs",
            "/var/lib/zapfs/node": str(machine.directory.root),
            "zapfs node configure": "zapfs node configure --allow-downtime",
        }
        self.path("/etc/zapfs").mkdir(parents=True)
        machine.enrol("node", "init")
        machine.wait_ready()
        self.keys = tuple(machine.root_credentials().values())

    def variables(self) -> dict[str, str]:
        return aws_variables(self.machine.endpoint, *self.keys)
