"""Buckets: made, set and ended in the console."""

import re
from collections.abc import Callable
from typing import Any

import pytest
import requests
from playwright.sync_api import Page, expect

from tests.console.browsing import sign_in
from tests.support.server import DEVELOPMENT, Credentials, Server

MIB = 1 << 20


class Person(requests.Session):
    """Somebody signed in, without a browser."""

    def __init__(self, server: Server, keys: Credentials = DEVELOPMENT) -> None:
        super().__init__()
        self.address = f"{server.console}/console"
        self.post(f"{self.address}/sign-in", data={"access_key": keys.access_key, "secret_key": keys.secret_key})
        self.csrf = re.search(r'<meta name="csrf" content="(\w+)">', self.page("/buckets"))[1]

    def page(self, path: str) -> str:
        response = self.get(self.address + path)
        assert response.status_code == 200, response.text
        return response.text

    def submit(self, path: str, **form: Any) -> str:
        """The page that a form leads to."""
        response = self.post(self.address + path, data={"csrf": self.csrf, **form})
        assert response.status_code == 200, response.text
        return response.text


@pytest.fixture(scope="module")
def person(server: Server) -> Person:
    return Person(server)


@pytest.fixture(scope="module")
def s3(server: Server) -> Any:
    s3 = server.client()
    for bucket in ("set-bucket", "log-bucket"):
        s3.create_bucket(Bucket=bucket)
    # Object lock needs it, and each test may run in a process of its own.
    s3.put_bucket_versioning(Bucket="set-bucket", VersioningConfiguration={"Status": "Enabled"})
    return s3


def test_a_bucket_is_made_with_options_filled_and_deleted(root: Page, s3: Any, accessible: Callable[[Page], None]):
    root.goto("/console/buckets")
    accessible(root)
    root.get_by_role("link", name="Create bucket").click()
    name = root.get_by_label("Name", exact=True)
    name.fill("Made_Bucket")
    root.get_by_role("button", name="Create bucket").click()
    expect(root.get_by_role("alert")).to_contain_text("lowercase letters")
    expect(name).to_have_value("Made_Bucket")
    name.fill("made-bucket")
    root.get_by_label("Enable versioning").check()
    root.get_by_text("Advanced settings").click()
    root.get_by_label("Maximum size").fill("1.5 GiB")
    root.get_by_label("Tags").fill("team = röntgen @ 1\ncost=")
    accessible(root)
    root.get_by_role("button", name="Create bucket").click()
    expect(root.get_by_role("status").first).to_contain_text("Bucket created.")
    assert s3.get_bucket_versioning(Bucket="made-bucket")["Status"] == "Enabled"

    root.get_by_role("link", name="Settings").click()
    accessible(root)
    expect(root.get_by_text("Limited to 1.5 GiB.")).to_be_visible()
    expect(root.get_by_text("team = röntgen @ 1, cost =")).to_be_visible()
    s3.put_object(Bucket="made-bucket", Key="a", Body=b"x")
    root.get_by_role("link", name="Delete bucket").click()
    expect(root.get_by_text("Object versions in this bucket: 1")).to_be_visible()
    expect(root.get_by_role("button", name="Delete bucket")).to_have_count(0)
    s3.delete_object(
        Bucket="made-bucket", Key="a", VersionId=s3.head_object(Bucket="made-bucket", Key="a")["VersionId"]
    )
    root.reload()
    root.get_by_role("button", name="Delete bucket").click()
    root.get_by_role("dialog").get_by_role("button", name="Delete bucket").click()
    expect(root.get_by_role("status").first).to_contain_text("Bucket deleted.")
    assert "made-bucket" not in [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]]


def test_new_bucket_form_shows_validation_errors(person: Person, s3: Any):
    response = person.submit("/buckets", name="part-bucket", **{"tags.tags": "a=<b>", "versioning.on": "on"})
    assert "The bucket was created, but this setting could not be saved" in response
    assert "a=&lt;b&gt;" in response
    assert s3.get_bucket_versioning(Bucket="part-bucket")["Status"] == "Enabled"
    assert "You already own a bucket with this name." in person.submit("/buckets", name="part-bucket")


