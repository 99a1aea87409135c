"""Pages about objects, asked as a browser asks them, but without one."""

import base64
import io
import re
import zlib
from html import unescape
from typing import Any
from urllib.parse import urljoin
from zipfile import ZipFile

import pytest
import requests

from tests.support.console_user import Person
from tests.support.server import Server
from tests.support.waiting import wait_until

AWKWARD = [
    "a b+c&d=é.txt",
    "<script>alert(1)</script>",
    "//double",
    "/lead",
    "a//b",
    "q?x#y%20z",
    "line\nbreak\r\n.txt",
    "\x01control",
    "\u202egnp.exe",
    "emoji \U0001f600",
    "quote\"'`",
    "e\u0301 as two characters",
    "\u00e9 as one character",
    "..",
    "back\\slash",
]


@pytest.fixture(scope="module")
def person(server: Server):
    with Person(server) as person:
        yield person


@pytest.fixture(scope="module")
def s3(server: Server):
    return server.client()


@pytest.fixture
def bucket(s3, request: pytest.FixtureRequest) -> str:
    name = re.sub("[^a-z]+", "-", request.node.name.removeprefix("test_"))[:60].strip("-")
    s3.create_bucket(Bucket=name)
    return name


def put(s3, bucket: str, *keys: str, **more: Any) -> None:
    for key in keys:
        s3.put_object(Bucket=bucket, Key=key, **({"Body": key.encode()} | more))


def keys_in(s3, bucket: str) -> list[str]:
    return [each["Key"] for each in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]


def test_every_name_that_s3_allows_can_be_listed_opened_and_saved(person: Person, s3, bucket: str):
    put(s3, bucket, *AWKWARD)
    to_see, found = [f"buckets/{bucket}"], set()
    while to_see:
        page = person.get(to_see.pop())
        assert page.status_code == 200
        assert "<script>alert" not in page.text
        for link in map(unescape, re.findall(r'id="[fn]\d+" href="(.*?)"', page.text)):
            if "?prefix=" in link:
                to_see.append(urljoin(page.url, link))
                continue
            assert person.get(urljoin(page.url, link)).status_code == 200
            content = person.get(urljoin(page.url, link.replace("/object?", "/content?")))
            found.add(content.content.decode())
            assert content.headers["content-disposition"].startswith("attachment; ")
    assert found == set(AWKWARD)


def test_pages_follow_each_other_in_both_directions(person: Person, s3, bucket: str):
    put(s3, bucket, *(f"{number:03}" for number in range(450)))
    address, seen = f"buckets/{bucket}", []
    while address:
        page = person.get(address)
        seen.append(re.findall(r'id="n\d+".*?>(\d+)</a>', page.text))
        following = re.search(r'rel="next" href="(.*?)"', page.text)
        address = unescape(following[1]) if following else ""
    assert [len(rows) for rows in seen] == [200, 200, 50]
    back = person.get(unescape(re.search(r'rel="prev" href="(.*?)"', page.text)[1]))
    assert re.findall(r'id="n\d+".*?>(\d+)</a>', back.text) == seen[1]
    assert re.findall(r'id="n\d+".*?>(\d+)</a>', person.get(f"buckets/{bucket}?begins=44").text) == [
        f"44{digit}" for digit in range(10)
    ]


@pytest.mark.parametrize(
    ("name", "stored", "shown"),
    [
        ("x.html", "text/html", "application/octet-stream"),
        ("x", "text/html; charset=utf-8", "application/octet-stream"),
        ("x.js", "text/javascript", "application/octet-stream"),
        ("x.xhtml", "application/xhtml+xml", "application/octet-stream"),
        ("x.svg", "image/svg+xml", "image/svg+xml"),
        ("x.png", "text/html", "image/png"),
    ],
)
def test_no_content_runs_as_a_page_of_the_console(person: Person, s3, server, name: str, stored: str, shown: str):
    s3.create_bucket(Bucket="shown-safely")
    s3.put_object(Bucket="shown-safely", Key=name, Body=b"<script>parent.alert(1)</script>", ContentType=stored)
    response = person.get(f"buckets/shown-safely/content?key={name}&view")
    assert response.headers["content-type"] == shown
    assert response.headers["x-content-type-options"] == "nosniff"
    assert response.headers["content-security-policy"].endswith("; sandbox")
    assert "content-disposition" in response.headers or shown.startswith("image/")


