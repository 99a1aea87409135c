"""Sorting, folder sizes, search, and the jobs that act on its results."""

import re
from urllib.parse import quote

import pytest
from playwright.sync_api import Page, Route, expect

from tests.console.browsing import sign_in
from tests.support.console_user import Person
from tests.support.identity.iam_users import user_with_policy
from tests.support.server import Server

MANY = 205
"""More than a page."""


@pytest.fixture(scope="module")
def s3(server: Server):
    s3 = server.client()
    s3.create_bucket(Bucket="sought")
    s3.put_bucket_versioning(Bucket="sought", VersioningConfiguration={"Status": "Enabled"})
    for number in range(MANY):
        s3.put_object(Bucket="sought", Key=f"many/{number:03}/x", Body=b"x" * number)
        s3.put_object(Bucket="sought", Key=f"flat/{number:03}", Body=b"x" * number)
    for size in (50_000, 90_000):
        s3.put_object(Bucket="sought", Key="films/old/Sea [1].MP4", Body=bytes(size), ContentType="video/mp4")
    more = {"Tagging": "project=sea", "Metadata": {"author": "ann"}, "StorageClass": "STANDARD_IA"}
    s3.put_object(Bucket="sought", Key="sea.txt", Body=bytes(2_000), **more)
    return s3


@pytest.fixture(scope="module")
def person(server: Server, s3):
    with Person(server) as person:
        yield person


def status(page: Page):
    return page.locator("#scan").get_by_role("status")


def keys_in(s3, bucket: str) -> set[str]:
    return {each["Key"] for each in s3.list_objects_v2(Bucket=bucket).get("Contents", [])}


def expect_done(page: Page, said: str) -> None:
    """A slow machine shows the page of the job instead of the notice."""
    expect(page.get_by_text(re.compile(f"{said}|Job completed"))).to_be_visible()


def test_the_largest_object_is_two_clicks_away(root: Page, s3, accessible):
    root.set_viewport_size({"width": 1280, "height": 800})
    root.goto("/console/buckets/sought")
    expect(root.locator("#count")).to_have_text("3 folders, 1 object")
    expect(root.get_by_role("row", name="sea.txt")).to_contain_text("STANDARD_IA")
    root.get_by_role("button", name="Calculate folder sizes").click()
    expect(root.get_by_role("row", name="films/")).to_contain_text("87.9 KiB")
    expect(status(root)).to_contain_text("412 objects")
    accessible(root)
    root.get_by_role("link", name="Largest objects").click()
    expect(status(root)).to_have_text("Search complete. Showing the 200 largest matches.")
    expect(root.locator("tbody tr").first).to_contain_text("films/old/Sea [1].MP4")
    expect(root.locator("#matching")).to_have_count(0)


def test_the_whole_folder_is_sorted(person: Person):
    def names(query: str) -> list[str]:
        return re.findall(r'id="n\d+".*?>(\d+)</a>', person.get(f"buckets/sought?prefix=flat/&{query}").text)

    descending = [f"{number:03}" for number in reversed(range(MANY))]
    for sort in ("-size", "-name"):
        assert names(f"sort={sort}") + names(f"sort={sort}&after=200") == descending
    assert "205 objects<" in person.get("buckets/sought?prefix=flat/&sort=changed").text
    assert "200 objects on this page" in person.get("buckets/sought?prefix=flat/").text
    assert len(person.get("buckets/sought?prefix=flat/").content) < 150_000


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("q=SEA", ["films/old/Sea [1].MP4", "sea.txt"]),
        ("q=[1]", ["films/old/Sea [1].MP4"]),
        ("q=*.mp?", ["films/old/Sea [1].MP4"]),
        ("q=ea*", []),
        ("min=1 kb&max=2KiB", ["sea.txt"]),
        ("q=sea&before=2001-01-01", []),
        ("type=video/*&since=2001-01-01", ["films/old/Sea [1].MP4"]),
        ("class=standard_ia", ["sea.txt"]),
        ("tags=project = sea%0D%0A&metadata=Author", ["sea.txt"]),
    ],
)
def test_each_condition_narrows_the_search(person: Person, query: str, expected: list[str]):
    found, cursor = [], ""
    while True:
        step = person.ask("sought/search/step", {"query": query, "cursor": cursor}).json()
        found += [each["key"] for each in step["objects"]]
        if not (cursor := step["cursor"]):
            break
    assert found == expected


