"""The table of all commands of `zapfs admin`, and their parsers. The modules imported below declare the commands.

A command is a value (AdminCommand), by subject and verb. A renamed verb keeps its old name in OLD_VERBS.
"""

import argparse
import textwrap
from collections.abc import Mapping
from typing import Any, Final

from app.cli.admin.argument_help import ARGUMENTS, CHOICES, EXIT_CODES_HELP, METAVARS, OWN_ARGUMENTS, SUBJECTS
from app.cli.admin.bucket_commands import BUCKET_COMMANDS, LIFECYCLE_COMMANDS
from app.cli.admin.cluster_commands import CLUSTER_COMMANDS, DISK_COMMANDS, MANAGER_COMMANDS, STATUS
from app.cli.admin.declared_commands import APPLY, EXPORT
from app.cli.admin.external_commands import OWN_KEY_COMMANDS, TEST_SIGN_IN
from app.cli.admin.health_commands import CHECK, LOSS_COMMANDS, OK_TO_STOP
from app.cli.admin.identity_commands import (
    ACCOUNT_COMMANDS,
    IDENTITY_COMMANDS,
    KEY_COMMANDS,
    POLICY_COMMANDS,
    REQUEST,
    SIMULATE,
)
from app.cli.admin.job_commands import JOB_COMMANDS, RESTORE_TO_TIME, SNAPSHOT_JOB_COMMANDS
from app.cli.admin.kms_commands import KMS_COMMANDS, MASTER_KEY_COMMANDS
from app.cli.admin.live_commands import AUDIT_COMMANDS, HISTORY, REQUESTS_COMMANDS, USAGE, WORK
from app.cli.admin.migration_commands import MIGRATION_COMMANDS
from app.cli.admin.migration_run import RUN_MIGRATION
from app.cli.admin.node_commands import NODE_COMMANDS
from app.cli.admin.remote_commands import REMOTE_COMMANDS
from app.cli.admin.replication_commands import REPLICATION_COMMANDS
from app.cli.admin.search_commands import DU, FIND
from app.cli.admin.server_commands import API, BACKUP, BACKUPS, CONFIG, GC_COMMANDS, IMPORT, LIMIT_COMMANDS, TOKEN
from app.cli.admin.snapshot_commands import SNAPSHOT_COMMANDS
from app.cli.admin.spec import (
    AdminCommand,
)
from app.cli.admin.state_restore import RESTORE
from app.cli.admin.tier_commands import TIER_COMMANDS
from app.cli.admin.upgrade_command import UPGRADE

OLD_VERBS: Final[Mapping[str, Mapping[str, str]]] = {
    "user": {"put-boundary": "boundary", "delete-boundary": "unbound"},
    "role": {"put-boundary": "boundary", "delete-boundary": "unbound", "set-description": "describe"},
    "group": {"add-user": "add", "remove-user": "remove"},
    "policy": {"create-version": "update", "set-default-version": "default"},
    "cluster": {"add-devices": "add", "drain-devices": "drain", "remove-devices": "remove"},
    "bucket": {
        "storage-class": "profile",
        "set-storage-class": "put-profile",
        "delete-storage-class": "delete-profile",
    },
}
"""Subject -> verb -> its old name, which still works."""
_OLD_OPTIONS: Final = {"resume": "--go-on"}


ADMIN_COMMANDS: Final[Mapping[str, Mapping[str, AdminCommand]]] = {
    "account": ACCOUNT_COMMANDS,
    **IDENTITY_COMMANDS,
    "policy": POLICY_COMMANDS,
    "key": KEY_COMMANDS,
    "own-key": OWN_KEY_COMMANDS,
    "kms": KMS_COMMANDS,
    "bucket": {**BUCKET_COMMANDS, "restore": RESTORE_TO_TIME},
    "snapshot": {**SNAPSHOT_COMMANDS, **SNAPSHOT_JOB_COMMANDS},
    "job": JOB_COMMANDS,
    "limit": LIMIT_COMMANDS,
    "cluster": {**CLUSTER_COMMANDS, "ok-to-stop": OK_TO_STOP, **MANAGER_COMMANDS},
    "node": NODE_COMMANDS,
    "disk": DISK_COMMANDS,
    "loss": LOSS_COMMANDS,
    "remote": REMOTE_COMMANDS,
    "replication": REPLICATION_COMMANDS,
    "tier": TIER_COMMANDS,
    "migrate": {"run": RUN_MIGRATION, **MIGRATION_COMMANDS},
    "lifecycle": LIFECYCLE_COMMANDS,
    "gc": GC_COMMANDS,
    "master-key": MASTER_KEY_COMMANDS,
    "requests": REQUESTS_COMMANDS,
    "audit": AUDIT_COMMANDS,
}
SINGLE_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "check": CHECK,
    "status": STATUS,
    "upgrade": UPGRADE,
    "backup": BACKUP,
    "backups": BACKUPS,
    "restore": RESTORE,
    "import": IMPORT,
    "apply": APPLY,
    "export": EXPORT,
    "config": CONFIG,
    "api": API,
    "token": TOKEN,
    "request": REQUEST,
    "simulate": SIMULATE,
    "test-sign-in": TEST_SIGN_IN,
    "history": HISTORY,
    "usage": USAGE,
    "work": WORK,
    "find": FIND,
    "du": DU,
}
_GROUPS: Final = {
    "key": "access keys of the account itself",
    "manager": "managers of the cluster",
    "schedule": "schedules that take and delete snapshots",
}
_WIDTH: Final = 78
_FORM: Final = argparse.RawDescriptionHelpFormatter


