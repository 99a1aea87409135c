"""Why something was refused, and whether somebody may do something."""

import json
import re

import pytest
from playwright.sync_api import Page, expect

from tests.console.browsing import sign_in
from tests.console.http_client import Client
from tests.console.users import allowed, denial, new_user
from tests.support.server import Server
from tests.support.waiting import wait_until


@pytest.fixture(scope="module")
def bucket(server: Server) -> str:
    server.client().create_bucket(Bucket="access-photos")
    return "access-photos"


def test_access_check_suggests_statement_that_would_allow_request(root: Page, server: Server, bucket: str, accessible):
    reader = server.client(new_user(server, "asker"))
    root.goto("/console/access")
    accessible(root)
    root.get_by_label("Principal").fill("asker")
    root.get_by_label("Bucket").fill(bucket)
    root.get_by_label("Object key").fill("private/ä & <b>.jpg")
    root.get_by_role("button", name="Simulate").click()
    expect(root.get_by_role("heading", name="Access is denied for asker.")).to_be_visible()
    expect(root.get_by_text(f"{bucket}/private/ä & <b>.jpg", exact=True)).to_be_visible()
    accessible(root)
    root.get_by_role("button", name=f"Allow asker to read {bucket}").click()
    expect(root.get_by_role("status")).to_have_text("Changes saved.")
    root.go_back()
    root.reload()
    expect(root.get_by_role("heading", name="Access is allowed for asker.")).to_be_visible()
    expect(root.locator("mark")).to_contain_text(f'"Resource": "arn:aws:s3:::{bucket}/*"')
    wait_until(lambda: allowed(reader.list_objects_v2, Bucket=bucket))


@pytest.fixture(scope="module")
def refusal(server: Server, bucket: str) -> tuple[str, str]:
    """Request id and message of a request that a statement denied."""
    keys = new_user(server, "denied", "s3:*")
    rule = {"Sid": "KeepPrivate", "Effect": "Deny", "Principal": "*", "Action": "s3:GetObject"}
    statement = rule | {"Resource": f"arn:aws:s3:::{bucket}/secret/*"}
    document = {"Version": "2012-10-17", "Statement": [statement]}
    server.client().put_bucket_policy(Bucket=bucket, Policy=json.dumps(document))
    wait_until(lambda: allowed(server.client(keys).list_objects_v2, Bucket=bucket))
    response = denial(server.client(keys).get_object, Bucket=bucket, Key="secret/x")
    return response["ResponseMetadata"]["RequestId"], response["Error"]["Message"]


@pytest.mark.parametrize("part", [0, 1], ids=["request id", "message"])
def test_pasted_error_shows_deciding_statement(signed_in: Client, refusal, bucket: str, part: int):
    def page() -> str:
        return signed_in.get("/console/access", params={"paste": refusal[part]}).text

    wait_until(lambda: "Access is denied for denied." in page())
    assert "KeepPrivate" in re.search(r"(?s)<mark>(.*?)</mark>", page())[1]
    assert f"/console/buckets/{bucket}/settings/policy" in page()


def test_a_refusal_in_the_console_leads_to_its_reason(page: Page, server: Server, bucket: str):
    keys = new_user(server, "visitor", "s3:ListAllMyBuckets", "admin:GetRequest")
    sign_in(page, keys.access_key, keys.secret_key)
    page.goto(f"/console/buckets/{bucket}")
    why = page.get_by_role("link", name="Why was this denied?")
    request_id = why.get_attribute("href").rpartition("paste=")[2]
    wait_until(lambda: request_id in server.admin("requests", "list", "--bucket", bucket, "--json"))
    why.click()
    expect(page.get_by_role("heading", name="Access is denied for visitor.")).to_be_visible()
    expect(page.get_by_text("No policy attached to visitor allows the action.")).to_be_visible()


@pytest.mark.parametrize("text", ["no id at all", "0000000000000000", "<script>", "'"])
def test_pasted_text_without_request_shows_error(signed_in: Client, text: str):
    response = signed_in.get("/console/access", params={"paste": text})
    assert response.status_code == 200
    assert re.search(r'role="alert">(This is not a request ID|The request was not found)', response.text)
