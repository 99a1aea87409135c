"""`zapfs --help` lists the commands by task, and the help of a command begins with its own arguments."""

import re

import pytest

from app.cli.command import build_parser
from app.cli.command_tree import list_commands
from app.config.settings import ROLES


def test_every_command_is_listed_once_under_a_task():
    text = build_parser().format_help()
    listed = re.findall(r"(?m)^  (\w[\w-]*)(?:  |$)", text)
    assert sorted(listed) == sorted(name for name, _ in list_commands(build_parser())[0].subcommands)
    assert re.findall(r"(?m)^(\w.*):$", text)[0] == "run ZapFS"
    assert listed[0] == "server"


def test_the_recommended_commands_exist():
    examples = re.findall(r"(?m)^  zapfs (.+?)  ", build_parser().format_help().partition("for each task")[2])
    commands = {command.words: command for command in list_commands(build_parser())}
    assert examples
    for example in set(examples) - {"mc"}:  # it has a parser of its own
        words = example.split()
        command = commands[tuple(word for word in words if word.isalpha())]
        assert not command.subcommands
        assert {word for word in words if word.startswith("--")} <= {flag.flag for flag in command.flags}


def help_of(words, capsys):
    with pytest.raises(SystemExit):
        build_parser().parse_args([*words, "--help"])
    return capsys.readouterr().out


def test_partial_backups_and_schema_migration_are_listed_apart_and_name_the_usual_command(capsys):
    specialized = build_parser().format_help().partition("specialized commands")[2]
    for name, usual in {"checkpoint": "backup", "database": "backup", "migrate": "admin migrate run"}.items():
        assert f"\n  {name} " in specialized
        assert f"`zapfs {usual}`" in " ".join(help_of([name], capsys).split())


def test_every_command_shows_each_option_once_and_the_general_ones_last(capsys):
    for command in list_commands(build_parser()):
        if command.subcommands or command.words[0] in ROLES:
            continue
        own, _, general = help_of(command.words, capsys).partition("\ngeneral options:\n")
        own_flags, general_flags = (re.findall(r"(?m)^  (?:-\w, )?(--[\w-]+)", text) for text in (own, general))
        assert sorted(own_flags + general_flags) == sorted(flag.flag for flag in command.flags), command.words
        assert not {"--endpoint", "--config", "--help"} & set(own_flags), command.words


def test_usage_has_the_arguments_and_name_is_explained_for_its_subject(capsys):
    text = help_of(["admin", "key", "create"], capsys)
    assert text.startswith("usage: zapfs admin key create NAME [OPTION ...]\n")
    assert re.search(r"\n  NAME +name of the user to whom the key belongs\n", text)