def test_lifecycle_rule_previews_deletions_before_saving(root: Page, s3: Any, accessible: Callable[[Page], None]):
    s3.create_bucket(Bucket="rule-bucket")
    for number in range(12):
        s3.put_object(Bucket="rule-bucket", Key=f"tmp/<i> {number} 😀", Body=bytes(MIB))
    s3.put_object(Bucket="rule-bucket", Key="kept", Body=b"x")
    root.goto("/console/buckets/rule-bucket/settings")
    root.get_by_role("link", name="Lifecycle rules").click()
    root.get_by_role("link", name="Create rule").click()
    root.get_by_label("Rule name").fill("old & 'gone'")
    root.get_by_label("Prefix").fill("tmp/")
    root.get_by_label("Or delete on").fill("2020-01-01")
    expect(root.get_by_text("Delete 12 objects, 12.0 MiB")).to_be_visible()
    expect(root.get_by_text("tmp/<i> 0 😀")).to_be_visible()
    accessible(root)
    root.get_by_label("Delete after").first.fill("7")
    root.get_by_role("button", name="Save").click()
    expect(root.get_by_role("alert")).to_have_text("Enter either a number of days or a date, not both.")
    root.get_by_label("Or delete on").fill("")
    root.get_by_role("button", name="Save").click()
    expect(root.get_by_role("row", name="old & 'gone'")).to_contain_text("delete after 7 days")
    accessible(root)
    [rule] = s3.get_bucket_lifecycle_configuration(Bucket="rule-bucket")["Rules"]
    assert (rule["Filter"], rule["Expiration"]) == ({"Prefix": "tmp/"}, {"Days": 7})


SAVED: dict[str, tuple[dict[str, Any], str, str]] = {
    "versioning": ({"on": "on"}, "get_bucket_versioning", "Enabled. Overwritten and deleted objects can be restored"),
    "lock": ({"mode": "GOVERNANCE", "period": "3", "unit": "years"}, "get_object_lock_configuration", "for 3 years"),
    "public": ({"blocks": ["BlockPublicAcls"]}, "get_public_access_block", "Public access is partially blocked"),
    "ownership": (
        {"ownership": "ObjectWriter"},
        "get_bucket_ownership_controls",
        "Object writer: the uploading account",
    ),
    "cors": (
        {"origins": "https://a.example\r\nhttps://b.example", "methods": ["GET", "PUT"], "seconds": "60"},
        "get_bucket_cors",
        "Allowed origins: https://a.example, https://b.example",
    ),
    "website": ({"index": "index.html", "error": "404.html"}, "get_bucket_website", "index document index.html"),
    "encryption": ({"algorithm": "aws:kms", "key": ""}, "get_bucket_encryption", "the default KMS key"),
    "tags": ({"tags": "a=1\r\nb = 2"}, "get_bucket_tagging", "a = 1, b = 2"),
    "logging": ({"target": "log-bucket", "prefix": "x/"}, "get_bucket_logging", "written to log-bucket/x/"),
}


@pytest.mark.parametrize("name", SAVED)
def test_saved_form_values_appear_in_overview(person: Person, s3: Any, name: str):
    form, operation, sentence = SAVED[name]
    path = f"/buckets/set-bucket/settings/{name}"
    person.page(path)
    assert sentence in person.submit(path, **form)
    stored = getattr(s3, operation)(Bucket="set-bucket")
    again = re.findall(r'name="(\w+)"[^>]* value="([^"]+)"[^>]*(?: checked| selected)?', person.page(path))
    assert again
    assert sentence in person.submit(path, **form)  # saving again changes nothing
    del stored["ResponseMetadata"]
    after = getattr(s3, operation)(Bucket="set-bucket")
    assert stored == {name: value for name, value in after.items() if name != "ResponseMetadata"}


def test_inventories_are_added_and_removed(person: Person, s3: Any):
    path = "/buckets/set-bucket/settings/inventory"
    form = {"name": "all", "target": "log-bucket", "often": "Weekly", "columns": ["Size"]}
    assert "all: weekly to log-bucket" in person.submit(path, **form)
    assert "all: weekly" not in person.submit(path, remove="all")


