"""Every setting refuses a value of the wrong type with a message, and white space around a path changes nothing."""

from contextlib import suppress
from datetime import date

import pytest

from app.config import values
from app.config.settings import SETTINGS, SettingsError, resolve_settings

_MISTAKES = (1, 1.5, True, [1, 2], [[]], [{"a": 1}], {"a": 1}, date(2026, 1, 1), "~nobody-here/x", "é", "ldap://[", " ")


@pytest.mark.parametrize("value", _MISTAKES, ids=repr)
def test_every_setting_accepts_a_value_or_explains_the_refusal(value):
    for name, setting in SETTINGS.items():
        refusal = "must"
        try:
            setting.metadata["parse"](value)
        except ValueError as error:
            refusal = str(error)
        assert refusal.startswith(("must", "contains", "has", "begins")), name


@pytest.mark.parametrize("path", ["/var/lib/zapfs", "relative", "https://backups.example/bucket"])
def test_white_space_around_a_path_is_removed_or_refused(path):
    for name, setting in SETTINGS.items():
        if (parse := setting.metadata["parse"]) is not values.text:
            with suppress(ValueError):
                assert parse(f" {path}\t") == parse(path), name


@pytest.mark.parametrize("parse", [values.path, values.backup_destination])
def test_existing_directory_with_white_space_stays_in_use(tmp_path, parse):
    (tmp_path / "data ").mkdir()
    assert str(parse(f"{tmp_path}/data ")) == f"{tmp_path}/data "


def test_path_of_a_secret_file_is_read_like_any_other(tmp_path):
    (tmp_path / "token").write_text("0123456789")
    (tmp_path / "token").chmod(0o600)
    assert resolve_settings({}, {"ZAPFS_METRICS_TOKEN_FILE": f" {tmp_path}/token "}).metrics_token == "0123456789"
    with pytest.raises(SettingsError, match="no home directory"):
        resolve_settings({}, {"ZAPFS_METRICS_TOKEN_FILE": "~nobody-here/token"})
