"""The console at the width of a phone: tables and commands may scroll, but the page does not."""

import pytest
from playwright.sync_api import Page

from app.api.console.pages import PAGES
from tests.support.server import Server

BUCKET = "a-bucket-with-a-long-name-that-does-not-fit-into-one-line"
KEY = "folder/" + "k" * 120
USER = "a.user.with.a.long.name@a.long.domain.example.com"
ADDRESSES = [
    *(page.rule for page in PAGES if page.method == "GET" and "<" not in page.rule),
    *(
        f"/buckets/{BUCKET}{rest}"
        for rest in ("?prefix=folder/", f"/object?key={KEY}", "/search?q=*", "/sizes", "/empty")
    ),
    *(f"/buckets/{BUCKET}/settings{rest}" for rest in ("", "/policy", "/lifecycle", "/replication", "/usage")),
    *(f"/buckets/{BUCKET}/snapshots{rest}" for rest in ("", "/first", "/first/changes", "/first/manage")),
    "/people/users",
    f"/people/users/{USER}",
    "/manual/docs/guide/cluster.md",
    "/manual/docs/reference/health.md",
]
OMITTED = ("/machines/", "/migrations/new/buckets", "/backups/contents")
"""These need a cluster, or the result of an earlier step."""


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with Server(tmp_path_factory.mktemp("phone") / "data", dev=True) as server:
        server.client().create_bucket(Bucket=BUCKET)
        server.admin("snapshot", "create", BUCKET, "first")
        server.client().put_object(Bucket=BUCKET, Key=KEY, Body=b"text")
        server.admin("user", "create", USER)
        server.admin("key", "create", USER)
        yield server
        server.stop()


def test_no_page_is_wider_than_a_phone(root: Page):
    root.set_viewport_size({"width": 360, "height": 740})
    faults = {}
    for address in (each for each in ADDRESSES if not each.startswith(OMITTED)):
        response = root.goto(f"/console{address}")
        width = root.evaluate("document.documentElement.scrollWidth")
        if not response.ok or width > 360:
            faults[address] = response.status, width
    assert faults == {}
