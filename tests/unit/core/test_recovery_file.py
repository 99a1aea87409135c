"""Reading recovery files, also after they were edited or stored by other programs."""

import pytest

from app.backup.rules.recovery_file import RecoveryFile

FILE = RecoveryFile(
    "/mnt/säfe 🔒",
    True,
    (b"k" * 32,),
    access_key="a",
    secret_key='a"\\b',
    authorities="one\ntwo\n",
    settings={"regions": ["eu"]},
)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_file_is_read_as_windows_saves_it(encoding):
    assert RecoveryFile.decode(FILE.encode().decode().replace("\n", "\r\n").encode(encoding)) == FILE


@pytest.mark.parametrize(
    ("old", "new", "cause"),
    [
        (b"format = 1", b"", "not a recovery file"),
        (b"format = 1", b"format = 2", "later release"),
        (b"encrypted = true", b"", "encrypted is missing"),
        (b"encrypted = true", b'encrypted = "no"', "true or false"),
        (b'["a2tr', b'["', "32 bytes"),
        (b'access_key = "a"', b"", "only one of"),
        (b"secret_key", b"secretkey", "unknown entry"),
        (b'"/mnt', b'"mnt', "absolute path"),
    ],
)
def test_invalid_file_is_refused_with_the_cause(old, new, cause):
    with pytest.raises(ValueError, match=cause) as refusal:
        RecoveryFile.decode(FILE.encode().replace(old, new))
    assert "a2tr" not in str(refusal.value)
