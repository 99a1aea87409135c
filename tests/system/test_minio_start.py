"""A server that is started with MinIO's command line."""

import shutil

import pytest

from app.config.settings import DEV_ACCESS_KEY, DEV_SECRET_KEY
from tests.support.server import Server, clean_environment
from tests.support.wire.signer import Credentials


class MinioStyleServer(Server):
    """A server started with MinIO's command line. `arguments`: the directories."""

    def command(self):
        addresses = ("--address", f"127.0.0.1:{self.s3_port}", "--console-address", f"127.0.0.1:{self.admin_port}")
        return [*self.zapfs, "server", *self.arguments, *addresses, "--workers", "1"]

    def _environment(self):
        keys = self.credentials
        return clean_environment(MINIO_ROOT_USER=keys.access_key, MINIO_ROOT_PASSWORD=keys.secret_key)


@pytest.mark.parametrize("pair", [("ops+1@example.com", "pass phrase é/+="), (DEV_ACCESS_KEY, DEV_SECRET_KEY)])
def test_credentials_that_minio_accepts_sign_requests(tmp_path, pair):
    with MinioStyleServer(tmp_path / "data", credentials=Credentials(*pair), arguments=[f"{tmp_path}/data"]) as server:
        server.client().create_bucket(Bucket="first")
        assert server.raw().call("GET", "/first").status == 200
        assert pair[1] not in server.log_path.read_text()


def test_empty_directories_become_buckets_and_commands_find_the_hidden_directory(tmp_path):
    volume = tmp_path / "data"
    for name in ("metadata", "photos/2026", "lost+found", "Not_A_Bucket"):
        (volume / name).mkdir(parents=True)
    with MinioStyleServer(volume, arguments=[str(volume)]) as server:
        assert [each["Name"] for each in server.client().list_buckets()["Buckets"]] == ["metadata", "photos"]
        assert "Not_A_Bucket does not become a bucket" in server.log_path.read_text()
        for command in (["health"], ["fsck"], ["admin", "bucket", "list"]):
            assert server.launch_raw([*command, "--data-dir", str(volume)]).returncode == 0, command
        elsewhere = ["--endpoint", server.console, "--data-dir", str(tmp_path / "absent")]
        assert "photos" in server.launch_raw(["admin", "bucket", "list", *elsewhere]).stdout


def test_four_directories_tolerate_a_lost_one_and_never_start_empty(tmp_path):
    body = bytes(range(256)) * 1000
    with MinioStyleServer(tmp_path / "server", arguments=[f"{tmp_path}/data{{1...4}}"]) as server:
        server.client().create_bucket(Bucket="first")
        server.client().put_object(Bucket="first", Key="key", Body=body)
        server.stop()
        shutil.rmtree(tmp_path / "data2/zapfs")
        assert server.start().client().get_object(Bucket="first", Key="key")["Body"].read() == body
        server.stop()
        shutil.rmtree(tmp_path / "data1")  # on one file system there is no standby
        refused = server.launch_raw(server.command()[len(server.zapfs) :])
        assert refused.returncode == 1, refused.stderr
        assert "checkpoint" in refused.stderr
