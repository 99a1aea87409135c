"""Snapshots and jobs in a browser: as root, and as a user limited to one prefix."""

import re
from datetime import UTC, datetime, timedelta, timezone

import pytest
from playwright.sync_api import Browser, Page, Route, expect

from app.cli.admin.client import AdminClient, AdminCredentials
from tests.console.browsing import press, sign_in
from tests.support.console_user import Person
from tests.support.identity.iam_users import user_with_policy
from tests.support.server import DEVELOPMENT, Server
from tests.support.waiting import wait_until

ODD = "docs/<b> 100%+\n.txt"


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with Server(tmp_path_factory.mktemp("snapshots") / "data", dev=True, workers=1) as server:
        yield server


@pytest.fixture(scope="module")
def s3(server):
    return server.client()


@pytest.fixture(scope="module")
def admin(server):
    return AdminClient(server.console, AdminCredentials(DEVELOPMENT.access_key, DEVELOPMENT.secret_key), "us-east-1")


def fill(s3, bucket: str, *keys: str, body: bytes = b"old") -> None:
    s3.create_bucket(Bucket=bucket)
    for key in keys:
        s3.put_object(Bucket=bucket, Key=key, Body=body)


def contents(s3, bucket: str) -> dict[str, bytes]:
    keys = [each["Key"] for each in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]
    return {key: s3.get_object(Bucket=bucket, Key=key)["Body"].read() for key in keys}


def follow(page: Page, name: str) -> None:
    page.get_by_role("main").get_by_role("link", name=name, exact=True).first.click()


def finish(page: Page, button: str) -> None:
    press(page, button)
    expect(page.get_by_text("Job completed.")).to_be_visible()


def test_a_deleted_folder_is_restored_and_the_restore_is_undone(s3, root: Page, accessible):
    fill(s3, "folders", "docs/a", ODD, "other")
    root.goto("/console/buckets/folders")
    follow(root, "Snapshots")
    press(root, "Take snapshot")
    expect(root.get_by_text("Snapshot taken.")).to_be_visible()
    accessible(root)
    for key in ("docs/a", ODD):
        s3.delete_object(Bucket="folders", Key=key)
    s3.put_object(Bucket="folders", Key="other", Body=b"new")
    follow(root, "Browse and restore")
    expect(root.get_by_role("row", name="docs/")).to_contain_text("Deleted")
    expect(root.get_by_role("row", name="other")).to_contain_text("Modified")
    with root.expect_download() as download:
        follow(root, "other")
    assert download.value.path().read_bytes() == b"old"
    root.get_by_role("checkbox", name="docs/").check()
    accessible(root)
    press(root, "Restore selected…")
    expect(root.get_by_role("row", name="docs/a")).to_contain_text("Will be restored")
    accessible(root)
    assert contents(s3, "folders") == {"other": b"new"}
    finish(root, "Restore")
    accessible(root)
    assert contents(s3, "folders") == {"docs/a": b"old", ODD: b"old", "other": b"new"}
    s3.put_object(Bucket="folders", Key="unrelated", Body=b"new")
    press(root, "Undo this restore…")
    finish(root, "Restore and delete")
    assert contents(s3, "folders") == {"other": b"new", "unrelated": b"new"}


def test_a_restore_deletes_nothing_if_its_dry_run_showed_no_deletion(server, s3, admin):
    fill(s3, "stale", "docs/a")
    admin.request("POST", "/v1/buckets/stale/snapshots", {"name": "one"})
    s3.delete_object(Bucket="stale", Key="docs/a")
    person, fields = Person(server), {"snapshot": "one", "prefix": "", "folder": "docs/", "delete_newer": "on"}
    review = person.post("buckets/stale/restore", data={"csrf": person.csrf, **fields}).text
    report = "buckets/stale/job?offer&id=" + re.search(r"job\?id=(\w+)", review)[1]
    wait_until(lambda: 'name="no_deletions"' in person.get(report).text)
    s3.put_object(Bucket="stale", Key="docs/later", Body=b"new")
    person.fill("stale/restore/start", **fields, no_deletions="on")
    assert contents(s3, "stale") == {"docs/a": b"old", "docs/later": b"new"}


