"""The commands of the backup and recovery pages, and how a test runs one."""

import os
import re
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from tests.support.guide.chapters import Chapter
from tests.support.server import ROOT, clean_environment

_BLOCK = re.compile(r"^ *```sh (\w+)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)


def blocks(page: str) -> dict[str, list[str]]:
    """The lines of each `sh NAME` block of a page in docs/reference, by name."""
    return {name: text.splitlines() for name, text in _BLOCK.findall((ROOT / "docs/reference" / page).read_text())}


SCENARIOS = blocks("backup.md") | blocks("recovery.md") | {"deleted": blocks("partial-backups.md")["deleted"]}
SCENARIOS["everything"] = [
    Chapter("recover.md").steps[name].script.strip() for name in ("restore-cluster", "fsck", "promote")
]


def run_line(line: str, directory: Path, programs: Path, variables: Mapping[str, str]) -> str:
    """What a line prints. It must exit with 0, or with 1 if its comment says so."""
    path = f"{programs}:{Path(sys.executable).parent}:{os.environ['PATH']}"
    environment = clean_environment(PATH=path, HOME=str(programs), **variables)
    done = subprocess.run(
        ["bash", "-c", line], cwd=directory, env=environment, capture_output=True, text=True, timeout=120
    )
    assert done.returncode == int("# exits with 1" in line), f"{line}\n{done.stdout}{done.stderr}"
    return done.stdout
