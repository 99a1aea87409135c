"""Maintenance commands find the master key in `credentials` beside the settings."""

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
