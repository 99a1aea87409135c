"""The `zapfs` command: its arguments, and which module runs each command.

Exit codes: 0 done, 1 refused or failed, 2 wrong arguments or settings, 3 no response from the server (`zapfs admin`).
A command's module is imported when the command is given, so that `zapfs version` responds at once.
"""

import argparse
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from functools import cache
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final

from app.cli.backup import arguments as backup_arguments
from app.cli.login import arguments as login_arguments
from app.cli.minio_start import environment as minio_environment
from app.cli.node import arguments as node_arguments
from app.cli.output import (
    EXIT_INTERRUPTED,
    EXIT_PIPE_CLOSED,
    OutputFailed,
    print_error,
    print_lines,
    replace_closed_streams,
)
from app.cli.serve.role_start import serve_role
from app.config import reference, volume
from app.config.declaration import DATABASE_MEMBER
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
from app.core.foreign_text import Verbatim

ADMIN_ENDPOINT: Final = "http://127.0.0.1:8060"
_ROLE_TEXTS: Final[Mapping[str, str]] = {
    SERVER: "serve S3 and the admin API from one data directory",
    MANAGER: "run a cluster manager; a cluster has 1, 3 or 5 managers",
    GATEWAY: "run a cluster gateway, which serves the S3 API",
    FILE_HOST: "run a cluster file host, which stores object data on its devices",
}
_HELP_WIDTHS: Final = (80, 110)
_SUGGESTIONS_MAX: Final = 3
_MEMBER_VERBS: Final = ("serve", "members", "continue-without")
_QUICK_COMMANDS: Final = (*ROLES, "health", "login")
_PAIRED_SECRETS: Final[tuple[str, ...]] = ("backup_secret_key", "ldap_bind_password")  # other settings require them
_SHELLS: Final = ("bash", "zsh", "fish")


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command; returns its exit code."""
    replace_closed_streams()
    if os.getpid() == 1:  # of a container: the kernel drops signals that have no handler, so a stop would do nothing
        signal.signal(signal.SIGTERM, signal.default_int_handler)
    words = sys.argv[1:] if arguments is None else list(arguments)
    try:
        if words[:1] == ["mc"]:  # for the image's /usr/bin/mc
            from app.cli.mc import command

            return command.run(words[1:])
        return _run_command(parse_arguments(words))
    except KeyboardInterrupt:
        print_error("interrupted")
        return EXIT_INTERRUPTED
    except OutputFailed as error:
        if error.code != EXIT_PIPE_CLOSED:
            print_error(str(error))
        return error.code


def parse_arguments(words: list[str]) -> argparse.Namespace:
    """The arguments, with those flags of `server` that are MinIO's in `minio_flags`. Exits if they are wrong."""
    others, flags = minio_environment.split_flags(words)
    if others[:2] == ["minio", SERVER]:  # MinIO's image accepts its program's name as the first argument
        del others[0]
    words = others if others[:1] == [SERVER] else words
    given = build_parser(words[0] if words and words[0] in _QUICK_COMMANDS else "").parse_args(words)
    if given.command == SERVER:
        given.minio_flags = flags
    return given


def _run_command(given: argparse.Namespace) -> int:
    if given.command in _DOCUMENTS:
        return _print_document(given)
    if given.command == "login":
        from app.cli.login import command

        return command.run(given)
    if given.command == "install":
        from app.cli import install

        return install.run()
    if given.command == "cluster":
        from app.cli.serve import local_cluster

        return local_cluster.run(given)
    try:
        if given.command == SERVER:
            return _start_server(given)
        if given.command == "node":
            from app.cli.node import command as node

            return node.run(given, _flags(given))
        needs_keys = vars(given).get("from_sqlite") or vars(given).get("delete_minio_files")
        environment = _environment("database" if needs_keys else given.command, given.config)
        settings = resolve_settings(_flags(given), environment, given.config)
        if given.command not in ROLES:
            settings = node_arguments.settings_of_role(given, settings, _flags(given), environment)
    except SettingsError as error:
        for mistake in error.mistakes:
            print_error(mistake)
        return 2
    return _run_with_settings(given, replace(settings, data_dir=volume.find_data_dir(settings.data_dir)))


