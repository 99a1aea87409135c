"""The console for users with few permissions, unusual objects, and what it says about access."""

import gzip
import json
from time import time

import pytest
import requests
from playwright.sync_api import expect

from app.api.console.objects import names
from app.core.auth import sigv4
from tests.console.browsing import sign_in
from tests.support.console_user import Person
from tests.support.identity.iam_users import user_with_policy
from tests.support.server import DEVELOPMENT
from tests.support.waiting import wait_until

OBJECTS = ["s3:GetObject", "s3:PutObject", "s3:DeleteObject"]


@pytest.fixture(scope="module")
def s3(server):
    s3 = server.client()
    for bucket in ("limited-a", "limited-home", "limited-hidden"):
        s3.create_bucket(Bucket=bucket)
    return s3


@pytest.fixture(scope="module")
def keys(server, s3):
    home = {"StringLike": {"s3:prefix": "home/${aws:username}/*"}}
    return user_with_policy(
        server,
        "limited",
        {"Action": ["s3:ListBucket", *OBJECTS], "Resource": ["arn:aws:s3:::limited-a", "arn:aws:s3:::limited-a/*"]},
        {"Action": "s3:ListBucket", "Resource": "arn:aws:s3:::limited-home", "Condition": home},
        {"Action": OBJECTS, "Resource": "arn:aws:s3:::limited-home/home/${aws:username}/*"},
        {"Action": "s3:PutObject", "Resource": "arn:aws:s3:::limited-hidden/*"},
        {"Action": "s3:CreateBucket", "Resource": "arn:aws:s3:::limited-new*"},
    )


def test_user_without_list_permission_sees_buckets_named_in_policy(server, s3, keys):
    person = Person(server, keys)
    page = person.first_page
    assert page.status_code == 200
    assert 'href="/console/buckets/limited-a"' in page.text
    assert 'href="/console/buckets/limited-home?prefix=home/limited/"' in page.text
    assert "limited-hidden" not in page.text
    assert 'href="/console/live"' not in page.text
    assert person.get("people").status_code == 200
    assert person.get("buckets?open=s3://limited-home/home/limited").status_code == 200
    person.post("buckets", data={"csrf": person.csrf, "name": "limited-new"})
    s3.head_bucket(Bucket="limited-new")


def test_large_upload_needs_no_permission_to_list_parts(page, s3, keys, tmp_path, accessible):
    (tmp_path / "large").write_bytes(bytes(9 << 20))
    sign_in(page, keys.access_key, keys.secret_key)
    accessible(page)
    page.get_by_role("link", name="limited-a").click()
    expect(page.locator("#uploading")).to_be_visible()
    page.locator("#uploading input[type=file]").first.set_input_files(tmp_path / "large")
    expect(page.get_by_role("link", name="large", exact=True)).to_be_visible()
    assert s3.head_object(Bucket="limited-a", Key="large")["ContentLength"] == 9 << 20


def test_upload_rejected_by_a_proxy_names_the_cause(root, s3, tmp_path):
    (tmp_path / "small").write_bytes(b"x")
    root.goto("/console/buckets/limited-a")
    root.route("**/upload?*", lambda route: route.fulfill(status=413, body="<html>"))
    expect(root.locator("#uploading")).to_be_visible()
    root.locator("#uploading input[type=file]").first.set_input_files(tmp_path / "small")
    expect(root.locator("#uploads")).to_contain_text("client_max_body_size")


def test_typed_policy_survives_the_end_of_the_session(root, s3, server):
    root.goto("/console/buckets/limited-hidden/settings/policy")
    root.get_by_label("Policy (JSON)").fill('{"typed": 1}')
    root.context.clear_cookies()
    root.get_by_role("button", name="Save").click()
    root.get_by_role("button", name="Sign in").click()  # the development credentials are filled in
    expect(root.get_by_label("Policy (JSON)")).to_have_value('{"typed": 1}')


