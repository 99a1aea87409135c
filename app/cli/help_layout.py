"""The layout of --help: the commands grouped by task, and each command's own arguments before the general ones."""

import argparse
from typing import Any, Final

_TASKS: Final = {
    "run ZapFS": ("server", "node", "install"),
    "administer": ("admin", "login", "health"),
    "back up and verify": ("backup", "fsck"),
    "get help": ("man", "completion", "version"),
}
_SPECIALIZED: Final = "specialized commands, which most installations never need"
_RECOMMENDED: Final = """\
one command for each task:
  zapfs server --dev            try ZapFS on this machine
  zapfs node init               create a cluster; others use `zapfs node join`
  zapfs admin check             check the health, and get the next steps
  zapfs admin snapshot create   be able to undo changes to a bucket
  zapfs backup create           back up everything
  zapfs backup restore          restore one file, a bucket or everything
  zapfs backup follow           run a second site
  zapfs admin migrate run       copy users and buckets from another S3 server
  zapfs server /data            take over MinIO's arguments and its volume
  zapfs mc                      run the mc commands of MinIO's init scripts

Every command accepts --help. `zapfs man index` shows the guide's contents, and
`zapfs man PAGE` shows a page, such as one that a message cites."""
_GENERAL_FLAGS: Final = ("--endpoint", "--profile", "--ca-file", "--json", "--data-dir", "--config", "--dev", "--help")


def group_commands(top: argparse.ArgumentParser, commands: "argparse._SubParsersAction[Any]") -> None:
    """List the commands under a heading for each task. Those of no task are specialized, so none is missing."""
    entries = {entry.dest: entry for entry in commands._choices_actions}
    grouped = {title: [entries.pop(name) for name in names] for title, names in _TASKS.items()}
    grouped[_SPECIALIZED] = list(entries.values())
    for title, members in grouped.items():
        top.add_argument_group(title)._group_actions.extend(members)
    top._action_groups.sort(key=lambda group: group.title not in grouped)  # the options follow the commands
    top._positionals._group_actions.remove(commands)
    top.formatter_class = argparse.RawDescriptionHelpFormatter
    top.epilog = _RECOMMENDED


def put_own_arguments_first(command: argparse.ArgumentParser) -> None:
    """Shorten the usage of a command without subcommands, and move the options that most commands have to the end."""
    if command.usage is not None:  # it has its own layout, or has been arranged
        return
    own = command._optionals._group_actions
    general = [action for flag in _GENERAL_FLAGS for action in own if flag in action.option_strings]
    own[:] = [action for action in own if action not in general]
    command._positionals.title = "arguments"
    command.add_argument_group("general options")._group_actions.extend(general)
    needed = [action for action in command._actions if action.required or not action.option_strings]
    command.usage = " ".join(["%(prog)s", *map(_usage_of, needed), "[OPTION ...]"])


def _usage_of(action: argparse.Action) -> str:
    value = str(action.metavar or action.dest.upper())
    if action.choices:
        value = f"{{{','.join(map(str, action.choices))}}}"
    forms: dict[object, str] = {"?": f"[{value}]", "*": f"[{value} ...]", "+": f"{value} ..."}
    return " ".join([*action.option_strings[:1], forms.get(action.nargs, value)])
