"""One server and one browser for all tests of a worker process; each test has a window of its own."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Browser, Page

from tests.console.browsing import ROLES, sign_in
from tests.console.chromium import actions_wait_for_scripts, browser  # noqa: F401 -- fixtures
from tests.console.http_client import FORM, Client
from tests.support.identity.oidc_issuer import Issuer
from tests.support.server import Server


@pytest.fixture(scope="package")
def issuer() -> Iterator[Issuer]:
    """The OIDC provider of the server."""
    with Issuer() as issuer:
        yield issuer


@pytest.fixture(scope="package")
def server(tmp_path_factory: pytest.TempPathFactory, issuer: Issuer) -> Iterator[Server]:
    provider = {
        "ZAPFS_OIDC_ISSUER": issuer.url,
        "ZAPFS_OIDC_CLIENT_ID": "app",
        "ZAPFS_OIDC_CLIENT_SECRET": issuer.secret,
        "ZAPFS_OIDC_ROLES": ",".join(ROLES),
        "ZAPFS_OIDC_BUTTON": "Company <login>",
    }
    with Server(tmp_path_factory.mktemp("console") / "data", dev=True, environment=provider) as server:
        yield server
        server.stop()


@pytest.fixture
def page(browser: Browser, server: Server) -> Iterator[Page]:  # noqa: F811
    """A window without a session. Errors of scripts, and what the Content-Security-Policy refuses, fail the
    test."""
    context = browser.new_context(base_url=server.console, accept_downloads=True)
    page = context.new_page()
    page.set_default_timeout(20_000)
    faults: list[str] = []
    page.on("pageerror", lambda error: faults.append(str(error)))
    page.on("console", lambda said: faults.append(said.text) if "Content Security Policy" in said.text else None)
    yield page
    context.close()
    assert faults == []


@pytest.fixture
def root(page: Page) -> Page:
    """A window in which the operator's root is signed in."""
    sign_in(page)
    return page


@pytest.fixture
def accessible() -> Callable[[Page], None]:
    """Fails when axe finds a violation on a page."""

    def check(page: Page) -> None:
        page.wait_for_load_state()
        found: Any = Axe().run(page)
        assert found.violations_count == 0, found.generate_report()

    return check


@pytest.fixture
def client(server: Server):
    with Client(server.console) as client:
        yield client


@pytest.fixture
def signed_in(client: Client) -> Client:
    assert client.post("/console/sign-in", data=FORM).status_code == 303
    return client
