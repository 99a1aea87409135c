"""Every setting, command, option and health condition of a release is still taken, under its old name."""

import argparse
import json
from pathlib import Path

import pytest

from app.cli import command
from app.config import settings
from app.core.health.codes import KINDS

RELEASES = sorted(path.parent for path in Path(__file__).parent.glob("*/interface.json"))
UNKNOWN = "no such setting"


def commands(parser, name="zapfs"):
    """Each command's full name with its parser; an alias is a name of its own."""
    found = {name: parser}
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for word, below in action.choices.items():
                found |= commands(below, f"{name} {word}")
    return found


def interface(release):
    return json.loads((release / "interface.json").read_text())


@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)
def test_every_command_of_a_release_takes_its_options(release):
    today = commands(command.build_parser())
    missing = []
    for name, expected in interface(release)["cli"].items():
        options = today[name]._option_string_actions if name in today else {}
        unknown = [option for option in expected["options"] if option not in options]
        if name == "zapfs server":  # MinIO's flags are taken out before argparse sees the arguments
            unknown = [each for each in unknown if not command.parse_arguments(["server", each, "x"]).minio_flags]
        missing += [f"{name} {option}" for option in unknown]
        if name not in today:
            missing.append(name)
    assert missing == []


@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)
def test_every_setting_of_a_release_is_a_variable_and_a_line_of_the_file(release, tmp_path):
    missing = []
    for name in interface(release)["settings"]:
        file = tmp_path / "settings.toml"
        file.write_text(f'{name} = "?"\n')
        for source, environ, given in (("variable", {f"ZAPFS_{name.upper()}": "?"}, None), ("file", {}, file)):
            try:
                settings.resolve_settings({}, environ, given)
            except settings.SettingsError as error:
                missing += [f"{source}: {mistake}" for mistake in error.mistakes if UNKNOWN in mistake]
    assert missing == []


def test_every_health_condition_of_a_release_keeps_its_code():
    """Alerts and silences name them. They exist since 0.4.0."""
    codes = {code for release in RELEASES for code in interface(release).get("conditions", ())}
    assert codes
    assert codes - KINDS.keys() == set()


def test_a_setting_that_never_was_is_refused():
    with pytest.raises(settings.SettingsError, match=UNKNOWN):
        settings.resolve_settings({}, {"ZAPFS_NEVER_WAS": "?"})
