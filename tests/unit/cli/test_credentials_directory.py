"""Commands find the secrets that they need in `credentials` beside the settings."""

import pytest

from app.cli import main


@pytest.mark.parametrize(("name", "cause"), [("credentials/iam_master_key", "specify --from"), ("other", "only one")])
def test_variable_may_name_the_same_key_file_but_no_other(tmp_path, monkeypatch, capsys, name, cause):
    (tmp_path / "credentials").mkdir()
    for file in ("credentials/iam_master_key", "other"):
        (tmp_path / file).write_text("MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIzNDU2Nzg5MDE=")
    (tmp_path / "metadata.toml").touch()
    monkeypatch.setenv("ZAPFS_IAM_MASTER_KEY_FILE", str(tmp_path / name))
    assert main(["database", "backups", "--config", str(tmp_path / "metadata.toml")]) == 2
    assert cause in capsys.readouterr().err


@pytest.mark.parametrize("command", [["admin", "check"], ["backup", "status"], ["health"]])
@pytest.mark.parametrize(
    ("secret", "settings"),
    [
        ("backup_secret_key", 'server_backup_to = "https://backup.test/bucket"\nbackup_access_key = "key"'),
        ("ldap_bind_password", 'ldap_url = "ldaps://ldap.test"\nldap_bind_dn = "cn=zapfs"\nldap_user_base = "dc=test"'),
    ],
    ids=["backup", "ldap"],
)
def test_secret_that_the_settings_require_is_read_from_the_credentials(tmp_path, capsys, command, secret, settings):
    config = tmp_path / "server.toml"
    config.write_text(f'data_dir = "{tmp_path}/data"\n{settings}\n')
    main([*command, "--config", str(config)])
    assert secret in capsys.readouterr().err
    (tmp_path / "credentials").mkdir()
    (tmp_path / "credentials" / secret).write_text("a-long-secret")
    main([*command, "--config", str(config)])
    error = capsys.readouterr().err
    assert secret not in error
    assert f"{tmp_path}/data" in error
