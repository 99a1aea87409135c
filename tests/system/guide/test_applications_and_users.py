"""The commands of docs/guide/applications.md and users.md, on a server with a certificate from a private CA."""

import re
import shutil
from collections.abc import Iterator
from functools import partial

import pytest
from botocore.exceptions import ClientError

from tests.support.certificates import Authority
from tests.support.guide.chapters import Chapter
from tests.support.guide.terminal import Terminal
from tests.support.server import Server, sdk_client
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials

pytestmark = pytest.mark.timeout(600)

ROOT_KEYS = Credentials("AKIAROOTROOTROOTROOT", "a-secret-of-the-operator")


@pytest.fixture
def installed(tmp_path) -> Iterator[Server]:
    """As in docs/guide/server.md, only S3 uses TLS."""
    certificate, key = Authority(tmp_path).write(tmp_path, "s3", "127.0.0.1")
    settings = {"ZAPFS_TLS_CERTIFICATES": str(certificate), "ZAPFS_TLS_KEYS": str(key), "ZAPFS_TLS_LISTENERS": "s3"}
    with Server(tmp_path / "data", 1, credentials=ROOT_KEYS, environment=settings) as server:
        yield server


def workstation_of(server: Server) -> Terminal:
    terminal = Terminal(server.data_dir.parent / "workstation")
    shutil.copy(server.data_dir.parent / "ca.pem", terminal.home / "ca.crt")
    terminal.replacements = {
        "s3.example.com": f"127.0.0.1:{server.s3_port}",
        "ACCESS_KEY": ROOT_KEYS.access_key,
        "SECRET_KEY": ROOT_KEYS.secret_key,
    }
    return terminal


def root_shell_of(server: Server) -> Terminal:
    settings = server.data_dir.parent / "server.toml"
    settings.write_text(f'data_dir = "{server.data_dir}"\n')
    return Terminal(server.data_dir.parent / "root", ZAPFS_CONFIG=str(settings))


def created_key(output: str) -> Credentials:
    return Credentials(*re.findall(r"^(?:access|secret)_key +(\S+)$", output, re.MULTILINE))


def wait_for_listing(server: Server, keys: Credentials, outcome: str) -> None:
    """Waits until listing the bucket `photos` has this outcome: "allowed", or an error code."""
    s3 = sdk_client(
        "s3",
        endpoint_url=f"https://127.0.0.1:{server.s3_port}",
        verify=str(server.data_dir.parent / "ca.pem"),
        region_name="us-east-1",
        aws_access_key_id=keys.access_key,
        aws_secret_access_key=keys.secret_key,
    )

    def listing() -> str:
        try:
            s3.list_objects_v2(Bucket="photos")
        except ClientError as error:
            return error.response["Error"]["Code"]
        return "allowed"

    wait_until(lambda: listing() == outcome, describe=listing)


def test_four_clients_connect_with_a_private_ca(installed):
    chapter, workstation = Chapter("applications.md"), workstation_of(installed)
    for name in chapter.steps:
        chapter.run(name, workstation)
    chapter.assert_all_ran()


def test_users_get_only_their_permissions_and_lose_them_when_revoked(installed):
    chapter, workstation, root = Chapter("users.md"), workstation_of(installed), root_shell_of(installed)
    for name in ("connect", "authority", "sync"):
        Chapter("applications.md").run(name, workstation)
    workstation("aws s3 mb s3://restic")

    chapter.run("user", root)
    chapter.run("policy", root)
    old = created_key(chapter.run("key", root))
    wait_for_listing(installed, old, "allowed")
    workstation.replacements |= {"GALLERY_KEY": old.access_key, "GALLERY_SECRET": old.secret_key}
    chapter.run("allowed", workstation)
    chapter.run("denied", partial(workstation, exit_code=255))

    wait_until(lambda: "restic" in root(chapter.steps["requests"].script))
    denied = next(line for line in chapter.run("requests", root).splitlines() if "restic" in line)
    root.replacements = {"92EC6EB2105DB269": denied.split()[1], "OLD_KEY": old.access_key}
    chapter.run("request", root)

    ann = created_key(chapter.run("person", root))
    wait_for_listing(installed, ann, "allowed")

    new = created_key(chapter.run("second-key", root))
    wait_until(lambda: old.access_key in root(chapter.steps["used"].script))
    chapter.run("used", root)
    chapter.run("deactivate", root)
    wait_for_listing(installed, old, "InvalidAccessKeyId")
    chapter.run("delete", root)
    chapter.run("disable", root)
    wait_for_listing(installed, ann, "InvalidAccessKeyId")
    wait_for_listing(installed, new, "allowed")
    chapter.run("quota", root)
    chapter.assert_all_ran()