def test_videos_are_sent_in_ranges(person: Person, s3, bucket: str):
    put(s3, bucket, "film.mp4", Body=b"0123456789")
    response = person.get(f"buckets/{bucket}/content?key=film.mp4&view", headers={"range": "bytes=2-4"})
    assert (response.status_code, response.content) == (206, b"234")
    assert response.headers["content-range"] == "bytes 2-4/10"


def test_an_archive_holds_everything_under_names_that_unpack_safely(person: Person, s3, bucket: str):
    names = [
        "top/../../evil",
        "top//etc/passwd",
        "top/a",
        "top/a/b",
        "top/C:\\x",
        "top/empty/",
        "top/é 😀.txt",
        "other",
    ]
    put(s3, bucket, *names)
    response = person.fill(f"{bucket}/zip", prefix="", folder="top/", key="other")
    with ZipFile(io.BytesIO(response.content)) as archive:
        assert archive.testzip() is None
        found = {name: archive.read(name).decode() for name in archive.namelist()}
    assert found == {
        "other": "other",
        "top/__/__/evil": "top/../../evil",
        "top/_/etc/passwd": "top//etc/passwd",
        "top/C__x": "top/C:\\x",
        "top/a": "top/a",
        "top/a_/b": "top/a/b",
        "top/empty/_": "top/empty/",
        "top/é 😀.txt": "top/é 😀.txt",
    }


def test_an_archive_breaks_off_when_an_object_cannot_be_read(person: Person, s3, bucket: str):
    put(s3, bucket, "a", "c")
    put(s3, bucket, "b", SSECustomerAlgorithm="AES256", SSECustomerKey=b"k" * 32)
    with pytest.raises(requests.exceptions.RequestException):
        person.fill(f"{bucket}/zip", prefix="", key=["a", "b", "c"])


def test_shared_link_works_anonymously_until_it_expires(person: Person, s3, bucket: str):
    name = "a b+c&d=é.txt"
    put(s3, bucket, name)
    page = person.fill(f"{bucket}/object/share", key=name, seconds="300")
    link = unescape(re.search(r'data-copy="(http.*?)"', page.text)[1])
    response = requests.get(link, timeout=30)
    assert response.content == name.encode()
    assert "X-Amz-Expires=300" in link
    assert requests.get(link.replace("=300", "=900"), timeout=30).status_code == 403


def test_folder_deletion_states_whether_objects_are_restorable(person: Person, s3, bucket: str):
    put(s3, bucket, "dir/a", "dir/b/c", "dirt", "one\ntwo")
    assert "deleted objects cannot be restored" in person.fill(f"{bucket}/delete", prefix="", folder="dir/").text
    person.fill(f"{bucket}/delete/start", prefix="", folder="dir/", key="one\ntwo")
    assert keys_in(s3, bucket) == ["dirt"]
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    assert "deleted objects can be restored" in person.fill(f"{bucket}/delete", prefix="", key="dirt").text


def test_a_dry_run_of_a_deletion_shows_permanent_losses_and_deletes_nothing(person: Person, s3, bucket: str):
    put(s3, bucket, "dir/a", "dir/b")
    page = person.fill(f"{bucket}/delete/start", prefix="", folder="dir/", dry_run="on").text
    report = page.partition('id="live-source" href="/console/')[2].partition('"')[0]
    wait_until(lambda: "deleted permanently: 2" in person.get(report).text)
    assert keys_in(s3, bucket) == ["dir/a", "dir/b"]


@pytest.mark.parametrize("action", ["undelete", "copy/start"])
def test_an_undelete_or_move_that_does_harm_is_repeated_with_consent(person: Person, s3, bucket: str, action: str):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    put(s3, bucket, "k", "trash/old")
    s3.delete_object(Bucket=bucket, Key="trash/old")
    rule = {"Status": "Enabled", "Filter": {"Prefix": "trash/"}, "Expiration": {"Date": "2020-01-01T00:00:00Z"}}
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule]})
    form = {"key": "trash/old"} if action == "undelete" else {"key": "k", "to": "trash/k", "do": "move"}
    page = person.fill(f"{bucket}/{action}", prefix="", **form).text
    assert "Accept this harm: expired" in page
    assert all(f'name="{name}" value="{value}"' in page for name, value in form.items())
    before = s3.list_object_versions(Bucket=bucket)["DeleteMarkers"]
    person.fill(f"{bucket}/{action}", prefix="", allow="expired", **form)
    wait_until(lambda: s3.list_object_versions(Bucket=bucket).get("DeleteMarkers") != before)


