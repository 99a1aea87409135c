"""The commands of docs/guide/minio.md, with a real MinIO.

The commands for a container run without one here. tests/rollout/test_minio_image.py runs the page's Compose file.
"""

from collections.abc import Iterator
from contextlib import closing
from functools import partial

import pytest

from tests.support.guide.chapters import Chapter
from tests.support.guide.minio_chapter import GALLERY, MIGRATION, SAME_DISKS, TAKEOVER
from tests.support.guide.terminal import Terminal
from tests.support.minio.minio_server import ALIAS, ROOT_KEYS, MinioServer
from tests.support.minio.minio_volume import NO_KMS
from tests.support.minio.takeover import server_on
from tests.support.server import Server
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(600)

OBJECTS = {"cat.jpg": b"c" * 204_800, "dog.jpg": b"d" * 307_200}


@pytest.fixture
def minio(tmp_path) -> Iterator[MinioServer]:
    with MinioServer(tmp_path / "minio", **NO_KMS) as server:
        s3 = server.client()
        s3.create_bucket(Bucket="photos")
        for key, body in OBJECTS.items():
            s3.put_object(Bucket="photos", Key=key, Body=body)
        server.mc("admin", "user", "add", ALIAS, GALLERY.access_key, GALLERY.secret_key)
        server.mc("admin", "policy", "attach", ALIAS, "readwrite", "--user", GALLERY.access_key)
        yield server


def photos(server: Server | MinioServer) -> dict[str, bytes]:
    """The objects, as the application reads them."""
    s3 = server.client(GALLERY)
    keys = [each["Key"] for each in s3.list_objects_v2(Bucket="photos")["Contents"]]
    return {key: s3.get_object(Bucket="photos", Key=key)["Body"].read() for key in keys}


def test_volume_is_taken_over_rolled_back_and_freed(minio, tmp_path):
    chapter, volume = Chapter("minio.md"), minio.directory / "drive"
    keys = {"MINIO_ROOT_USER": ROOT_KEYS.access_key, "MINIO_ROOT_PASSWORD": ROOT_KEYS.secret_key}
    host = Terminal(tmp_path / "host", ZAPFS_MINIO_TAKEOVER="true", **keys)
    host.replacements = {
        "docker compose run --rm --no-deps minio": "zapfs",
        "docker compose exec minio zapfs": "zapfs",
        "/data": str(volume),
    }

    def container(script: str) -> str:
        return host(script).replace(str(volume), "/data")

    chapter.run("check", container)
    minio.stop()
    with closing(server_on(volume)) as server:
        server.start()
        wait_until(lambda: "finished" in container(chapter.steps["takeover-status"].script), interval_s=0.5)
        chapter.run("takeover-status", container)
        server.client(GALLERY).put_object(Bucket="photos", Key="new.txt", Body=b"new")
        server.stop()

        minio.start()
        assert photos(minio) == OBJECTS
        minio.stop()

        server.start()
        chapter.run("free", container)
        assert not (volume / "photos").exists()
        assert photos(server) == OBJECTS | {"new.txt": b"new"}
    chapter.assert_all_ran(except_for=MIGRATION + SAME_DISKS)


def test_buckets_and_keys_are_migrated_and_new_objects_copied_back(minio, tmp_path):
    chapter = Chapter("minio.md")
    with Server(tmp_path / "data", 1, dev=True) as server:
        root = Terminal(tmp_path / "root", ZAPFS_DATA_DIR=str(server.data_dir))
        root.replacements = {
            "https://minio.example.com:9000": minio.endpoint,
            "--access-key admin": f"--access-key {ROOT_KEYS.access_key}",
        }
        chapter.run("preview", partial(root, typed=ROOT_KEYS.secret_key))
        chapter.run("copy", root)

        workstation = Terminal(tmp_path / "workstation", AWS_DEFAULT_REGION="us-east-1")
        workstation.replacements = {"https://s3.example.com": server.endpoint, "GALLERY_SECRET": GALLERY.secret_key}
        chapter.run("switch", workstation)
        minio.client().put_object(Bucket="photos", Key="late.txt", Body=b"late")
        chapter.run("finish", root)

        written = {"new.txt": b"new", "cat.jpg": b"C" * len(OBJECTS["cat.jpg"])}
        for key, body in written.items():
            server.client(GALLERY).put_object(Bucket="photos", Key=key, Body=body)
        for name, endpoint in (("zapfs", server.endpoint), ("minio", minio.endpoint)):
            workstation(f"rclone config create {name} s3 provider=Other endpoint={endpoint} env_auth=true")
        chapter.run("back", workstation)
        assert photos(minio) == photos(server) == OBJECTS | written | {"late.txt": b"late"}
    chapter.assert_all_ran(except_for=TAKEOVER + SAME_DISKS)
