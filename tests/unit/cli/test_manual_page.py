"""`zapfs man`: the page names every command, setting and variable, and is in the language of man(1)."""

import re
import shlex

from app.cli import command
from app.cli.admin.argument_help import ARGUMENTS
from app.cli.admin.commands import ADMIN_COMMANDS, SINGLE_COMMANDS
from app.cli.manual_page import EXAMPLES, manual_page
from app.config.settings import CLIENT_VARIABLES, CONFIG_VARIABLE, SETTINGS, flag_of, variable_of

MACROS = {".TH", ".SH", ".SS", ".TP", ".PP", ".RS", ".RE", ".nf", ".fi", ".br", ".nh", ".ad"}
PAGE = manual_page(command.build_parser(), "1.2.3")
TEXT = re.sub(r"\\f[BIR]|\\:", "", PAGE).replace("\\-", "-").replace("\n", " ")


def test_every_command_is_there_with_its_text_and_arguments() -> None:
    named = {f"{subject} {verb}": one for subject, verbs in ADMIN_COMMANDS.items() for verb, one in verbs.items()}
    for name, one in {**named, **SINGLE_COMMANDS}.items():
        arguments = [f"[{word[:-1].upper()}]" if word[-1] in "?*" else word.upper() for word in one.names]
        assert f".TP zapfs admin {' '.join([name, *arguments])}" in TEXT, name
        assert one.text.replace("`", "") in TEXT, name
    for name in ("version", "server", "manager", "metadata", "file", "cluster", "migrate", "fsck", "completion", "man"):
        assert f".TP {name} " in TEXT, name
    assert all(text.replace("`", "") in TEXT for text in ARGUMENTS.values())


def test_every_setting_and_variable_is_there() -> None:
    for name, setting in SETTINGS.items():
        assert f".TP {variable_of(name) if setting.metadata['secret'] else flag_of(name)}" in TEXT, name
        assert setting.metadata["reason"].replace("`", "") in TEXT, name
    assert all(variable in TEXT for variable in (*CLIENT_VARIABLES, CONFIG_VARIABLE))


def test_lines_are_text_or_known_macros() -> None:
    assert PAGE.isascii()
    assert {line.split()[0] for line in PAGE.splitlines() if line.startswith((".", "'"))} <= MACROS
    assert '"ZapFS 1.2.3"' in PAGE


def test_examples_are_commands() -> None:
    for line in "\n".join(EXAMPLES.values()).splitlines():
        words = shlex.split(line)
        assert words[0] == "export" or command.build_parser().parse_args(words[1:]).command == words[1]