def _run_with_settings(given: argparse.Namespace, settings: Settings) -> int:
    if given.command in ROLES:
        return serve_role(given.command, settings)
    if minio_environment.variables_of(os.environ) and not (settings.iam_master_key or settings.iam_master_key_file):
        from app.cli.minio_start.form import master_key_setting

        settings = replace(settings, **master_key_setting(os.environ, settings.data_dir))
    if given.command in ("fsck", "migrate"):
        return _maintain(given, settings)
    if given.command == "health":
        from app.cli import health

        return health.run(settings.data_dir, live=given.live)
    return _administer(given, settings)


def _start_server(given: argparse.Namespace) -> int:
    """Raises SettingsError."""
    from app.cli.minio_start import form

    minio = form.translate(given, given.minio_flags, os.environ)
    settings = resolve_settings(_flags(given), os.environ, given.config, minio.settings, is_server=True)
    settings, warnings = volume.with_volume_buckets(replace(settings, data_dir=volume.find_data_dir(settings.data_dir)))
    for notice in (*minio.notices, *warnings):
        print_error(notice)
    if given.check_takeover:
        from app.cli.serve import takeover_check

        return takeover_check.run(settings)
    if form.IMAGE_VARIABLE in os.environ and os.geteuid() == 0:
        from app.cli.minio_start.privileges import drop_privileges

        try:
            if reason := drop_privileges(settings):
                print_error(f"running as root, because {reason}")
        except OSError as error:
            print_error(f"{error.filename} cannot be used: {error.strerror}. Mount a writable volume there")
            return 1
    with minio.providing_files():
        return serve_role(SERVER, settings)


def _maintain(given: argparse.Namespace, settings: Settings) -> int:
    from app.cli import maintenance

    if given.command == "fsck":
        return maintenance.fsck(settings, resume=given.resume)
    if given.delete_minio_files:
        from app.cli import minio_files

        return minio_files.delete(settings, force=given.force)
    if given.from_sqlite:
        from app.cli.backup import database

        return database.move_from_sqlite(settings)
    return maintenance.migrate(settings, new_database=given.new_database)


def _administer(given: argparse.Namespace, settings: Settings) -> int:
    if given.command in ("backup", "checkpoint"):
        from app.cli.backup import command

        return command.run(given, settings)
    if given.command == "database" and given.verb in _MEMBER_VERBS:
        from app.cli.serve import database_member

        return database_member.run(given, settings)
    if given.command == "database" and given.verb in backup_arguments.DATABASE_VERBS:
        from app.cli.backup import database

        return database.run(given, settings)
    if given.command == "database":
        from app.cli import database_commands

        return database_commands.run(given, settings)
    from app.cli.admin import client as admin

    return admin.run(given, settings)


_DOCUMENTS: Final = ("version", "completion", "man")
"""Commands that print a text."""


def _print_document(given: argparse.Namespace) -> int:
    from importlib.metadata import version

    if given.command == "version":
        print_lines([f"zapfs {version('zapfs')}"])
    elif given.command == "completion":
        from app.cli.completion import completion_script

        print_lines([Verbatim(completion_script(build_parser(), given.shell))])
    elif given.page is not None or (sys.stdout.isatty() and not shutil.which("man")):
        from app.cli.manual import show_page

        return show_page("index" if given.page is None else given.page)
    else:
        from app.cli.manual_page import manual_page

        page = manual_page(build_parser(), version("zapfs"))
        if sys.stdout.isatty() and (viewer := shutil.which("man")):
            return subprocess.run([viewer, "--local-file", "-"], input=page.encode(), check=False).returncode  # noqa: S603
        print_lines([Verbatim(page)])
    return 0


