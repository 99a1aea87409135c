"""What a release has delayed or held stays so: the lock of an object after downtime, and data that a backup needs."""

import hashlib
import shutil

import pytest
from botocore.exceptions import ClientError

from tests.released.stores import RELEASES, Stored, backup_keys, prepare_server, serving
from tests.support.admin_api import ask
from tests.support.backup.backups import zapfs

HELD = [Stored(release, "held") for release in RELEASES if (release / "held.tar.xz").exists()]

pytestmark = pytest.mark.system


@pytest.mark.parametrize("stored", HELD, ids=Stored.name)
def test_a_delayed_lock_and_a_backup_hold_outlast_garbage_collection(stored, tmp_path):
    expected = stored.expected()
    with serving(stored, tmp_path) as (server, _):
        # From 60 days after the release, the date is in doubt until it is confirmed.
        assert ask(server, "POST", "/v1/gc/resume", b'{"clock": true}')[0] == 200
        assert ask(server, "POST", "/v1/gc")[0] == 200
        _, status = ask(server, "GET", "/v1/gc")
        assert status["safety"]["expiry_delay_s"] >= expected["expiry_delay_s"]
        assert status["held"]["stored_bytes"] >= expected["held"]["stored_bytes"]
        with pytest.raises(ClientError, match="AccessDenied"):
            server.client().delete_object(Bucket="delayed", Key="locked", VersionId=expected["delayed_version"])
    for lost in (server.data_dir, *tmp_path.glob("held/disk?/server")):
        shutil.rmtree(lost)
    backup = tmp_path / "held/backup"
    restored = prepare_server(stored, tmp_path)
    zapfs(restored, "backup", "restore", backup / "destination", *backup_keys(backup), code=1)  # newer data exists
    with restored:
        bucket, key = expected["held"]["object"].split("/")
        body = restored.client().get_object(Bucket=bucket, Key=key)["Body"].read()
    assert hashlib.sha256(body).hexdigest() == expected["held"]["sha256"]
