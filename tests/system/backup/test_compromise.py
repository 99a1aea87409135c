"""Backups at a real MinIO server outlast the theft of the root key and of the destination's key."""

import json
import os
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
from botocore.exceptions import ClientError
from botocore.utils import conditionally_calculate_md5

from app.core.backup_destination import PROBE_PREFIX
from tests.support.backup.backups import BUCKET, put, read_everything, store_every_kind, zapfs, zapfs_json
from tests.support.minio.minio_server import ALIAS, ROOT_KEYS, MinioServer
from tests.support.server import Server
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials
from tests.system.recovery_page import SCENARIOS, run_line

VAULT = "vault"
ROOT = Credentials("stolen-root-key", "stolen-root-secret-0123456789")
WRITER = Credentials("backup-writer", "backup-writer-secret-0123456789")
SUCCESSOR = Credentials("backup-successor", "backup-successor-secret-0123456789")
READS = ["s3:GetObject", "s3:GetObjectVersion", "s3:ListBucket", "s3:ListBucketVersions", "s3:GetObjectRetention"]
WRITES = ["s3:PutObject", "s3:PutObjectRetention"]
DELETES = ["s3:DeleteObject", "s3:DeleteObjectVersion"]
ONLY_NEWEST = {f"ZAPFS_SERVER_BACKUP_{name}": "0" for name in ("KEEP_DAYS", "KEEP_WEEKS")} | {
    "ZAPFS_SERVER_BACKUP_KEEP": "1"
}


@pytest.fixture
def minio(tmp_path):
    with MinioServer(tmp_path / "minio") as server:
        server.client().create_bucket(Bucket=VAULT, ObjectLockEnabledForBucket=True)
        yield server


