"""The console on the manager of a cluster: objects by its gateways, and its machines. One cluster, one story."""

import os
import re
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, expect

from app.cli.serve.local_cluster import (
    GATEWAY,
    MANAGER,
    ClusterSize,
    LocalCluster,
    PlanOptions,
    claim_directory,
    write_plan,
)
from tests.console.browsing import sign_in
from tests.support.ports import own_ports
from tests.support.server import pids_of_group
from tests.support.wire.connection import RawClient
from tests.support.wire.signer import Credentials

SHAPE = ClusterSize(managers=1, gateways=2, hosts=2, devices=1)
CONTENT = os.urandom(300_000)  # larger than what the database keeps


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


def test_a_manager_shows_objects_and_drains_a_host(
    cluster: LocalCluster, root: Page, accessible: Callable[[Page], None]
) -> None:
    plan = cluster.plan
    gateway = RawClient(*plan.of_kind(GATEWAY)[1].bind("s3_bind"), Credentials(plan.access_key, plan.secret_key))
    assert gateway.call("PUT", "/photos").status == 200
    upload_and_download(root)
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
    answer = root.request.get("/console/buckets/photos/content?key=sea.bin")
    assert answer.body() == CONTENT
    root.get_by_role("link", name="Largest objects").click()
    expect(root.get_by_role("row", name="sea.bin")).to_contain_text("293 KiB")
    root.get_by_role("link", name="Folder sizes").click()
    expect(root.get_by_text("Total with subfolders: 1 object, 293 KiB.")).to_be_visible()


def stop_gateway_in_use(cluster: LocalCluster) -> None:
    """Kill the first gateway: the console uses it until it does not answer."""
    process = cluster.processes["gateway-1"]
    assert process.pid is not None
    for pid in pids_of_group(process.pid):
        os.kill(pid, 9)
    assert process.wait(10)
    time.sleep(0.5)  # an address that answered is trusted for 0.2 s: for the requests of one page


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
