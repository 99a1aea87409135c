"""The console of a real follower: who can sign in, what they can read, and how a change is refused."""

import pytest
from playwright.sync_api import expect

from tests.console.browsing import sign_in
from tests.support.backup.backups import SMALL_RESERVE
from tests.support.console_user import Person
from tests.support.identity.iam_users import user_with_policy
from tests.support.server import Server
from tests.support.wire.signer import Credentials

OWN_ROOT = Credentials("AKFOLLOWER000000", "secret-of-the-follower-0123456789abcdef")
READ_ONLY = "This site is a read-only follower. Send changes to the primary site."


@pytest.fixture(scope="module")
def primary_directory(tmp_path_factory):
    return tmp_path_factory.mktemp("primary") / "data"


@pytest.fixture(scope="module")
def primary(primary_directory):
    with Server(primary_directory, dev=True, workers=1, arguments=SMALL_RESERVE) as primary:
        primary.client().create_bucket(Bucket="photos")
        primary.client().put_object(Bucket="photos", Key="spring.txt", Body=b"content")
        yield primary


@pytest.fixture(scope="module")
def users(primary):
    return {
        "reader": user_with_policy(primary, "reader", {"Action": "s3:*", "Resource": "*"}),
        "watcher": user_with_policy(primary, "watcher", {"Action": "admin:GetSite", "Resource": "*"}),
        "admin": user_with_policy(primary, "admin", {"Action": "*", "Resource": "*"}),
    }


@pytest.fixture(scope="module")
def server(tmp_path_factory, primary, primary_directory, users):
    """The follower, after its first copy."""
    directory = tmp_path_factory.mktemp("follower") / "data"
    with Server(directory, workers=1, credentials=OWN_ROOT, arguments=SMALL_RESERVE) as follower:
        key_file = str(primary_directory / "secrets/master.key")
        done = follower.launch_raw(["backup", "follow", primary.endpoint, "--master-key-file", key_file], 100)
        assert done.returncode == 0, done.stderr
        yield follower


def test_the_own_root_key_signs_in_and_sees_the_status(primary, page, accessible):
    sign_in(page, OWN_ROOT.access_key, OWN_ROOT.secret_key)
    page.get_by_role("link", name="Second site").click()
    status = page.locator("#second-site")
    expect(status).to_contain_text("Follower (read-only)")
    expect(status).to_contain_text(primary.endpoint)
    expect(status).to_contain_text("Every write acknowledged before this time is at the follower.")
    expect(page.get_by_role("main").get_by_role("button")).to_have_count(0)
    accessible(page)


@pytest.mark.parametrize(
    ("path", "form"),
    [
        ("buckets", {"name": "new-bucket"}),
        ("buckets/photos/folder", {"name": "summer"}),
        ("keys", {"do": "create", "alias": "new"}),
    ],
)
def test_a_change_is_refused_with_the_reason(server, path, form):
    root = Person(server, OWN_ROOT)
    assert READ_ONLY in root.post(path, data={"csrf": root.csrf, **form}).text


def test_a_user_of_the_primary_browses_and_searches(server, users):
    reader = Person(server, users["reader"])
    assert "spring.txt" in reader.get("buckets/photos").text
    found = reader.ask("photos/search/step", {"query": ""}).json()
    assert [each["key"] for each in found["objects"]] == ["spring.txt"]


def test_only_the_own_root_key_administers_the_follower(server, users):
    form = {"do": "remove", "which": "absent"}
    admin = Person(server, users["admin"])
    assert "only its own root key can administer" in admin.post("remotes", data={"csrf": admin.csrf, **form}).text
    root = Person(server, OWN_ROOT)
    assert "absent cannot be found" in root.post("remotes", data={"csrf": root.csrf, **form}).text


def test_the_page_needs_the_permission_to_get_the_site(server, users):
    watcher = Person(server, users["watcher"])
    assert 'href="/console/second-site"' in watcher.first_page.text
    assert "Follower (read-only)" in watcher.get("second-site").text
    reader = Person(server, users["reader"])
    assert 'href="/console/second-site"' not in reader.first_page.text
    assert reader.get("second-site").status_code == 403
