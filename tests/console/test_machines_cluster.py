"""The console on the manager of a cluster: objects by its gateways, and its machines. One cluster, one story."""

import os
import re
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, expect

from app.cli.admin.client import AdminClient, AdminCredentials
from app.cli.serve.local_cluster import ClusterSize, LocalCluster, PlanOptions, claim_directory, write_plan
from app.cli.serve.role_plan import GATEWAY, MANAGER
from tests.console.browsing import press, sign_in
from tests.support.ports import own_ports
from tests.support.server import pids_of_group
from tests.support.waiting import wait_until
from tests.support.wire.connection import RawClient
from tests.support.wire.signer import Credentials

SHAPE = ClusterSize(managers=1, gateways=2, hosts=2, devices=1)
CONTENT = os.urandom(300_000)  # larger than what the database keeps
SECTIONS = {
    "Jobs": "1 of 1 succeeded",
    "Migration": "No buckets have been migrated yet.",
    "Replication": "No bucket is replicated yet.",
    "Tiers": "There are no tiers yet.",
    "Remotes": "There are no remotes yet.",
    "KMS keys": "Create",
    "Backups": "Database backups",
    "Second site": "There is no second site yet",
}


@contextmanager
def running_cluster(root: Path) -> Iterator[LocalCluster]:
    lock = claim_directory(root)
    cluster = LocalCluster(write_plan(root, SHAPE, PlanOptions(database=True, usual_ports=False, ports=own_ports())))
    try:
        cluster.start(lambda: time.sleep(0.1))
        yield cluster
    finally:
        cluster.stop()
        os.close(lock)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    with running_cluster(tmp_path / "cluster") as cluster:
        yield cluster


@pytest.fixture
def root(cluster: LocalCluster, browser: Browser) -> Iterator[Page]:
    """The operator's root at the manager."""
    host, port = cluster.plan.of_kind(MANAGER)[0].bind("admin_bind")
    context = browser.new_context(base_url=f"http://{host}:{port}", accept_downloads=True)
    page = context.new_page()
    sign_in(page, cluster.plan.access_key, cluster.plan.secret_key)
    yield page
    context.close()


@pytest.mark.cluster
def test_a_manager_shows_objects_and_drains_a_host(
    cluster: LocalCluster, browser: Browser, root: Page, accessible: Callable[[Page], None]
) -> None:
    plan = cluster.plan
    gateway = RawClient(*plan.of_kind(GATEWAY)[1].bind("s3_bind"), Credentials(plan.access_key, plan.secret_key))
    assert gateway.call("PUT", "/photos").status == 200
    upload_and_download(root)
    restore_from_snapshot(root, gateway, accessible)
    open_every_section(root)
    snapshot_in_another_account(cluster, browser)
    stop_gateway_in_use(cluster)
    root.goto("/console/buckets/photos")
    expect(root.get_by_role("link", name="sea.bin", exact=True)).to_be_visible()
    root.goto("/console/machines/redundancy")
    expect(root.get_by_role("row", name="photos")).to_contain_text("1")
    root.get_by_role("link", name="Check photos").click()
    expect(root.get_by_role("row", name="photos")).to_contain_text("1 full")
    accessible(root)
    drain(root, accessible)


def upload_and_download(root: Page) -> None:
    photos, deadline = root.get_by_role("link", name="photos"), time.monotonic() + 30
    root.goto("/console/buckets")
    while not photos.is_visible():  # the manager learns of the gateways by their first heartbeats
        assert time.monotonic() < deadline, root.get_by_role("main").inner_text()
        time.sleep(0.5)
        root.goto("/console/buckets")
    photos.click()
    root.locator("#files").set_input_files({"name": "sea.bin", "mimeType": "image/x", "buffer": CONTENT})
    expect(root.get_by_role("link", name="sea.bin", exact=True)).to_be_visible()
    response = root.request.get("/console/buckets/photos/content?key=sea.bin")
    assert response.body() == CONTENT
    root.get_by_role("link", name="Largest objects").click()
    expect(root.get_by_role("row", name="sea.bin")).to_contain_text("293 KiB")
    root.get_by_role("link", name="Folder sizes").click()
    expect(root.get_by_text("Total with subfolders: 1 object, 293 KiB.")).to_be_visible()


