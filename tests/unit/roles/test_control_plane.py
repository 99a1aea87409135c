"""What every start makes sure of: the operator's credentials and the keyring's own keys."""

import pytest

from app.adapters.cluster.local import StateFileFollower
from app.adapters.cluster.state_journal import STATE_FILE
from app.core.cluster import DEFAULT_KMS_ALIAS, SSE_S3_KEY
from app.operations.node.data_dir import CannotStart, DataDir
from tests.support import server
from tests.support.cluster.control_plane import OTHER, ROOT, SEALER, backed_up, begin, start

FIRST_RELEASE = server.ROOT / "tests/contract/data/cluster-state-1"


def test_a_first_start_makes_the_operator_and_the_keyring_s_two_keys_and_a_second_nothing(tmp_path):
    state = start(tmp_path)
    assert state.accounts["root"].keys[0].access_key == ROOT.access_key
    default = state.kms_key(DEFAULT_KMS_ALIAS)
    assert default is not None
    assert set(state.kms_keys) == {SSE_S3_KEY, default.key_id}
    assert default.arn == f"arn:aws:kms:here-1:{state.accounts['root'].account_id}:key/{default.key_id}"
    for key in state.kms_keys.values():
        assert len(SEALER.open_material(key.key_id, 0, key.versions[0])) == 32
    assert start(tmp_path) == state


def test_a_data_directory_of_the_first_release_gets_its_keys_and_keeps_its_accounts(tmp_path):
    directory = DataDir(tmp_path)
    directory.cluster.mkdir(parents=True)
    (directory.cluster / STATE_FILE).write_bytes(FIRST_RELEASE.read_bytes())
    state = start(tmp_path)
    assert set(state.accounts) == {"root", "alice"}
    assert state.accounts["root"].canonical_id == "c" * 64
    assert SSE_S3_KEY in state.kms_keys
    assert DEFAULT_KMS_ALIAS in state.kms_aliases


def test_a_lost_control_state_begins_with_its_backup_and_the_root_it_had(tmp_path):
    backup = backed_up(tmp_path)
    directory = DataDir(tmp_path / "data")
    directory.database.parent.mkdir(parents=True)
    directory.database.touch()
    assert begin(directory.root, None, restore_from=backup) == ROOT
    assert StateFileFollower(directory.cluster).state().restored
    assert begin(directory.root, None, restore_from=backup) == ROOT
    assert begin(directory.root, None) == ROOT
    assert begin(directory.root, OTHER) == OTHER


def test_a_restore_that_fails_leaves_no_control_state_that_a_start_would_take_for_new(tmp_path):
    directory = DataDir(tmp_path / "data")
    directory.database.parent.mkdir(parents=True)
    directory.database.touch()
    broken = tmp_path / "broken"
    broken.write_bytes(backed_up(tmp_path).read_bytes()[:-1])
    for path, said in ((broken, "broken: the backup is incomplete"), (tmp_path / "none", "No such file")):
        with pytest.raises(CannotStart, match=said):
            begin(directory.root, restore_from=path)
        with pytest.raises(CannotStart, match="start again with restore_from"):
            begin(directory.root)