def test_a_wrong_condition_is_named_and_selects_nothing(person: Person):
    assert "Minimum size must be a size" in person.get("buckets/sought/search?min=big").text
    for search in ("", "order=largest", "q=+", "min=big", "tags=a%0Aa"):
        assert person.fill("sought/delete/start", prefix="", matching="on", search=search).status_code == 400


def test_results_come_in_pages_and_an_interrupted_search_says_so(root: Page, s3):
    held: list[Route] = []
    root.route("**/search/step", lambda route: held.append(route))
    with root.expect_request("**/search/step"):
        root.goto("/console/buckets/sought/search?prefix=many/&q=x")
    root.get_by_role("button", name="Stop").click()
    expect(status(root)).to_contain_text("The result is incomplete.")
    root.route("**/search/step", lambda route: route.abort(), times=1)
    root.get_by_role("button", name="Continue").click()
    expect(status(root)).to_have_text("The scan failed, so the result is incomplete. The server is unreachable.")
    root.unroute("**/search/step")
    root.get_by_role("button", name="Continue").click()
    expect(status(root)).to_contain_text("Showing matches 1 to 200.")
    root.get_by_role("button", name="Next").click()
    expect(status(root)).to_have_text("Search complete: 205 objects found.")
    expect(root.locator("tbody th")).to_have_text([f"{number}/x" for number in range(200, MANY)])


def test_steps_are_merged_and_a_migration_is_announced(root: Page, s3):
    def step(route: Route) -> None:
        first = not route.request.post_data_json["cursor"]
        about = {"modified": "2026-01-01T00:00:00Z", "storage_class": "STANDARD", "icon": "file"}
        sizes = range(400, 0, -2) if first else (401, 399)
        objects = [about | dict.fromkeys(("key", "shown", "sent"), f"k{size}") | {"size": size} for size in sizes]
        route.fulfill(json={"objects": objects, "examined": 9, "cursor": "more" if first else "", "migrating": True})

    root.route("**/search/step", step)
    root.goto("/console/buckets/sought/search?q=k&order=largest")
    expect(root.locator("tbody th")).to_have_text([f"k{size}" for size in (401, 400, 399, *range(398, 4, -2))])
    expect(root.get_by_text("This bucket is being migrated.")).to_be_visible()
    expect(root.locator("#matching")).to_be_hidden()


def test_the_chart_shows_the_largest_folders(root: Page, s3, accessible):
    root.goto("/console/buckets/sought/sizes")
    expect(root.locator("tbody tr").first).to_have_text(re.compile(r"films/.*87\.9 KiB.*48\.8 KiB"))
    accessible(root)
    root.get_by_role("link", name="many/").click()
    expect(status(root)).to_have_text("Total with subfolders: 205 objects, 20.4 KiB.")
    expect(root.locator("tbody th")).to_have_text([*(f"{n}/" for n in range(204, 154, -1)), "155 other folders"])