def add_user(minio, keys, actions):
    policy = minio.directory / f"{keys.access_key}.json"
    statement = {"Effect": "Allow", "Action": actions, "Resource": ["arn:aws:s3:::*"]}
    policy.write_text(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    minio.mc("admin", "user", "add", ALIAS, keys.access_key, keys.secret_key)
    minio.mc("admin", "policy", "create", ALIAS, keys.access_key, str(policy))
    minio.mc("admin", "policy", "attach", ALIAS, keys.access_key, "--user", keys.access_key)


def variables_of(keys):
    return {"ZAPFS_BACKUP_ACCESS_KEY": keys.access_key, "ZAPFS_BACKUP_SECRET_KEY": keys.secret_key}


def backed_up_server(root, minio, **variables):
    environment = {"ZAPFS_SERVER_BACKUP_TO": f"{minio.endpoint}/{VAULT}/zapfs", "ZAPFS_DISK_RESERVE_BYTES": "1MiB"}
    environment |= variables_of(WRITER) | ONLY_NEWEST | variables
    return Server(root / "original", workers=1, credentials=ROOT, environment=environment)


def await_first_backup(server):
    def has_ended():
        jobs = zapfs_json(server, "backup", "status")["jobs"]
        return any(job["kind"] == "backup" and job["state"] != "running" for job in jobs)

    wait_until(has_ended)


def set_default_lock(minio, mode, days=30):
    rule = {"Rule": {"DefaultRetention": {"Mode": mode, "Days": days}}} if mode else {}
    configuration = {"ObjectLockEnabled": "Enabled", **rule}
    minio.client().put_object_lock_configuration(Bucket=VAULT, ObjectLockConfiguration=configuration)


def test_locks_are_renewed_at_a_destination_that_requires_content_md5(tmp_path):
    with MinioServer(tmp_path / "minio", "2024.12.18.13.15.44") as minio:
        client = minio.client()
        client.create_bucket(Bucket=VAULT, ObjectLockEnabledForBucket=True)
        client.meta.events.register("before-call.s3.PutObjectLockConfiguration", conditionally_calculate_md5)
        lock = partial(set_default_lock, SimpleNamespace(client=lambda: client), "GOVERNANCE")
        lock(days=2)
        with backed_up_server(tmp_path, minio, **variables_of(ROOT_KEYS)) as server:
            await_first_backup(server)
            lock(days=30)
            assert zapfs_json(server, "backup", "create")["result"]["renewed_locks"]
        keys = [file["Key"] for file in client.list_objects_v2(Bucket=VAULT)["Contents"]]
        ends = {key: client.head_object(Bucket=VAULT, Key=key)["ObjectLockRetainUntilDate"] for key in keys}
        early = [key for key, end in ends.items() if end < datetime.now(UTC) + timedelta(days=29)]
        assert [key for key in early if not key.startswith(f"zapfs/{PROBE_PREFIX}")] == []


def versions(client, bucket=VAULT):
    pages = client.get_paginator("list_object_versions").paginate(Bucket=bucket)
    entries = [entry for page in pages for kind in ("Versions", "DeleteMarkers") for entry in page.get(kind, ())]
    return [{"Bucket": bucket, "Key": entry["Key"], "VersionId": entry["VersionId"]} for entry in entries]


def may_delete(client, version):
    with suppress(ClientError):
        client.delete_object(**version)
        return True
    return False


def let_locks_expire(minio):
    """MinIO's clock cannot be set, so its administrator shortens the locks to seconds, and they end."""
    client = minio.client()
    control = {"Bucket": VAULT, "Key": "zz-control"}
    control["VersionId"] = client.put_object(**control, Body=b"")["VersionId"]
    assert not may_delete(minio.client(WRITER), control)
    pages = client.get_paginator("list_object_versions").paginate(Bucket=VAULT)
    for entry in (entry for page in pages for entry in page["Versions"]):  # the control is the last
        retention = {"Mode": "GOVERNANCE", "RetainUntilDate": datetime.now(UTC) + timedelta(seconds=5)}
        version = {"Bucket": VAULT, "Key": entry["Key"], "VersionId": entry["VersionId"]}
        client.put_object_retention(**version, Retention=retention, BypassGovernanceRetention=True)
    wait_until(lambda: may_delete(minio.client(WRITER), control))


def destroy_objects(client):
    for key in {version["Key"] for version in versions(client, BUCKET)}:
        client.put_object(Bucket=BUCKET, Key=key, Body=b"ransomed")
    for version in versions(client, BUCKET):
        client.delete_object(**version)


def overwrite_largest_pack(client):
    pack = max(client.list_objects_v2(Bucket=VAULT)["Contents"], key=lambda entry: entry["Size"])
    client.put_object(Bucket=VAULT, Key=pack["Key"], Body=os.urandom(pack["Size"]))


def destroy_destination(client):
    for key in {version["Key"] for version in versions(client)}:
        client.put_object(Bucket=VAULT, Key=key, Body=b"ransomed")
        client.delete_object(Bucket=VAULT, Key=key)
    for version in versions(client):
        if version["Key"].endswith(".pack") or "/backups/" in version["Key"]:
            may_delete(client, version)


def condition_codes(server):
    checked = server.launch_raw(["admin", "check", "--json"])
    return {condition["code"] for condition in json.loads(checked.stdout)["conditions"]}


def test_recovery_page_restores_every_version_after_the_first_locks_have_ended(tmp_path, minio):
    add_user(minio, WRITER, READS + WRITES + DELETES)
    set_default_lock(minio, "GOVERNANCE")
    with backed_up_server(tmp_path, minio) as server:
        await_first_backup(server)
        objects, _ = store_every_kind(server.client())
        zapfs(server, "admin", "user", "create", "ann")
        user_key = zapfs_json(server, "admin", "key", "create", "ann")
        zapfs(server, "backup", "create")
        zapfs(server, "backup", "recovery-file", tmp_path / "recovery.toml")

        let_locks_expire(minio)
        set_default_lock(minio, "COMPLIANCE")
        put(server.client(), objects, "latest", os.urandom(100_000))
        result = zapfs_json(server, "backup", "create")["result"]
        assert result["copied_chunks"] == 1  # so it depends on the packs whose locks had ended
        assert zapfs_json(server, "backup", "status")["locked_until_ms"] == result["locked_until_ms"]
        before_attack = datetime.now(UTC).isoformat()
        assert "renewed_locks" not in zapfs_json(server, "backup", "prune")["result"]

        destroy_objects(server.client())
        for verb in ("create", "create", "create", "prune"):
            zapfs(server, "backup", verb)
        assert "backup_shrunk" in condition_codes(server)
        overwrite_largest_pack(minio.client(WRITER))
        set_default_lock(minio, "COMPLIANCE", days=60)  # so that the next backup renews the locks
        zapfs(server, "backup", "create")
        assert "Some of its data is missing or damaged" in server.launch_raw(["admin", "check", "--json"]).stdout
        zapfs(server, "backup", "prune", "--recovery-file", tmp_path / "recovery.toml", "--allow", "deleted")
        assert [backup["objects"] for backup in zapfs_json(server, "backup", "list")["backups"]] == [0]
        server.stop()
        destroy_destination(minio.client(WRITER))
        assert "--as-of TIME" in zapfs(server, "backup", "list", code=1).stderr

    minio.mc("admin", "user", "remove", ALIAS, WRITER.access_key)
    add_user(minio, SUCCESSOR, READS)
    new = Server(tmp_path / "new", workers=1, credentials=ROOT)  # its service still has the stolen pair
    try:
        follow_recovery_page(new, tmp_path, before_attack)
        assert read_everything(new) == objects
        listed = [json.loads(line) for line in (new.data_dir / "restored-keys.jsonl").read_text().splitlines()]
        assert [(key["access_key"], key["active"]) for key in listed] == [
            (ROOT.access_key, False),
            (user_key["access_key"], False),
        ]
        for old in (ROOT, Credentials(user_key["access_key"], user_key["secret_key"])):
            with pytest.raises(ClientError, match="InvalidAccessKeyId"):
                new.client(old).list_buckets()
    finally:
        new.close()


def follow_recovery_page(server: Server, root: Path, as_of: str) -> None:
    variables = {"ZAPFS_DATA_DIR": str(server.data_dir), **variables_of(SUCCESSOR)}
    for line in SCENARIOS["stolen"]:
        if line.startswith("systemctl"):
            generated = (server.data_dir / "secrets/root-credentials").read_text().split()
            variables["ZAPFS_ENDPOINT"] = server.start().console
            server.credentials = Credentials(*(variable.partition("=")[2] for variable in generated))
        else:
            run_line(line.replace("2026-01-31T08:00:00Z", as_of), root, root, variables)


def test_a_key_that_cannot_delete_makes_backups_and_another_machine_prunes(tmp_path, minio):
    add_user(minio, WRITER, READS + WRITES)
    set_default_lock(minio, "GOVERNANCE")
    file = tmp_path / "recovery.toml"
    with backed_up_server(tmp_path, minio, ZAPFS_SERVER_BACKUP_MIN_AGE_S="0") as server:
        await_first_backup(server)
        server.client().create_bucket(Bucket=VAULT)  # the name of the destination
        store_every_kind(server.client())
        assert "may not delete" in zapfs(server, "backup", "create").stderr
        zapfs(server, "backup", "recovery-file", file)
        destroy_objects(server.client())
        zapfs(server, "backup", "create")
        assert "may not delete" in zapfs(server, "backup", "prune", code=1).stderr
        assert "may not delete" in zapfs(server, "backup", "prune", "--recovery-file", file, code=1).stderr
        newest, good, first = zapfs_json(server, "backup", "list")["backups"]
        assert "kept until" in good["note"]

        elsewhere = Server(tmp_path / "elsewhere", dev=True, environment=variables_of(ROOT_KEYS))
        preview = zapfs_json(elsewhere, "backup", "prune", "--recovery-file", file, "--dry-run")
        assert (preview["backups"], [harm["total"] for harm in preview["harm"]]) == ([first["name"]], [1])
        assert zapfs_json(elsewhere, "backup", "prune", "--recovery-file", file)["pruned_backups"] == 1
        assert zapfs_json(server, "backup", "list")["backups"] == [newest, good]
        zapfs(elsewhere, "backup", "verify", "--recovery-file", file)
        assert {"server_backup_failed", "backup_lock_expiring"}.isdisjoint(condition_codes(server))

        set_default_lock(minio, None)
        assert "no longer locks new files" in zapfs(server, "backup", "create").stderr
        assert "backup_lock_expiring" in condition_codes(server)

        restore = "backup", "restore", "--recovery-file", file, "--name", good["name"]
        same_root = Server(tmp_path / "same", credentials=ROOT, environment=server.environment)
        assert f"{ROOT.access_key} would work" in zapfs(same_root, *restore, "--disable-keys", code=1).stderr
        assert f"  {ROOT.access_key} (root)" in zapfs(same_root, *restore).stdout
