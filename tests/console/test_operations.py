"""The operators' pages in a browser, with a real MinIO as the remote."""

import pytest
from playwright.sync_api import Page, expect

from tests.console.browsing import press, sign_in
from tests.console.crawler import crawl
from tests.console.http_client import csrf_of
from tests.support.console_user import Person
from tests.support.identity.iam_users import iam_client, user_with_policy
from tests.support.minio.minio_server import ALIAS, ROOT_KEYS, MinioServer
from tests.support.server import Server
from tests.support.waiting import wait_until

ENABLED = {"Status": "Enabled"}


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with Server(tmp_path_factory.mktemp("operations") / "data", dev=True, workers=1) as server:
        yield server


@pytest.fixture(scope="module")
def minio(tmp_path_factory):
    with MinioServer(tmp_path_factory.mktemp("minio")) as minio:
        yield minio


@pytest.fixture(scope="module")
def remote(server, minio, tmp_path_factory):
    secret = tmp_path_factory.mktemp("remote") / "secret"
    secret.write_text(ROOT_KEYS.secret_key)
    keys = ("--access-key", ROOT_KEYS.access_key, "--secret-key-file", str(secret))
    server.admin("remote", "add", "other", minio.endpoint, *keys)
    return "other"


def test_a_bucket_is_migrated_from_minio_step_by_step(server, minio, root: Page, accessible):
    minio.client().create_bucket(Bucket="moved")
    minio.client().put_object(Bucket="moved", Key="a/<b>", Body=b"content")
    minio.client().create_bucket(Bucket="stays")
    minio.mc("anonymous", "set", "download", f"{ALIAS}/moved")
    minio.mc("quota", "set", f"{ALIAS}/moved", "--size", "1GiB")
    minio.mc("admin", "user", "add", ALIAS, "mover", "the-secret-of-mover")
    root.get_by_role("link", name="Migration").click()
    root.get_by_role("link", name="New migration").click()
    root.get_by_label("Name", exact=True).fill("old")
    root.get_by_label("Endpoint URL").fill(f" {minio.endpoint}/ ")
    root.get_by_label("Access key").fill(ROOT_KEYS.access_key)
    root.get_by_label("Secret key").fill("a-wrong-secret-key")
    press(root, "Connect")
    expect(root.get_by_role("alert")).to_contain_text("SignatureDoesNotMatch")
    assert "a-wrong-secret-key" not in root.content()
    accessible(root)
    root.get_by_label("Secret key").fill(ROOT_KEYS.secret_key)
    press(root, "Connect")
    expect(root.get_by_role("row", name="moved")).to_contain_text("7 B")
    root.get_by_label("Select all").uncheck()
    press(root, "Run dry run")
    expect(root.get_by_role("alert")).to_have_text("Select at least one bucket.")
    root.get_by_label("stays").check()
    press(root, "Run dry run")
    expect(root.get_by_text("Size: 0 B")).to_be_visible()
    root.get_by_label("stays").uncheck()
    root.get_by_label("moved").check()
    press(root, "Start migration")  # the changed selection is reviewed first
    expect(root.locator(".notice.warn")).to_contain_text("will be public, as they are at the source: moved")
    expect(root.get_by_text("webhook payload or mc watch")).to_be_visible()
    expect(root.locator(".notice code")).to_have_count(0)  # a remark may quote the source, so it has no commands
    expect(root.get_by_text("User mover")).to_be_visible()
    accessible(root)
    expect(root.get_by_role("region", name="Result of the dry run")).to_contain_text(
        "migrate: 1. Objects: 1. Size: 7 B"
    )
    assert "moved" not in [bucket["Name"] for bucket in server.client().list_buckets()["Buckets"]]
    press(root, "Start migration")
    expect(root.get_by_role("status")).to_contain_text("Every bucket has been copied once", timeout=60_000)
    assert iam_client(server).list_access_keys(UserName="mover")["AccessKeyMetadata"][0]["AccessKeyId"] == "mover"
    observer = user_with_policy(server, "observer", {"Action": ["admin:Get*", "admin:List*"], "Resource": "*"})
    assert crawl(Person(server, observer))[1] == []
    press(root, "Verify")
    expect(root.get_by_role("region", name="Last verification")).to_contain_text("No differences", timeout=60_000)
    accessible(root)
    press(root, "Finish", confirm=True)
    expect(root.get_by_role("status")).to_contain_text("The migration is finished", timeout=60_000)
    minio.client().delete_object(Bucket="moved", Key="a/<b>")
    assert server.client().get_object(Bucket="moved", Key="a/<b>")["Body"].read() == b"content"


