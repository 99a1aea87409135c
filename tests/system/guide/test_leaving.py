"""The commands of docs/guide/leave.md, with a real MinIO as the new server."""

from contextlib import closing
from functools import partial

from tests.support.guide.chapters import Chapter
from tests.support.guide.installations import ServerTerminal
from tests.support.guide.terminal import Terminal
from tests.support.minio.minio_server import ALIAS, ROOT_KEYS, MinioServer
from tests.support.server import temporary_directory
from tests.support.waiting import wait_until

VERSIONS = [("cat.jpg", b"old" * 30_000), ("cat.jpg", b"cat" * 30_000), ("dog.jpg", b"dog"), ("gone.jpg", b"gone")]
CURRENT = dict(VERSIONS[:3])
SECRET = "gallery-secret-key"


def fill(shell: ServerTerminal) -> None:
    s3 = shell.server.client()
    s3.create_bucket(Bucket="photos", ObjectLockEnabledForBucket=True)
    for key, body in VERSIONS:
        s3.put_object(Bucket="photos", Key=key, Body=body, Metadata={"camera": "x"}, Tagging="album=pets")
    s3.put_object_legal_hold(Bucket="photos", Key="dog.jpg", LegalHold={"Status": "ON"})
    s3.delete_object(Bucket="photos", Key="gone.jpg")
    shell("zapfs admin user create gallery")
    shell(f"zapfs admin key create gallery --access-key gallery-key --secret-key {SECRET}")


def versions_at(s3) -> list[tuple[str, bytes]]:
    """Each must have its metadata."""
    found = []
    for each in s3.list_object_versions(Bucket="photos")["Versions"]:
        response = s3.get_object(Bucket="photos", Key=each["Key"], VersionId=each["VersionId"])
        assert response["Metadata"]["camera"] == "x"
        found.append((each["Key"], response["Body"].read()))
    return found


def replicate(shell: ServerTerminal, chapter: Chapter, new) -> None:
    new.create_bucket(Bucket="photos", ObjectLockEnabledForBucket=True)
    chapter.run("remote", partial(Terminal.__call__, shell, typed=ROOT_KEYS.secret_key))
    chapter.run("replicate", partial(Terminal.__call__, shell))

    def is_done() -> bool:
        routes = shell.json("zapfs admin replication status")["routes"]
        return [(each["waiting"], each["failed"], each["resyncing"]) for each in routes] == [(0, 0, False)]

    wait_until(is_done, interval_s=1)
    chapter.run("replication-status", shell)
    assert set(versions_at(new)) == set(VERSIONS)  # the newest is sent again if an older one arrives after it
    assert [each["Key"] for each in new.list_objects_v2(Bucket="photos")["Contents"]] == [*CURRENT]
    assert new.get_object(Bucket="photos", Key="cat.jpg")["Body"].read() == CURRENT["cat.jpg"]
    assert new.get_object_tagging(Bucket="photos", Key="cat.jpg")["TagSet"] == [{"Key": "album", "Value": "pets"}]
    assert new.get_object_legal_hold(Bucket="photos", Key="dog.jpg")["LegalHold"] == {"Status": "ON"}


def test_objects_versions_and_users_leave_by_each_method(tmp_path):
    chapter = Chapter("leave.md")
    with temporary_directory("/var/tmp") as backup_disk, MinioServer(tmp_path / "minio") as minio:
        shell, new = ServerTerminal(tmp_path / "root", backup_disk), minio.client()
        examples = {"NEW_KEY": ROOT_KEYS.access_key, "NEW_SECRET": ROOT_KEYS.secret_key}
        shell.replacements |= {"https://new.example.com": minio.endpoint, **examples}
        with closing(shell.server):
            shell.systemctl("start")
            fill(shell)
            shell("rclone config create zapfs s3 provider=Other endpoint=$AWS_ENDPOINT_URL env_auth=true")
            chapter.run("copy", shell)
            assert dict(versions_at(new)) == CURRENT
            minio.mc("rb", "--force", f"{ALIAS}/photos")

            replicate(shell, chapter, new)
            exported = chapter.run("export", shell)
            assert ("gallery-key" in exported, SECRET in exported) == (True, False)
            shell("zapfs backup create /disks/backup\nzapfs backup recovery-file recovery.toml /disks/backup")

        chapter.run("files", shell)
        files = {path.name: path.read_bytes() for path in shell.path("photos").iterdir()}
        assert sorted((name.partition("@")[0], data) for name, data in files.items()) == sorted(VERSIONS)
        assert {name: data for name, data in files.items() if "@" not in name} == CURRENT
    chapter.assert_all_ran()
