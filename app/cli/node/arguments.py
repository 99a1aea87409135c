"""The arguments of `zapfs node`, and how other commands find the roles of a node. Every command imports this."""

import argparse
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

from app.config.settings import CONFIG_VARIABLE, Settings, resolve_settings, variable_of
from app.core.typed_text import parse_toml

DEFAULT_DIRECTORY: Final = Path("/var/lib/zapfs/node")
DEFAULT_CONFIG: Final = Path("/etc/zapfs/node.toml")
_RECORD: Final = "node.json"
_SERVER_MARKER: Final = "zapfs.json"
_MEMBER_VERBS: Final = ("members", "continue-without")
_DRY_RUN_HELP: Final = "only make the checks, and warn if the usable space would fall or not grow"
AddSettings = Callable[[argparse.ArgumentParser, list[str]], None]


def add_commands(commands: "argparse._SubParsersAction[Any]", add_settings: AddSettings) -> None:
    """Add `zapfs node` and its verbs."""
    node = commands.add_parser("node", help="create or join a cluster, and run all roles of this machine")
    verbs = node.add_subparsers(dest="verb", required=True, metavar="VERB")
    init = _add_verb(verbs, "init", "create a cluster on this machine, start its service, and print two join tokens")
    join = _add_verb(verbs, "join", "add this machine to a cluster with a token, and start its service")
    run = _add_verb(verbs, "run", "run the roles of a machine that belongs to a cluster; it never creates one")
    token = _add_verb(verbs, "token", "print a token with which one machine can join; needs the master key")
    join.add_argument("token", nargs="?", metavar="TOKEN", help="the join token (default: read from standard input)")
    join.add_argument("--token-file", type=Path, metavar="FILE", help="read the token from this file")
    join.add_argument("--dry-run", action="store_true", help=_DRY_RUN_HELP)
    init.add_argument(
        "--tokens-to", type=Path, metavar="DIR", help="write the tokens to the files token-1 and token-2 in DIR"
    )
    init.add_argument(
        "--from-server", type=Path, metavar="DIR", help="take over the stopped server that has this data directory"
    )
    for verb in (init, join):
        verb.add_argument("--name", help="permanent name of this machine (default: its host name)")
        verb.add_argument("--address", help="IP address or host name at which the other machines reach this one")
        verb.add_argument(
            "--foreground", action="store_true", help="run the roles in this process instead of a systemd service"
        )
        add_settings(verb, ["devices", "zone"])
    run.add_argument(
        "--check", action="store_true", help="only check the settings, certificates, MariaDB and new devices"
    )
    token.add_argument(
        "--storage-only", action="store_true", help="the machine only stores data, and gets no master key"
    )
    token.add_argument("--replace", default="", metavar="MACHINE", help="the machine takes the place of this lost one")
    token.add_argument("--seconds", type=int, metavar="N", help="how long it is valid (default: 3600; at most 86400)")
    changes = _add_changes(verbs)
    for verb in (init, join, run, token, *changes):
        verb.add_argument(
            "--data-dir", metavar="PATH", help=f"directory of the node and its roles (default: {DEFAULT_DIRECTORY})"
        )
    for verb in (run, token, *changes):
        add_settings(verb, [])


def _add_changes(verbs: "argparse._SubParsersAction[Any]") -> list[argparse.ArgumentParser]:
    configure = _add_verb(verbs, "configure", "show or change the settings and certificates that all machines share")
    rotate = _add_verb(verbs, "rotate", "replace the master key, the cluster secret and the secrets of the database")
    move = _add_verb(verbs, "move", "give this machine or all machines new addresses, without copying data")
    alone = _add_verb(
        verbs, "continue-alone", "make this machine a cluster again after the loss of the other voting nodes"
    )
    configure.add_argument("file", nargs="?", type=Path, metavar="FILE", help="TOML file with the settings to change")
    configure.add_argument("--set", action="append", default=[], metavar="NAME=VALUE", help="change one setting")
    configure.add_argument("--unset", action="append", default=[], metavar="NAME", help="stop sharing one setting")
    configure.add_argument("--undo", action="store_true", help="return to the settings before the last change")
    rotate.add_argument(
        "secrets", nargs="*", metavar="SECRET", help="master-key, cluster-secret or database (default: all)"
    )
    for verb in (configure, rotate):
        verb.add_argument("--allow-downtime", action="store_true", help="accept the restart of the only voting node")
    move.add_argument(
        "addresses",
        nargs="+",
        metavar="[NAME=]ADDRESS",
        help="new IP address or host name of this or the named machine",
    )
    move.add_argument(
        "--not-a-copy",
        action="store_true",
        help="confirm that the cluster runs nowhere else; otherwise two clusters accept writes",
    )
    alone.add_argument(
        "--never-restart", nargs="+", metavar="NAME", help="confirm that these machines will never start again"
    )
    disk = _add_verb(verbs, "replace-disk", "use an empty disk that is mounted in place of a failed one")
    disk.add_argument("path", metavar="PATH", help="the directory of the failed device, as in --devices")
    disk.add_argument("--lost", action="store_true", help="give up the old disk even if it may have the only copy")
    new = _add_verb(verbs, "add-disk", "add empty, mounted disks to this machine while it is running")
    new.add_argument("paths", nargs="+", metavar="PATH", help="a directory on a new disk, such as /disks/b/zapfs")
    new.add_argument("--force", action="store_true", help="add the disks even if that reduces the usable space")
    for verb in (disk, new):
        verb.add_argument("--dry-run", action="store_true", help=_DRY_RUN_HELP)
    return [configure, rotate, move, alone, disk, new]


def _add_verb(verbs: "argparse._SubParsersAction[Any]", name: str, text: str) -> argparse.ArgumentParser:
    description = f"{text[0].upper()}{text[1:]}. Settings are read from {DEFAULT_CONFIG} if it exists."
    parser: argparse.ArgumentParser = verbs.add_parser(name, help=text, description=description)
    return parser


def role_file(root: Path, *roles: str) -> Path | None:
    """The generated settings file of the first of these roles that the node has."""
    return next((path for role in roles if os.access(path := root / f"{role}.toml", os.R_OK)), None)


def settings_of_role(
    given: argparse.Namespace, settings: Settings, flags: Mapping[str, str], environment: Mapping[str, str]
) -> Settings:
    """For a command on a machine that `zapfs node` runs: the settings of the role that the command is about.
    Otherwise `settings`. Raises SettingsError."""
    root = settings.data_dir
    if not os.path.exists(root / _RECORD):
        is_chosen = given.config or "data_dir" in flags or {CONFIG_VARIABLE, variable_of("data_dir")} & set(os.environ)
        if is_chosen or os.path.exists(root / _SERVER_MARKER):
            return settings
        root = DEFAULT_DIRECTORY
    if given.command == "admin":
        file = role_file(root, "manager", "gateway")
    elif given.command == "database" and given.verb in _MEMBER_VERBS:
        file = role_file(root, "database")
    else:
        file = role_file(root, "gateway", *(["file"] if given.command == "health" else []))
    if file is None:
        return settings
    planned = {variable_of(name) for name in parse_toml(file.read_bytes())}
    others = {name: value for name, value in environment.items() if name not in planned}
    return resolve_settings({name: value for name, value in flags.items() if name != "data_dir"}, others, file)
