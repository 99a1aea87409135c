"""Programs of earlier releases, taken from the repository's history. They run with today's packages."""

import json
import os
import subprocess
import tarfile
import tomllib
from collections.abc import Mapping
from io import BytesIO
from pathlib import Path
from typing import Any

from app.cli.serve.role_processes import ZAPFS
from app.config.settings import OLD_NAMES
from tests.support.archive import unpack_archive
from tests.support.server import ROOT

COMMITS = {
    "0.1.0": "4eb2e79",
    "0.2.0": "87e6b5d",
    "0.3.0": "2162e517",
    "0.4.0": "da679f99",
    "0.5.0": "5191a150",
    "0.6.0": "a6bfb0c1",
}
FIRST = COMMITS["0.1.0"]
LATEST = list(COMMITS.values())[-1]
LAST_WITHOUT_PACKAGE = COMMITS["0.5.0"]  # its guide installs wheels into /opt/zapfs
_NEW_NAMES = {name: old for old, name in OLD_NAMES.items()}


def unpack(commit: str, directory: Path) -> tuple[str, ...]:
    """Put a release's files into `directory`; the command line of its program."""
    made = subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True, check=False)
    if made.returncode != 0:
        raise AssertionError(
            f"release {commit} is not in this clone's history: git fetch --unshallow\n{made.stderr.decode()}"
        )
    with tarfile.open(fileobj=BytesIO(made.stdout)) as archive:
        unpack_archive(archive, directory)
    _write_metadata(directory)
    # Its own `app` is found first, also by the processes that it starts. They share what is compiled.
    unset = ("-u", "PYTHONSAFEPATH", "-u", "PYTHONDONTWRITEBYTECODE")
    return ("env", "-C", os.fspath(directory), *unset, f"PYTHONPATH={directory}", *ZAPFS)


def _write_metadata(directory: Path) -> None:
    """Without it, the release would report the version that is installed today."""
    version = tomllib.loads((directory / "pyproject.toml").read_text())["project"]["version"]
    metadata = directory / f"zapfs-{version}.dist-info/METADATA"
    metadata.parent.mkdir(exist_ok=True)
    metadata.write_text(f"Metadata-Version: 2.1\nName: zapfs\nVersion: {version}\n")


def old_settings(settings: Mapping[str, Any]) -> bytes:
    """A settings file with the names of the first release, which today's program takes as well."""
    lines = (f"{_NEW_NAMES.get(name, name)} = {json.dumps(value)}\n" for name, value in settings.items())
    return "".join(lines).encode()