def test_consent_repeats_a_move_only_for_the_remaining_keys(person: Person, s3, bucket: str):
    put(s3, bucket, "in/safe", "in/tmp")
    rule = {"Status": "Enabled", "Filter": {"Prefix": "out/tmp"}, "Expiration": {"Date": "2020-01-01T00:00:00Z"}}
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule]})
    form = {"prefix": "in/", "key": ["safe", "tmp"], "to": "out", "do": "move"}
    completed = re.findall(r'name="completed" value="(.*?)"', person.fill(f"{bucket}/copy/start", **form).text)
    assert len(completed) == 1
    s3.delete_bucket_lifecycle(Bucket=bucket)
    page = person.fill(f"{bucket}/copy/start", allow="expired", completed=completed, **form).text
    assert "NoSuchKey" not in page
    assert keys_in(s3, bucket) == ["out/safe", "out/tmp"]


def test_a_deletion_that_is_no_longer_restorable_is_confirmed_again(person: Person, s3, bucket: str):
    put(s3, bucket, "old")
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    assert 'name="restorable"' in person.fill(f"{bucket}/delete", prefix="", key="old").text
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Suspended"})
    again = person.fill(f"{bucket}/delete/start", prefix="", key="old", restorable="on").text
    assert keys_in(s3, bucket) == ["old"]
    assert "Nothing was deleted" in again
    assert 'name="restorable"' not in again


def test_all_versions_of_a_selected_key_are_counted(person: Person, s3, bucket: str):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    put(s3, bucket, "k", "k", "k", "k2", Body=b"12")
    s3.delete_object(Bucket=bucket, Key="k")
    counted = person.get(f"buckets/{bucket}/count?key=k").json()
    assert (counted["objects"], counted["bytes"], counted["mark"]) == (3, 6, "")


def test_deleted_objects_are_listed_brought_back_and_deleted_for_good(person: Person, s3, bucket: str):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    put(s3, bucket, "x", "x2", "d/y")
    person.fill(f"{bucket}/delete/start", prefix="", key="x", folder="d/")
    assert keys_in(s3, bucket) == ["x2"]
    assert ">x</a>" not in person.get(f"buckets/{bucket}").text
    assert ">x</a>" in person.get(f"buckets/{bucket}?deleted=on").text
    person.fill(f"{bucket}/undelete", prefix="", key="x", folder="d/")
    assert keys_in(s3, bucket) == ["d/y", "x", "x2"]
    person.fill(f"{bucket}/delete/start", prefix="", key="x", erase="on")
    assert {each["Key"] for each in s3.list_object_versions(Bucket=bucket)["Versions"]} == {"d/y", "x2"}


def test_a_version_is_made_current_again(person: Person, s3, bucket: str):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    old = s3.put_object(Bucket=bucket, Key="k", Body=b"old")["VersionId"]
    put(s3, bucket, "k", Body=b"new")
    page = person.fill(f"{bucket}/object/restore", key="k", version=old)
    assert "restored as the current version" in page.text
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"old"
    assert len(s3.list_object_versions(Bucket=bucket)["Versions"]) == 3


