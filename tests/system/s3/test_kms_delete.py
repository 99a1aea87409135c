"""The deletion of KMS keys on a real server with disks, whose control state is prepared while it is stopped."""

import base64
import json
import os
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from app.adapters.cluster.local import StateFileWriter
from app.adapters.metadata.store import SqliteStore
from app.core.cluster.commands import ScheduleKmsKeyDestruction, SetKmsKeyState
from app.operations.node.data_dir import DataDir
from tests.support.cluster.local_cluster import client, members, running
from tests.support.live_files import read_tree
from tests.support.preloaded import preloaded
from tests.support.refusals import refusal
from tests.support.server import ROOT, clean_environment
from tests.support.waiting import eventually


@pytest.fixture
def second() -> Iterator[Path]:
    """A directory on another file system than the data directory, so that it gets a standby."""
    with tempfile.TemporaryDirectory(dir="/dev/shm", prefix="zapfs-keys-") as directory:
        yield Path(directory)


def test_a_due_key_is_destroyed_on_every_disk_and_an_old_deletion_is_reported(own_server, tmp_path, second):
    server = own_server(workers=1, arguments=["--devices", f"{second}/b,{second}/c"])
    s3 = server.client()
    s3.create_bucket(Bucket="bucket")
    for key_id in ("due", "old", "late"):
        server.admin("kms", "create", "--key-id", key_id)
    s3.put_object(Bucket="bucket", Key="k", Body=b"text", ServerSideEncryption="aws:kms", SSEKMSKeyId="due")
    assert eventually(lambda: any(b'"due"' in data for data in read_tree(second, "state*").values()))
    server.stop()
    with closing(SqliteStore(DataDir(server.data_dir).database)) as store:  # the wait has been measured
        store.note_put("kms/deletion/due/1000000000000", b"1000000000000")
    with closing(StateFileWriter(server.data_dir / "cluster")) as cluster:
        material = base64.b64encode(cluster.state().kms_keys["due"].versions[0])
        cluster.submit(ScheduleKmsKeyDestruction("due", "due", 1_000_000_000_000))
        cluster.submit(ScheduleKmsKeyDestruction("late", "late", 1_000_000_000_000))
        cluster.submit(SetKmsKeyState("old", "old", "PendingDeletion", 1_000_000_000_000))

    def holders():
        files = read_tree(tmp_path, "state*") | read_tree(second, "state*")
        return [file for file, data in files.items() if material in data]

    def journals_are_equal():
        journals = (read_tree(tmp_path, "state.journal") | read_tree(second, "state.journal")).values()
        return len(journals) > len(set(journals)) == 1

    def shown(key_id):
        return json.loads(server.admin("kms", "show", key_id, "--json"))

    assert any(file.is_relative_to(second) for file in holders())
    server.start()
    assert eventually(lambda: shown("due")["state"] == "Deleted")
    status = server.admin("status")
    assert "awaits confirmation (old)" in status
    assert "overdue after downtime or a clock jump (late)" in status
    assert eventually(lambda: holders() == [])
    assert eventually(journals_are_equal)
    assert (shown("old")["state"], shown("old")["awaits_confirmation"]) == ("PendingDeletion", True)
    assert eventually(lambda: refusal(server.client().get_object, Bucket="bucket", Key="k").startswith("KMS."))
    checked = server.fsck()
    assert (checked.returncode, "key/due was deleted" in checked.stdout) == (1, True), checked.stderr
    scheduled = json.loads(server.admin("kms", "delete", "old", "--days", "7", "--json"))
    assert (scheduled["state"], scheduled["awaits_confirmation"]) == ("PendingDeletion", False)


def test_a_key_in_use_is_deleted_only_with_consent(own_server):
    server = own_server(workers=1)
    s3 = server.client()
    s3.create_bucket(Bucket="bucket")
    server.admin("kms", "create", "--key-id", "used")
    s3.put_object(Bucket="bucket", Key="k", Body=b"text", ServerSideEncryption="aws:kms", SSEKMSKeyId="used")
    words = ["admin", "kms", "delete", "used", "--endpoint", f"http://127.0.0.1:{server.admin_port}", "--dev"]
    dry, real = server.launch_raw([*words, "--dry-run"]), server.launch_raw(words)
    assert (dry.returncode, "with the key: 1\n  bucket/k\n" in dry.stdout) == (1, True)
    assert (real.returncode, "add --allow unreadable" in real.stderr) == (1, True)
    assert "Enabled" in server.admin("kms", "show", "used")
    assert "would be deleted: k" in server.admin("job", "delete", "bucket", "--all", "--dry-run")
    assert "in the snapshot undo-" in server.admin("job", "delete", "bucket", "--all", "--keep-undo", "1h")
    report = server.admin("kms", "delete", "used", "--allow", "unreadable")
    assert ("PendingDeletion" in report, "\n  undo-" in report) == (True, True)


@pytest.mark.cluster
def test_a_manager_counts_through_a_gateway_and_deletes_unused_keys_without_one(tmp_path):
    def kms(*words: str, code: int = 0) -> str:
        kept = json.loads((root / "cluster.json").read_text())
        endpoint = f"http://127.0.0.1:{kept['ports']['manager-1.admin_bind']}"
        keys = clean_environment(ZAPFS_ACCESS_KEY=kept["access_key"], ZAPFS_SECRET_KEY=kept["secret_key"])
        command = [*preloaded("zapfs"), "admin", "kms", *words, "--endpoint", endpoint]
        done = subprocess.run(command, cwd=ROOT, env=keys, capture_output=True, text=True, check=False)
        assert done.returncode == code, done.stderr
        return done.stdout

    root = tmp_path / "cluster"
    with running(root):
        for name in ("used", "unused"):
            kms("create", "--key-id", name)
        headers = {"x-amz-server-side-encryption": "aws:kms", "x-amz-server-side-encryption-aws-kms-key-id": "used"}
        assert client(root).call("PUT", "/bucket").status == 200
        assert client(root).call("PUT", "/bucket/k", b"text", headers=headers).status == 200
        assert "with the key: 1\n  bucket/k\n" in kms("delete", "used", "--dry-run", code=1)
        kms("delete", "used", code=1)
        key = json.loads(kms("delete", "unused", "--json"))
        assert (key["state"], key["awaits_confirmation"], key["harm"]) == ("PendingDeletion", False, [])
        (gateway,) = (pid for pid in members(root) if "/gateway-1.toml" in Path(f"/proc/{pid}/cmdline").read_text())
        os.killpg(gateway, signal.SIGKILL)
        assert "the check is incomplete" in kms("delete", "unused")


def test_server_without_devices_explains_compression_requirements(server):
    words = ["admin", "cluster", "profile", "STANDARD", "1", "--compression", "zstd"]
    done = server.launch_raw([*words, "--endpoint", f"http://127.0.0.1:{server.admin_port}", "--dev"])
    assert done.returncode == 1
    assert "--devices" in done.stderr
