"""Signing in at an OIDC provider, and what can go wrong on the way there and back."""

import json
import re
import time
from urllib.parse import parse_qs, urlsplit

import boto3
import pytest
import requests
from playwright.sync_api import Page, expect

from tests.console.browsing import ROLES, press
from tests.console.crawler import crawl
from tests.console.http_client import Client
from tests.console.teams import create_key
from tests.console.users import allowed
from tests.support.console_user import Person
from tests.support.identity.iam_users import iam_client
from tests.support.identity.oidc_issuer import Issuer
from tests.support.server import Server
from tests.support.waiting import wait_until

EVE = {"sub": "1", "preferred_username": "eve", "groups": ["staff", "editors"]}
BOB = {"sub": "2", "preferred_username": "bob <b>"}


@pytest.fixture(scope="module", autouse=True)
def roles(server: Server, issuer: Issuer) -> None:
    """An account that knows the provider. Its role `editor` trusts a group, `guest` everybody of the provider."""
    company = server.create_account("company", "--account-id", "111122223333")
    server.admin("oidc-provider", "create", issuer.name, "--client-id", "app", "--account", "company")
    keys = {"aws_access_key_id": company.access_key, "aws_secret_access_key": company.secret_key}
    iam = boto3.client("iam", endpoint_url=server.endpoint, region_name="us-east-1", **keys)
    for name, condition in (
        ("editor", {"ForAnyValue:StringEquals": {f"{issuer.name}:groups": "editors"}}),
        ("guest", {}),
    ):
        principal = {"Federated": f"arn:aws:iam::111122223333:oidc-provider/{issuer.name}"}
        statement = {"Effect": "Allow", "Principal": principal, "Action": "sts:AssumeRoleWithWebIdentity"}
        trust = {"Version": "2012-10-17", "Statement": [statement | ({"Condition": condition} if condition else {})]}
        iam.create_role(RoleName=name, AssumeRolePolicyDocument=json.dumps(trust))
        iam.attach_role_policy(RoleName=name, PolicyArn="arn:aws:iam::aws:policy/AmazonS3FullAccess")
    time.sleep(1.1)  # the promise is "within a second" in every worker


@pytest.fixture(autouse=True)
def as_eve(issuer: Issuer) -> None:
    issuer.person = EVE


def come_back(client: Client, **query: str) -> requests.Response:
    """Go to the provider and come back, with other values in the query."""
    to_provider = client.get("/console/sign-in/provider", params={"next": "/console/buckets"})
    back = requests.get(to_provider.headers["location"], allow_redirects=False, timeout=20).headers["location"]
    parameters = {name: value for name, [value] in parse_qs(urlsplit(back).query).items()}
    return client.get("/console/sign-in/callback", params=parameters | query)


def said(response: requests.Response) -> str:
    return re.search(r'role="alert">(.*?)<', response.text)[1]


def test_provider_sign_in_redirects_to_requested_page(page: Page, accessible):
    page.goto("/console/people/keys")
    accessible(page)
    page.get_by_role("link", name="Company <login>").click()
    expect(page).to_have_url(re.compile("/console/people/keys$"))
    expect(page.get_by_title("Signed in as eve")).to_have_text("eve Role editor")
    expect(page.get_by_text("You signed in with a role.")).to_be_visible()
    accessible(page)


def test_a_person_chooses_a_role(page: Page):
    page.goto("/console/sign-in")
    page.get_by_role("link", name="Use role guest").click()
    expect(page.get_by_title("Signed in as eve")).to_have_text("eve Role guest")


def test_sign_in_uses_next_role_when_first_is_denied(client: Client, issuer: Issuer):
    issuer.person = BOB
    assert come_back(client).headers["location"] == "/console/buckets"
    assert "bob &lt;b&gt; <small>Role guest" in client.get("/console/buckets").text
    response = client.get("/console/sign-in/provider", params={"role": ROLES[0]})
    back = requests.get(response.headers["location"], allow_redirects=False, timeout=20).headers["location"]
    assert "no role trusts this identity" in said(client.get(back.removeprefix(client.address)))


def test_provider_error_is_shown_as_readable_message(client: Client, issuer: Issuer):
    issuer.person = {}
    assert said(come_back(client)).startswith("The identity provider denied access")
    issuer.person = EVE | {"exp": 1}
    assert said(come_back(client)) == "The token has expired."
    issuer.person = EVE | {"nonce": "another"}
    assert "belongs to another sign-in" in said(come_back(client))
    issuer.person, secret = EVE, issuer.secret
    issuer.secret = "changed"
    try:
        assert "rejected the client credentials" in said(come_back(client))
    finally:
        issuer.secret = secret
    assert "already used" in said(come_back(client, code="code-0"))


def test_the_way_back_works_once_and_only_in_the_browser_that_began(client: Client, server: Server):
    to_provider = client.get("/console/sign-in/provider")
    back = requests.get(to_provider.headers["location"], allow_redirects=False, timeout=20).headers["location"]
    path = back.removeprefix(client.address)
    with Client(server.console) as other:
        assert "started in another browser" in said(other.get(path))
    assert "started in another browser" in said(come_back(client, state="guessed"))
    cookie = to_provider.headers["set-cookie"]
    assert {"HttpOnly", "SameSite=Lax"} <= set(cookie.split("; "))
    query = parse_qs(urlsplit(to_provider.headers["location"]).query)
    assert query["code_challenge_method"] == ["S256"]
    assert not any(query[name][0] in cookie for name in ("state", "nonce", "code_challenge", "redirect_uri"))


