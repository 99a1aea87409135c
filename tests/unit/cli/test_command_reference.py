"""The generated command reference, docs/reference/commands.md."""

from app.cli.command import build_parser
from app.cli.command_tree import list_commands
from app.cli.reference import PAGE, commands_page


def test_command_reference_is_current():
    assert PAGE.read_text() == commands_page(), "run `python -m app.cli.reference`"


def test_command_reference_has_the_usage_of_every_command():
    page = commands_page()
    names = [" ".join(command.words) for command in list_commands(build_parser()) if not command.subcommands]
    assert [name for name in names if f"| `zapfs {name}" not in page] == []
