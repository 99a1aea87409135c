"""A server and the commands with a bucket at another provider, and files from it after the loss of the server."""

import json
import os
import shutil
import threading

from tests.support.backup.backups import BUCKET, MIB, server_at, store_every_kind, zapfs
from tests.support.backup.distant_bucket import LOGIN, distant_bucket

MEETING_SECONDS = 30


def test_transfers_overlap_and_files_return_with_only_the_recovery_file(tmp_path):
    recovery = tmp_path / "recovery.toml"
    environment = LOGIN | {"ZAPFS_BACKUP_REGION": "auto", "ZAPFS_COMPRESSION": "zstd"}
    large = b"".join(os.urandom(1024) * 64 for _ in range(16 * 20))
    with distant_bucket(tmp_path / "bucket") as bucket:
        bucket.region = "auto"
        bucket.rate_limited_writes = 1
        with server_at(tmp_path, "lost", environment=environment) as server:
            objects, _ = store_every_kind(server.client())
            server.client().put_object(Bucket=BUCKET, Key="folder/compressed", Body=large)
            bucket.meeting = threading.Barrier(2, timeout=MEETING_SECONDS)
            zapfs(server, "backup", "create", bucket.url)
            assert (bucket.meeting, bucket.rate_limited_writes) == (None, 0)
            zapfs(server, "backup", "recovery-file", recovery, bucket.url)
        shutil.rmtree(server.data_dir)

        machine = server_at(tmp_path, "new")
        listing = "backup", "list", "--recovery-file", recovery, "--bucket", BUCKET, "--prefix", "folder/", "--json"
        assert json.loads(zapfs(machine, *listing).stdout)["objects"][0]["size_bytes"] == 20 * MIB
        restore = "backup", "restore", "--recovery-file", recovery
        bucket.meeting = threading.Barrier(2, timeout=MEETING_SECONDS)
        zapfs(machine, *restore, "--bucket", BUCKET, "--to-directory", tmp_path / "files")
        assert (bucket.meeting, machine.data_dir.exists()) == (None, False)
        for key, data in ({key: data for (key, _), data in objects.items()} | {"folder/compressed": large}).items():
            assert (tmp_path / "files" / key).read_bytes() == data, key

        bucket.access_key = "AKIAREPLACED"
        assert "set ZAPFS_BACKUP_ACCESS_KEY" in zapfs(machine, *restore, code=1).stderr
        machine = server_at(tmp_path, "new", environment=LOGIN | {"ZAPFS_BACKUP_ACCESS_KEY": bucket.access_key})
        bucket.meeting = threading.Barrier(2, timeout=MEETING_SECONDS)
        zapfs(machine, *restore)
        assert bucket.meeting is None
        verified = zapfs(machine, "backup", "verify", "--recovery-file", recovery, code=1)
        assert "not restorable, because the access key in the recovery file is refused" in verified.stdout