class _Parser(argparse.ArgumentParser):
    """Suggests a similar command or flag when one is unknown. The parsers of all commands are of this class."""

    commands: Mapping[str, "_Parser"] = MappingProxyType({})
    """The subcommands by name, old names included."""

    def add_subparsers(self, **options: Any) -> Any:
        """As in the library."""
        action = super().add_subparsers(**options)
        self.commands = action.choices
        return action

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> tuple[Any, list[str]]:
        """As in the library, but an unknown argument ends the program."""
        words = sys.argv[1:] if args is None else list(args)
        if self.commands and words:
            self._check_command(words[0])
        found, unknown = super().parse_known_args(words, namespace)
        if unknown:
            wrong = [argument.partition("=")[0] for argument in unknown if argument.startswith("--")]
            near = [flag for argument in wrong for flag in _close_matches(argument, self._flags(), n=1)]
            self.error(f"unrecognized arguments: {' '.join(unknown)}{_suggestion(near[:1])}")
        return found, unknown

    def format_usage(self) -> str:
        """As in the library, but without the list of options."""
        self._arrange()
        return super().format_usage()

    def format_help(self) -> str:
        """As in the library, but the command's own arguments come first."""
        self._arrange()
        return super().format_help()

    def _arrange(self) -> None:
        from app.cli.help_layout import put_own_arguments_first

        if not self.commands:
            put_own_arguments_first(self)

    def _flags(self) -> list[str]:
        return [flag for action in self._actions for flag in action.option_strings]

    def _check_command(self, word: str) -> None:
        """Ends the program unless the word is a subcommand or a flag of this parser, which may be abbreviated."""
        if word in self.commands or (word.startswith("-") and any(flag.startswith(word) for flag in self._flags())):
            return
        if word.startswith("-"):
            flag = word.partition("=")[0]
            near = _close_matches(flag, self._flags(), n=1, cutoff=0.75)
            self.error(f"expected a command, not {flag}{_suggestion(near)}. Options go after the complete command")
        if word == "help":  # the closest name is `health`
            self.error(f"unknown command 'help' (did you mean `{self.prog} --help`?)")
        # A name that exists one level down is more likely than a typing error: `zapfs user` for `zapfs admin user`.
        meant = [below.commands[word] for below in self.commands.values() if word in below.commands]
        meant = meant or [self.commands[name] for name in _close_matches(word.lower(), self.commands)]
        near = list(dict.fromkeys(f"`{parser.prog}`" for parser in meant))[:_SUGGESTIONS_MAX]
        self.error(f"unknown command {word!r}{_suggestion(near)}. `{self.prog} --help` lists the commands")


def _close_matches(word: str, known: Iterable[str], n: int = 3, cutoff: float = 0.6) -> list[str]:
    import difflib  # here, because every process would keep it in memory

    return difflib.get_close_matches(word, known, n, cutoff)


def _suggestion(names: Sequence[str]) -> str:
    return f" (did you mean {' or '.join(names)}?)" if names else ""


class _RoleHelp(argparse.Action):
    """Prints the help of a role with its settings. `const`: the role, and whether rarely used settings are included."""

    def __call__(self, parser: argparse.ArgumentParser, *_: object) -> None:
        role, everything = self.const or ("", False)
        parser.epilog = reference.role_help(role, _help_width(), everything=everything)
        if not everything:
            parser.epilog += f"\n\n{reference.rare_count(role)} rarely used settings: zapfs {role} --help-all"
        parser.print_help()
        parser.exit()


def _help_width() -> int:
    least, most = _HELP_WIDTHS
    return min(max(shutil.get_terminal_size().columns, least), most)


@cache
def build_parser(only: str = "") -> argparse.ArgumentParser:
    """The parser of the whole command, or `only` of one of _QUICK_COMMANDS, which takes a tenth of the time."""
    top = _Parser(prog="zapfs", description="An S3-compatible object store.")
    commands = top.add_subparsers(dest="command", required=True, metavar="COMMAND")
    if only in ROLES:
        _add_role(commands, only)
    elif only == "login":
        _add_login(commands)
    elif only:
        _add_health(commands)
    else:
        from importlib.metadata import version

        from app.cli.help_layout import group_commands

        top.add_argument("--version", action="version", version=f"zapfs {version('zapfs')}")
        _add_all_commands(commands)
        group_commands(top, commands)
    return top