@pytest.mark.parametrize(
    ("name", "form", "message"),
    [
        ("limits", {"bytes": "many"}, "This value must be a size"),
        ("limits", {"objects": "-1"}, "Enter a whole number"),
        ("tags", {"tags": "<script>"}, "Each line must have the form key = value. Invalid line: &lt;script&gt;"),
        ("events", {"target": "arn:nobody", "events": "s3:ObjectCreated:*"}, "notice bad"),
        ("logging", {"target": "no-such-bucket"}, "target bucket for logging does not exist"),
        ("inventory", {"often": "Weekly", "name": ""}, "This field is required."),
    ],
)
def test_rejected_form_shows_error_and_keeps_input(
    person: Person, s3: Any, name: str, form: dict[str, Any], message: str
):
    response = person.submit(f"/buckets/set-bucket/settings/{name}", **form)
    assert message in response
    typed = next(iter(form.values()))
    assert typed.replace("<", "&lt;").replace(">", "&gt;") in response


def test_a_document_is_edited_as_xml_and_its_fault_is_marked(person: Person, s3: Any):
    path = "/buckets/set-bucket/settings/xml/requestPayment"
    document = "<RequestPaymentConfiguration><Payer>Nobody</Payer></RequestPaymentConfiguration>"
    assert "<mark>&lt;Payer&gt;</mark>" in person.submit(path, document=document)
    person.submit(path, document=document.replace("Nobody", "Requester"))
    assert s3.get_bucket_request_payment(Bucket="set-bucket")["Payer"] == "Requester"
    assert "Requester" in person.page(path)


def test_overview_shows_replication_status(person: Person, s3: Any):
    for bucket in ("copied-bucket", "copy-bucket"):
        s3.create_bucket(Bucket=bucket)
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    rule = {"ID": "r", "Prefix": "", "Status": "Enabled", "Destination": {"Bucket": "arn:aws:s3:::copy-bucket"}}
    configuration = {"Role": "arn:aws:iam::111111111111:role/r", "Rules": [rule]}
    s3.put_bucket_replication(Bucket="copied-bucket", ReplicationConfiguration=configuration)
    output = person.page("/buckets/copied-bucket/settings")
    assert "arn:aws:s3:::copy-bucket</span><span></span><span>No versions are pending." in output
    assert "No versions are pending." not in person.page("/buckets/copy-bucket/settings")


def test_users_without_admin_access_see_settings_that_s3_allows(page: Page, server: Server, s3: Any):
    server.admin("user", "create", "looker")
    server.admin("user", "attach", "looker", "arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess")
    key = server.admin("key", "create", "looker", "--json")
    access_key, secret = (re.search(rf'"{name}": "([^"]+)"', key)[1] for name in ("access_key", "secret_key"))
    sign_in(page, access_key, secret)
    page.goto("/console/buckets")
    expect(page.get_by_role("link", name="set-bucket")).to_be_visible()
    expect(page.get_by_role("columnheader", name="Size")).to_have_count(0)
    page.goto("/console/buckets/set-bucket/settings")
    expect(page.get_by_role("link", name="Versioning")).to_be_visible()


def test_every_kind_of_page_is_accessible(root: Page, s3: Any, accessible: Callable[[Page], None]):
    s3.put_bucket_tagging(Bucket="log-bucket", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    for page in ("cors", "inventory", "lifecycle", "usage", "delete", "xml/tagging"):
        root.goto(f"/console/buckets/log-bucket/settings/{page}")
        accessible(root)


@pytest.mark.parametrize(
    "name", ["no-such-bucket", "%C3%A4 %F0%9F%98%80", "a%3Fversions", "%25", "a%00b", "%3Cscript%3E", ".."]
)
def test_missing_bucket_is_reported_for_any_name(person: Person, name: str):
    for page in ("", "/policy", "/lifecycle", "/cors", "/limits", "/usage", "/delete", "/xml/acl"):
        response = person.get(f"{person.address}/buckets/{name}/settings{page}")
        assert 400 <= response.status_code < 500, (page, response.status_code, response.text)
        assert "<script>" not in response.text
