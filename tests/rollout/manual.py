"""Runs the commands of the manual on hosts."""

import re
import shlex
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final

from tests.rollout import packages
from tests.rollout.hosts import Host, Run, call
from tests.support.guide.chapters import Chapter
from tests.support.server import ROOT

SECTION: Final = re.compile(r"^### (.+?)\n(.*?)(?=^### |\Z)", re.MULTILINE | re.DOTALL)
BLOCK: Final = re.compile(r"^```sh (\w+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
UNIT: Final = "zapfs-server"


def blocks(page: str, kind: str, commit: str = "") -> list[str]:
    """The shell blocks of one kind on a page, today or in a release. `page` is relative to docs/."""
    path = f"docs/{page}"
    text = call("git", "-C", ROOT, "show", f"{commit}:{path}") if commit else (ROOT / path).read_text()
    return [block for found, block in BLOCK.findall(text) if found == kind]


def shell_of(host: Host) -> Callable[[str], str]:
    """Runs a script in a new login shell of root, until a command fails. Returns its standard output and error."""
    return lambda script: host.ssh(f"bash --login -ec {shlex.quote(script)} 2>&1")


def with_disks(script: str, host: Host, first: int = 0) -> str:
    """A step of the guide, for a host's disks from `first` on. Labels get the host's name, because all share one
    kernel."""
    disks = iter(host.disks[first:])
    return re.sub(r"zapfs-([a-z]\b|\$name)", rf"{host.name}-\1", re.sub(r"/dev/sd[a-z]", lambda _: next(disks), script))


class Reader:
    """Follows the server pages of the guide and the reference, on their own machine or as root on the server."""

    def __init__(self, run: Run, host: Host, desk: Path) -> None:
        """Use `desk`, a writable directory, in place of the source directory."""
        self.run, self.host, self.desk = run, host, desk
        (desk / "README.md").symlink_to(ROOT / "README.md")
        programs = desk / "bin"
        programs.mkdir()
        for name in ("ssh", "scp"):
            (programs / name).write_text(f'#!/bin/sh\nexec /usr/bin/{name} {shlex.join(run.ssh_options)} "$@"\n')
            (programs / name).chmod(0o755)
        self._variables = desk / "variables"
        self._variables.write_text(f'export PATH="{programs}:{Path(sys.executable).parent}:$PATH"\n')
        self.client(f"SERVER={host.address}")
        self.chapter = Chapter("server.md")
        sections = dict(SECTION.findall((ROOT / "docs/reference/server.md").read_text()))
        self._blocks = {title: BLOCK.findall(text) for title, text in sections.items()}

    def install(self) -> None:
        """Follow the guide, without the optional disks and certificate."""
        self.install_package()
        self.step("start")
        self.upload()

    def install_package(self) -> None:
        packages.copy(self.host, packages.main_package())
        self.host.download("install", str(packages.main_package()))
        self.step("package")

    def step(self, name: str) -> str:
        """Run a step of the guide on the server."""
        shell = shell_of(self.host)
        return self.chapter.run(name, lambda script: shell(self.addressed(script)))

    def addressed(self, script: str) -> str:
        """With the server's address in place of its name, which nothing resolves."""
        return script.replace("DNS:s3", "IP:s3").replace("s3.example.com", self.host.address)

    def sign_in(self) -> None:
        """Give the own machine the generated root credentials."""
        file = "/var/lib/zapfs/secrets/root-credentials"
        self.client(f"export $(ssh root@$SERVER cat {file}) AWS_DEFAULT_REGION=us-east-1")

    def upload(self) -> None:
        """Store `first/README.md` over plain HTTP."""
        self.sign_in()
        self.client("aws --endpoint-url=http://$SERVER:8082 s3 mb s3://first")
        self.client("aws --endpoint-url=http://$SERVER:8082 s3 cp README.md s3://first/")

    def trust_certificate(self) -> None:
        self.client("scp root@$SERVER:/etc/zapfs/tls/s3.crt . && export AWS_CA_BUNDLE=$PWD/s3.crt")

    def follow(self, title: str, first: int = 0, last: int | None = None) -> None:
        """Run the blocks of a section of the reference page on the server, or some of them."""
        for _, text in self._blocks[title][first:last]:
            self.host.ssh(f"set -e\n{text}")

    def client(self, text: str) -> str:
        """Output of a script on the own machine, in the server's network. Its variables are there for the next one."""
        script = f"set -ea\n. {self._variables}\n{text}\nexport -p > {self._variables}"
        done = subprocess.run(
            [*self.run.inside, "bash", "-c", script], cwd=self.desk, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, f"{text}\n{done.stdout}{done.stderr}"
        return done.stdout

    def until(self, state: str) -> None:
        """Wait for a state of the server's unit: active, activating, failed."""
        self.host.ssh(f"timeout 300 sh -c 'until [ $(systemctl is-active {UNIT}) = {state} ]; do sleep 0.2; done'")

    def of_unit(self, name: str) -> str:
        """A property of the server's unit."""
        return self.host.ssh(f"systemctl show --property {name} --value {UNIT}").strip()

    def journal(self) -> str:
        return self.host.ssh(f"journalctl --no-pager --output cat --unit {UNIT}")
