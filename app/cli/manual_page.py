"""`zapfs man` prints the manual page zapfs(1), generated from the parser and the settings."""

import argparse
import re
import textwrap
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from app.cli.command_tree import Argument, Command, list_commands
from app.config import reference
from app.config.settings import ROLES, SETTINGS, SUBJECTS

_WIDTH: Final = 78
_INTRODUCTION: Final = (
    "ZapFS is an S3-compatible object store. `zapfs server` runs it on one machine. `zapfs node` runs it on each "
    "machine of a cluster. `zapfs admin` administers either over the network.",
    "`zapfs COMMAND --help` describes each command. `zapfs man index` lists the pages of the manual, which begins "
    "with a guide, and `zapfs man PAGE` shows one.",
)
_ADMIN_INTRODUCTION: Final = (
    "`zapfs admin SUBJECT VERB` sends one request to the admin API. The endpoint and the credentials come from the "
    "flags, a profile, the environment, or the data directory of a local server, in this order. An endpoint without a "
    "scheme uses https, or http if it is a loopback address. In a cluster, any manager or gateway serves every command."
)
_SETTINGS_INTRODUCTION: Final = (
    "A setting can be given as a flag (--log-level debug), an environment variable (ZAPFS_LOG_LEVEL=debug), a line in "
    'the TOML file named by --config or ZAPFS_CONFIG (log_level = "debug") or, for secrets, a systemd credential. '
    "Earlier sources in this list take precedence.",
    "Secrets have no flag, because other users can see command lines. To read a secret from a file, append _FILE to "
    "the name of its variable. The file must be readable only by its owner.",
)
EXIT_CODES: Final[Mapping[str, str]] = {
    "0": "success, or a requested shutdown",
    "1": "the operation was rejected or failed; standard error has the reason",
    "2": "invalid arguments or settings; the same command would fail again",
    "3": "zapfs admin: the server is unreachable or busy; try again",
    "130": "interrupted with Ctrl-C",
    "141": "the output pipe was closed",
}
ENVIRONMENT: Final[Mapping[str, str]] = {
    "ZAPFS_CONFIG": "TOML file with settings, if --config is not given",
    "ZAPFS_NAME": "the setting NAME, in upper case",
    "CREDENTIALS_DIRECTORY": "directory in which systemd provides the credentials of a unit",
    "ZAPFS_ENDPOINT": "zapfs admin: address of the admin API, if --endpoint is not given",
    "ZAPFS_PROFILE": "zapfs admin: name of the profile, if --profile is not given",
    "ZAPFS_PROFILES": "zapfs admin: file with profiles",
    "ZAPFS_CA_FILE": "zapfs admin: PEM file with the certificate authorities to trust, instead of the system's",
    "ZAPFS_ACCESS_KEY, ZAPFS_SECRET_KEY": "zapfs admin: an access key",
    "ZAPFS_SESSION_TOKEN": "zapfs admin: the session token of a temporary access key",
    "ZAPFS_TOKEN": "zapfs admin: a bearer token, instead of an access key",
}
FILES: Final[Mapping[str, str]] = {
    "./data": "default data directory (setting data_dir)",
    "/etc/zapfs/ROLE.toml": "settings of the systemd units: server, manager, metadata, file",
    "/etc/zapfs/credentials/": "secrets of the systemd units, one per file",
    "/etc/zapfs/tls/": "certificates and their keys",
    "~/.config/zapfs/profiles.toml": (
        "profiles for zapfs admin. Each profile is a table with endpoint, access_key and secret_key. The file must be "
        "readable only by its owner"
    ),
}
EXAMPLES: Final[Mapping[str, str]] = {
    "Serve S3 to other machines. The first start prints the root access key:": (
        "export ZAPFS_DATA_DIR=/srv/zapfs\nzapfs server --s3-bind 0.0.0.0:8082"
    ),
    "In another shell on the same machine, create a user who can read all objects:": (
        "export ZAPFS_DATA_DIR=/srv/zapfs\n"
        "zapfs admin user create ann\n"
        "zapfs admin user attach ann arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess\n"
        "zapfs admin key create ann"
    ),
    "Limit the root account to 10 GiB:": "zapfs admin limit set account root --bytes 10GiB",
    "Back up everything to a directory:": "zapfs backup create /mnt/backup/zapfs",
    "Read and verify all objects:": "zapfs fsck",
}
"""Text -> commands. They work in this order."""