def test_a_replication_rule_is_added_and_other_rules_stay_as_they_are(server, minio, remote, root: Page, accessible):
    s3 = server.client()
    for client, bucket in ((s3, "origin"), (s3, "near"), (minio.client(), "far")):
        client.create_bucket(Bucket=bucket)
        client.put_bucket_versioning(Bucket=bucket, VersioningConfiguration=ENABLED)
    rule = {"ID": "first", "Priority": 7, **ENABLED, "Filter": {"Tag": {"Key": "a", "Value": "é"}}}
    rule |= {"DeleteMarkerReplication": {"Status": "Disabled"}, "Destination": {"Bucket": "arn:aws:s3:::near"}}
    configuration = {"Role": "arn:aws:iam::111111111111:role/any", "Rules": [rule]}
    s3.put_bucket_replication(Bucket="origin", ReplicationConfiguration=configuration)
    s3.put_object(Bucket="origin", Key="existing", Body=b"x")
    root.goto("/console/replication?bucket=origin")
    root.get_by_label("Rule name").fill("<second>")
    root.get_by_label("Destination server").select_option(remote)
    root.get_by_label("Destination bucket").fill("far")
    press(root, "Add rule")
    expect(root.get_by_role("rowheader", name="<second>")).to_be_visible()
    accessible(root)
    wait_until(lambda: minio.client().list_objects_v2(Bucket="far")["KeyCount"] == 1)
    root.get_by_role("row", name="<second>").get_by_role("button", name="Remove").click()
    root.get_by_role("dialog").get_by_role("button", name="Remove").click()
    expect(root.get_by_role("rowheader", name="<second>")).to_have_count(0)
    expect(root.get_by_role("rowheader", name="first")).to_be_visible()
    assert s3.get_bucket_replication(Bucket="origin")["ReplicationConfiguration"] == configuration
    root.goto("/console/buckets/origin/settings")
    for setting, state in (("Versioning", "On"), ("CORS", "Off"), ("Replication rules", "On")):
        expect(root.get_by_role("listitem").filter(has=root.get_by_role("link", name=setting))).to_contain_text(state)


def test_a_tier_is_added_and_its_remote_cannot_be_removed(server, minio, remote, root: Page, accessible):
    minio.client().create_bucket(Bucket="cold")
    root.goto("/console/tiers")
    root.get_by_label("Storage class").fill("cold")
    root.get_by_label("Remote", exact=True).select_option(remote)
    root.get_by_label("Bucket at the remote").fill("cold")
    press(root, "Test and add")
    expect(root.get_by_role("rowheader", name="COLD")).to_be_visible()
    accessible(root)
    root.goto(f"/console/remotes/{remote}")
    press(root, "Test and save")
    row = root.get_by_role("row").filter(has=root.get_by_role("link", name=remote))
    row.get_by_role("button", name="Test").click()
    expect(root.get_by_text("is reachable and accepts the access key")).to_be_visible()
    row.get_by_role("button", name="Remove").click()
    root.get_by_role("dialog").get_by_role("button", name="Remove").click()
    expect(root.get_by_role("alert")).to_contain_text("COLD")
    accessible(root)


