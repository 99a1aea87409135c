"""Secrets from files of their own, from systemd's credentials, and master keys from one file with several."""

import base64
from contextlib import nullcontext
from pathlib import Path

import pytest

from app.adapters.kms.local import Sealer
from app.config.secret_files import read_secret_file
from app.config.settings import SettingsError, resolve_settings
from app.operations.node import credentials
from app.operations.node.data_dir import CannotStart, DataDir

OLD, NEW = bytes(range(32)), bytes(range(32, 64))


def text(key: bytes) -> str:
    return base64.b64encode(key).decode()


def secret_file(path: Path, content: str, mode: int = 0o600) -> Path:
    path.write_text(content)
    path.chmod(mode)
    return path


def test_every_secret_may_be_in_a_file_the_environment_or_the_settings_name(tmp_path: Path) -> None:
    token = secret_file(tmp_path / "token", "sesame-sesame\n")
    given = {"ZAPFS_METRICS_TOKEN_FILE": str(token)}
    assert resolve_settings({}, given).metrics_token == "sesame-sesame"
    config = tmp_path / "zapfs.toml"
    config.write_text(f'cluster_secret_file = "{secret_file(tmp_path / "cluster", text(OLD))}"')
    assert resolve_settings({}, given, config).cluster_secret == OLD


def test_a_secret_and_its_file_at_once_are_refused(tmp_path: Path) -> None:
    token = secret_file(tmp_path / "token", "sesame-sesame")
    with pytest.raises(SettingsError, match="ZAPFS_METRICS_TOKEN is also set"):
        resolve_settings({}, {"ZAPFS_METRICS_TOKEN": "sesame-sesame", "ZAPFS_METRICS_TOKEN_FILE": str(token)})


@pytest.mark.parametrize(
    ("content", "mode", "said"),
    [("sesame-sesame", 0o644, "chmod 600"), ("no", 0o600, "8 to 128"), ("é" * 9, 0o600, "not ASCII")],
)
def test_a_secrets_file_that_cannot_be_used_is_named_and_not_quoted(
    tmp_path: Path, content: str, mode: int, said: str
) -> None:
    token = secret_file(tmp_path / "file", content, mode)
    with pytest.raises(SettingsError, match=said) as caught:
        resolve_settings({}, {"ZAPFS_METRICS_TOKEN_FILE": str(token)})
    assert "ZAPFS_METRICS_TOKEN_FILE" in str(caught.value)
    assert "sesame" not in str(caught.value)


@pytest.mark.parametrize("what", ["missing", "directory", "large"])
def test_invalid_secrets_file_is_rejected(tmp_path: Path, what: str) -> None:
    path = tmp_path / what
    if what == "directory":
        path.mkdir(mode=0o700)
    elif what == "large":
        secret_file(path, "x" * (1 << 17))
    with pytest.raises(SettingsError, match="ZAPFS_METRICS_TOKEN_FILE: "):
        resolve_settings({}, {"ZAPFS_METRICS_TOKEN_FILE": str(path)})


def test_systemd_credentials_are_found_with_lowest_precedence(tmp_path: Path) -> None:
    secret_file(tmp_path / "iam_master_key", text(OLD) + "\n", 0o440)
    secret_file(tmp_path / "iam_master_keys_decrypt_only", f"{text(NEW)},{text(OLD)}")
    values = {"CREDENTIALS_DIRECTORY": str(tmp_path)}
    settings = resolve_settings({}, values)
    assert (settings.iam_master_key, settings.iam_master_keys_decrypt_only) == (OLD, (NEW, OLD))
    assert credentials.node_master_keys(settings) == (OLD, NEW)
    assert resolve_settings({}, values | {"ZAPFS_IAM_MASTER_KEY": text(NEW)}).iam_master_key == NEW
    secret_file(tmp_path / "cluster_secret", "short")
    with pytest.raises(SettingsError, match="credential cluster_secret: must be 32 bytes"):
        resolve_settings({}, values)


def test_a_master_key_file_has_a_key_a_line_and_the_first_seals(tmp_path: Path) -> None:
    path = secret_file(tmp_path / "keys", f"{text(NEW)}\n{text(OLD)}\n")
    settings = resolve_settings({"data_dir": str(tmp_path)}, {"ZAPFS_IAM_MASTER_KEY_FILE": str(path)})
    assert credentials.node_master_keys(settings) == (NEW, OLD)
    assert credentials.master_keys(settings, DataDir(tmp_path), create=True) == (NEW, OLD)
    for content, said in ((f"{text(NEW)}\nsesame", "each line of"), ("", "each line of")):
        secret_file(path, content)
        with pytest.raises(CannotStart, match=said) as caught:
            credentials.node_master_keys(settings)
        assert "sesame" not in str(caught.value)
    path.unlink()
    with pytest.raises(CannotStart, match="does not exist"):
        credentials.node_master_keys(settings)


def test_a_key_and_a_file_of_keys_at_once_are_refused(tmp_path: Path) -> None:
    path = secret_file(tmp_path / "keys", text(NEW))
    given = {"ZAPFS_IAM_MASTER_KEY_FILE": str(path), "ZAPFS_IAM_MASTER_KEY": text(OLD)}
    with pytest.raises(SettingsError, match="set only one of them"):
        resolve_settings({}, given)


def test_sealers_and_boxes_use_reloaded_keys() -> None:
    sealer = Sealer(OLD, lambda count: bytes(count))
    box = sealer.box("session")
    secret, token = sealer.seal("A", "secret"), box.seal(b"who")
    assert not sealer.set_master_keys((OLD,))
    assert sealer.set_master_keys((NEW, OLD))
    assert sealer.unseal("A", secret) == "secret"
    assert box.open(token) == b"who"
    assert Sealer(NEW, lambda count: bytes(count)).box("session").open(box.seal(b"who")) == b"who"
    assert sealer.box("session") is box


def test_an_empty_credential_is_none_and_both_halves_of_roots_pair_can_be_credentials(tmp_path: Path) -> None:
    secret_file(tmp_path / "iam_master_key", "\n")
    secret_file(tmp_path / "root_access_key", "AKIAROOTROOTROOTROOT\n")
    secret_file(tmp_path / "root_secret_key", "a-secret-of-the-operator\n")
    settings = resolve_settings({}, {"CREDENTIALS_DIRECTORY": str(tmp_path)})
    assert settings.iam_master_key == b""
    assert (settings.root_access_key, settings.root_secret_key) == ("AKIAROOTROOTROOTROOT", "a-secret-of-the-operator")


@pytest.mark.parametrize(("mode", "is_accepted"), [(0o440, True), (0o460, False), (0o444, False)])
def test_a_file_of_another_user_may_be_readable_by_its_group(tmp_path, monkeypatch, mode, is_accepted):
    path = tmp_path / "secret"
    path.write_text("sesame")
    path.chmod(mode)
    with pytest.raises(ValueError, match="other users"):
        read_secret_file(path, private=True)
    monkeypatch.setattr("os.geteuid", lambda: path.stat().st_uid + 1)
    with nullcontext() if is_accepted else pytest.raises(ValueError, match="other users"):
        assert read_secret_file(path, private=True) == "sesame"
