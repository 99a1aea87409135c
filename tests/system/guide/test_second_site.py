"""The guide's chapter about a second site does what it says at two servers, and restic continues after a switch."""

import re

import pytest
from botocore.exceptions import ClientError

from tests.support.backup.backups import BUCKET, read_everything, store_every_kind
from tests.support.guide.chapters import Chapter
from tests.support.guide.installations import OperatorTerminal, aws_variables
from tests.support.server import sdk_client
from tests.support.shell import Shell, tree_digests
from tests.support.sites.real_sites import running_pair
from tests.system.recovery_page import blocks

pytestmark = pytest.mark.timeout(900)

ALIAS = re.compile(r"photos--follower-\S+-s3alias")


@pytest.fixture
def pair(tmp_path):
    with running_pair(tmp_path) as running:
        yield running


class SiteTerminal(OperatorTerminal):
    """Both sites share one directory, which has the CA file."""

    def __init__(self, site, pair):
        super().__init__(pair.ca_file.parent)
        self.site = site
        self.replacements = {"https://a.example.com": pair.a.link.url, "https://b.example.com": pair.b.link.url}

    def connection(self):
        settings = {name: value for name, value in self.site.server._environment().items() if name.startswith("ZAPFS_")}
        return settings | aws_variables(self.site.server.endpoint, self.site.root.access_key, self.site.root.secret_key)

    def write_recovery_file(self, name):
        self(f"zapfs backup create {name}-backups\nzapfs backup recovery-file {name}.toml {name}-backups")


def test_setup_drill_forced_promotion_and_failback_keep_every_kind_of_object(pair, tmp_path):
    a, b, chapter = pair.a, pair.b, Chapter("second-site.md")
    at_a, at_b = SiteTerminal(a, pair), SiteTerminal(b, pair)
    objects, _ = store_every_kind(a.s3(a.root))
    at_a.write_recovery_file("a")

    for name in ("follow", "unlimited", "status", "check"):
        chapter.run(name, at_b)
    assert read_everything(b.server) == objects
    assert "complete up to" in at_a(chapter.steps["status"].script)
    for name, shell in (("preview-switch", at_b), ("switch", at_b), ("back", at_a)):
        chapter.run(name, shell)

    a.await_complete()
    pair.cut()
    a.s3(a.root).put_object(Bucket=BUCKET, Key="never copied", Body=b"late")
    for name in ("preview-force", "force"):
        chapter.run(name, at_b)
    pair.restore()
    at_b.write_recovery_file("b")
    for name in ("preview-failback", "failback", "return"):
        chapter.run(name, at_a)
    assert read_everything(a.server) == objects
    chapter.assert_all_ran()

    client = a.s3(a.root)
    for key, version in objects:
        client.delete_object(Bucket=BUCKET, Key=key, VersionId=version)
    a.await_complete()
    assert read_everything(b.server) == {}
    listing, copying = blocks("second-site.md")["undo"]
    at_b(ALIAS.sub(ALIAS.findall(at_b(listing))[-1], copying))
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