def test_a_user_with_one_folder_acts_on_odd_keys_in_a_narrow_window(page: Page, server: Server, s3, accessible):
    home, arn = "home/ann/", "arn:aws:s3:::homes"
    folder = f"{home}\"50%25\" & 'é'/"
    odd = {f"{folder}../<b>写真 %2F.log", f"{folder}a\nb.log", f"{folder}{'я' * 600}".encode()[:1020].decode() + ".log"}
    others = {f"{folder}keep.txt", "home/bob/other.log"}
    s3.create_bucket(Bucket="homes")
    s3.put_bucket_versioning(Bucket="homes", VersioningConfiguration={"Status": "Enabled"})
    for key in odd | others:
        s3.put_object(Bucket="homes", Key=key, Body=b"12345")
    listing = {"Action": "s3:ListBucket", "Resource": arn, "Condition": {"StringLike": {"s3:prefix": f"{home}*"}}}
    keys = user_with_policy(server, "searcher", listing, {"Action": "s3:*", "Resource": f"{arn}/{home}*"})

    def check() -> None:
        accessible(page)
        assert page.evaluate("document.documentElement.scrollWidth") <= 390

    page.set_viewport_size({"width": 390, "height": 800})
    sign_in(page, keys.access_key, keys.secret_key)
    page.get_by_role("link", name=f"homes/{home}").click()
    page.get_by_role("link", name="50%25").click()
    expect(page.get_by_role("button", name="Copy S3 URI")).to_have_attribute("data-copy", f"s3://homes/{folder}")
    expect(page.get_by_label("Breadcrumb").get_by_role("link")).to_have_text(["Buckets", "ann"])
    check()
    page.get_by_role("link", name="Folder sizes").click()
    expect(status(page)).to_have_text("Total with subfolders: 4 objects, 20 B.")
    check()
    page.get_by_role("link", name="Search").click()
    page.get_by_role("searchbox").fill(".LOG")
    page.get_by_role("searchbox").press("Enter")
    expect(status(page)).to_have_text("Search complete: 3 objects found.")
    page.get_by_label("Select all on this page").check()
    check()
    page.locator("#acts").get_by_role("button", name="Edit tags").click()
    page.get_by_label("Tags to set").fill("state = old")
    check()
    page.get_by_role("button", name="Apply tags").click()
    expect_done(page, "Tags saved")
    page.goto(f"/console/buckets/homes/search?prefix={quote(folder)}&tags=state%3Dold")
    page.locator("#matching").get_by_role("button", name="Delete").click()
    expect(page.locator("#sum")).to_have_text("3 objects, 15 B")
    check()
    page.get_by_role("button", name="Delete").click()
    expect_done(page, "Objects deleted")
    assert keys_in(s3, "homes") == others
    page.goto("/console/buckets/homes/search?q=log")
    expect(status(page)).to_contain_text("The scan failed")


def test_results_are_copied_moved_and_archived(person: Person, s3):
    s3.create_bucket(Bucket="sorted-out")
    for key in ("in/a.log", "in/deep/b.log", "in/c.txt", "d.log"):
        s3.put_object(Bucket="sorted-out", Key=key, Body=b"123")
    assert "1 object, 3 B" in person.fill("sorted-out/delete", prefix="in/", key="deep/b.log").text
    assert b"deep/b.log" in person.fill("sorted-out/zip", prefix="in/", key=["a.log", "deep/b.log"]).content
    person.fill("sorted-out/copy/start", prefix="in/", matching="on", search="q=*.log", to="in/logs", do="move")
    person.fill("sorted-out/copy/start", prefix="in/", key=["c.txt", "logs/a.log"], search="q=.", to="out", do="copy")
    moved, copied = {"in/logs/a.log", "in/logs/deep/b.log"}, {"out/c.txt", "out/logs/a.log"}
    assert keys_in(s3, "sorted-out") == {"d.log", "in/c.txt"} | moved | copied


def test_a_folder_is_created_and_the_bucket_is_emptied(root: Page, person: Person, s3, accessible):
    s3.create_bucket(Bucket="emptied")
    s3.put_bucket_versioning(Bucket="emptied", VersioningConfiguration={"Status": "Enabled"})
    for _ in range(2):
        s3.put_object(Bucket="emptied", Key="k")
    root.set_viewport_size({"width": 1280, "height": 800})
    root.goto("/console/buckets/emptied")
    root.evaluate("document.getElementById('banner')?.remove()")  # other tests can cause a warning
    assert root.locator("tbody tr").bounding_box()["y"] < 800 / 3
    root.get_by_role("button", name="New folder").click()
    root.get_by_label("Folder name").fill(" 100% new/ ")
    accessible(root)
    root.get_by_role("button", name="Create folder").click()
    expect(root.get_by_text("This folder is empty.")).to_be_visible()
    assert [person.fill("emptied/folder", name=name).status_code for name in ("100% new", "..", "/")] == [409, 400, 400]
    root.get_by_role("link", name="emptied").click()
    root.get_by_role("link", name="Empty bucket").click()
    root.get_by_label("type the name").fill("empty")
    root.get_by_role("button", name="Empty bucket").click()
    expect(root.get_by_role("alert")).to_contain_text("Nothing was deleted.")
    accessible(root)
    assert keys_in(s3, "emptied") == {"k", "100% new/"}
    root.get_by_label("type the name").fill("emptied")
    root.get_by_role("button", name="Empty bucket").click()
    expect_done(root, "Objects permanently deleted")
    s3.delete_bucket(Bucket="emptied")
