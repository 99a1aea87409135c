"""What a release has delayed or held stays so: the lock of an object after downtime, and data that a backup needs."""

import hashlib
import shutil

import pytest
from botocore.exceptions import ClientError

from tests.released.stores import RELEASES, Stored, backup_keys, gate_marks, prepare_server, serving
from tests.support.admin_api import ask

HELD = [Stored(release, "held") for release in RELEASES if (release / "held.tar.xz").exists()]

pytestmark = pytest.mark.system


@pytest.mark.parametrize("stored", [pytest.param(each, marks=gate_marks(each), id=each.name()) for each in HELD])
def test_a_delayed_lock_and_a_backup_hold_outlast_garbage_collection(stored, tmp_path):
    expected = stored.expected()
    with serving(stored, tmp_path) as (server, *_):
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
    words = "backup", "restore", backup / "destination", *backup_keys(backup)
    done = restored.launch_raw(list(map(str, words)), timeout_s=100)
    assert "objects whose data is gone: 0" in done.stdout, done.stderr
    has_newer_data = "belongs to no object: 0 chunks" not in done.stdout  # depends on the archive
    assert done.returncode == int(has_newer_data), done.stderr
    with restored:
        bucket, key = expected["held"]["object"].split("/")
        body = restored.client().get_object(Bucket=bucket, Key=key)["Body"].read()
    assert hashlib.sha256(body).hexdigest() == expected["held"]["sha256"]
