"""People: access for a program in one step, access keys, groups, roles, policies, and accounts of others."""

import re

import pytest
from playwright.sync_api import Page, expect

from tests.console.browsing import sign_in
from tests.console.http_client import Client, csrf_of
from tests.console.users import allowed, denial, new_user
from tests.support.server import Server
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials


def facts(page: Page) -> dict[str, str]:
    """The list of facts on a page, by name."""
    page.wait_for_load_state()
    names, values = page.locator("dl.facts dt").all_inner_texts(), page.locator("dl.facts dd code").all_inner_texts()
    return dict(zip(names, values, strict=True))


def send(client: Client, path: str, **form: str):
    return client.post(f"/console/people{path}", data={"csrf": csrf_of(client), **form})


def test_a_program_gets_access_to_one_bucket_in_one_step(root: Page, server: Server, accessible):
    for bucket in ("people-photos", "people-other"):
        server.client().create_bucket(Bucket=bucket)
    root.get_by_role("link", name="Users").click()
    root.get_by_role("link", name="Create application user").click()
    accessible(root)
    root.get_by_label("Application name").fill("resizer")
    root.get_by_label("Bucket").fill("people-photos")
    root.get_by_label("Read and write").check()
    root.get_by_role("button", name="Create user and key").click()
    expect(root.get_by_role("heading", level=1)).to_have_text("New access key for resizer")
    accessible(root)
    reported = facts(root)
    assert "resizer" not in root.url.partition("?")[2]
    assert f"aws_secret_access_key = {reported['Secret key']}" in root.locator("pre").nth(1).inner_text()
    s3 = server.client(Credentials(reported["Access key"], reported["Secret key"]))
    wait_until(lambda: allowed(s3.put_object, Bucket="people-photos", Key="a", Body=b"x", ACL="private"))  # as rclone
    assert denial(s3.put_object, Bucket="people-photos", Key="a", Body=b"x", ACL="public-read")
    assert denial(s3.list_objects_v2, Bucket="people-other")
    root.get_by_role("link", name="I have saved the key").click()
    expect(root.get_by_role("heading", level=1)).to_have_text("resizer")
    assert reported["Secret key"] not in root.content()
    accessible(root)
    root.get_by_role("button", name="Delete").last.click()
    expect(root.get_by_role("dialog")).to_contain_text("The user's access key will stop working.")
    root.get_by_role("dialog").get_by_role("button", name="Delete").click()
    expect(root.get_by_role("status")).to_have_text("Deleted successfully.")
    wait_until(lambda: not allowed(s3.put_object, Bucket="people-photos", Key="a", Body=b"x"))


def test_failed_step_is_reported_and_rolled_back(signed_in: Client, server: Server):
    response = send(signed_in, "/program", name="half", bucket="no/such bucket", level="read")
    assert "User half was created before this error occurred." in response.text
    assert send(signed_in, "/users/half", do="delete").status_code == 303
    assert signed_in.get("/console/people/users/half").status_code == 404


def test_user_deletion_lists_its_consequences_first(signed_in: Client, server: Server):
    s3 = server.client(new_user(server, "worker", "s3:ListAllMyBuckets"))
    wait_until(lambda: allowed(s3.list_buckets))
    ends = re.compile(
        r"Delete user worker\? The user&#39;s access key will stop working\. The last request was \d+ s ago\."
    )
    wait_until(lambda: ends.search(signed_in.get("/console/people/users/worker").text))
    assert "Last used" in signed_in.get("/console/people/users/worker").text


def test_groups_and_policies_determine_user_permissions(signed_in: Client, server: Server):
    maria = server.client(new_user(server, "maria"))
    server.client().create_bucket(Bucket="people-shared")
    assert send(signed_in, "/groups", name="staff").headers["location"].startswith("/console/people/groups/staff")
    send(signed_in, "/groups/staff", do="give_access", bucket="people-shared", level="read")
    send(signed_in, "/users/maria", do="join", which="staff")
    wait_until(lambda: allowed(maria.list_objects_v2, Bucket="people-shared"))
    page = signed_in.get("/console/people/users/maria").text
    assert "people-shared-read" in page
    assert "Group staff" in page
    send(signed_in, "/users/maria", do="attach", which="AmazonS3FullAccess")
    wait_until(lambda: allowed(maria.put_object, Bucket="people-shared", Key="a", Body=b"x"))
    response = send(signed_in, "/users/maria", do="attach", which="no-such-policy")
    assert "no-such-policy" in re.search(r'role="alert">(.*?)<', response.text)[1]