def test_folder_rename_and_copy_keep_existing_objects(person: Person, s3, bucket: str):
    put(s3, bucket, "old/a", "old/b", "new/b")
    moved = person.fill(f"{bucket}/copy/start", prefix="", folder="old/", to="new", do="move")
    assert "The destination already exists." in moved.text
    assert keys_in(s3, bucket) == ["new/a", "new/b", "old/b"]
    person.fill(f"{bucket}/copy/start", prefix="", folder="old/", to="new/", do="move", replace="on")
    assert keys_in(s3, bucket) == ["new/a", "new/b"]
    assert s3.get_object(Bucket=bucket, Key="new/b")["Body"].read() == b"old/b"
    into_itself = person.fill(f"{bucket}/copy/start", prefix="", folder="new/", to="new/again/", do="copy")
    assert "inside a selected folder" in into_itself.text
    other = f"{bucket[:50]}-2"
    s3.create_bucket(Bucket=other)
    person.fill(f"{bucket}/copy/start", prefix="new/", key=["a"], to="x", bucket=other, do="copy")
    person.fill(f"{bucket}/copy/start", prefix="new/", key=["b"], to="y", bucket=other, do="move")
    assert (keys_in(s3, bucket), keys_in(s3, other)) == (["new/a"], ["x", "y"])


def test_metadata_tags_and_locks_are_changed(person: Person, s3):
    s3.create_bucket(Bucket="changed", ObjectLockEnabledForBucket=True)
    put(s3, "changed", "k", Tagging="a=b", Metadata={"old": "1"})
    rows = {"name": ["Content-Type", "Author", ""], "value": ["text/plain", "Zoë <b>", ""]}
    assert "Metadata saved" in person.fill("changed/object/metadata", key="k", **rows).text
    person.fill("changed/object/tags", key="k", name=["colour", ""], value=["red + grün", ""])
    person.fill("changed/object/lock", key="k", mode="GOVERNANCE", until="2999-01-31", hold="on")
    found = s3.head_object(Bucket="changed", Key="k")
    assert found["ContentType"] == "text/plain"
    assert found["ObjectLockMode"] == "GOVERNANCE"
    assert found["ObjectLockLegalHoldStatus"] == "ON"
    assert found["ObjectLockRetainUntilDate"].isoformat() == "2999-01-31T23:59:59+00:00"
    page = person.get("buckets/changed/object?key=k").text
    assert "Zoë &lt;b&gt;" in page
    assert "red + grün" in page
    refused = person.fill("changed/object/erase", key="k", version=found["VersionId"])
    assert refused.status_code == 403


def test_uploads_are_compared_with_the_checksum_of_the_browser(person: Person, s3, bucket: str):
    def send(checksum: int) -> int:
        encoded = base64.b64encode(checksum.to_bytes(4, "big")).decode()
        headers = {"x-csrf": person.csrf, "x-crc32": encoded, "accept": "application/json"}
        return person.post(f"buckets/{bucket}/upload?key=k%2Bé.txt&type=", data=b"body", headers=headers).status_code

    assert person.post(f"buckets/{bucket}/upload?key=k&type=", headers={"x-csrf": person.csrf}).status_code == 400
    assert send(1) == 400
    assert send(zlib.crc32(b"body")) == 200
    found = s3.get_object(Bucket=bucket, Key="k+é.txt")
    assert (found["ContentType"], found["Body"].read()) == ("text/plain", b"body")


def test_names_that_are_taken_are_found_among_others(person: Person, s3, bucket: str):
    taken = ["d/a", "d/b/c", "d/z", "d/é\U0001f600", "d/\ue000"]
    put(s3, bucket, *taken, "d/a0", "other")
    wanted = [*taken, "d/A", "d/b", "d/b/", "d/zz", "d/\ue000\ue000"]
    response = person.ask(f"{bucket}/upload/taken", {"prefix": "d/", "keys": wanted})
    assert sorted(response.json()["taken"]) == sorted(taken)


@pytest.mark.parametrize(
    ("path", "reason"),
    [
        ("asked-for-nothing/object?key=none", "The object was not found."),
        ("asked-for-nothing/object", "The object was not found."),
        ("asked-for-nothing/object?key=own", "encrypted with a customer-provided key"),
        ("asked-for-nothing/job?id=none", "The job was not found."),
        ("asked-for-nothing%3Fversioning", "bucket does not exist"),
    ],
)
def test_page_explains_why_content_cannot_be_shown(person: Person, s3, path: str, reason: str):
    s3.create_bucket(Bucket="asked-for-nothing")
    put(s3, "asked-for-nothing", "own", SSECustomerAlgorithm="AES256", SSECustomerKey=b"k" * 32)
    response = person.get(f"buckets/{path}")
    assert response.status_code in (400, 404)
    assert reason in response.text
