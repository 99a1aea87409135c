"""The text of `zapfs admin --help`: the commands grouped by task, with examples."""

import textwrap
from typing import Final, NamedTuple

from app.cli.admin.argument_help import EXIT_CODES_HELP, SUBJECTS
from app.cli.admin.commands import SINGLE_COMMANDS

_COLUMN: Final = 17


class HelpGroup(NamedTuple):
    """A group in the help. `names`: subjects and single commands. `examples`: the words after `zapfs admin`."""

    title: str
    names: tuple[str, ...]
    examples: tuple[str, ...]


TASKS: Final = (
    HelpGroup(
        "Monitor and troubleshoot",
        ("check", "status", "loss", "usage", "history", "work", "requests", "request", "audit", "config"),
        ("check", "requests list --status 5xx"),
    ),
    HelpGroup(
        "Manage users and permissions",
        ("account", "user", "group", "role", "policy", "key", "simulate"),
        ("user create ann", "user attach ann arn:aws:iam::aws:policy/AmazonS3FullAccess", "key create ann"),
    ),
    HelpGroup(
        "Use single sign-on",
        ("oidc-provider", "test-sign-in", "own-key"),
        ("test-sign-in --ldap-user ann",),
    ),
    HelpGroup(
        "Manage buckets", ("bucket", "limit", "lifecycle"), ("bucket list", "limit set bucket photos --bytes 10GiB")
    ),
    HelpGroup(
        "Undo changes to buckets",
        ("snapshot", "job"),
        ("snapshot create photos before-cleanup", "snapshot schedule set photos --every 1h --keep 2d"),
    ),
    HelpGroup(
        "Search objects", ("find", "du"), ("find photos --iname '*.jpg' --sort largest", "du photos --prefix 2026")
    ),
    HelpGroup("Declare buckets and users in a file", ("apply", "export"), ("apply zapfs-state.toml --dry-run",)),
    HelpGroup(
        "Manage disks and clusters",
        ("disk", "node", "cluster", "upgrade", "gc"),
        ("disk add /disks/e/zapfs", "cluster status"),
    ),
    HelpGroup(
        "Replicate, tier and migrate",
        ("remote", "replication", "tier", "migrate", "import"),
        ("remote add old https://old.example.com --access-key KEY", "migrate run move-1 --from old --dry-run"),
    ),
    HelpGroup("Manage encryption keys", ("kms", "master-key"), ("kms create --alias alias/photos",)),
    HelpGroup("Use the admin API directly", ("token", "api"), ("token --seconds 900",)),
    HelpGroup(
        "Specialized: back up only the control state (`zapfs backup` includes it)",
        ("backup", "backups", "restore"),
        ("backup control.backup",),
    ),
)
_NOTES: Final = (
    "`zapfs admin SUBJECT --help` lists the verbs of a subject. Every command accepts --endpoint, --profile, "
    "--ca-file, --data-dir and --json after its name.",
    "The endpoint and the credentials come from the options, a profile, the environment (ZAPFS_ENDPOINT, "
    "ZAPFS_ACCESS_KEY, ZAPFS_SECRET_KEY) or the data directory of a local server, in this order. An endpoint without "
    "a scheme uses https, or http if it is a loopback address.",
    "In a cluster, any manager or gateway serves every command. Separate several endpoints with commas: the first "
    "that is ready is used.",
    EXIT_CODES_HELP,
)


def description(width: int) -> str:
    """Every subject and single command under its task, in lines of `width` characters."""
    lines = ["Administer a running server or cluster."]
    for task in TASKS:
        lines += ["", f"{task.title}:"]
        for name in task.names:
            text = SUBJECTS[name] if name in SUBJECTS else SINGLE_COMMANDS[name].text
            first = f"  {name}".ljust(_COLUMN)
            lines += textwrap.wrap(
                text, width, initial_indent=first, subsequent_indent=" " * _COLUMN, break_on_hyphens=False
            )
        lines += ["", *(f"    $ zapfs admin {example}" for example in task.examples)]
    return "\n".join(lines)


def epilog(width: int) -> str:
    """The notes that apply to every command, in lines of `width` characters."""
    return "\n\n".join(textwrap.fill(note, width, break_on_hyphens=False) for note in _NOTES)
