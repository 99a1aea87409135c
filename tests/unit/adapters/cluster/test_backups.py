"""The format of control state backups."""

import os
from dataclasses import replace

import pytest

from app.adapters.cluster import backups
from app.adapters.cluster.backups import BackupFormat
from app.adapters.kms.local import Sealer, key_id_of
from app.core.errors import Corrupt
from tests.support.cluster.control_states import full_state

KEY, OTHER = bytes(range(32)), bytes(32)
NOW = 1_800_000_000_000


def form(*keys: bytes) -> BackupFormat:
    return BackupFormat(Sealer(keys[0], os.urandom, keys[1:]))


def test_a_backup_holds_the_state_and_nothing_of_its_managers() -> None:
    state = replace(full_state(), managers={"m": "127.0.0.1:1"}, cluster_id="ab" * 16, restored="1" * 32)
    opened = form(OTHER, KEY).decode(form(KEY).encode(state, NOW))
    assert opened == replace(state, managers={}, outcomes={}, restored="", staged=None)


@pytest.mark.parametrize("piece_bytes", [100, 1 << 20])
def test_no_altered_moved_missing_or_further_byte_goes_unnoticed(
    monkeypatch: pytest.MonkeyPatch, piece_bytes: int
) -> None:
    monkeypatch.setattr(backups, "BACKUP_PIECE_BYTES", piece_bytes)
    document = form(KEY).encode(full_state(), NOW)
    assert form(KEY).decode(document).version == full_state().version
    for at in range(0, len(document), 7):
        with pytest.raises(Corrupt):
            form(KEY).decode(document[:at] + bytes([document[at] ^ 1]) + document[at + 1 :])
        with pytest.raises(Corrupt):
            form(KEY).decode(document[:at])
    for more in (b"\x00", document[-140:]):
        with pytest.raises(Corrupt):
            form(KEY).decode(document + more)


def test_each_reason_is_one_clear_line() -> None:
    document = form(KEY).encode(full_state(), NOW)
    with pytest.raises(Corrupt, match=f"with master key {key_id_of(KEY)}; this process has {key_id_of(OTHER)}"):
        form(OTHER).decode(document)
    for wrong, said in (
        (b"", "not a backup"),
        (b"zapfs-cluster 4", "not a backup"),
        (document.replace(b"zapfs-backup 1", b"zapfs-backup 2", 1), r"later release \(format 2\)"),
        (document[:-1], "incomplete"),
        (b"zapfs-backup 1 {]\n", "first line is damaged"),
        (b"zapfs-backup 1 []\n", "first line is damaged"),
    ):
        with pytest.raises(Corrupt, match=said) as caught:
            form(KEY).decode(wrong)
        assert "\n" not in str(caught.value)