def _add_all_commands(commands: "argparse._SubParsersAction[_Parser]") -> None:
    commands.add_parser("version", help="print the version")
    for role in ROLES:
        _add_role(commands, role)
    commands.add_parser(
        "install",
        help="install the user and the systemd units, if ZapFS was installed with pipx or pip",
        description="Create the user zapfs and its directories, and install systemd units that run this installation. "
        "It starts no service. Run it as root, and again after each upgrade. The Debian package does not need it.",
    )
    node_arguments.add_commands(commands, _add_settings)
    add_cluster_arguments(commands.add_parser("cluster", help="run a complete cluster on this machine, for evaluation"))
    _add_migrate(commands)
    fsck = commands.add_parser("fsck", help="read all objects and report missing, damaged and orphaned data")
    fsck.add_argument(
        "--resume", action="store_true", help="do not read the chunks again that an interrupted check found intact"
    )
    _add_settings(fsck, ["data_dir"])
    _add_database(commands)
    _add_health(commands)
    _add_login(commands)
    _add_admin(commands)
    backup_arguments.add_commands(commands, _connection_flags(), _add_settings)
    completion = commands.add_parser(
        "completion",
        help="print a completion script for bash, zsh or fish",
        description="Print a shell completion script. Its first lines explain how to install it.",
    )
    completion.add_argument("shell", choices=_SHELLS, help="the shell to generate the script for")
    man = commands.add_parser(
        "man",
        help="show a page of the manual, or zapfs(1)",
        description="Show a page of the installed manual. Without PAGE, show zapfs(1), or the index if man is not "
        "installed. If the output is redirected, print the source of zapfs(1).",
    )
    man.add_argument(
        "page",
        nargs="?",
        metavar="PAGE",
        help="`index`, a name such as guide/backup, or the path that a message cites; append #SECTION to show one "
        "section, as in reference/recovery#previews",
    )


def _add_migrate(commands: "argparse._SubParsersAction[_Parser]") -> None:
    migrate = commands.add_parser(
        "migrate",
        help="upgrade the schema of a MySQL or MariaDB database that you run yourself",
        description="Apply schema migrations to the metadata database before you start a newer release. `zapfs node`, "
        "and a server with SQLite, do this by themselves. To copy data from another S3 server, use "
        "`zapfs admin migrate run`.",
    )
    migrate.add_argument(
        "--new-database", action="store_true", help="create an empty database even if the store previously had one"
    )
    other = migrate.add_argument_group("other tasks, instead of a schema migration")
    other.add_argument(
        "--from-sqlite", action="store_true", help="move the database of a stopped server or gateway to metadata_url"
    )
    other.add_argument(
        "--delete-minio-files", action="store_true", help="verify a finished takeover, and delete MinIO's files"
    )
    other.add_argument("--force", action="store_true", help="delete MinIO's files even if something was left behind")
    _add_settings(migrate, ["data_dir", "minio_takeover_from"])


def _add_login(commands: "argparse._SubParsersAction[_Parser]") -> None:
    login_arguments.add_arguments(commands.add_parser("login", help="sign in through OIDC or LDAP, for the AWS CLI"))


def _add_health(commands: "argparse._SubParsersAction[_Parser]") -> None:
    health = commands.add_parser("health", help="check whether the server of a data directory is ready")
    health.add_argument("--live", action="store_true", help="check only whether the server's processes respond")
    _add_settings(health, ["data_dir"])


