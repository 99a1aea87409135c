"""Shells for the guide's chapters on installing and replacing, without systemd. They need root and namespaces.

A machine's paths are moved below a directory, each disk is a tmpfs, and `s3.example.com` is `localhost`.
"""

import os
import re
import shlex
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from tests.support.cluster.node_machines import SECONDS_MAX, ZAPFS
from tests.support.guide import Chapter
from tests.support.preloaded import preloaded
from tests.support.server import clean_environment
from tests.support.waiting import wait_until

_PATHS = ("/etc/zapfs", "/var/lib/zapfs", "/disks")
_WORDS = {"s3.example.com": "localhost", "10.0.0.": "127.0.0.1", " -o zapfs -g zapfs": "", "root:zapfs": "root:root"}


def localized(text: str) -> str:
    """With the names, addresses and owners of this machine."""
    for word, local in _WORDS.items():
        text = text.replace(word, local)
    return text


class Shell:
    """Root's shell on one machine. `variables` are its environment, and `options` follow each `zapfs` command."""

    def __init__(self, root: Path, *options: str) -> None:
        self.root, self.options = root, options
        self.variables: dict[str, str] = {}
        for directory in ("etc/zapfs/tls", "var/lib/zapfs", "home"):
            (root / directory).mkdir(parents=True, exist_ok=True)

    def moved(self, text: str) -> str:
        for path in _PATHS:
            text = text.replace(path, f"{self.root}{path}")
        return localized(text)

    def as_in_guide(self, output: str) -> str:
        """Without the directory of any machine."""
        output = re.sub(rf"{re.escape(str(self.root.parent))}/[^/\s]+", "", output)
        return output.replace("localhost", "s3.example.com")

    def __call__(self, script: str, *, status: int | None = 0) -> str:
        """The output, with the paths and names of the guide. `status`: the expected exit code, or None for any."""
        options = shlex.join(self.options)
        functions = (
            f'aws() {{ {shlex.join(preloaded("aws"))} "$@"; }}\n' if "aws " in script else "",
            f'zapfs() {{ if [ $1 = admin ]; then {shlex.join(preloaded("zapfs"))} "$@" {options}; ',
            f'else {ZAPFS} "$@" {options}; fi; }}\n',
            'systemctl() { echo "systemctl $*"; }\n',
        )
        done = subprocess.run(
            ["bash", "-eo", "pipefail", "-c", "".join(functions) + self.moved(script)],
            cwd=self.root / "home",
            env=clean_environment(HOME=str(self.root / "home"), **self.variables),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=SECONDS_MAX,
            check=False,
        )
        output = self.as_in_guide(done.stdout)
        print(f"$ {script.strip()}\n{output}")
        assert status in (None, done.returncode), f"{script}\n{output}"
        return output

    def mount(self, letter: str) -> None:
        """Mount an empty disk at /disks/LETTER."""
        path = self.root / "disks" / letter
        path.mkdir(parents=True, exist_ok=True)
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=4g", "disk", path], check=True)


def run_until_shown(chapter: Chapter, name: str, shell: Shell) -> None:
    """Repeat a step that only reads, until it prints what the page shows."""

    def repeat(script: str) -> str:
        def shown() -> str:
            output = shell(script, status=None)
            return "" if chapter.steps[name].missing_lines(output) else output

        return wait_until(shown, SECONDS_MAX, describe=lambda: f"the output of step {name} differs", interval_s=2)

    chapter.run(name, repeat)


def workstation(root: Path, secrets: str, machine: Shell) -> Shell:
    """With the root credentials that the step `secrets` printed, and the certificate of a machine."""
    shell = Shell(root)
    keys: Mapping[str, str] = dict(line.split("=") for line in secrets.splitlines() if line.startswith("AWS_"))
    certificate = machine.moved("/etc/zapfs/tls/s3.crt")
    shell.variables = {**keys, "AWS_DEFAULT_REGION": "us-east-1", "AWS_CA_BUNDLE": certificate}
    return shell


@contextmanager
def unmounting(root: Path) -> Iterator[None]:
    """Unmount the disks of all machines in a directory at the end."""
    try:
        yield
    finally:
        for path in filter(os.path.ismount, root.glob("*/disks/*")):
            subprocess.run(["umount", "--lazy", path], check=True)