def test_changes_are_listed_and_newer_objects_are_deleted_only_on_request(s3, admin, root: Page, accessible):
    fill(s3, "changes", ODD, "same")
    admin.request("POST", "/v1/buckets/changes/snapshots", {"name": "one"})
    s3.delete_object(Bucket="changes", Key=ODD)
    admin.request("POST", "/v1/buckets/changes/snapshots", {"name": "two"})
    s3.put_object(Bucket="changes", Key="newer", Body=b"new")
    root.goto("/console/buckets/changes/snapshots/one/changes")
    expect(root.get_by_role("row")).to_contain_text(["Key", "Deleted", "Added"])
    accessible(root)
    root.get_by_role("checkbox", name="100%").check()
    press(root, "Restore selected…")
    finish(root, "Restore")
    root.goto("/console/buckets/changes/snapshots/one/changes")
    root.get_by_label("Compare with").select_option("two")
    press(root, "Compare")
    expect(root.get_by_role("row")).to_contain_text(["Key", "Deleted"])
    expect(root.get_by_role("checkbox")).to_have_count(0)
    follow(root, "Objects")
    press(root, "Restore everything…")
    expect(root.get_by_text("There is nothing to restore")).to_be_visible()
    press(root, "Delete them instead")
    finish(root, "Restore and delete")
    assert contents(s3, "changes") == {ODD: b"old", "same": b"old"}


def test_the_preview_offers_the_restore_once_a_slow_dry_run_has_finished(s3, admin, root: Page):
    fill(s3, "patient", "a")
    admin.request("POST", "/v1/buckets/patient/snapshots", {"name": "one"})
    s3.delete_object(Bucket="patient", Key="a")

    def without_report(route: Route) -> None:
        response = route.fetch()
        page, count = re.subn(
            r'(?s)<div id="job".*</main>', '<div id="job" data-live="1"></div></main>', response.text()
        )
        route.fulfill(response=response, body=page if count else "")

    root.route("**/patient/restore", without_report)
    root.goto("/console/buckets/patient/snapshots/one")
    press(root, "Restore everything…")
    finish(root, "Restore")
    assert contents(s3, "patient") == {"a": b"old"}


def test_schedules_locks_clones_and_deletion(s3, admin, root: Page, accessible):
    fill(s3, "kept", "a")
    for name in ("locked", "spare"):
        admin.request("POST", "/v1/buckets/kept/snapshots", {"name": name})
    root.goto("/console/buckets/kept/snapshots")
    root.get_by_role("row", name="spare").get_by_role("button", name="Delete").click()
    root.get_by_role("dialog").get_by_role("button", name="Delete").click()
    expect(root.get_by_text("Snapshot deleted.")).to_be_visible()
    expect(root.get_by_role("row", name="spare")).to_have_count(0)
    follow(root, "Manage")
    press(root, "Lock")
    expect(root.get_by_role("dialog")).to_contain_text("This cannot be undone")
    root.get_by_role("dialog").get_by_role("button", name="Lock").click()
    expect(root.get_by_text("cannot be deleted while it is locked")).to_be_visible()
    accessible(root)
    finish(root, "Clone")
    assert contents(s3, "kept-clone") == {"a": b"old"}
    root.goto("/console/buckets/kept/snapshots")
    weekly = root.get_by_role("form", name="Weekly")
    weekly.get_by_role("button", name="Turn on").click()
    expect(root.get_by_role("row", name="auto-7d-").first).to_contain_text("Scheduled")
    weekly.get_by_role("button", name="Turn off").click()
    expect(root.get_by_text("Schedule turned off.")).to_be_visible()
    root.get_by_text("Custom schedule").click()
    root.get_by_label("Keep each snapshot for").fill("1h")
    press(root, "Save schedule")
    expect(root.get_by_role("alert")).to_contain_text("keep is shorter than every")
    root.get_by_label("Keep each snapshot for").fill(" 3d ")
    press(root, "Save schedule")
    expect(root.get_by_role("form", name="Every 6h")).to_contain_text("Kept for 3d")
    root.goto("/console/overview")
    expect(root.get_by_role("region", name="Last snapshot").get_by_role("link")).to_have_text("kept")


def test_a_versioned_bucket_is_restored_to_a_time_in_the_browsers_zone(server, s3, browser: Browser):
    fill(s3, "timed")
    s3.put_bucket_versioning(Bucket="timed", VersioningConfiguration={"Status": "Enabled"})

    s3.put_object(Bucket="timed", Key="a", Body=b"old")
    between = s3.head_object(Bucket="timed", Key="a")["LastModified"] + timedelta(seconds=1)
    wait_until(lambda: datetime.now(UTC) > between + timedelta(seconds=0.1))
    s3.put_object(Bucket="timed", Key="a", Body=b"new")
    with browser.new_context(base_url=server.console, timezone_id="Asia/Tokyo") as context:
        page = context.new_page()
        sign_in(page)
        page.goto("/console/buckets/timed/snapshots")
        local = between.astimezone(timezone(timedelta(hours=9)))
        page.get_by_label("Date and time").fill(f"{local:%Y-%m-%dT%H:%M:%S}".removesuffix(":00"))
        press(page, "Preview restore")
        finish(page, "Restore")
    assert contents(s3, "timed") == {"a": b"old"}


