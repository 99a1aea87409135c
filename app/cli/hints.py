"""The commands that messages suggest. They repeat the options that select a server, so that they work when pasted."""

import argparse
import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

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
_COMMAND: Final = re.compile(r"(?<=`)zapfs (?P<name>admin|backup|checkpoint|fsck)\b[^`]*(?=`)")


def hint(command: str, given: argparse.Namespace, options: Sequence[str], *, destination: str | None = None) -> str:
    """The command in backticks, with the destination and those of `options` that the running command was given."""
    words = [shell_word(destination)] if destination else []
    return f"`{' '.join(['zapfs', command, *words, *_flags(vars(given), options)])}`"


def with_options(response: Any, given: Mapping[str, Any]) -> Any:
    """A response whose next steps repeat the options of the running command. A server cannot know them."""

    def completed(command: re.Match[str]) -> str:
        options = CONNECTION_OPTIONS if command["name"] == "admin" else LOCAL_OPTIONS
        return " ".join([command[0], *_flags(given, options)])

    def advised(condition: Mapping[str, Any]) -> dict[str, Any]:
        steps = [{**step, "text": _COMMAND.sub(completed, step["text"])} for step in condition.get("steps", ())]
        return {**condition, "remedy": _COMMAND.sub(completed, condition["remedy"]), "steps": steps}

    if not isinstance(response, dict):
        return response
    if "suggestions" in response and "advice" in response:
        return {**response, "advice": [_COMMAND.sub(completed, line) for line in response["advice"]]}
    if "health" in response:
        return {**response, "health": with_options(response["health"], given)}
    is_verdict = "conditions" in response and "readable" in response
    return {**response, "conditions": list(map(advised, response["conditions"]))} if is_verdict else response


def _flags(given: Mapping[str, Any], options: Sequence[str]) -> list[str]:
    words = []
    for name in options:
        if value := given.get(name):
            flag = f"--{name.replace('_', '-')}"
            words += [flag] if name == "dev" else [flag, shell_word(str(value))]
    return words
