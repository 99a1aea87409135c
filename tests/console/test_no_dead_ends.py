"""Users who are not administrators see no link or button that ends in a permission error."""

import re

import pytest
from playwright.sync_api import expect

from app.api.console.people.bucket_access import bucket_access
from tests.console.browsing import press, sign_in
from tests.console.crawler import crawl
from tests.support.console_user import Person
from tests.support.identity.iam_users import user_with_policy
from tests.support.server import Server
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """A server of its own, because the crawler would visit the buckets of all other tests."""
    with Server(tmp_path_factory.mktemp("crawled") / "data", dev=True) as server:
        yield server
        server.stop()


def fill_bucket(server, bucket: str, *, versioned: bool = True) -> None:
    s3 = server.client()
    s3.create_bucket(Bucket=bucket)
    if versioned:
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for key in ("top", "home/ann/a", "home/ann/a", "home/bob/b"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"text")
    assert Person(server).fill(f"{bucket}/snapshots", do="create", name="first").ok


def on(bucket: str, *actions: str, keys: str = "*") -> dict:
    return {"Action": actions, "Resource": [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/{keys}"]}


def everywhere(*actions: str, effect: str = "Allow") -> dict:
    return {"Effect": effect, "Action": actions, "Resource": "*"}


USERS = {
    "observer": ([everywhere("admin:List*", "admin:Get*")], "people/users/observer"),
    "lister": ([everywhere("admin:List*"), on("lister", "s3:ListBucket")], "people/groups"),
    "nobody": ([everywhere("s3:GetBucketLocation")], "buckets"),
    "reader": (bucket_access("reader", "read")["Statement"], "buckets/reader/object/share"),
    "writer": (
        [*bucket_access("writer", "write")["Statement"], everywhere("admin:*", effect="Deny")],
        "buckets/writer/delete/start",
    ),
    "restorer": (bucket_access("restorer", "restore", "home/ann/")["Statement"], "buckets/restorer/restore"),
    "auditor": (
        [on("auditor", "s3:Get*", "s3:List*"), everywhere("s3:ListAllMyBuckets", "iam:ListAccessKeys")],
        "buckets/auditor/settings/policy",
    ),
    "ann": (
        [
            on("ann", "s3:GetObject", "s3:PutObject", keys="home/${aws:username}/*"),
            on("ann", "s3:ListBucket") | {"Condition": {"StringLike": {"s3:prefix": ["", "home/", "home/ann/*"]}}},
        ],
        "buckets/ann/copy/start",
    ),
}
"""The statements of each user, and a page that the crawler must reach."""


@pytest.mark.parametrize("name", USERS)
def test_no_link_or_button_is_refused(server, name):
    statements, expected = USERS[name]
    fill_bucket(server, name)
    reached, failures = crawl(Person(server, user_with_policy(server, name, *statements)))
    assert not failures, "\n".join(failures)
    assert expected in reached


def test_application_user_starts_in_its_folder_and_undoes_a_deletion(server, page, accessible):
    fill_bucket(server, "team", versioned=False)
    admin = Person(server)
    form = {"csrf": admin.csrf, "name": "team", "bucket": "team", "folder": "/home", "level": "restore"}
    keys = Credentials(*re.findall(r'data-copy="([^"]+)"', admin.post("people/program", data=form).text)[:2])
    sign_in(page, keys.access_key, keys.secret_key)
    page.goto("/console/")
    expect(page.get_by_role("heading", level=1)).to_have_text("home")
    expect(page.get_by_role("navigation", name="Main navigation").get_by_role("link")).to_have_text(
        ["Buckets", "Jobs", "Manual"]
    )
    page.get_by_role("checkbox", name="ann/").check()
    press(page, "Delete")
    expect(page.get_by_text("The snapshot first contains")).to_be_visible()
    press(page, "Delete")
    page.get_by_role("link", name="Restore from the snapshot first").click()
    assert "Contains deletions" in admin.get("buckets/team/snapshots/first").text
    accessible(page)
    page.get_by_role("checkbox", name="ann/").check()
    press(page, "Restore selected…")
    press(page, "Restore")
    expect(page.get_by_role("button", name=re.compile("undo", re.IGNORECASE))).to_be_visible()
    assert server.client().get_object(Bucket="team", Key="home/ann/a")["Body"].read() == b"text"
    assert Person(server, keys).get("buckets/team/content?key=top").status_code == 403


def test_upload_controls_and_result_follow_the_folder(server, page):
    fill_bucket(server, "photos")
    keys = user_with_policy(server, "photos", on("photos", "s3:ListBucket", "s3:PutObject", keys="new/*.jpg"))
    sign_in(page, keys.access_key, keys.secret_key)
    page.get_by_role("link", name="photos/new/").click()
    expect(page.get_by_text("This folder is empty")).to_be_visible()
    held = []
    page.route("**/upload?*", lambda route: held.append(route))
    page.locator("#files").set_input_files({"name": "a.jpg", "mimeType": "image/jpeg", "buffer": b"x"})
    wait_until(lambda: page.title() and held)  # Playwright runs route handlers only during a call
    expect(page.get_by_text("This folder is empty")).to_be_hidden()
    held[0].continue_()
    expect(page.get_by_role("rowheader", name="a.jpg")).to_be_visible()
    expect(page.get_by_text("1 file uploaded")).to_be_visible()
    page.get_by_role("link", name="photos", exact=True).click()
    expect(page.locator("#uploads")).to_be_hidden()
    expect(page.locator("#uploading")).to_be_hidden()


def test_snapshot_without_a_name_is_named_when_it_is_taken(server):
    server.client().create_bucket(Bucket="unnamed")
    admin = Person(server)
    assert "manual-20" not in admin.get("buckets/unnamed/snapshots").text
    assert "snapshots/manual-20" in admin.fill("unnamed/snapshots", do="create", name="").text


def test_sizes_capacity_and_breadcrumbs_are_labelled_consistently(server):
    server.client().create_bucket(Bucket="labels")
    admin = Person(server)
    assert "</span>Size</th>" in admin.get("buckets/labels/sizes").text
    assert "including other files on the same disks" in admin.get("overview").text
    for path in ("buckets/labels?prefix=a/", "buckets/labels/empty"):
        assert re.search(r'aria-current="page">[^<]+</span></li>\s*</ol></nav>\s*<h1>', admin.get(path).text)
