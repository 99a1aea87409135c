"""Root's access keys over restarts: what an operator did to them stays done, and no lockout is permanent."""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from app.adapters.cluster.local import StateFileFollower, StateFileWriter
from app.config.settings import DEV_ACCESS_KEY, DEV_SECRET_KEY, Settings
from app.core.cluster import AccessKey, AddKey, Holder, RemoveKey, SetKeyActive
from app.core.cluster.commands import SetSite
from app.core.cluster.site import FOLLOWER, NO_SITE, Site
from app.operations.clock import CLOCK_AND_IDS
from app.operations.node import credentials
from app.operations.node.credentials import HISTORY_FILE, RootCredentials, root_account
from app.operations.node.data_dir import DataDir
from roles.control import root_keys
from tests.support.cluster.control_plane import NOW_MS, OTHER, ROOT, SEALER, backed_up, begin

DEVELOPMENT = RootCredentials(DEV_ACCESS_KEY, DEV_SECRET_KEY)
DEV: dict[str, Any] = {"given": None, "dev": True}
HOUR_MS = 3_600_000


def keys_of(root: Path) -> dict[str, bool]:
    """Root's access keys, and whether each is active."""
    account = root_account(StateFileFollower(DataDir(root).cluster).state())
    assert account is not None
    return {key.access_key: key.active for key in account.keys}


def replaced(root: Path, old: str, how: Callable[[str, str], Any]) -> RootCredentials:
    """What `aws iam create-access-key` gives root, after `how` was done to the old key."""
    made = RootCredentials(credentials.new_access_key(), credentials.new_secret_key())
    writer = StateFileWriter(DataDir(root).cluster)
    sealed = SEALER.seal(made.access_key, made.secret_key)
    for command in (
        AddKey("add", Holder("root"), AccessKey(made.access_key, sealed, created_ms=NOW_MS + HOUR_MS)),
        how(f"change {old}", old),
    ):
        assert not writer.submit(command).error
    writer.close()
    return made


def delete(command_id: str, access_key: str) -> RemoveKey:
    return RemoveKey(command_id, Holder("root"), access_key)


def deactivate(command_id: str, access_key: str) -> SetKeyActive:
    return SetKeyActive(command_id, Holder("root"), access_key, False)


@pytest.mark.system
@pytest.mark.parametrize("how", [delete, deactivate])
@pytest.mark.parametrize("options", [{"given": None}, {"given": ROOT}, DEV], ids=["generated", "given", "dev"])
def test_rotated_key_stays_revoked_after_restarts(tmp_path, options, how):
    old = begin(tmp_path, **options)
    new = replaced(tmp_path, old.access_key, how)
    wanted = keys_of(tmp_path)
    said: list[str] = []
    for again in (options, {"given": None}, options, {"given": None}, options):
        assert begin(tmp_path, **again, say=said.append) == new
        assert keys_of(tmp_path) == wanted
    assert all(old.access_key in line and "never been used before" in line for line in said)
    assert len(said) == (0 if options == {"given": None} else 3)


def test_a_pair_that_is_new_in_the_settings_replaces_every_key_of_root(tmp_path):
    begin(tmp_path)
    new = replaced(tmp_path, ROOT.access_key, delete)
    for given in (OTHER, DEVELOPMENT, OTHER, new):
        assert begin(tmp_path, given, dev=True) == given
        assert keys_of(tmp_path) == {given.access_key: True}
    assert begin(tmp_path) == new  # what somebody took away before is not new


def test_the_pair_that_a_start_printed_is_not_new_in_the_settings(tmp_path):
    generated = begin(tmp_path, None)
    assert begin(tmp_path, generated).access_key == generated.access_key
    new = replaced(tmp_path, generated.access_key, delete)
    assert begin(tmp_path, generated) == new


def test_another_secret_makes_another_pair(tmp_path):
    begin(tmp_path)
    changed = RootCredentials(ROOT.access_key, "a-changed-secret")
    assert begin(tmp_path, changed) == changed


def test_credentials_removed_from_settings_stay_valid(tmp_path):
    begin(tmp_path, None)
    for given in (ROOT, None, None):
        assert begin(tmp_path, given) == ROOT