def test_invalid_policy_keeps_its_text_and_shows_error(signed_in: Client):
    send(signed_in, "/new-policy", name="mine", document='{"Version": "2012-10-17", "Statement": []}')
    wrong = '{"Version": "2012-10-17", "Statement": [{"Effect": "Perhaps", "Action": "<b>", "Resource": "*"}]}'
    response = send(signed_in, "/policies/mine", do="save", document=wrong)
    assert 'role="alert"' in response.text
    assert "&lt;b&gt;" in response.text
    assert "Perhaps" in re.search(r"<mark>(.*?)</mark>", response.text)[1]
    for number in range(6):  # older versions make room
        right = wrong.replace("Perhaps", "Allow").replace("<b>", f"s3:Get{number}*")
        assert send(signed_in, "/policies/mine", do="save", document=right).status_code == 303
    assert "s3:Get5*" in signed_in.get("/console/people/policies/mine").text
    assert send(signed_in, "/policies/mine", do="delete").status_code == 303


def test_a_role_is_made_for_the_directory_and_its_trust_changed(signed_in: Client):
    send(signed_in, "/roles", name="guest", trusted="directory")
    assert "AssumeRoleWithLDAPIdentity" in signed_in.get("/console/people/roles/guest").text
    trust = signed_in.get("/console/people/roles/guest/trust").text
    document = re.search(r"(?s)<textarea.*?>(.*?)</textarea>", trust)[1].replace("&#34;", '"')
    send(signed_in, "/roles/guest/trust", document=document, hours="4")
    assert "Maximum session duration: 4 h" in signed_in.get("/console/people/roles/guest").text


def test_users_manage_own_keys_and_see_only_permitted_pages(page: Page, server: Server, accessible):
    keys = new_user(server, "keyholder", "iam:ListAccessKeys", "iam:CreateAccessKey", "iam:DeleteAccessKey")
    sign_in(page, keys.access_key, keys.secret_key)
    page.goto("/console/people")
    expect(page.get_by_role("heading", level=1)).to_have_text("My access keys")
    expect(page.get_by_role("main").get_by_role("link", name="Users", exact=True)).to_have_count(0)
    expect(page.get_by_role("row", name=keys.access_key)).to_contain_text("Current session")
    expect(page.get_by_role("columnheader", name="Last used")).to_have_count(0)  # needs a permission of its own
    accessible(page)
    page.get_by_role("button", name="Create access key").click()
    expect(page.get_by_role("link", name="I have saved the key")).to_be_visible()
    made = facts(page)
    assert made["Secret key"]
    page.get_by_role("link", name="I have saved the key").click()
    page.get_by_role("row", name=made["Access key"]).get_by_role("button", name="Delete").click()
    page.get_by_role("dialog").get_by_role("button", name="Delete").click()
    expect(page.get_by_role("row", name=made["Access key"])).to_have_count(0)


def test_operator_can_view_another_account(signed_in: Client):
    made = send(signed_in, "/accounts", name="tenant").text
    assert "New access key for tenant" in made
    response = signed_in.post("/console/people/users?account=tenant", data={"csrf": csrf_of(signed_in), "name": "tina"})
    assert response.headers["location"].startswith("/console/people/users/tina?account=tenant")
    assert "tina" in signed_in.get("/console/people/users?account=tenant").text
    assert "tina" not in signed_in.get("/console/people/users").text
    arn = re.search(r"arn:aws:iam::\d+:user/tina", signed_in.get("/console/people/users/tina?account=tenant").text)[0]
    asked = {"who": arn, "what": "other", "action": "iam:GetUser", "bucket": arn}
    assert "/users/tina/policy?account=tenant" in signed_in.get("/console/access", params=asked).text
    assert send(signed_in, "/accounts/tenant", do="delete").status_code == 303


@pytest.mark.parametrize("name", ["<b>x</b>", "a b", "ü", "", "%2e%2e"])
def test_a_name_that_cannot_be_is_refused_beside_the_form(signed_in: Client, name: str):
    response = send(signed_in, "/users", name=name)
    assert 'role="alert"' in response.text
    assert "<b>x" not in response.text