def test_a_kms_key_is_created_rotated_and_scheduled_for_deletion(root: Page, server, accessible):
    root.goto("/console/keys")
    root.get_by_label("Alias").fill("photos")
    press(root, "Create key")
    row = root.get_by_role("row", name="alias/photos")
    row.get_by_role("button", name="Rotate").click()
    expect(row.get_by_role("cell", name="2", exact=True)).to_be_visible()
    s3 = server.client()
    s3.create_bucket(Bucket="sealed")
    s3.put_object(Bucket="sealed", Key="k", ServerSideEncryption="aws:kms", SSEKMSKeyId="alias/photos")
    for name in ("Disable", "Schedule deletion"):
        row.get_by_role("button", name=name).click()
        root.get_by_role("dialog").get_by_role("button", name=name).click()
    expect(root.locator(".harm")).to_contain_text("sealed/k")
    accessible(root)
    root.get_by_label("Accept this harm: unreadable").check()
    press(root, "Schedule deletion")
    expect(row).to_contain_text("Pending deletion")
    accessible(root)
    row.get_by_role("button", name="Enable").click()
    expect(row.get_by_text("Enabled", exact=True)).to_be_visible()


def test_a_backup_is_made_tested_and_restored_from(server, root: Page, accessible, tmp_path):
    (s3 := server.client()).create_bucket(Bucket="saved")
    s3.put_object(Bucket="saved", Key="a/<b> %", Body=b"content")
    root.goto("/console/backups")
    expect(root.get_by_text("No complete backup exists.")).to_be_visible()
    root.get_by_label("Destination").fill(str(tmp_path / "backup"))
    press(root, "Back up now")
    expect(root.get_by_role("region", name="Server backups")).to_contain_text("Completed Backup", timeout=60_000)
    assert list((tmp_path / "backup").iterdir())
    accessible(root)
    press(root, "Test a restore")
    expect(root.get_by_role("region", name="Server backups")).to_contain_text("Completed Drill", timeout=60_000)
    expect(root.get_by_text("Not tested yet")).to_have_count(0)
    s3.delete_object(Bucket="saved", Key="a/<b> %")
    root.get_by_role("link", name="Browse and restore").click()
    root.get_by_role("link", name="saved").click()
    expect(root.get_by_role("rowheader")).to_have_text("a/<b> %")
    accessible(root)
    press(root, "Restore…")
    press(root, "Restore")
    expect(root.get_by_text("Job completed.")).to_be_visible()
    assert s3.get_object(Bucket="saved", Key="a/<b> %")["Body"].read() == b"content"
    root.goto("/console/backups")
    press(root, "Repair damaged objects")
    expect(root.get_by_text("Job completed.")).to_be_visible()


def test_a_user_sees_only_the_pages_and_buttons_that_they_may_use(server, remote, page: Page, client):
    keys = user_with_policy(server, "viewer", {"Action": "admin:ListRemotes", "Resource": "*"})
    sign_in(page, keys.access_key, keys.secret_key)
    menu = page.get_by_role("navigation", name="Main navigation").get_by_role("link")
    expect(menu).to_have_text(["Buckets", "Jobs", "Remotes", "Manual"])
    menu.filter(has_text="Remotes").click()
    expect(page.get_by_role("rowheader", name=remote)).to_be_visible()
    expect(page.get_by_role("link", name=remote)).to_have_count(0)  # its page needs further permissions
    expect(page.get_by_role("main").get_by_role("button")).to_have_count(0)
    client.post("/console/sign-in", data={"access_key": keys.access_key, "secret_key": keys.secret_key})
    refused = client.post("/console/remotes", data={"csrf": csrf_of(client), "do": "remove", "which": remote})
    assert "admin:DeleteRemote" in refused.text
    assert [client.get(f"/console/{path}").status_code for path in ("tiers", "keys", "migrations")] == [403] * 3
