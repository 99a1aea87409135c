"""What is said of settings: each role's help, and docs/reference/settings.md."""

import re

import pytest

from app.cli import command
from app.config import reference
from app.config.settings import ROLES, SETTINGS, SUBJECTS, flag_of, variable_of


def shown_help(role: str, flag: str, capsys: pytest.CaptureFixture[str]) -> str:
    with pytest.raises(SystemExit) as ended:
        command.main([role, flag])
    assert ended.value.code == 0
    return capsys.readouterr().out


def named(text: str) -> set[str]:
    """Settings that have an entry of their own."""
    terms = set(re.findall(r"^  (--[a-z0-9-]+|ZAPFS_[A-Z0-9_]+)", text, re.MULTILINE))
    return {name for name in SETTINGS if {flag_of(name), variable_of(name)} & terms}


def test_chart_schema_is_current() -> None:
    assert reference.CHART_SCHEMA.read_text() == reference.chart_schema(), "run `python -m app.config.reference`"


def test_settings_page_is_current() -> None:
    assert reference.PAGE.read_text() == reference.settings_page(), "run `python -m app.config.reference`"


@pytest.mark.parametrize("role", ROLES)
def test_the_help_of_a_role_shows_its_settings_and_no_others(role: str, capsys: pytest.CaptureFixture[str]) -> None:
    its = {name for name, setting in SETTINGS.items() if role in setting.metadata["roles"]}
    often = {name for name in its if not SETTINGS[name].metadata["rare"]}
    assert named(shown_help(role, "--help-all", capsys)) == its
    assert named(shown_help(role, "--help", capsys)) == often


def test_every_setting_has_a_subject_and_a_role_and_a_sentence() -> None:
    for name, setting in SETTINGS.items():
        about = setting.metadata
        assert about["subject"] in SUBJECTS, name
        assert about["roles"], name
        assert set(about["roles"]) <= {*ROLES, "database serve"}, name
        assert re.fullmatch(r"[A-Z0-9].*\.", about["reason"]), name


def test_defaults_have_a_unit() -> None:
    assert reference.explanation("shutdown_timeout_s").endswith("Default: 30 seconds.")
    assert reference.explanation("disk_reserve_bytes").endswith("Default: 256MiB.")