def manual_page(parser: argparse.ArgumentParser, release: str) -> str:
    """The page's source, for man(1)."""
    commands = list_commands(parser)
    plain = [one for one in commands if one.words and one.words[0] != "admin"]
    lines = [f'.TH ZAPFS 1 "" "ZapFS {release}" "User Commands"', ".nh", ".ad l", *_section("Name")]
    lines += ["zapfs \\- S3-compatible object store", *_section("Synopsis")]
    lines += [line for one in plain for line in (_usage(one), ".br")]
    lines += [_bold("zapfs admin") + " " + _italic("SUBJECT VERB") + " ...", *_section("Description")]
    lines += _paragraphs(_INTRODUCTION)
    lines += _section("Commands")
    for one in plain:
        lines += _entry(_bold(" ".join(one.words)), one.text)
        if one.words[0] not in ROLES:
            lines += _flags(flag for flag in one.flags if flag.flag != "--help")
    lines += [*_section("Administration"), *_paragraphs([_ADMIN_INTRODUCTION]), *_admin(commands)]
    lines += [*_section("Settings"), *_paragraphs(_SETTINGS_INTRODUCTION), *_settings()]
    for title, terms in (("Exit status", EXIT_CODES), ("Environment", ENVIRONMENT), ("Files", FILES)):
        lines += _section(title)
        lines += [line for term, text in terms.items() for line in _entry(_bold(term), text)]
    lines += _section("Examples")
    for text, example in EXAMPLES.items():
        lines += [*_wrapped(text), ".PP", ".RS 4", ".nf", _escaped(example), ".fi", ".RE", ".PP"]
    return "\n".join(lines[:-1])


def _admin(commands: Iterable[Command]) -> Iterable[str]:
    """Every command of `zapfs admin` by subject, then their flags and arguments, each meaning once."""
    below = [one for one in commands if len(one.words) > 1 and one.words[0] == "admin"]
    verbs = [one for one in below if not one.subcommands]
    shared = [flag for flag in verbs[0].flags if all(flag in one.flags for one in verbs) and flag.flag != "--help"]
    for subject in below:
        if subject.subcommands and len(subject.words) == 2:
            yield from _subsection(f"{' '.join(subject.words)}: {subject.text}")
            for one in verbs:
                if one.words[1] == subject.words[1]:
                    yield from _entry(_usage(one, without=shared), one.text)
    yield from _subsection("other zapfs admin commands")
    for one in verbs:
        if len(one.words) == 2:
            yield from _entry(_usage(one, without=shared), one.text)
    yield from _subsection("flags common to all zapfs admin commands")
    yield from _flags(shared)
    yield from _subsection("arguments and other flags")
    others = {argument for one in verbs for argument in (*one.flags, *one.arguments) if argument.flag != "--help"}
    ordered = sorted(others - set(shared), key=lambda one: (one.flag, one.metavar, one.text))
    for term, text in dict.fromkeys((_term(one), one.text) for one in ordered):
        yield from _entry(term, text)


def _settings() -> Iterable[str]:
    for subject in SUBJECTS:
        yield from _subsection(subject)
        for name, setting in SETTINGS.items():
            about = setting.metadata
            if about["subject"] == subject:
                flag, _, value = reference.term(name).partition(" ")
                roles = "all roles" if about["roles"] == ROLES else ", ".join(about["roles"])
                yield from _entry(f"{_bold(flag)} {_italic(value)}".strip(), f"{reference.explanation(name)} ({roles})")


def _flags(flags: Iterable[Argument]) -> Iterable[str]:
    found = [line for flag in flags for line in _entry(_term(flag), flag.text)]
    return [".RS", *found, ".RE"] if found else []


def _usage(command: Command, without: Sequence[Argument] = ()) -> str:
    """A command as it is typed, without some of its flags."""
    words = [_bold(" ".join(("zapfs", *command.words)))]
    if command.words[0] in ROLES:
        setting = _bold("--") + _italic("SETTING VALUE")
        return " ".join([*words, f"[{_bold('--config')} {_italic('FILE')}] [{setting}] ..."])
    flags = [flag for flag in command.flags if flag not in without and flag.flag != "--help"]
    for argument in (*command.arguments, *flags):
        words.append(f"[{_term(argument)}]" if argument.optional else _term(argument))
        words += ["..."] if argument.many else []
    return " ".join(words)


def _term(argument: Argument) -> str:
    return " ".join(filter(None, [_bold(argument.flag), _italic(argument.metavar)]))


# --- the language of manual pages


def _section(title: str) -> list[str]:
    return [f".SH {title.upper()}"]


def _subsection(title: str) -> list[str]:
    return [f'.SS "{_escaped(title)}"']


def _entry(term: str, text: str) -> list[str]:
    return [".TP", term, *_wrapped(text)]


def _paragraphs(texts: Iterable[str]) -> list[str]:
    return [line for text in texts for line in (".PP", *_wrapped(text))][1:]


def _wrapped(text: str) -> list[str]:
    """A paragraph in short lines. `code` becomes bold, and long lists of values may break at their commas."""
    marked = re.sub(r"`([^`]+)`", r"\\fB\1\\fR", _escaped(text))
    marked = re.sub(r",(?=\w)", r",\\:", marked)
    lines = textwrap.wrap(marked, _WIDTH, break_long_words=False, break_on_hyphens=False)
    return [_line(line) for line in lines]


def _bold(text: str) -> str:
    return f"\\fB{_escaped(text)}\\fR" if text else ""


def _italic(text: str) -> str:
    return f"\\fI{_escaped(text)}\\fR" if text else ""


def _escaped(text: str) -> str:
    text = text.replace("\\", "\\e").replace("-", "\\-")
    return re.sub(r"[^\x00-\x7f]", lambda found: f"\\[u{ord(found[0]):04X}]", text)


def _line(text: str) -> str:
    """A period or a quote at the start of a line would make it a command."""
    return f"\\&{text}" if text.startswith((".", "'")) else text
