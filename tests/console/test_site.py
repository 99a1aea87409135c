"""Signing in and out, and what protects a signed-in person from pages of others."""

import json
import re

import boto3
import pytest
from playwright.sync_api import Page, expect

from app.api.console.pages import PAGES
from tests.console.browsing import sign_in
from tests.console.http_client import FORM, Client, csrf_of
from tests.support.server import DEVELOPMENT, Server


def test_the_address_of_the_admin_api_leads_to_the_console(page: Page):
    page.goto("/")
    expect(page).to_have_title("Sign in · ZapFS")


def test_user_signs_in_reaches_requested_page_and_signs_out(page: Page, accessible):
    page.goto("/console/buckets")
    accessible(page)
    expect(page.get_by_label("Access key")).to_have_value(DEVELOPMENT.access_key)  # --dev fills the form
    page.get_by_role("button", name="Sign in").click()
    expect(page).to_have_url(re.compile("/console/buckets$"))
    accessible(page)
    page.get_by_role("button", name="Sign out").click()
    page.goto("/console/buckets")
    expect(page).to_have_title("Sign in · ZapFS")


def test_wrong_secret_shows_error(page: Page):
    page.goto("/console/sign-in")
    page.get_by_label("Secret key").fill("wrong")
    page.get_by_role("button", name="Sign in").click()
    expect(page.get_by_role("alert")).to_contain_text("The secret key is wrong.")


def test_a_key_that_is_disabled_ends_its_sessions(page: Page, server: Server):
    server.admin("user", "create", "leaver")
    key = json.loads(server.admin("key", "create", "leaver", "--json"))
    sign_in(page, key["access_key"], key["secret_key"])
    server.admin("key", "delete", "leaver", key["access_key"])
    page.goto("/console/buckets")
    expect(page.get_by_role("status")).to_contain_text("Your session has ended")


@pytest.mark.parametrize("path", ["/", "/console/", "/console/sign-in", "/console/nothing", "/console/buckets"])
def test_no_page_can_be_framed_or_run_scripts_of_others(signed_in: Client, path: str):
    headers = signed_in.get(path).headers
    policy = dict(part.strip().partition(" ")[::2] for part in headers["content-security-policy"].split(";"))
    assert (policy["default-src"], policy["script-src"], policy["frame-ancestors"]) == ("'none'", "'self'", "'none'")
    assert headers["x-frame-options"] == "DENY"
    assert headers["cache-control"] == "no-store"


def test_the_cookie_is_out_of_reach_of_scripts_and_foreign_sites(client: Client):
    cookie = client.post("/console/sign-in", data=FORM).headers["set-cookie"]
    assert {"HttpOnly", "SameSite=Lax", "Path=/"} <= set(cookie.split("; "))
    assert DEVELOPMENT.secret_key not in cookie


@pytest.mark.parametrize("rule", [page.rule for page in PAGES if page.method != "GET"])
def test_a_request_without_the_pages_proof_changes_nothing(signed_in: Client, rule: str):
    response = signed_in.post("/console" + re.sub("<.*?>", "x", rule), data={"name": "foreign"})
    assert response.status_code == 403
    assert "earlier session" in response.text


@pytest.mark.parametrize(
    "headers",
    [
        {"origin": "http://127.0.0.1:1"},
        {"sec-fetch-site": "same-site"},
        {"sec-fetch-site": "cross-site"},
        {"origin": "null"},
    ],
)
def test_a_page_of_another_origin_cannot_act_for_a_person(signed_in: Client, headers: dict[str, str]):
    form = {"csrf": csrf_of(signed_in)}
    for path in ("/console/buckets", "/console/sign-in", "/console/sign-out"):
        response = signed_in.post(path, data=form, headers=headers)
        assert response.status_code == 403, path
        assert "Another website" in response.text


def test_a_second_cookie_from_elsewhere_is_not_believed(signed_in: Client):
    [value] = signed_in.cookies.values()
    twice = f"zapfs-console=somebody-elses; zapfs-console={value}"
    signed_in.cookies.clear()
    response = signed_in.get("/console/buckets", headers={"cookie": twice})
    assert response.headers["location"].startswith("/console/sign-in")


@pytest.mark.parametrize("target", ["https://example.com/", "//example.com", "/console/\\example.com", "javascript:x"])
def test_sign_in_never_redirects_to_another_site(client: Client, target: str):
    response = client.post("/console/sign-in", data=FORM | {"next": target})
    assert response.headers["location"] == "/console/"


def test_a_session_token_alone_is_no_cookie(server: Server, client: Client):
    """Presigned links contain session tokens, and are made to be passed on."""
    keys = {"aws_access_key_id": DEVELOPMENT.access_key, "aws_secret_access_key": DEVELOPMENT.secret_key}
    sts = boto3.client("sts", endpoint_url=server.endpoint, region_name="us-east-1", **keys)
    token = sts.get_session_token()["Credentials"]["SessionToken"]
    response = client.get("/console/buckets", headers={"cookie": f"zapfs-console={token}"})
    assert response.headers["location"].startswith("/console/sign-in")


def test_scripts_and_styles_are_kept_by_browsers_until_they_change(signed_in: Client):
    style = re.search(r'href="(\S+\.css)"', signed_in.get("/console/buckets").text)[1]
    response = signed_in.get(style)
    assert (response.status_code, response.headers["content-type"]) == (200, "text/css; charset=utf-8")
    assert "immutable" in response.headers["cache-control"]


def test_no_page_weighs_more_than_150_kb_with_all_it_loads(root: Page, server: Server):
    server.client().create_bucket(Bucket="weighed")
    loaded: list[int] = []
    root.on("response", lambda response: loaded.append(len(response.body()) if response.status == 200 else 0))
    weights = {}
    for path in ("buckets", "buckets/weighed", "buckets/weighed/settings/policy", "people/users", "machines", "live"):
        loaded.clear()
        root.goto(f"/console/{path}", wait_until="networkidle")
        weights[path] = sum(loaded)
    assert {path: weight for path, weight in weights.items() if not 0 < weight <= 150_000} == {}
