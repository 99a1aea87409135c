"""The keys that the system created cannot be removed."""

import pytest

from app.core.cluster import Account, SetKmsKeyState, apply, build_state
from app.core.errors import CommandRefused
from app.services.context import ClockAndIds, CommandSubmitter, CredentialGenerator
from app.services.kms import KmsKeys
from tests.support.identity.identities import TEAM


class Keyring:
    """Cluster, with the system's own keys in it."""

    def __init__(self):
        self.now = build_state(1, [Account(TEAM, "c" * 64, "root", "", 5, root=True)], (), {})
        made = CredentialGenerator(str, str, lambda count: b"r" * count)
        ids = iter(range(100))
        desk = CommandSubmitter(self, ClockAndIds(lambda: 1, lambda: next(ids).to_bytes(2, "big")), made)
        self.keys = KmsKeys(desk, lambda *_: b"sealed", "here")
        self.keys.ensure()

    def state(self):
        return self.now

    def submit(self, command):
        self.now, outcome = apply(self.now, command)
        return outcome


def test_default_keys_cannot_be_disabled_by_any_name():
    keyring = Keyring()
    default = keyring.keys.find("alias/aws/s3")
    alias_arn = default.arn.replace(f"key/{default.key_id}", "alias/aws/s3")
    for name in ("alias/aws/s3", default.key_id, default.arn, alias_arn, "aws/s3"):
        for change in (keyring.keys.set_enabled, keyring.keys.schedule_deletion):
            with pytest.raises(CommandRefused, match="cannot be disabled"):
                change(name, 0 if change == keyring.keys.set_enabled else 30)
    assert all(key.enabled for key in keyring.keys.list_keys())
    keyring.keys.create("own", "alias/own")
    keyring.keys.schedule_deletion("alias/own", 7)
    assert keyring.keys.find("own").state == "PendingDestruction"
    keyring.keys.rotate("alias/aws/s3")


def test_default_key_deleted_by_earlier_release_is_restored():
    keyring = Keyring()
    key_id = keyring.keys.find("alias/aws/s3").key_id
    keyring.submit(SetKmsKeyState("old", key_id, "PendingDeletion", 77))
    keyring.keys.set_enabled("alias/aws/s3", True)
    assert keyring.keys.find(key_id).enabled
