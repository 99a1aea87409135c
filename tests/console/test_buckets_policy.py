"""The policy of a bucket, edited wrongly and rightly."""

import json
from collections.abc import Callable

import pytest
from playwright.sync_api import Page, expect

from tests.console.browsing import sign_in
from tests.support.identity.iam_users import iam_client
from tests.support.identity.identities import text
from tests.support.server import Server

BUCKET = "policy-bucket"


@pytest.fixture(scope="module")
def s3(server: Server):
    s3 = server.client()
    s3.create_bucket(Bucket=BUCKET)
    s3.put_object(Bucket=BUCKET, Key="open/a", Body=b"x")
    return s3


def test_policy_editor_marks_errors_and_previews_read_access(root: Page, s3, accessible: Callable[[Page], None]):
    root.goto(f"/console/buckets/{BUCKET}/settings/policy")
    everybody = root.get_by_role("row", name="Anonymous users")
    root.get_by_role("button", name="Public read for one folder").click()
    expect(root.get_by_text("this public policy will be rejected.")).to_be_visible()

    editor = root.get_by_label("Policy (JSON)")
    right = editor.input_value()
    editor.fill(right.replace("GetObject", "GetObjekt 😀"))
    expect(root.locator(".policy-editor mark")).to_have_text('"s3:GetObjekt 😀"')
    expect(root.get_by_text("column")).to_contain_text("Policy has invalid action")
    accessible(root)
    editor.fill(right)
    expect(root.locator(".policy-editor mark")).to_have_count(0)
    root.get_by_role("button", name="Save").click()
    expect(root.get_by_role("alert")).to_contain_text("BlockPublicPolicy")

    s3.delete_public_access_block(Bucket=BUCKET)
    editor.fill(right.replace("public/*", "open/*"))
    expect(everybody).to_contain_text("Only open/*")
    expect(everybody).to_contain_text("Currently: No")
    root.get_by_role("button", name="Save").click()
    expect(root.get_by_role("status").first).to_contain_text("Bucket policy saved.")
    saved = json.loads(s3.get_bucket_policy(Bucket=BUCKET)["Policy"])
    assert saved["Statement"][0]["Resource"] == f"arn:aws:s3:::{BUCKET}/open/*"


def test_a_policy_that_locks_its_editor_out_is_saved_only_when_that_is_wanted(page: Page, server: Server, s3):
    """Nothing locks the operator's root out, so a user edits here."""
    server.admin("user", "create", "editor")
    server.admin("user", "attach", "editor", "arn:aws:iam::aws:policy/AdministratorAccess")
    key = json.loads(server.admin("key", "create", "editor", "--json"))
    sign_in(page, key["access_key"], key["secret_key"])
    page.goto(f"/console/buckets/{BUCKET}/settings/policy")
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": f"arn:aws:s3:::{BUCKET}"}
    page.get_by_label("Policy (JSON)").fill(json.dumps({"Version": "2012-10-17", "Statement": deny}))
    expect(page.get_by_text("After you save this policy, you will no longer be able to change it.")).to_be_visible()
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_role("alert")).to_contain_text("will not allow you")
    page.get_by_label("I understand that I will no longer be able to change this policy").check()
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_role("status").first).to_contain_text("Bucket policy saved.")
    assert '"Deny"' in s3.get_bucket_policy(Bucket=BUCKET)["Policy"]
    s3.delete_bucket_policy(Bucket=BUCKET)


def test_editor_warns_of_a_key_without_a_value_in_stored_and_typed_policies(root: Page, server: Server, accessible):
    policy = text({"Effect": "Deny", "Action": "s3:*", "Resource": "*", "Condition": {"Null": {"ldap:group": "false"}}})
    iam = iam_client(server)
    arn = iam.create_policy(PolicyName="misspelled", PolicyDocument=policy)["Policy"]["Arn"]
    root.goto("/console/people/policies/misspelled")
    editor, warning = root.locator(".policy-editor textarea"), root.locator(".policy-editor .absent")
    expect(warning).to_contain_text("ldap:group never has a value")
    accessible(root)
    editor.fill(policy.replace("ldap:group", "ldap:groups"))
    expect(warning).to_be_empty()
    editor.fill(policy)
    expect(warning).to_contain_text("did you mean ldap:groups?")
    iam.delete_policy(PolicyArn=arn)