def find_command(given: argparse.Namespace) -> AdminCommand:
    """The command that was given."""
    return ADMIN_COMMANDS[given.subject][given.verb] if given.verb else SINGLE_COMMANDS[given.subject]


def add_commands(
    subjects: "argparse._SubParsersAction[argparse.ArgumentParser]", common: argparse.ArgumentParser
) -> None:
    """Add a parser for every command; "manager add" is the verb add of the group manager."""
    for subject, commands in ADMIN_COMMANDS.items():
        parser = subjects.add_parser(subject, help=SUBJECTS[subject], description=SUBJECTS[subject])
        verbs = parser.add_subparsers(dest="verb", required=True, metavar="VERB")
        groups: dict[str, Any] = {}
        for verb, command in commands.items():
            group, _, last = verb.rpartition(" ")
            if group and group not in groups:
                found = verbs.add_parser(group, help=_GROUPS[group])
                groups[group] = found.add_subparsers(required=True, metavar="VERB")
            names = [last, *filter(None, [OLD_VERBS.get(subject, {}).get(verb)])]
            helps = {**OWN_ARGUMENTS.get(subject, {}), **OWN_ARGUMENTS.get(f"{subject} {verb}", {})}
            _add_command(groups.get(group, verbs), names, command, common, helps).set_defaults(verb=verb)
    for subject, command in SINGLE_COMMANDS.items():
        _add_command(subjects, [subject], command, common, OWN_ARGUMENTS.get(subject, {})).set_defaults(verb="")


def _add_command(
    verbs: "argparse._SubParsersAction[argparse.ArgumentParser]",
    names: list[str],
    command: AdminCommand,
    common: argparse.ArgumentParser,
    own_helps: Mapping[str, str],
) -> argparse.ArgumentParser:
    """The parser of one command. `names`: its name, then old ones."""
    exit_codes = textwrap.fill(command.exit_codes or EXIT_CODES_HELP, _WIDTH)
    parser = verbs.add_parser(
        names[0],
        aliases=names[1:],
        parents=[common],
        help=command.text,
        description=textwrap.fill(f"{command.text[0].upper()}{command.text[1:]}.", _WIDTH, break_on_hyphens=False),
        epilog=f"request: {command.method} {command.path}\n\n{exit_codes}",
        formatter_class=_FORM,
    )
    helps = {**ARGUMENTS, **own_helps, **command.helps}
    for argument in command.names:
        plain = argument.rstrip("?*")
        many = argument[-1] if argument[-1] in "?*" else None
        parser.add_argument(plain, nargs=many, metavar=plain.upper(), choices=CHOICES.get(plain), help=helps[plain])
    for option in command.options:
        _add_option(parser, option, helps)
    if command.account:
        parser.add_argument("--account", metavar="NAME", help=ARGUMENTS["account"])
    if command.settled is not None:
        parser.add_argument(
            "--wait",
            action="store_true",
            help=("wait until the operation finishes; Ctrl-C stops waiting but not the operation"),
        )
    return parser


def _add_option(parser: argparse.ArgumentParser, option: str, helps: Mapping[str, str]) -> None:
    plain = option.rstrip("*!")
    flag, text = "--" + plain.replace("_", "-"), helps[plain]
    if option.endswith("!"):
        parser.add_argument(flag, action="store_true", help=text)
    else:
        action = "append" if option.endswith("*") else "store"
        metavar = METAVARS.get(plain, plain.upper())
        parser.add_argument(flag, action=action, metavar=metavar, choices=CHOICES.get(plain), help=text)
    if plain in _OLD_OPTIONS:
        parser.add_argument(
            _OLD_OPTIONS[plain], dest=plain, action="store_true", default=argparse.SUPPRESS, help=argparse.SUPPRESS
        )
