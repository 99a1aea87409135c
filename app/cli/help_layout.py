"""The layout of `zapfs --help`: the commands, grouped by task."""

import argparse
from typing import Any, Final

_TASKS: Final = {
    "run a server": ("server", "install", "health"),
    "administer and sign in": ("admin", "login"),
    "back up, check and upgrade": ("backup", "checkpoint", "fsck", "database", "migrate"),
    "run a cluster": ("node", "cluster", "manager", "metadata", "file"),
}
_MINIO: Final = """\
replace MinIO (docs/reference/minio.md):
  zapfs server /data                   start with MinIO's arguments, and take
                                       over its volume
                                       (docs/reference/takeover.md)
  zapfs migrate --delete-minio-files   free the space after a takeover
  zapfs admin migrate                  copy from a running MinIO or S3 server
  zapfs mc                             run the mc commands of init scripts

To try ZapFS, run `zapfs server --dev`. Every command accepts --help."""


def group_commands(top: argparse.ArgumentParser, commands: "argparse._SubParsersAction[Any]") -> None:
    """List the commands under a heading for each task. Those of no task come last, so none can be missing."""
    entries = {entry.dest: entry for entry in commands._choices_actions}
    grouped = {title: [entries.pop(name) for name in names] for title, names in _TASKS.items()}
    grouped["other commands"] = list(entries.values())
    for title, members in grouped.items():
        top.add_argument_group(title)._group_actions.extend(members)
    top._action_groups.sort(key=lambda group: group.title not in grouped)  # the options follow the commands
    top._positionals._group_actions.remove(commands)
    top.formatter_class = argparse.RawDescriptionHelpFormatter
    top.epilog = _MINIO