def test_statement_about_anonymous_access_agrees_with_s3(server, s3):
    person, bucket = Person(server), "limited-access"
    s3.create_bucket(Bucket=bucket, ObjectOwnership="ObjectWriter")
    assert "cannot list, read, write or delete" in person.get(f"buckets/{bucket}/settings").text
    s3.delete_public_access_block(Bucket=bucket)
    s3.put_bucket_acl(Bucket=bucket, ACL="public-read")
    assert "are allowed to: list." in person.get(f"buckets/{bucket}/settings").text
    blocks = ("BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets")
    s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration=dict.fromkeys(blocks, True))
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{bucket}/*"}
    statement["Condition"] = {"IpAddress": {"aws:SourceIp": "127.0.0.1/32"}}
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    s3.put_object(Bucket=bucket, Key="k")
    assert person.get(f"{server.endpoint}/{bucket}/k").status_code == 200
    assert "are allowed to: read." in person.get(f"buckets/{bucket}/settings").text


@pytest.mark.parametrize(
    ("body", "headers"),
    [
        (gzip.compress("Größe;€".encode()), {"ContentEncoding": "gzip"}),
        ("Größe;€".encode("cp1252"), {}),
        ("Größe;€".encode("utf-16"), {}),
        ("Größe;€".encode("iso8859-15"), {"ContentType": "text/csv; charset=iso-8859-15"}),
        ("Größe;€".encode("cp1252"), {"ContentType": "text/csv; charset=zlib"}),
    ],
    ids=range(5),
)
def test_encoded_text_has_a_preview(server, s3, body, headers):
    s3.put_object(Bucket="limited-a", Key="text.csv", Body=body, **headers)
    assert "Größe;€" in Person(server).get("buckets/limited-a/object?key=text.csv").text


def test_content_encoding_is_decoded_unless_the_name_promises_it(server, s3):
    person, packed = Person(server), gzip.compress(b"{}")
    for key, expected in (("a.json", b"{}"), ("a.json.gz", packed)):
        s3.put_object(Bucket="limited-a", Key=key, Body=packed, ContentEncoding="gzip")
        assert person.get(f"buckets/limited-a/content?key={key}").content == expected


def test_link_to_a_key_with_dot_segments_has_a_warning(server, s3):
    s3.put_object(Bucket="limited-a", Key="a/../b")
    page = Person(server).fill("limited-a/object/share", key="a/../b", seconds="300").text
    assert "does not work in a browser" in page
    assert "set public_s3_url" in page


def test_changes_in_the_console_are_audited_without_any_setting(server, s3):
    person = Person(server)
    s3.put_object(Bucket="limited-hidden", Key="doomed")
    person.fill("limited-hidden/delete/start", prefix="", key="doomed")
    wait_until(lambda: "limited-hidden/jobs/delete" in person.get("live/audit?resource=limited-hidden").text)


def test_names_that_differ_in_spaces_are_displayed_differently():
    keys = ["blank", "blank ", " blank", "blank  ", "a b", "a  b", "d /x", "d/x"]
    assert len({" ".join(names.shown(key).split()) for key in keys}) == len(keys)


def test_limit_for_a_missing_bucket_has_a_warning(server, s3):
    for name in ("limited-typo", "limited-hidden"):
        words = ["admin", "limit", "set", "bucket", name, "--bytes", "1.5TB", "--endpoint", server.console, "--dev"]
        done = server.launch_raw(words)
        assert (done.returncode, "does not exist" in done.stderr) == (0, name == "limited-typo")


@pytest.mark.parametrize("body", [b'{"username": "a", "username": "b"}', b'{"username": "\xe9"}'], ids=range(2))
def test_admin_api_rejects_ambiguous_bodies_and_reads_utf16(server, body):
    def create(content: bytes) -> requests.Response:
        keys = sigv4.Credentials(DEVELOPMENT.access_key, DEVELOPMENT.secret_key, "us-east-1", "zapfs")
        host = {"host": server.console.removeprefix("http://")}
        headers = sigv4.sign(keys, "POST", "/v1/iam/users", host, time(), sigv4.body_sha256(content))
        return requests.post(f"{server.console}/v1/iam/users", content, headers=headers, timeout=20)

    assert create(body).json()["message"].startswith("The request body")
    assert create(json.dumps({"username": f"utf16-{len(body)}"}).encode("utf-16")).ok


def test_dropped_empty_folder_is_uploaded(root, s3):
    root.goto("/console/buckets/limited-a")
    expect(root.locator("#uploading")).to_be_visible()
    root.evaluate(
        """() => {
          const folder = { name: "empty", isDirectory: true, createReader: () => ({ readEntries: (ok) => ok([]) }) };
          const item = { kind: "file", webkitGetAsEntry: () => folder, getAsFile: () => null };
          const dataTransfer = { types: ["Files"], items: [item] };
          document.dispatchEvent(Object.assign(new Event("drop"), { dataTransfer }));
        }"""
    )
    expect(root.locator("#uploads")).to_contain_text("1 file uploaded")
    assert s3.head_object(Bucket="limited-a", Key="empty/")["ContentLength"] == 0
