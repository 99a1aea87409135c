"""The commands that messages suggest. They repeat the options that select a server, so that they work when pasted."""

import argparse
from collections.abc import Sequence
from typing import Final

from app.core.foreign_text import shell_word

LOCAL_OPTIONS: Final = ("config", "data_dir")
"""These select an installation on this machine."""
DISK_OPTIONS: Final = (*LOCAL_OPTIONS, "devices")
"""These select an installation and its disks."""
CONNECTION_OPTIONS: Final = (*LOCAL_OPTIONS, "endpoint", "profile", "ca_file", "dev")
"""These select an admin API and its credentials."""
DESTINATION_OPTIONS: Final = (
    *LOCAL_OPTIONS,
    *("recovery_file", "master_key_file", "as_of", "ca_file", "region", "backup_region", "backup_access_key"),
)
"""These open a destination without a server."""


def hint(command: str, given: argparse.Namespace, options: Sequence[str], *, destination: str | None = None) -> str:
    """The command in backticks, with the destination and those of `options` that the running command was given."""
    words = [destination] if destination else []
    for name in options:
        if value := vars(given).get(name):
            flag = f"--{name.replace('_', '-')}"
            words += [flag] if name == "dev" else [flag, str(value)]
    return f"`{' '.join(['zapfs', command, *map(shell_word, words)])}`"