def _add_database(commands: "argparse._SubParsersAction[_Parser]") -> None:
    database = commands.add_parser(
        "database",
        help="check or repair the metadata database, or run a member of a replicated one",
        description="Check or repair the metadata database, or run a member of a replicated one. A database backup "
        "contains no object data. To back up everything, use `zapfs backup`.",
    )
    verbs = database.add_subparsers(dest="verb", required=True, metavar="VERB")
    status = verbs.add_parser(
        "status", help=("verify the database, its standbys and the state files without changing them")
    )
    accept = verbs.add_parser(
        "accept",
        help="let a stopped server start with an older or different database",
        description=(
            "Let a stopped server start with a database that it would otherwise reject. Clients lose any changes that "
            "are missing from this database. Nothing is deleted: other copies are set aside, and garbage collection "
            "is paused."
        ),
    )
    which = accept.add_mutually_exclusive_group()
    which.add_argument(
        "--from", dest="source", type=Path, metavar="DIR", help="use the copy in this standby or set-aside directory"
    )
    which.add_argument("--empty", action="store_true", help="start with an empty database; accounts are kept")
    accept.add_argument("--force", action="store_true", help="accept a database that fails SQLite's integrity check")
    for verb in (status, accept):
        _add_settings(verb, ["data_dir", "devices"])
    backup_arguments.add_database_verbs(verbs, _add_settings)
    _add_member_verbs(verbs)


def _add_member_verbs(verbs: "argparse._SubParsersAction[_Parser]") -> None:
    serve = verbs.add_parser(
        "serve",
        help="run a member of a cluster's replicated database",
        description="Run and supervise one MariaDB Galera server. Requires the secrets ZAPFS_CLUSTER_SECRET and "
        "ZAPFS_DATABASE_PASSWORD. See docs/reference/database.md.",
    )
    own = [name for name, setting in SETTINGS.items() if DATABASE_MEMBER in setting.metadata["roles"]]
    _add_settings(serve, ["data_dir", "log_level", *own])
    members = verbs.add_parser("members", help="list the members of the replicated database; exit 0 if all are synced")
    members.add_argument("--local", action="store_true", help="check only the member that --advertise names")
    members.add_argument("--wait", type=int, default=0, metavar="SECONDS", help="wait this long until they are synced")
    members.add_argument("--json", action="store_true", help="print JSON")
    without = verbs.add_parser(
        "continue-without",
        help="start the replicated database although members cannot return",
        description="Start a stopped replicated database without some members. Writes that only they had are lost.",
    )
    without.add_argument(
        "members",
        nargs="+",
        metavar="MEMBER",
        help="name of a voting node, or HOST or HOST:PORT as in database_members",
    )
    without.add_argument("--yes", action="store_true", help="confirm that these members are stopped, and continue")
    without.add_argument(
        "--new-database", action="store_true", help="create an empty database if no remaining member has a copy"
    )
    for verb in (members, without):
        _add_settings(verb, ["data_dir", "database_members", "advertise"])


def _add_role(commands: "argparse._SubParsersAction[_Parser]", role: str) -> None:
    """The command of a role. It takes the flag of every setting, so that one settings line serves all roles; its help
    shows those that the role reads."""
    text = _ROLE_TEXTS[role]
    command = commands.add_parser(
        role,
        help=text,
        description=(
            f"{text[0].upper()}{text[1:]}.\n\nA setting can be given as a flag (--log-level), an environment "
            'variable\n(ZAPFS_LOG_LEVEL) or a line in a TOML file (log_level = "info").\nSecrets have no flag.'
        ),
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
    if role == SERVER:
        command.add_argument(
            "--check-takeover",
            action="store_true",
            help="do not start, but list what the takeover of a MinIO volume would refuse; MinIO may be running",
        )
        minio_environment.add_arguments(command)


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
        "--endpoint",
        metavar="URL",
        help="address of the admin API, or several separated by commas; HOST:PORT means https, or http for a loopback "
        f"address; also ZAPFS_ENDPOINT (default: admin_bind, or {ADMIN_ENDPOINT})",
    )
    common.add_argument(
        "--profile",
        metavar="NAME",
        help=("a profile in ~/.config/zapfs/profiles.toml, or in the file named by ZAPFS_PROFILES"),
    )
    common.add_argument(
        "--ca-file", metavar="FILE", help="certificates (PEM) to trust instead of the system's; also ZAPFS_CA_FILE"
    )
    common.add_argument("--json", action="store_true", help="print the server's response as JSON")
    _add_settings(common, ["data_dir", "dev"])
    return common


