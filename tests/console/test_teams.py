"""A member of two LDAP groups uses the console until she is removed, on a server and on a cluster, with real slapd."""

import json

import pytest
import requests
from playwright.sync_api import Page, expect

from tests.console.browsing import press
from tests.console.teams import TEAMS, create_key, set_up_team, upload_to_both_teams
from tests.console.users import allowed
from tests.support.cluster import local_cluster
from tests.support.identity.slapd import Slapd, group_dn, password_of
from tests.support.server import DEVELOPMENT, Server
from tests.support.waiting import wait_until


@pytest.fixture
def slapd(tmp_path):
    with Slapd(tmp_path / "slapd") as slapd:
        slapd.add_person("юлия", *TEAMS)
        slapd.add_person("ben")  # a directory without any user is taken for an outage
        yield slapd


@pytest.fixture(params=["server", pytest.param("cluster", marks=pytest.mark.cluster)])
def site(request, tmp_path, slapd):
    """The address of the console, and the keys of root."""
    if request.param == "server":
        with Server(tmp_path / "data", dev=True, workers=2, environment=slapd.environment) as server:
            yield server.console, DEVELOPMENT.access_key, DEVELOPMENT.secret_key
    else:
        with local_cluster.running(tmp_path / "cluster", environment=slapd.environment):
            plan = json.loads((tmp_path / "cluster/cluster.json").read_text())
            yield f"http://127.0.0.1:{plan['ports']['manager-1.admin_bind']}", plan["access_key"], plan["secret_key"]


def test_member_of_two_groups_works_until_she_is_removed(site, slapd, browser, accessible):
    address, access_key, secret_key = site
    with browser.new_context(base_url=address) as first, browser.new_context(base_url=address) as second:
        admin, page = first.new_page(), second.new_page()
        wait_until(lambda: "LDAP" in admin.request.get("/console/sign-in").text())  # a manager learns it by heartbeat
        assert admin.request.post("/console/sign-in", form={"access_key": access_key, "secret_key": secret_key}).ok
        for team in TEAMS:
            set_up_team(admin, team, "LDAP group", group_dn(team))
        check_directory(admin)
        sign_in_after_a_typo(page, accessible)
        upload_to_both_teams(page)
        s3 = create_key(page)
        wait_until(lambda: allowed(s3.put_object, Bucket="design", Key="drafts/poster", Body=b"x"))
        link = share_for_a_week(page)
        assert requests.get(link, timeout=20).content == b"notes"

        page.goto("/console/buckets/design")
        page.get_by_role("checkbox", name="drafts/").check()
        press(page, "Delete")
        expect(page.get_by_role("heading", name="Delete drafts/?")).to_be_visible()
        press(page, "Delete")
        wait_until(lambda: s3.list_objects_v2(Bucket="design", Prefix="drafts/")["KeyCount"] == 0)
        wait_until(lambda: "CreateJob" in admin.goto("/console/live/audit?resource=design").text())
        deletion = admin.get_by_role("row").filter(has_text="CreateJob")
        expect(deletion).to_contain_text("юлия")
        expect(deletion).to_contain_text("drafts/")
        wait_until(lambda: "notes.txt" in admin.goto("/console/live/audit?action=CreateShareLink").text())
        expect(admin.get_by_role("row", name="sales/notes.txt")).to_contain_text("юлия")

        slapd.remove_person("юлия")
        wait_until(lambda: not allowed(s3.list_objects_v2, Bucket="sales"))
        wait_until(lambda: requests.get(link, timeout=20).status_code in (400, 403))
        wait_until(lambda: "Your session has ended" in page.goto("/console/buckets").text())
        admin.goto("/console/people/users?q=ЮЛИЯ")
        expect(admin.get_by_role("row", name="юлия")).to_contain_text("No access")


def check_directory(admin: Page) -> None:
    admin.get_by_role("link", name="Providers").click()
    for name, outcome in {"nobody": "No entry below ldap_user_base", "юлия": "sales-write"}.items():
        admin.get_by_label("LDAP user name").fill(name)
        press(admin, "Test user")
        expect(admin.get_by_role("region", name="Test result")).to_contain_text(outcome)


def sign_in_after_a_typo(page: Page, accessible) -> None:
    page.goto("/console/")
    page.get_by_label("User name").fill("юлия")
    page.get_by_label("Password").fill("wrong")
    press(page, "Sign in with LDAP")
    expect(page.get_by_role("alert")).to_contain_text("password is wrong")
    accessible(page)
    page.get_by_label("Password").fill(password_of("юлия"))
    press(page, "Sign in with LDAP")
    expect(page.get_by_title("Signed in as")).to_have_text("юлия")


def share_for_a_week(page: Page) -> str:
    page.goto("/console/buckets/sales/object?key=notes.txt")
    page.get_by_label("Expires after").select_option("604800")
    press(page, "Create link")
    link = page.locator("#share code").inner_text()
    assert "X-Amz-Expires=604800" in link
    return link
