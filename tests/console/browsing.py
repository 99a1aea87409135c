"""Signs in to the console in a browser."""

from playwright.sync_api import Page

from tests.support.server import DEVELOPMENT

ROLES = [f"arn:aws:iam::111122223333:role/{name}" for name in ("editor", "guest")]
"""The roles to choose from after signing in there. They do not exist at first."""


def sign_in(page: Page, access_key: str = DEVELOPMENT.access_key, secret: str = DEVELOPMENT.secret_key) -> None:
    """Sign in with a key, as a person does who wants to see the buckets."""
    page.goto("/console/sign-in?next=/console/buckets")
    page.get_by_label("Access key").fill(access_key)
    page.get_by_label("Secret key").fill(secret)
    page.get_by_role("button", name="Sign in").click()
    page.wait_for_url(lambda url: "/sign-in" not in url)


def press(page: Page, name: str, *, confirm: bool = False) -> None:
    """Press a button of the page and, with `confirm`, of its dialog."""
    page.get_by_role("main").get_by_role("button", name=name, exact=True).click()
    if confirm:
        page.get_by_role("dialog").get_by_role("button", name=name, exact=True).click()
