"""The `zapfs` command: its arguments, and which module runs each command.

Exit codes: 0 done, 1 refused or failed, 2 wrong arguments or settings, 3 no answer from the server (`zapfs admin`).
A command's module is imported when the command is given, so that `zapfs version` answers at once.
"""

import argparse
import difflib
import gc
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from importlib.metadata import version
from pathlib import Path
from typing import Any, Final

from app.cli.admin_commands import add_commands
from app.cli.backup import arguments as backup_arguments
from app.cli.output import EXIT_INTERRUPTED, EXIT_PIPE_CLOSED, OutputFailed, print_error, print_lines
from app.config import reference
from app.config.secret_files import CREDENTIALS_VARIABLE
from app.config.settings import (
    ACCEPTED_NAMES,
    CONFIG_VARIABLE,
    FILE_HOST,
    GATEWAY,
    MANAGER,
    OLD_NAMES,
    ROLES,
    SERVER,
    SETTINGS,
    Settings,
    SettingsError,
    flag_of,
    resolve_settings,
    variable_of,
)

ADMIN_ENDPOINT: Final = "http://127.0.0.1:8060"
_ROLE_TEXTS: Final[Mapping[str, str]] = {
    SERVER: "serve S3 and the admin API from one data directory",
    MANAGER: "run a manager of a cluster; a cluster has 1, 3 or 5",
    GATEWAY: "run a gateway of a cluster: it serves S3",
    FILE_HOST: "run a file host of a cluster: it stores the data on its devices",
}
_HELP_WIDTHS: Final = (80, 110)
_SHELLS: Final = ("bash", "zsh", "fish")


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command; returns its exit code."""
    if os.getpid() == 1:  # of a container: the kernel drops signals that have no handler, so a stop would do nothing
        signal.signal(signal.SIGTERM, signal.default_int_handler)
    given = build_parser().parse_args(arguments)
    try:
        return _run_command(given)
    except KeyboardInterrupt:
        print_error("interrupted")
        return EXIT_INTERRUPTED
    except OutputFailed as error:
        if error.code != EXIT_PIPE_CLOSED:
            print_error(str(error))
        return error.code


def _run_command(given: argparse.Namespace) -> int:
    if given.command in _DOCUMENTS:
        return _print_document(given)
    if given.command == "cluster":
        from app.cli import local_cluster

        return local_cluster.run(given)
    try:
        settings = resolve_settings(_flags(given), _environment(given.command, given.config), given.config)
    except SettingsError as error:
        for mistake in error.mistakes:
            print_error(mistake)
        return 2
    if given.command in ROLES:
        return _serve(given.command, settings)
    if given.command in ("fsck", "migrate"):
        from app.cli import maintenance

        if given.command == "migrate":
            return maintenance.migrate(settings, new_database=given.new_database)
        return maintenance.fsck(settings)
    if given.command == "health":
        from app.cli import health

        return health.run(settings.data_dir, live=given.live)
    return _administer(given, settings)


def _administer(given: argparse.Namespace, settings: Settings) -> int:
    if given.command in ("backup", "checkpoint"):
        from app.cli.backup import command

        return command.run(given, settings)
    if given.command == "database":
        from app.cli import database_commands

        return database_commands.run(given, settings)
    from app.cli import admin

    return admin.run(given, settings)


def _serve(role: str, settings: Settings) -> int:
    """Run a role until it is stopped."""
    run: Callable[[Settings], int]
    gc.disable()  # what is imported stays: looking for garbage in it takes a sixth of the time
    if role == SERVER:
        from app.cli import server

        run = server.run
    elif role == MANAGER:
        from app.cli import cluster_manager

        run = cluster_manager.run
    else:
        from app.cli import cluster_node

        kind = cluster_node.GATEWAY_KIND if role == GATEWAY else cluster_node.FILE_HOST_KIND
        run = partial(cluster_node.run, kind=kind)
    gc.enable()
    return run(settings)


_DOCUMENTS: Final = ("version", "completion", "man")
"""Commands that print a text."""


def _print_document(given: argparse.Namespace) -> int:
    if given.command == "version":
        print_lines([f"zapfs {version('zapfs')}"])
    elif given.command == "completion":
        from app.cli.completion import completion_script

        print_lines([completion_script(build_parser(), given.shell)])
    else:
        from app.cli.manual_page import manual_page

        page = manual_page(build_parser(), version("zapfs"))
        if sys.stdout.isatty() and (viewer := shutil.which("man")):
            return subprocess.run([viewer, "--local-file", "-"], input=page.encode(), check=False).returncode  # noqa: S603
        print_lines([page])
    return 0


class _Parser(argparse.ArgumentParser):
    """Suggests a similar flag when one is unknown. The parsers of all commands are of this class."""

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> tuple[Any, list[str]]:
        """As in the library, but an unknown argument ends the program."""
        found, unknown = super().parse_known_args(args, namespace)
        if unknown:
            flags = [flag for action in self._actions for flag in action.option_strings]
            wrong = [argument.partition("=")[0] for argument in unknown if argument.startswith("--")]
            near = [flag for argument in wrong for flag in difflib.get_close_matches(argument, flags, n=1)]
            self.error(f"unrecognized arguments: {' '.join(unknown)}" + (f" (is {near[0]} meant?)" if near else ""))
        return found, unknown


class _RoleHelp(argparse.Action):
    """Prints the help of a role with its settings. `const`: the role, and whether rarely used settings are included."""

    def __call__(self, parser: argparse.ArgumentParser, *_: object) -> None:
        role, everything = self.const or ("", False)
        least, most = _HELP_WIDTHS
        width = min(max(shutil.get_terminal_size().columns, least), most)
        parser.epilog = reference.role_help(role, width, everything=everything)
        if not everything:
            parser.epilog += f"\n\n{reference.rare_count(role)} rarely used settings: zapfs {role} --help-all"
        parser.print_help()
        parser.exit()


def build_parser() -> argparse.ArgumentParser:
    """The parser of the whole command."""
    top = _Parser(prog="zapfs", description="An S3-compatible object store.")
    top.add_argument("--version", action="version", version=f"zapfs {version('zapfs')}")
    commands = top.add_subparsers(dest="command", required=True, metavar="COMMAND")
    commands.add_parser("version", help="print the version")
    for role in ROLES:
        _add_role(commands, role)
    add_cluster_arguments(commands.add_parser("cluster", help="run a whole cluster on this machine, to try it"))
    migrate = commands.add_parser("migrate", help="update the metadata database before newer gateways start")
    migrate.add_argument(
        "--new-database", action="store_true", help="create an empty database although the store has had one"
    )
    _add_settings(migrate, ["data_dir"])
    fsck = commands.add_parser("fsck", help="read all objects back and report what is missing, damaged or orphaned")
    _add_settings(fsck, ["data_dir"])
    _add_database(commands)
    health = commands.add_parser("health", help="ask whether the server of a data directory is ready")
    health.add_argument("--live", action="store_true", help="ask only whether its processes answer")
    _add_settings(health, ["data_dir"])
    _add_admin(commands.add_parser("admin", help="administer a running server or cluster"))
    backup_arguments.add_commands(commands, _connection_flags(), _add_settings)
    completion = commands.add_parser(
        "completion",
        help="print a script that completes commands in bash, zsh or fish",
        description="Print a script that completes commands. Its first lines say how to install it.",
    )
    completion.add_argument("shell", choices=_SHELLS, help="the shell to complete in")
    commands.add_parser("man", help="show the manual page; into a file or pipe, print its source")
    return top


def _add_database(commands: "argparse._SubParsersAction[_Parser]") -> None:
    database = commands.add_parser("database", help="check the database of a server, or accept another one")
    verbs = database.add_subparsers(dest="verb", required=True, metavar="VERB")
    status = verbs.add_parser("status", help="verify the database, its standbys and the state files; changes nothing")
    accept = verbs.add_parser(
        "accept",
        help="let a stopped server start with an older or different database",
        description="Let a stopped server start with a database that it refuses. Changes that this database lacks are "
        "lost to clients. Nothing is deleted: other copies are set aside, and garbage collection is paused.",
    )
    which = accept.add_mutually_exclusive_group()
    which.add_argument(
        "--from", dest="source", type=Path, metavar="DIR", help="use the copy in this standby or set-aside directory"
    )
    which.add_argument("--empty", action="store_true", help="begin with an empty database; accounts are kept")
    accept.add_argument("--force", action="store_true", help="accept a database that fails SQLite's integrity check")
    for verb in (status, accept):
        _add_settings(verb, ["data_dir", "devices"])


def _add_role(commands: "argparse._SubParsersAction[_Parser]", role: str) -> None:
    """The command of a role. It takes the flag of every setting, so that one settings line serves all roles; its help
    shows those that the role reads."""
    text = _ROLE_TEXTS[role]
    command = commands.add_parser(
        role,
        help=text,
        description=f"{text[0].upper()}{text[1:]}.\n\nEvery setting is a flag (--log-level), a variable "
        '(ZAPFS_LOG_LEVEL) or a line of a TOML file\n(log_level = "info"). Secrets have no flag.',
        usage=f"zapfs {role} [--config FILE] [--SETTING VALUE ...]",
        formatter_class=argparse.RawDescriptionHelpFormatter,
        add_help=False,
    )
    for flags, everything, shown in (
        (("-h", "--help"), False, "show this help"),
        (("--help-all",), True, "show this help with the rarely used settings"),
    ):
        command.add_argument(
            *flags, action=_RoleHelp, nargs=0, const=(role, everything), default=argparse.SUPPRESS, help=shown
        )
    _add_settings(command, list(SETTINGS), shown=False)


def _add_settings(command: argparse.ArgumentParser, names: list[str], *, shown: bool = True) -> None:
    """The flags of settings, old names included, and --config. `shown`: whether argparse's help lists them."""
    command.add_argument("--config", type=Path, metavar="FILE", help="TOML file with settings; also ZAPFS_CONFIG")
    for name in names:
        about = SETTINGS[name].metadata
        if about["secret"]:
            continue  # every process of the machine can read a command line
        text = reference.explanation(name) if shown else argparse.SUPPRESS
        if name in reference.SWITCHES:
            command.add_argument(flag_of(name), dest=name, action="store_const", const="true", help=text)
        else:
            command.add_argument(flag_of(name), dest=name, metavar=about["unit"].upper(), help=text)
        if about["old"]:
            command.add_argument(flag_of(about["old"]), dest=about["old"], help=argparse.SUPPRESS)