def test_the_review_of_a_restore_shows_harm_and_asks_for_consent(s3, admin, root: Page, accessible):
    fill(s3, "harmed", "a")
    before = contents(s3, "harmed")
    admin.request("POST", "/v1/buckets/harmed/snapshots", {"name": "one"})
    s3.put_object(Bucket="harmed", Key="a", Body=b"secret", ServerSideEncryption="AES256")
    root.goto("/console/buckets/harmed/snapshots/one")
    press(root, "Restore everything…")
    expect(root.locator(".harm")).to_contain_text("Plaintext objects in place of encrypted ones: 1")
    accessible(root)
    root.get_by_label("Accept this harm: unencrypted").check()
    press(root, "Review again")
    finish(root, "Restore")
    assert contents(s3, "harmed") == before


def test_a_user_limited_to_a_prefix_restores_within_it(server, s3, admin, page: Page, accessible):
    fill(s3, "shared", "ann/docs/a", "ann/b", "bob/secret")
    admin.request("POST", "/v1/buckets/shared/snapshots", {"name": "one"})
    for key in ("ann/docs/a", "bob/secret"):
        s3.delete_object(Bucket="shared", Key=key)
    actions = ("ListSnapshots", "ReadSnapshot", "DiffSnapshots", "RestoreBucket")
    keys = user_with_policy(
        server,
        "ann",
        {
            "Action": "s3:ListBucket",
            "Resource": "arn:aws:s3:::shared",
            "Condition": {"StringLike": {"s3:prefix": "ann/*"}},
        },
        {"Action": "s3:*Object", "Resource": "arn:aws:s3:::shared/ann/*"},
        {"Action": [f"admin:{each}" for each in actions], "Resource": "arn:aws:zapfs:::buckets/shared/snapshots/*"},
    )
    sign_in(page, keys.access_key, keys.secret_key)
    page.goto("/console/buckets/shared/snapshots")
    expect(page.get_by_role("main").get_by_role("button")).to_have_text(["Copy S3 URI"])
    follow(page, "Changes")
    expect(page.get_by_role("row")).to_contain_text(["Key", "ann/docs/a"])
    expect(page.get_by_role("main")).not_to_contain_text("bob")
    follow(page, "Objects")
    expect(page.get_by_text("You have access to these folders.")).to_be_visible()
    accessible(page)
    follow(page, "ann/")
    press(page, "Restore this folder…")
    finish(page, "Restore")
    assert sorted(contents(s3, "shared")) == ["ann/b", "ann/docs/a"]
    press(page, "Undo this restore…")
    finish(page, "Restore and delete")
    assert sorted(contents(s3, "shared")) == ["ann/b"]
    page.get_by_role("link", name="Jobs").first.click()
    expect(page.get_by_role("row", name="user/ann")).to_have_count(4)
    expect(page.get_by_role("row")).to_have_count(5)
    accessible(page)
    ann = Person(server, keys)
    assert ann.get("buckets/shared/snapshots/one?prefix=bob/").status_code == 403
    assert ann.fill("shared/restore/start", snapshot="one", prefix="", folder="bob/").status_code == 403


def test_an_alias_offers_no_change_and_the_tab_needs_a_permission(server, s3, admin):
    fill(s3, "aliased", "a")
    made = admin.request("POST", "/v1/buckets/aliased/snapshots", {"name": "one"})
    person = Person(server)
    assert person.get(f"buckets/{made['alias']}").url.endswith("/buckets/aliased/snapshots/one")
    by_id = person.get(f"buckets/{made['id_alias']}").text
    assert "content?key=a" in by_id
    assert not [word for word in ("Upload", "Delete", "/settings", "Restore") if word in by_id]
    for path in ("settings", "object?key=a", "snapshots"):
        assert "It is read-only" in person.get(f"buckets/{made['alias']}/{path}").text
    assert person.fill(f"{made['alias']}/delete", key="a").status_code == 400
    assert person.fill("aliased/restore/start", snapshot="one", delete_newer="on").status_code == 400
    writer = Person(server, user_with_policy(server, "writer", {"Action": "s3:*", "Resource": "*"}))
    assert ["aliased/snapshots" in each.get("buckets/aliased").text for each in (person, writer)] == [True, False]
    assert writer.get("buckets/aliased/snapshots").status_code == 403


def test_a_running_job_is_on_the_overview_and_is_cancelled_in_the_list(s3, admin, root: Page, accessible):
    fill(s3, "slow")
    keys = [str(number) for number in range(5_000)]
    admin.request("POST", "/v1/jobs", {"operation": "delete", "bucket": "slow", "keys": keys, "rate": 1})
    root.goto("/console/overview")
    running = root.get_by_role("region", name="Running jobs")
    expect(running).to_contain_text("Delete · slow")
    accessible(root)
    running.get_by_role("link", name="Running jobs").click()
    expect(root.get_by_role("progressbar")).to_be_visible()
    accessible(root)
    press(root, "Cancel job", confirm=True)
    expect(root.get_by_role("row", name="slow")).to_contain_text("Cancelled")
