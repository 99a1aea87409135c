"""Settings that were renamed are taken under their old names, from every source."""

import base64
from pathlib import Path

import pytest

from app.cli import command
from app.config.settings import OLD_NAMES, SETTINGS, SettingsError, flag_of, resolve_settings

KEY = base64.b64encode(bytes(range(32))).decode()
VALUES = {
    "shutdown_seconds": "7",
    "device": "/srv/one,/srv/two",
    "iam_master_keys_more": KEY,
    "ldap_role_of": "uid=ann,dc=test arn:aws:iam::123456789012:role/person",
    "out_after_s": "70",
    "transition_bytes_min": "1",
    "access_log_roll_s": "9",
    "notification_days": "2",
    "buffer_budget_bytes": "64MiB",
    "join": "127.0.0.1:8050",
}
DIRECTORY = {  # what ldap_role_map needs beside it
    "ZAPFS_LDAP_URL": "ldap://127.0.0.1:389",
    "ZAPFS_LDAP_USER_BASE": "dc=test",
    "ZAPFS_LDAP_TLS": "none",
}


def test_every_renamed_setting_is_tried_here() -> None:
    assert set(VALUES) == {old for old in OLD_NAMES if not old.endswith("_file")}
    assert set(OLD_NAMES) - set(VALUES) == {"iam_master_keys_more_file"}


@pytest.mark.parametrize("old", VALUES)
def test_an_old_name_gives_the_value_of_the_new_one(old: str, tmp_path: Path) -> None:
    new, file = OLD_NAMES[old], tmp_path / "settings.toml"
    beside = DIRECTORY if old.startswith("ldap") else {}
    expected = getattr(resolve_settings({}, beside | {f"ZAPFS_{new.upper()}": VALUES[old]}), new)
    assert expected != SETTINGS[new].default
    file.write_text(f'{old} = "{VALUES[old]}"\n')
    assert getattr(resolve_settings({}, beside | {f"ZAPFS_{old.upper()}": VALUES[old]}), new) == expected
    assert getattr(resolve_settings({}, beside, file), new) == expected
    assert getattr(resolve_settings({old: VALUES[old]}, beside), new) == expected


@pytest.mark.parametrize("old", VALUES)
def test_old_and_new_name_together_are_a_mistake_that_names_both(old: str) -> None:
    old_variable, new_variable = f"ZAPFS_{old.upper()}", f"ZAPFS_{OLD_NAMES[old].upper()}"
    with pytest.raises(SettingsError, match=f"{old_variable}: .*{new_variable}"):
        resolve_settings({}, {old_variable: VALUES[old], new_variable: VALUES[old]})


def test_a_new_flag_wins_over_an_old_name_in_the_settings_file(tmp_path: Path) -> None:
    file = tmp_path / "settings.toml"
    file.write_text('join = "127.0.0.1:1"\n')
    assert resolve_settings({"join_manager": "127.0.0.1:2"}, {}, file).join_manager == "127.0.0.1:2"


def test_old_and_new_flag_together_are_refused(capsys: pytest.CaptureFixture[str]) -> None:
    assert command.main(["manager", "--join", "127.0.0.1:1", "--join-manager", "127.0.0.1:2"]) == 2
    assert "--join: this is the old name of --join-manager" in capsys.readouterr().err


@pytest.mark.parametrize("old", [old for old in VALUES if not SETTINGS[OLD_NAMES[old]].metadata["secret"]])
def test_an_old_flag_is_taken(old: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert command.main(["file", flag_of(old), ""]) == 2
    assert f"{flag_of(old)}: must" in capsys.readouterr().err or old == "device" or old.startswith("ldap")


def test_old_names_of_secrets_are_found_in_files_and_credentials(tmp_path: Path) -> None:
    secret = tmp_path / "iam_master_keys_more"
    secret.write_text(KEY)
    secret.chmod(0o600)
    for given in ({"ZAPFS_IAM_MASTER_KEYS_MORE_FILE": str(secret)}, {"CREDENTIALS_DIRECTORY": str(tmp_path)}):
        assert resolve_settings({}, given).iam_master_keys_decrypt_only == (bytes(range(32)),)
    both = {"ZAPFS_IAM_MASTER_KEYS_MORE_FILE": str(secret), "ZAPFS_IAM_MASTER_KEYS_DECRYPT_ONLY": KEY}
    with pytest.raises(SettingsError, match=r"MORE_FILE: .*DECRYPT_ONLY is also set"):
        resolve_settings({}, both)
