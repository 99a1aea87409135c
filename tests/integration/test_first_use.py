"""A server and a small cluster store and return objects for boto3 and the AWS CLI."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster.local_cluster import running
from tests.support.server import Server
from tests.support.shell import Shell, tree_digests
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials


@pytest.fixture(params=["server", "cluster"])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Server]:
    """The address and credentials of the shared server, or of a cluster's gateway."""
    if request.param == "server":
        yield request.getfixturevalue("server")
        return
    root = tmp_path / "cluster"
    with running(root) as process:
        plan = json.loads((root / "cluster.json").read_text())
        keys = Credentials(plan["access_key"], plan["secret_key"])
        yield Server(root, credentials=keys, s3_port=plan["ports"]["gateway-1.s3_bind"])
        process.terminate()
        assert process.wait(60) == 0


def test_objects_written_by_one_client_are_read_by_the_other(store: Server, tree: Path, tmp_path: Path) -> None:
    s3, shell = store.client(), Shell(store, tmp_path)
    shell.aws("s3", "mb", "s3://first-use")
    shell.aws("s3", "sync", str(tree), "s3://first-use")
    for name in tree_digests(tree):
        assert s3.get_object(Bucket="first-use", Key=name)["Body"].read() == (tree / name).read_bytes()

    s3.put_object(Bucket="first-use", Key="from boto3", Body=b"hello")
    (tree / "from boto3").write_bytes(b"hello")
    shell.aws("s3", "sync", "s3://first-use", str(tmp_path / "back"))
    assert tree_digests(tmp_path / "back") == tree_digests(tree)

    shell.aws("s3", "rb", "--force", "s3://first-use")
    assert "first-use" not in [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]]


def test_first_start_suggests_commands_with_the_public_address(tmp_path: Path) -> None:
    with Server(tmp_path / "data", 1, dev=True, arguments=("--public-s3-url", "https://s3.example.com")) as server:
        wait_until(lambda: " s3 ls " in server.log_tail(), describe=server.log_tail)
        assert "aws --endpoint-url=https://s3.example.com s3 ls" in server.log_tail()
