"""Signing in to the console at a real Keycloak, in a browser."""

from playwright.sync_api import Page, expect

from tests.console.browsing import press, sign_in
from tests.console.chromium import actions_wait_for_scripts, browser  # noqa: F401 -- fixtures
from tests.console.teams import TEAMS, create_key, set_up_team, upload_to_both_teams
from tests.console.users import allowed
from tests.support.identity.slapd import password_of
from tests.support.server import Server
from tests.support.waiting import wait_until


def enter_credentials(page: Page, name: str) -> None:
    page.locator("#username").fill(name)
    page.locator("#password").fill(password_of(name))
    page.locator("#kc-login").click()


def test_member_of_two_groups_signs_in_and_is_disabled(keycloak, browser, tmp_path):  # noqa: F811
    with Server(tmp_path / "data", dev=True, workers=1, environment=keycloak.environment) as server:
        # The browser does not know the test's private CA.
        admin, page = (browser.new_page(base_url=server.console, ignore_https_errors=True) for _ in range(2))
        sign_in(admin)
        server.admin("oidc-provider", "create", keycloak.name, "--client-id", "zapfs")
        for team in TEAMS:
            set_up_team(admin, team, f"Group at {keycloak.name}", team)
        admin.get_by_role("link", name="Providers").click()
        admin.get_by_role("link", name="Test a sign-in").click()
        enter_credentials(admin, "ann")
        expect(admin.get_by_role("region", name="Test result")).to_contain_text("design, sales")

        page.goto("/console/sign-in/provider")
        enter_credentials(page, "ann")
        expect(page.get_by_title("Signed in as")).to_have_text("ann")
        upload_to_both_teams(page)
        s3 = create_key(page)
        wait_until(lambda: allowed(s3.list_objects_v2, Bucket="sales"))
        page.get_by_role("button", name="Sign out").click()
        page.locator("a.main").click()
        page.locator("#password").fill(password_of("ann"))  # although Keycloak still has her session

        admin.goto("/console/people/users/ann")
        press(admin, "Disable", confirm=True)
        wait_until(lambda: not allowed(s3.list_objects_v2, Bucket="sales"))
        page.locator("#kc-login").click()
        expect(page.get_by_text("The user ann is disabled")).to_be_visible()
