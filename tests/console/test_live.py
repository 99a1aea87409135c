"""The section "Monitoring": charts that move, requests with their stages, the audit log and background work."""

import re

from playwright.sync_api import Page, expect

from tests.console.browsing import sign_in
from tests.support.console_user import Person
from tests.support.payloads import noise
from tests.support.server import Server
from tests.support.waiting import wait_until

NAME = 'ü <b>"it\'s" %2F 😀'


def test_visible_overview_updates_and_shows_values_under_pointer(root: Page, server: Server, accessible):
    root.goto("/console/live")
    before = int(root.locator("#live-total dd").first.inner_text().replace(",", ""))
    s3 = server.client()
    s3.create_bucket(Bucket="live")
    s3.put_object(Bucket="live", Key=NAME, Body=b"x" * 70_000)
    assert len(s3.get_object(Bucket="live", Key=NAME)["Body"].read()) == 70_000
    expect(root.locator("#live-total dd").first).not_to_have_text(f"{before:,}")
    root.locator("#chart-requests .plot").hover()
    expect(root.locator("#chart-requests .cursor")).to_have_attribute("d", re.compile("^M"))
    root.get_by_text("Show data as a table").click()
    expect(root.get_by_role("columnheader", name="Requests per second: reads")).to_be_visible()
    accessible(root)
    root.get_by_role("link", name="24 hours").click()
    # Ten minutes are a step: one row or two, depending on the clock.
    root.wait_for_function("""() => {
        const times = [...document.querySelectorAll("#chart-figures tr")].map((row) => Number(row.dataset.at));
        return times.length > 0 && times.every((at) => at % 600 === 0);
    }""")


def test_failed_requests_are_found_with_their_stages_and_names_are_text(root: Page, server: Server, accessible):
    with server.raw(server.credentials).connect():
        assert server.raw(server.credentials).call("GET", "/live-missing/x%3Cscript%3E").status == 404
    wait_until(lambda: "NoSuchBucket" in server.admin("requests", "list", "--bucket", "live-missing", "--json"))
    root.goto("/console/live/requests")
    root.get_by_label("Status").select_option("All errors")
    root.get_by_label("Bucket").fill("live-missing")
    root.get_by_role("button", name="Search").click()
    row = root.locator("tbody tr").first
    expect(row).to_contain_text("404")
    expect(row).to_contain_text("live-missing/x<script>")
    expect(row.get_by_role("img")).to_have_accessible_name(re.compile(r"Other [\d.]+ ms"))
    row.locator("summary").click()
    expect(row.get_by_role("button", name="Copy")).to_be_visible()
    accessible(root)


def test_background_work_and_audit_log_are_shown(root: Page, server: Server, accessible):
    root.goto("/console/live/work")
    expect(root.get_by_role("row", name=re.compile("garbage collection"))).to_contain_text("uploads in progress")
    accessible(root)
    server.admin("user", "create", "live-user")
    wait_until(lambda: "CreateUser" in server.admin("audit", "search", "--resource", "live-user"))
    root.get_by_role("link", name="Audit log").click()
    root.get_by_label("Resource").fill("live-user")
    root.get_by_role("button", name="Search").click()
    expect(root.locator("tbody tr")).to_have_count(1)
    expect(root.locator("tbody tr")).to_contain_text("admin:CreateUser")
    accessible(root)


def test_used_space_is_shown_as_a_chart_with_a_table(root: Page, server: Server, accessible):
    s3 = server.client()
    s3.create_bucket(Bucket="live-space")
    s3.put_object(Bucket="live-space", Key="kept", Body=noise(700_000))
    s3.put_object(Bucket="live-space", Key="deleted", Body=noise(700_000, 2))
    s3.delete_object(Bucket="live-space", Key="deleted")
    wait_until(lambda: "Live data" in Person(server).get("live/storage").text)
    root.goto("/console/live/storage")
    space = root.get_by_role("region", name="Where is my space?")
    expect(space.get_by_role("row", name=re.compile(r"Live data [1-9]"))).to_be_visible()
    expect(space.locator(".shares .share-live")).to_have_count(1)
    accessible(root)


def test_an_account_sees_only_its_own_requests(page: Page, server: Server):
    keys = server.create_account("live-guest")
    wait_until(lambda: server.raw(keys).call("GET", "/").status == 200)
    guest = Person(server, keys)
    wait_until(lambda: "<tbody>" in guest.get("live/requests").text)  # workers write traces periodically
    sign_in(page, keys.access_key, keys.secret_key)
    page.goto("/console/live")
    expect(page).to_have_url(re.compile("/console/live/requests$"))
    expect(page.get_by_role("link", name="Background tasks")).to_have_count(0)
    expect(page.locator("tbody")).not_to_contain_text("live-missing")
    assert "Where is my space?" not in guest.get("live/storage").text
