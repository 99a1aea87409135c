"""The import of a backup's control state into a newly installed cluster."""

from dataclasses import replace

import pytest

from app.adapters.cluster import state_file
from app.adapters.cluster.backups import size_in_command
from app.core.cluster import AccessKey, Account, KmsKey, User, apply, build_state
from app.core.cluster.state import FORMATS
from app.core.errors import CommandRefused
from app.operations.clock import CLOCK_AND_IDS
from app.operations.node.credentials import command_submitter
from app.services.cluster.state_import import import_refusal, import_state
from app.services.iam.iam import DryRunCluster


def installation(name, users=(), versions=1):
    users = {user: User(user, user, 0, keys=(AccessKey(user, b"secret"),)) for user in users}
    root = Account(name, name, "root", "", 0, (AccessKey(name, b"secret"),), root=True, users=users)
    keys = [KmsKey("aws/s3", name, 0, (name.encode(),) * versions), KmsKey(name, name, 0, (b"k",), ("alias/aws/s3",))]
    return replace(build_state(5, [root], keys, {}), cluster_id=name, database_id=name, formats=FORMATS)


def imported(state, contents):
    """The state of a follower that is restarted after every command."""
    cluster = DryRunCluster(state)
    import_state(command_submitter(cluster, CLOCK_AND_IDS), contents, size_in_command, "restore")
    for command in cluster.commands:
        state, _ = apply(state, state_file.decode_command(state_file.encode_command(command)))
        state = state_file.StateCodec().decode(state_file.StateCodec().encode(state))
    return state


def test_a_cluster_gets_a_servers_identities_and_keeps_its_own_ids():
    backup = replace(installation("old", ["alice"]), cluster_id="")
    state = imported(installation("new"), backup)
    assert (state.cluster_id, state.database_id, state.restored) == ("new", "new", "")
    assert state.by_canonical_id == {"old": "root"}
    assert state.by_access_key.keys() == {"old", "new", "alice"}
    assert state.kms_keys.keys() == {"aws/s3", "old", "new"}
    assert (state.kms_keys["aws/s3"].versions, state.kms_aliases) == ((b"old",), {"alias/aws/s3": "old"})
    assert imported(state, backup) == state
    assert "in use" in import_refusal(state, "another")


def test_newer_versions_of_the_same_key_are_kept():
    assert len(imported(installation("old", versions=3), installation("old")).kms_keys["aws/s3"].versions) == 3


@pytest.mark.parametrize(
    ("state", "code"),
    [
        (installation("new", ["bob"]), "NotEmpty"),
        (installation("new", versions=2), "NotEmpty"),
        (installation("alice"), "InvalidInput"),
    ],
)
def test_an_import_that_would_replace_users_or_keys_is_refused(state, code):
    with pytest.raises(CommandRefused) as refusal:
        imported(state, installation("old", ["alice"]))
    assert refusal.value.code == code