def _add_admin(commands: "argparse._SubParsersAction[_Parser]") -> None:
    from app.cli.admin import overview
    from app.cli.admin.commands import add_commands

    admin = commands.add_parser(
        "admin",
        help="administer a running server or cluster",
        usage="zapfs admin SUBJECT [VERB] [ARGUMENT ...] [OPTION ...]",
        description=overview.description(_help_width()),
        epilog=overview.epilog(_help_width()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    subjects = admin.add_subparsers(  # the description lists them by task, in place of argparse's flat list
        dest="subject", required=True, metavar="SUBJECT", prog=admin.prog, help=argparse.SUPPRESS
    )
    add_commands(subjects, _connection_flags())


def _flags(given: argparse.Namespace) -> dict[str, str]:
    return {name: value for name in (*SETTINGS, *OLD_NAMES) if (value := getattr(given, name, None)) is not None}


def _environment(command: str, config: Path | None) -> dict[str, str]:
    """The environment as this command uses it. Only for a role is an unknown ZAPFS_ variable a mistake.

    systemd passes credentials to the server only. A command that needs one of them reads them where the shipped
    units do, in `credentials` beside the settings."""
    if command in ROLES:
        return dict(os.environ)
    known = {variable_of(name) for name in ACCEPTED_NAMES} | {CONFIG_VARIABLE, CREDENTIALS_VARIABLE}
    environment = {name: value for name, value in os.environ.items() if name in known}
    file = config or environment.get(CONFIG_VARIABLE)
    needed = _PAIRED_SECRETS
    if command in ("fsck", "database", "backup", "checkpoint"):
        needed += ("iam_master_key", "database_password")
    if file:
        credentials = Path(file).parent / "credentials"
        if any(os.access(credentials / name, os.R_OK) for name in needed):
            environment.setdefault(CREDENTIALS_VARIABLE, str(credentials))
            key_file, key = (
                variable_of("iam_master_key_file"),
                Path(environment[CREDENTIALS_VARIABLE], "iam_master_key"),
            )
            if key_file in environment and os.path.realpath(environment[key_file]) == os.path.realpath(key):
                del environment[key_file]  # one key that is named twice is no contradiction
    return environment


_COUNTS: Final = (
    ("managers", 3, "number of managers: 1, 3 or 5"),
    ("hosts", 6, "number of file hosts"),
    ("devices", 2, "number of devices per file host"),
    ("workers", 1, "number of workers per gateway and file host"),
)


def add_cluster_arguments(parser: argparse.ArgumentParser) -> None:
    """The arguments of `zapfs cluster`."""
    parser.add_argument(
        "--dir", type=Path, default=Path("cluster"), help="directory for the cluster's files (default: ./cluster)"
    )
    for name, default, text in _COUNTS:
        parser.add_argument(f"--{name}", type=int, default=default, metavar="N", help=f"{text} (default: {default})")
    parser.add_argument(
        "--gateways", type=int, default=0, metavar="N", help="number of gateways (default: 2; 1 without mariadbd)"
    )
    parser.add_argument(
        "--databases",
        type=int,
        choices=(1, 3, 5),
        metavar="N",
        help="number of database servers: 1, or 3 or 5 with Galera (default: as in the last run, or 1)",
    )
    parser.add_argument("--sqlite", action="store_true", help="keep metadata in SQLite even if mariadbd is installed")
    parser.add_argument("--any-ports", action="store_true", help="use free ports instead of the documented ones")
    parser.add_argument(
        "--port-range", type=_port_range, metavar="FIRST-LAST", help="choose the ports of new nodes from this range"
    )


def _port_range(text: str) -> range:
    first, _, last = (part.strip() for part in text.partition("-"))
    if not (first.isdecimal() and last.isdecimal() and 0 < int(first) <= int(last) <= 65_535):
        raise argparse.ArgumentTypeError(f"{text!r} is not a range of ports, such as 20000-20099")
    return range(int(first), int(last) + 1)
