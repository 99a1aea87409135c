"""docs/reference/second-site.md does what it says. Its `sh NAME` blocks run at two servers, and restic uses them."""

import re

import pytest
from botocore.exceptions import ClientError

from tests.support.backup.backups import BUCKET, read_everything, store_every_kind
from tests.support.preloaded import install_aws
from tests.support.server import sdk_client
from tests.support.shell import Shell, tree_digests
from tests.support.sites.real_sites import running_pair
from tests.system.recovery_page import blocks, run_line

pytestmark = pytest.mark.timeout(900)

PAGE = blocks("second-site.md")


@pytest.fixture
def pair(tmp_path):
    with running_pair(tmp_path) as running:
        yield running


def run_block(name, site, pair):
    """What the lines print. They run in the directory of the CA file."""
    directory = pair.ca_file.parent
    variables = {name: value for name, value in site.server._environment().items() if name.startswith("ZAPFS_")}
    variables |= {
        "AWS_ENDPOINT_URL": site.server.endpoint,
        "AWS_ACCESS_KEY_ID": site.root.access_key,
        "AWS_SECRET_ACCESS_KEY": site.root.secret_key,
        "AWS_DEFAULT_REGION": "us-east-1",
    }
    printed = ""
    for line in PAGE[name]:
        line = line.replace("https://a.example.com:8082", pair.a.link.url)
        line = line.replace("https://b.example.com:8082", pair.b.link.url)
        if aliases := re.findall(r"photos--follower-\S+-s3alias", printed):
            line = re.sub(r"photos--follower-\S+-s3alias", aliases[-1], line)
        printed += run_line(line, directory, directory / "bin", variables)
    return printed


def test_every_block_of_the_page_is_run():
    assert list(PAGE) == ["follow", "status", "switch", "back", "force", "failback", "undo"]


def test_setup_drill_forced_promotion_and_failback_keep_every_kind_of_object(pair, tmp_path):
    a, b = pair.a, pair.b
    (tmp_path / "bin").mkdir()
    install_aws(tmp_path / "bin")
    objects, _ = store_every_kind(a.s3(a.root))
    a.zapfs("backup", "create", tmp_path / "backups")
    a.zapfs("backup", "recovery-file", tmp_path / "a.toml", tmp_path / "backups")

    assert "complete up to" in run_block("follow", b, pair)
    assert read_everything(b.server) == objects
    assert "complete up to" in run_block("status", a, pair)
    assert "site_read_only" in run_block("status", b, pair)
    assert "no write is lost" in run_block("switch", b, pair)
    assert "no write is lost" in run_block("back", a, pair)

    a.await_complete()
    pair.cut()
    a.s3(a.root).put_object(Bucket=BUCKET, Key="never copied", Body=b"late")
    assert "every write before" in run_block("force", b, pair)
    pair.restore()
    (tmp_path / "b.key").write_bytes(b.master_key.read_bytes())
    (tmp_path / "b.key").chmod(0o600)
    assert "photos/never copied" in run_block("failback", a, pair)
    assert read_everything(a.server) == objects

    client = a.s3(a.root)
    for key, version in objects:
        client.delete_object(Bucket=BUCKET, Key=key, VersionId=version)
    a.await_complete()
    assert read_everything(b.server) == {}
    assert "follower-" in run_block("undo", b, pair)
    assert {path.name for path in (tmp_path / "photos").iterdir()} == {key for key, _ in objects}
    assert (tmp_path / "photos/inline").read_bytes() == b"new"


def test_restic_continues_at_the_follower_after_a_planned_switch_and_back(pair, tree, tmp_path):
    shell = Shell(pair.a.server, tmp_path)
    shell.environment["RESTIC_PASSWORD"] = "test"

    def restic(site, *words):
        return shell.run("restic", "--repo", f"s3:{site.server.endpoint}/restic", "--no-cache", *words)

    def back_up_and_prune(site, content):
        (tree / "dir/eight.bin").write_bytes(content * 1_000_000)
        restic(site, "backup", "tree")
        restic(site, "forget", "--keep-last", "1", "--prune")

    def keys(site):
        return [each["Key"] for each in site.s3(pair.a.root).list_objects_v2(Bucket="restic")["Contents"]]

    restic(pair.a, "init")
    restic(pair.a, "backup", "tree")
    pair.b.zapfs(*pair.following(pair.a))
    for primary, follower, content in ((pair.a, pair.b, b"first"), (pair.b, pair.a, b"second")):
        back_up_and_prune(primary, content)
        stored = keys(primary)
        pair.switch_to(follower)
        assert keys(follower) == stored
        restic(follower, "check", "--read-data")
    back_up_and_prune(pair.a, b"third")
    restic(pair.a, "restore", "latest", "--target", "back")
    assert tree_digests(tmp_path / "back/tree") == tree_digests(tree)


def test_the_root_key_of_the_primary_changes_nothing_at_the_follower(pair):
    a, b = pair.a, pair.b
    b.zapfs(*pair.following(a))
    keys = {"aws_access_key_id": a.root.access_key, "aws_secret_access_key": a.root.secret_key}
    iam = sdk_client("iam", endpoint_url=b.server.endpoint, region_name="us-east-1", **keys)
    with pytest.raises(ClientError, match="ReadOnlySite"):
        iam.delete_access_key(AccessKeyId=b.root.access_key)
    b.server.environment = {"ZAPFS_ACCESS_KEY": a.root.access_key, "ZAPFS_SECRET_KEY": a.root.secret_key}
    assert "OwnRootKeyRequired" in b.zapfs("backup", "promote", "--force", "--allow", "deleted", code=1)
    b.server.environment = {}
    b.zapfs("backup", "follow", "--compare")
