"""What people do with objects, in the browser."""

import re

import requests
from playwright.sync_api import Page, expect

from tests.support.server import Server


def test_a_person_deletes_a_folder_and_brings_it_back(root: Page, server: Server, accessible):
    s3 = server.client()
    s3.create_bucket(Bucket="regretted")
    s3.put_bucket_versioning(Bucket="regretted", VersioningConfiguration={"Status": "Enabled"})
    for number in range(30):
        s3.put_object(Bucket="regretted", Key=f"a <b> & c/{number}", Body=b"x" * 100)
    root.goto("/console/buckets/regretted")
    delete = root.get_by_role("button", name="Delete")
    expect(delete).to_be_disabled()
    root.get_by_role("checkbox", name="a <b> & c/").check()
    accessible(root)
    delete.click()
    expect(root.get_by_role("status")).to_have_text("30 objects, 2.9 KiB")
    expect(root.get_by_text("deleted objects can be restored")).to_be_visible()
    accessible(root)
    delete.click()
    expect(
        root.get_by_text(re.compile(r"Objects deleted\.|Job completed\."))
    ).to_be_visible()  # the latter on a slow machine
    root.goto("/console/buckets/regretted")
    root.get_by_role("link", name="Show deleted objects").click()
    root.get_by_role("checkbox", name="Select all on this page").check()
    root.get_by_role("button", name="Undelete").click()
    expect(root.get_by_text(re.compile(r"Objects restored\.|Job completed\."))).to_be_visible()
    assert s3.list_objects_v2(Bucket="regretted")["KeyCount"] == 30


def test_user_views_and_shares_object_and_restores_version(root: Page, server: Server, accessible):
    s3 = server.client()
    s3.create_bucket(Bucket="looked-at", ObjectLockEnabledForBucket=True)
    for text in ("first text", "second text"):
        s3.put_object(Bucket="looked-at", Key="notes/today.txt", Body=text.encode())
    root.goto("/console/buckets/looked-at")
    root.get_by_role("link", name="notes/").click()
    root.get_by_role("link", name="today.txt", exact=True).click()
    expect(root.get_by_text("second text")).to_be_visible()
    accessible(root)
    root.get_by_label("Expires after").select_option("5 min")
    root.get_by_role("button", name="Create link").click()
    link = root.get_by_role("button", name="Copy", exact=True).get_attribute("data-copy")
    assert requests.get(link, timeout=30).text == "second text"
    accessible(root)
    root.get_by_role("link", name="Compare").click()
    expect(root.locator("del")).to_have_text("first text")
    expect(root.locator("ins")).to_have_text("second text")
    accessible(root)
    root.get_by_role("button", name="Restore the older version").click()
    expect(root.get_by_text("Version restored as the current version.")).to_be_visible()
    expect(root.locator("pre")).to_have_text("first text")
    root.get_by_text("Retention and legal hold").click()
    root.get_by_label("Legal hold").check()
    root.get_by_role("button", name="Save").click()
    expect(root.get_by_text("Retention and legal hold saved.")).to_be_visible()
    with root.expect_download() as download:
        root.get_by_role("link", name="Download", exact=True).first.click()
    assert download.value.suggested_filename == "today.txt"


def test_a_person_renames_an_object(root: Page, server: Server, accessible):
    s3 = server.client()
    s3.create_bucket(Bucket="renamed")
    s3.put_object(Bucket="renamed", Key="dir/old name", Body=b"x")
    root.goto("/console/buckets/renamed/object?key=dir/old%20name")
    root.get_by_role("button", name="Copy or move").click()
    accessible(root)
    root.get_by_label("Destination key").fill("dir/nëw+name")
    root.get_by_role("button", name="Rename").click()
    expect(root.get_by_text(re.compile(r"Objects moved\.|Job completed\."))).to_be_visible()
    root.goto("/console/buckets/renamed?prefix=dir/")
    expect(root.get_by_role("link", name="nëw+name", exact=True)).to_be_visible()


def test_scripts_in_pictures_do_not_run(root: Page, server: Server):
    s3 = server.client()
    s3.create_bucket(Bucket="pictures")
    picture = b'<svg xmlns="http://www.w3.org/2000/svg"><script>fetch("/console/stolen")</script></svg>'
    s3.put_object(Bucket="pictures", Key="x.svg", Body=picture, ContentType="image/svg+xml")
    asked: list[str] = []
    root.on("request", lambda request: asked.append(request.url))
    root.goto("/console/buckets/pictures/object?key=x.svg")
    root.goto("/console/buckets/pictures/content?key=x.svg&view")
    root.wait_for_load_state("networkidle")
    assert not [url for url in asked if "stolen" in url]
    assert root.evaluate("window.origin") == "null"
