"""Terminals for the guide's chapters on installing and replacing, without systemd. They need root and namespaces.

A machine's paths are moved below a directory, each disk is a tmpfs, and `s3.example.com` is `localhost`.
"""

import os
import re
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from tests.support.cluster.node_machines import SECONDS_MAX
from tests.support.guide.chapters import Chapter
from tests.support.guide.terminal import Terminal
from tests.support.waiting import wait_until

_PATHS = ("/etc/zapfs", "/var/lib/zapfs", "/disks")
_WORDS = {"s3.example.com": "localhost", "10.0.0.": "127.0.0.1", " -o zapfs -g zapfs": "", "root:zapfs": "root:root"}


class MachineTerminal(Terminal):
    """Root's shell on one machine, whose paths are below `root`. `systemctl` only prints its command line."""

    def __init__(self, root: Path, *options: str) -> None:
        super().__init__(root / "home", *options)
        self.root = root
        self.replacements = {path: f"{root}{path}" for path in _PATHS} | _WORDS
        for directory in ("etc/zapfs/tls", "var/lib/zapfs"):
            (root / directory).mkdir(parents=True, exist_ok=True)

    def as_in_guide(self, output: str) -> str:
        """Without the directory of any machine."""
        output = re.sub(rf"{re.escape(str(self.root.parent))}/[^/\s]+", "", output)
        return output.replace("localhost", "s3.example.com")

    def execute(self, script: str, typed: str = "") -> "subprocess.CompletedProcess[str]":
        return super().execute(f'systemctl() {{ echo "systemctl $*"; }}\n{script}', typed)

    def mount(self, letter: str) -> None:
        """Mount an empty disk at /disks/LETTER."""
        path = self.root / "disks" / letter
        path.mkdir(parents=True, exist_ok=True)
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=4g", "disk", path], check=True)


def run_until_shown(chapter: Chapter, name: str, shell: MachineTerminal) -> None:
    """Repeat a step that only reads, until it prints what the page shows."""

    def repeat(script: str) -> str:
        def shown() -> str:
            output = shell(script, exit_code=None)
            return "" if chapter.steps[name].missing_lines(output) else output

        return wait_until(shown, SECONDS_MAX, describe=lambda: f"the output of step {name} differs", interval_s=2)

    chapter.run(name, repeat)


def workstation(root: Path, secrets: str, machine: MachineTerminal) -> MachineTerminal:
    """With the root credentials that the step `secrets` printed, and the certificate of a machine."""
    shell = MachineTerminal(root)
    keys: Mapping[str, str] = dict(line.split("=") for line in secrets.splitlines() if line.startswith("AWS_"))
    certificate = machine.translate("/etc/zapfs/tls/s3.crt")
    shell.variables |= {**keys, "AWS_DEFAULT_REGION": "us-east-1", "AWS_CA_BUNDLE": certificate}
    return shell


@contextmanager
def unmounting(root: Path) -> Iterator[None]:
    """Unmount the disks of all machines in a directory at the end."""
    try:
        yield
    finally:
        for path in filter(os.path.ismount, root.glob("*/disks/*")):
            subprocess.run(["umount", "--lazy", path], check=True)
