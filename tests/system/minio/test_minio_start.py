"""A server that is started with MinIO's command line."""

import base64
import shutil
import urllib.request
from urllib.error import HTTPError

import pytest

from app.cli import main
from app.config.settings import DEV_ACCESS_KEY, DEV_SECRET_KEY
from tests.support.remotes.webhook import Hook
from tests.support.server import Server, clean_environment
from tests.support.waiting import eventually
from tests.support.wire.signer import Credentials


class MinioStyleServer(Server):
    """A server started with MinIO's command line. `arguments`: the directories."""

    variables = ()

    def command(self):
        addresses = ("--address", f"127.0.0.1:{self.s3_port}", "--console-address", f"127.0.0.1:{self.admin_port}")
        return [*self.zapfs, "server", *self.arguments, *addresses, "--workers", "1"]

    def _environment(self):
        keys = self.credentials
        return clean_environment(
            MINIO_ROOT_USER=keys.access_key, MINIO_ROOT_PASSWORD=keys.secret_key, **dict(self.variables)
        )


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
        (volume / "later").mkdir()
        assert eventually(lambda: server.raw().call("GET", "/later").status == 200)
        for command in (["health"], ["fsck"], ["admin", "bucket", "list"]):
            assert server.launch_raw([*command, "--data-dir", str(volume)]).returncode == 0, command
        elsewhere = ["--endpoint", server.console, "--data-dir", str(tmp_path / "absent")]
        assert "photos" in server.launch_raw(["admin", "bucket", "list", *elsewhere]).stdout


def fetch(url, **headers):
    """The closed response to an anonymous request."""
    try:
        response = urllib.request.urlopen(urllib.request.Request(url, headers=headers))
    except HTTPError as error:
        response = error
    response.close()
    return response


def test_variables_for_protection_buckets_events_and_oidc_take_effect(tmp_path, monkeypatch, request):
    server, hook = MinioStyleServer(tmp_path / "data", arguments=[f"{tmp_path}/data"]), Hook()
    request.addfinalizer(hook.close)
    server.variables = {
        "MINIO_BROWSER": "off",
        "MINIO_API_CORS_ALLOW_ORIGIN": "https://*.app.test",
        "MINIO_KMS_SECRET_KEY": f"key:{base64.b64encode(bytes(range(32))).decode()}",
        "MINIO_KMS_AUTO_ENCRYPTION": "on",
        "MINIO_DEFAULT_BUCKETS": "open:download; closed",
        "MINIO_NOTIFY_WEBHOOK_ENABLE_app": "on",
        "MINIO_NOTIFY_WEBHOOK_ENDPOINT_app": hook.url,
        "MINIO_NOTIFY_WEBHOOK_AUTH_TOKEN_app": "token",
        "MINIO_IDENTITY_OPENID_CONFIG_URL_SSO": "https://id.test/realm/.well-known/openid-configuration",
        "MINIO_IDENTITY_OPENID_CLIENT_ID_SSO": "store",
    }
    with server:
        keys = server.credentials
        monkeypatch.setenv("MC_HOST_s", f"http://{keys.access_key}:{keys.secret_key}@127.0.0.1:{server.s3_port}")
        for _ in range(2):
            assert main(["mc", "event", "add", "-p", "s/open", "arn:minio:sqs::app:webhook", "--event", "put"]) == 0
        for bucket, status in (("open", 200), ("closed", 403)):
            assert server.client().put_object(Bucket=bucket, Key="a", Body=b"a")["ServerSideEncryption"] == "AES256"
            assert fetch(f"{server.endpoint}/{bucket}/a").status == status
        assert not list(tmp_path.rglob("master.key"))
        assert eventually(hook.names)
        for origin, allowed in (("https://www.app.test", True), ("https://other.test", False)):
            assert (
                "Access-Control-Allow-Origin" in fetch(f"{server.endpoint}/open/a", Origin=origin).headers
            ) is allowed
        assert fetch(f"{server.console}/console/").status == 404
        listed = server.launch_raw(["admin", "oidc-provider", "list", "--data-dir", f"{tmp_path}/data"])
        assert "id.test/realm" in listed.stdout, listed.stderr
        assert server.launch_raw(["fsck", "--data-dir", f"{tmp_path}/data"]).returncode == 0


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