def test_sign_in_ignores_external_redirect_and_rejects_unlisted_role(client: Client):
    assert come_back(client).status_code == 303
    client.get("/console/sign-in/provider", params={"next": "https://example.com/"})
    response = client.get("/console/sign-in/provider", params={"role": "arn:aws:iam::111122223333:role/other"})
    assert "not listed in oidc_roles" in said(response)


def test_provider_failure_is_reported(client: Client, issuer: Issuer, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(issuer, "exchange", lambda *_: (503, {"error": "<b>"}))
    assert said(come_back(client)) == "The sign-in provider returned 503 without an ID token."


def test_provider_asks_for_credentials_once_after_sign_out(client: Client):
    def prompts() -> bool:
        return "prompt=login" in client.get("/console/sign-in/provider").headers["location"]

    come_back(client)
    assert not prompts()
    client.post("/console/sign-out")
    assert prompts()
    come_back(client)
    assert not prompts()


def test_link_of_a_role_lasts_until_the_sign_in_ends(page: Page):
    page.goto("/console/sign-in/provider?next=/console/buckets?new")
    page.locator("#name").fill("shared-by-role")
    press(page, "Create bucket")
    page.locator("#files").set_input_files({"name": "a", "mimeType": "text/plain", "buffer": b"text"})
    page.get_by_role("link", name="a", exact=True).click()
    expect(page.locator("#seconds option:checked")).to_contain_text("Until my sign-in ends")
    press(page, "Create link")
    link = page.locator("#share code").inner_text()
    assert 300 < int(parse_qs(urlsplit(link).query)["X-Amz-Expires"][0]) <= 3600
    assert requests.get(link, timeout=20).content == b"text"


def test_a_person_chooses_an_account(page: Page, server: Server, issuer: Issuer):
    issuer.person = {"sub": "4", "preferred_username": "tenant", "groups": ["tenants"]}
    admin = Person(server)
    admin.post("people/groups?account=company", data={"csrf": admin.csrf, "name": "tenants"})
    rule = {"csrf": admin.csrf, "do": "map", "which": f"{issuer.name}:groups=tenants"}
    admin.post("people/groups/tenants?account=company", data=rule)
    page.goto("/console/sign-in")
    page.get_by_text("Use another account or role").click()
    page.get_by_label("Account or role").fill("company")
    press(page, "Continue")
    page.wait_for_url("**as=company")
    page.get_by_role("link", name="Company <login>").click()
    expect(page.get_by_title("Signed in as")).to_have_text("tenant")
    assert "users/tenant?" in admin.get("people/users?account=company&group=tenants").text
    assert (
        "Deleted successfully" in admin.post("people/groups/tenants?account=company", data=rule | {"do": "delete"}).text
    )


def grant_home_folders(server: Server, issuer: Issuer) -> None:
    home = "${jwt:preferred_username}/*"
    statements = [
        {
            "Action": "s3:ListBucket",
            "Resource": "arn:aws:s3:::personal",
            "Condition": {"StringLike": {"s3:prefix": home}},
        },
        {"Action": "s3:*Object", "Resource": f"arn:aws:s3:::personal/{home}"},
    ]
    policy = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", **each} for each in statements]}
    iam_client(server).create_group(GroupName="personal")
    iam_client(server).put_group_policy(GroupName="personal", PolicyName="home", PolicyDocument=json.dumps(policy))
    server.client().create_bucket(Bucket="personal")
    server.client().put_object(Bucket="personal", Key="иван/a", Body=b"a")
    admin = Person(server)
    admin.post(
        "people/groups/personal", data={"csrf": admin.csrf, "do": "map", "which": f"{issuer.name}:groups=personal"}
    )


def test_external_user_is_set_up_tested_and_removed(root: Page, browser, server: Server, issuer: Issuer, accessible):
    issuer.person = {"sub": "3", "preferred_username": "иван", "email": "ivan@example.com", "groups": ["personal"]}
    root.goto("/console/people/providers")
    root.get_by_text("Add OIDC provider").click()
    root.get_by_label("Client IDs").fill("app")
    press(root, "Add")
    press(root, "Test connection")
    expect(root.get_by_text("The signing keys of")).to_be_visible()
    root.get_by_role("link", name="Test a sign-in").click()
    expect(root.get_by_role("alert")).to_contain_text("The sign-in is refused")
    grant_home_folders(server, issuer)
    root.get_by_role("link", name="Test a sign-in").click()
    expect(root.get_by_role("status")).to_have_text("иван can sign in.")
    accessible(root)

    with browser.new_context(base_url=server.console) as context:
        page = context.new_page()
        page.goto("/console/sign-in/provider")
        expect(page.get_by_role("heading", level=1)).to_have_text("иван")  # his home folder
        s3 = create_key(page)
        accessible(page)
    wait_until(lambda: allowed(s3.get_object, Bucket="personal", Key="иван/a"))
    root.goto("/console/people/users?q=ivan@")
    root.get_by_role("link", name="иван").click()
    root.get_by_role("row", name="rclone on my laptop").get_by_role("button", name="Delete").click()
    root.get_by_role("dialog").get_by_role("button", name="Delete").click()
    expect(root.get_by_text("No access keys.")).to_be_visible()
    wait_until(lambda: not allowed(s3.get_object, Bucket="personal", Key="иван/a"))
    accessible(root)

    ivan = Person(server)
    ivan.get("sign-in/provider")
    reached, failures = crawl(ivan)  # it also creates a key
    assert (failures, "buckets/personal/object/share" in reached) == ([], True)
    press(root, "Delete", confirm=True)
    expect(root.get_by_text("Deleted successfully.")).to_be_visible()
    assert "Your session has ended" in ivan.get("buckets").text
    server.admin("oidc-provider", "delete", issuer.name)