def test_a_further_key_stays_beside_the_given_one(tmp_path):
    begin(tmp_path)
    replaced(tmp_path, ROOT.access_key, lambda command_id, key: SetKeyActive(command_id, Holder("root"), key, True))
    before = keys_of(tmp_path)
    assert begin(tmp_path) == ROOT
    assert keys_of(tmp_path) == before
    assert len(before) == 2


def test_the_development_key_goes_with_development(tmp_path):
    assert begin(tmp_path, **DEV) == DEVELOPMENT
    generated = begin(tmp_path, None)
    assert generated.generated_now
    assert keys_of(tmp_path) == {generated.access_key: True}
    assert not begin(tmp_path, None).generated_now
    assert begin(tmp_path, **DEV) == DEVELOPMENT
    own = replaced(tmp_path, DEV_ACCESS_KEY, lambda name, key: SetKeyActive(name, Holder("root"), key, True))
    assert begin(tmp_path, None) == own
    assert keys_of(tmp_path) == {own.access_key: True}


@pytest.mark.parametrize("has_own_key", [False, True])
def test_a_follower_drops_the_development_key_and_keeps_a_key_of_its_own(tmp_path, has_own_key):
    begin(tmp_path, **DEV)
    other = replaced(tmp_path, DEV_ACCESS_KEY, lambda name, key: SetKeyActive(name, Holder("root"), key, True))
    site = Site(FOLLOWER, own_keys=(other.access_key if has_own_key else DEV_ACCESS_KEY,))
    with closing(StateFileWriter(DataDir(tmp_path).cluster)) as writer:
        assert not writer.submit(SetSite("follow", NO_SITE, site)).error
    in_force = begin(tmp_path, None)
    assert (in_force == other) == has_own_key
    assert keys_of(tmp_path) == {in_force.access_key: True}
    assert StateFileFollower(DataDir(tmp_path).cluster).state().site.own_keys == (in_force.access_key,)


def test_generated_credentials_survive_a_start_that_was_cut_short_and_are_kept_no_longer(tmp_path):
    directory = DataDir(tmp_path)
    directory.secrets.mkdir(parents=True)
    cut_short = credentials.generated_root(directory, SEALER)
    assert cut_short.generated_now
    root = begin(tmp_path, None)
    assert (root.access_key, root.secret_key) == (cut_short.access_key, cut_short.secret_key)
    assert not (directory.secrets / credentials.ROOT_FILE).exists()


def forget(root: Path) -> None:
    """Make it a data directory of a release that did not note what it was given."""
    (DataDir(root).secrets / HISTORY_FILE).unlink()


def test_in_a_directory_of_an_earlier_release_a_key_made_for_root_says_that_the_settings_are_old(tmp_path):
    begin(tmp_path)
    forget(tmp_path)
    assert begin(tmp_path, OTHER) == OTHER  # no key was rotated: the settings were changed
    new = replaced(tmp_path, OTHER.access_key, delete)
    forget(tmp_path)
    assert begin(tmp_path, OTHER) == new
    assert begin(tmp_path, OTHER) == new
    assert begin(tmp_path, ROOT) == ROOT


def test_a_restore_does_not_bring_a_rotated_key_back(tmp_path):
    lost = tmp_path / "lost"
    document = backed_up(tmp_path)
    new = replaced(lost, ROOT.access_key, delete)
    document = backed_up(tmp_path)
    directory = DataDir(tmp_path / "data")
    directory.database.parent.mkdir(parents=True)
    directory.database.touch()
    for _ in range(2):
        assert begin(directory.root, ROOT, restore_from=document) == new
    assert begin(directory.root, OTHER) == OTHER


def test_root_key_setting_of_joined_manager_applies_once_changed(tmp_path):
    begin(tmp_path)
    forget(tmp_path)
    writer = StateFileWriter(DataDir(tmp_path).cluster)
    for given, in_force in ((OTHER, ROOT), (OTHER, ROOT), (DEVELOPMENT, DEVELOPMENT)):
        settings = Settings(root_access_key=given.access_key, root_secret_key=given.secret_key, dev=True)
        keys = root_keys.RootKeys(settings, DataDir(tmp_path), SEALER, CLOCK_AND_IDS)
        assert keys.install(writer, print, begins=False) == in_force
    writer.close()
