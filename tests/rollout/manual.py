"""Runs the commands of the manual on hosts."""

import re
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Final

from tests.rollout import packages
from tests.rollout.hosts import Host, Run, call
from tests.support.server import ROOT

SECTION: Final = re.compile(r"^### (.+?)\n(.*?)(?=^### |\Z)", re.MULTILINE | re.DOTALL)
BLOCK: Final = re.compile(r"^```sh (\w+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
UNIT: Final = "zapfs-server"


def blocks(page: str, kind: str, commit: str = "") -> list[str]:
    """The shell blocks of one kind on a page, today or in a release. `page` is relative to docs/."""
    path = f"docs/{page}"
    text = call("git", "-C", ROOT, "show", f"{commit}:{path}") if commit else (ROOT / path).read_text()
    return [block for found, block in BLOCK.findall(text) if found == kind]


class Reader:
    """Copies the blocks of docs/reference/server.md: to the shell of their own machine, or to root's on the server."""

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
        sections = dict(SECTION.findall((ROOT / "docs/reference/server.md").read_text()))
        self._blocks = {title: BLOCK.findall(text) for title, text in sections.items()}

    def follow(self, title: str, first: int = 0, last: int | None = None) -> None:
        """Run the blocks of a section, or some of them."""
        for where, text in self._blocks[title][first:last]:
            if where == "build":
                assert text == f"{packages.BUILD_COMMAND}\n"
                (self.desk / "build").mkdir()
                (self.desk / "build/deb").symlink_to(packages.built())
                self.host.download("install", *map(str, packages.built().glob("zapfs_*.deb")))
            elif where == "client":
                self.client(text)
            else:
                self.host.ssh(f"set -e\n{text}")

    def client(self, text: str) -> str:
        """Output of a script on the own machine, in the server's network. Its variables are there for the next one."""
        text = text.replace("SERVER=10.0.0.5", f"SERVER={self.host.address}")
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