def _connection_flags() -> argparse.ArgumentParser:
    """The flags of commands that use the admin API."""
    common = argparse.ArgumentParser(add_help=False)
    common.add_argument(
        "--endpoint", metavar="URL", help=f"address of the admin API (default: admin_bind, or {ADMIN_ENDPOINT})"
    )
    common.add_argument(
        "--profile", metavar="NAME", help="a profile of ~/.config/zapfs/profiles.toml, or of the file in ZAPFS_PROFILES"
    )
    common.add_argument(
        "--ca-file", metavar="FILE", help="certificates (PEM) to trust instead of the system's; also ZAPFS_CA_FILE"
    )
    common.add_argument("--json", action="store_true", help="print the server's answer as JSON")
    _add_settings(common, ["data_dir", "dev"])
    return common


def _add_admin(admin: argparse.ArgumentParser) -> None:
    subjects = admin.add_subparsers(dest="subject", required=True, metavar="SUBJECT")
    add_commands(subjects, _connection_flags())


def _flags(given: argparse.Namespace) -> dict[str, str]:
    return {name: value for name in (*SETTINGS, *OLD_NAMES) if (value := getattr(given, name, None)) is not None}


def _environment(command: str, config: Path | None) -> dict[str, str]:
    """The environment as this command uses it. Only for a role is an unknown ZAPFS_ variable a mistake.

    systemd passes credentials to the server only. The commands that need its master key read them where the shipped
    units do, in `credentials` beside the settings."""
    if command in ROLES:
        return dict(os.environ)
    known = {variable_of(name) for name in ACCEPTED_NAMES} | {CONFIG_VARIABLE, CREDENTIALS_VARIABLE}
    environment = {name: value for name, value in os.environ.items() if name in known}
    file = config or environment.get(CONFIG_VARIABLE)
    if file and command in ("fsck", "database", "backup", "checkpoint"):
        credentials = Path(file).parent / "credentials"
        if os.access(credentials / "iam_master_key", os.R_OK):
            environment.setdefault(CREDENTIALS_VARIABLE, str(credentials))
    return environment


_COUNTS: Final = (
    ("managers", 3, "number of managers: 1, 3 or 5"),
    ("hosts", 6, "number of file hosts"),
    ("devices", 2, "number of devices of each file host"),
    ("workers", 1, "number of workers of each gateway and file host"),
)


def add_cluster_arguments(parser: argparse.ArgumentParser) -> None:
    """The arguments of `zapfs cluster`."""
    parser.add_argument(
        "--dir", type=Path, default=Path("cluster"), help="directory of the whole cluster (default: ./cluster)"
    )
    for name, default, text in _COUNTS:
        parser.add_argument(f"--{name}", type=int, default=default, metavar="N", help=f"{text} (default: {default})")
    parser.add_argument(
        "--gateways", type=int, default=0, metavar="N", help="number of gateways (default: 2; 1 without mariadbd)"
    )
    parser.add_argument("--sqlite", action="store_true", help="keep metadata in SQLite even if mariadbd is installed")
    parser.add_argument("--any-ports", action="store_true", help="use free ports instead of the documented ones")
