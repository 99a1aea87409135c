"""`zapfs --help` lists the commands by task."""

import re

from app.cli.command import build_parser
from app.cli.command_tree import list_commands


def test_every_command_is_listed_once_under_a_task():
    text = build_parser().format_help()
    listed = re.findall(r"(?m)^  (\w[\w-]*)(?:  |$)", text)
    assert sorted(listed) == sorted(name for name, _ in list_commands(build_parser())[0].subcommands)
    assert re.findall(r"(?m)^(\w.*):$", text)[0] == "run a server"
    assert listed[0] == "server"


def test_the_commands_for_minio_exist():
    examples = re.findall(r"(?m)^  zapfs (.+?)  ", build_parser().format_help().partition("replace MinIO")[2])
    commands = {command.words: command for command in list_commands(build_parser())}
    assert examples
    for example in set(examples) - {"mc"}:  # it has a parser of its own
        words = example.split()
        command = commands[tuple(word for word in words if word.isalpha())]
        assert {word for word in words if word.startswith("--")} <= {flag.flag for flag in command.flags}