def take_snapshot(page: Page, bucket: str) -> None:
    page.goto(f"/console/buckets/{bucket}")
    page.get_by_role("link", name="Snapshots").click()
    press(page, "Take snapshot")
    expect(page.get_by_text("Snapshot taken.")).to_be_visible()


def restore_from_snapshot(root: Page, gateway: RawClient, accessible: Callable[[Page], None]) -> None:
    take_snapshot(root, "photos")
    assert gateway.call("DELETE", "/photos/sea.bin").status == 204
    root.get_by_role("link", name="Browse and restore").click()
    press(root, "Restore everything…")
    press(root, "Restore")
    expect(root.get_by_text("Job completed.")).to_be_visible()
    expect(root.get_by_role("button", name="Undo this restore")).to_be_visible()
    assert gateway.call("GET", "/photos/sea.bin").body == CONTENT
    root.goto("/console/overview")
    expect(root.get_by_role("region", name="Last snapshot").get_by_role("link")).to_have_text("photos")
    expect(root.get_by_role("region", name="Running jobs")).to_contain_text("None")
    accessible(root)


def open_every_section(root: Page) -> None:
    """Each page shows something that it read from a manager or a gateway."""
    for section, text in SECTIONS.items():
        root.get_by_role("banner").get_by_role("link", name=section).click()
        expect(root.get_by_role("heading", level=1)).to_contain_text(section)
        expect(root.get_by_role("main")).to_contain_text(text)
        expect(root.get_by_role("alert")).to_have_count(0)
    for path in ("health", "health/losses", "migrations/new", "buckets/photos/settings/replication"):
        assert root.request.get(f"/console/{path}").status == 200


def snapshot_in_another_account(cluster: LocalCluster, browser: Browser) -> None:
    plan = cluster.plan
    url = "http://{}:{}".format(*plan.of_kind(MANAGER)[0].bind("admin_bind"))
    admin = AdminClient(url, AdminCredentials(plan.access_key, plan.secret_key), "us-east-1")
    key = admin.request("POST", "/v1/accounts", {"name": "tenant"})
    keys = Credentials(key["access_key"], key["secret_key"])
    for node in plan.of_kind(GATEWAY):  # each learns of the account on its own
        client = RawClient(*node.bind("s3_bind"), keys)
        wait_until(lambda client=client: client.call("GET", "/").status == 200)
    assert client.call("PUT", "/rented").status == 200
    with browser.new_context(base_url=url) as context:
        page = context.new_page()
        sign_in(page, keys.access_key, keys.secret_key)
        take_snapshot(page, "rented")
        page.get_by_role("link", name="Jobs").click()
        expect(page.get_by_text("There are no jobs.")).to_be_visible()
        assert page.request.get("/console/buckets/photos/snapshots").status == 404


def stop_gateway_in_use(cluster: LocalCluster) -> None:
    """Kill the first gateway: the console uses it until it does not respond."""
    process = cluster.processes["gateway-1"]
    assert process.pid is not None
    for pid in pids_of_group(process.pid):
        os.kill(pid, 9)
    assert process.wait(10)
    time.sleep(0.5)  # an address that responded is trusted for 0.2 s: for the requests of one page


def drain(root: Page, accessible: Callable[[Page], None]) -> None:
    root.goto("/console/machines")
    expect(root.get_by_role("status")).to_contain_text("a gateway is unavailable")
    accessible(root)
    root.get_by_role("link", name="file-2").click()
    accessible(root)
    root.get_by_role("link", name="Drain").first.click()
    expect(root.get_by_text("New objects of STANDARD are stored as 1 copy instead of 2 copies.")).to_be_visible()
    accessible(root)
    root.get_by_role("button", name="Start draining").click()
    expect(root.get_by_text("Draining started.")).to_be_visible()
    expect(root.get_by_text(re.compile(r"Disk \d Draining"))).to_be_visible()
    expect(root.get_by_text("% moved")).to_be_visible()
    for name in ("Maintenance", "Managers and versions"):
        root.get_by_role("link", name=name).click()
        accessible(root)
