"""Files, request bodies and sizes are read alike wherever people type them."""

import json
import random
from pathlib import Path

import pytest

from app.adapters.cluster.seed_file import SeedFile
from app.api.console.buckets import bucket_fields
from app.cli import output
from app.cli.admin.spec import read_json_file
from app.config.settings import SettingsError, resolve_settings
from app.core.sizes import exact_size, parse_size
from app.core.typed_text import parse_json

ENCODINGS = ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"]
POLICY = {"Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": "arn:aws:s3:::b/Größe/*"}]}
SIZE_READERS = [
    output.parse_size,
    lambda text: bucket_fields.parse_size("quota", text),
    lambda text: resolve_settings({"server_backup_bytes_per_s": text}, {}).server_backup_bytes_per_s,
]


def saved(path: Path, text: str, encoding: str = "utf-8") -> Path:
    path.write_bytes(text.replace("\n", "\r\n").encode(encoding))
    path.chmod(0o600)
    return path


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_typed_files_are_read_in_every_unicode_encoding(tmp_path, encoding):
    secret = saved(tmp_path / "secret", "a-secret-key \t\n\n", encoding)
    text = f'log_level = "DEBUG"\nroot_access_key = "root"\nroot_secret_key_file = "{secret}"\n'
    settings = resolve_settings({}, {"ZAPFS_CONFIG": str(saved(tmp_path / "zapfs.toml", text, encoding))})
    assert (settings.log_level, settings.root_secret_key) == ("debug", "a-secret-key")
    policy = saved(tmp_path / "policy.json", json.dumps(POLICY, ensure_ascii=False, indent=1) + " \n", encoding)
    assert read_json_file(str(policy)) == POLICY
    text = '[[account]]\nname = "a"\n[[account.policy]]\nname = "p"\nfile = "policy.json"\n'
    (account,) = SeedFile(saved(tmp_path / "iam.toml", text, encoding), str).read()
    assert json.loads(account.policies[0].text) == POLICY


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (b'{"Statement": [{"Condition": {}, "Condition": {}}]}', 'duplicate key "Condition"'),
        (b'{"a": 1, "\\u0061": 2}', 'duplicate key "a"'),
        ('{\n"a": "Größe"}'.encode("cp1252"), r"not UTF-8 or UTF-16 text \(line 2\)"),
        ("{\u201ca\u201d: 1}".encode(), "typographic quotation mark.*line 1 column 2"),
        (b'{"a": NaN}', "NaN"),
        (b" \n", "empty"),
        (b"[" * 100_000, "nested too deeply"),
        (b'{"a": [1,\n]}', "comma before the closing bracket.*line 2"),
        (b"// note\n{}", "comment"),
        (b"```json\n{}\n```", "code fence"),
    ],
    ids=range(10),
)
def test_json_that_is_ambiguous_or_malformed_is_rejected_with_the_cause(tmp_path, content, reason):
    with pytest.raises(ValueError, match=reason):
        parse_json(content)
    (tmp_path / "policy.json").write_bytes(content)
    with pytest.raises(ValueError, match=f"policy.json .*{reason}"):
        read_json_file(str(tmp_path / "policy.json"))


def test_non_breaking_space_in_settings_is_named(tmp_path):
    with pytest.raises(SettingsError, match=r"line 2, column 9.*non-breaking space"):
        resolve_settings({}, {"ZAPFS_CONFIG": str(saved(tmp_path / "zapfs.toml", '\nregion =\u00a0"a"\n'))})


def test_rejected_secret_is_not_also_reported_as_missing(tmp_path):
    secret = saved(tmp_path / "secret", "short")
    with pytest.raises(SettingsError) as raised:
        resolve_settings({}, {"ZAPFS_ROOT_ACCESS_KEY": "root", "ZAPFS_ROOT_SECRET_KEY_FILE": str(secret)})
    assert "8 to 1024" in str(raised.value)
    assert "both or neither" not in str(raised.value)


@pytest.mark.parametrize("read", SIZE_READERS)
def test_sizes_mean_the_same_everywhere(read):
    expected = {"4096": 4096, "64KiB": 1 << 16, "10GB": 10 << 30, "1.5 g": 3 << 29, "1,5\u00a0MiB": 3 << 19}
    expected |= {"0.125 GiB": 1 << 27, "1000 MB": 1000 << 20, "12 B": 12, "2Gi": 2 << 30}
    assert {text: read(text) for text in expected} == expected


@pytest.mark.parametrize("read", SIZE_READERS)
@pytest.mark.parametrize("text", ["1,000 MB", "1.500 GB", "1,000", "1,000,000", "1 000", "1.5", "-1", "0.0001 k"])
def test_ambiguous_sizes_are_rejected_everywhere(read, text):
    with pytest.raises((ValueError, SettingsError, bucket_fields.WrongField)):
        read(text)


def test_duration_is_not_read_as_a_size():
    with pytest.raises(SettingsError, match="whole number"):
        resolve_settings({"server_backup_interval_s": "1m"}, {})


def test_written_size_is_read_back_exactly():
    rng = random.Random(1)
    for count in (rng.randrange(1 << 12) << rng.randrange(50) for _ in range(500)):
        assert parse_size(exact_size(count)) == count
