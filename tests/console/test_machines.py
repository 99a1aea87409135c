"""The section "Nodes": clusters of any size and state, and single machines."""

import re
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, expect
from werkzeug.serving import make_server
from werkzeug.test import Client

from app.core.placement.cluster_map import NodeHealth, NodeRelease, RedundancyCounts
from app.core.placement.database_report import (
    BackupReport,
    BucketObjects,
    DatabaseMember,
    DatabaseReport,
    ShardReport,
    ShardSize,
)
from tests.console.browsing import sign_in
from tests.support.console_cluster import ConsoleCluster
from tests.support.server import Server


def env(directory: Path, hosts: int, disks: int) -> tuple[ConsoleCluster, Callable[..., str]]:
    """The cluster, and what asks its console: the page's text without markup."""
    made = ConsoleCluster(directory, hosts, disks)
    client = Client(made.flask)
    client.set_cookie("zapfs-console", "signed in")

    def read(path: str, **form: object) -> str:
        method = "POST" if form else "GET"
        options = {"data": {"csrf": "csrf", **form}} if form else {}
        response = client.open(f"/console/machines{path}", method=method, **options)
        assert response.status_code in (200, 303), response.text
        return " ".join(re.sub(r"<[^>]*>", " ", response.text).split())

    return made, read


def test_overview_of_250_disks_is_compact_and_names_failures(tmp_path: Path) -> None:
    cluster, read = env(tmp_path, 25, 10)
    assert "No disks are in use yet." in read("")
    cluster.add_all()
    cluster.gateway(replicas=2)
    page = read("")
    assert "Healthy. All objects remain readable if any 2 hosts fail at the same time" in page
    assert page.count("Disk ") == 250
    assert len(Client(cluster.flask).get("/console/machines", headers={"Cookie": "zapfs-console=x"}).data) < 100_000
    cluster.beat("file-7", RedundancyCounts(full=9, reduced=1), down=(61,))
    cluster.status.observe()
    assert "degraded. All objects are readable. All objects remain readable if any one host fails" in read("")
    assert "file-7 : Disk 61 Offline" in read("")
    assert "Redundancy is degraded. All objects are readable. Cause: disk " in read("/managers")


def test_the_overview_names_a_single_database_and_one_that_is_down(tmp_path: Path) -> None:
    cluster, read = env(tmp_path, 3, 1)
    cluster.add_all()
    cluster.gateway(replicas=0)
    assert "the metadata has a single point of failure. A host failure can cause data loss" in read("")
    assert re.search("The database has no synchronous replica.*Database db:3306/zapfs", read(""))
    cluster.gateway(replicas=0, unready="the database does not respond")
    assert "No gateway can serve requests." in read("")
    assert "Gateway-1 cannot serve: the database does not respond." in read("")


def test_the_overview_lists_database_members_and_the_last_backup(tmp_path: Path) -> None:
    cluster, read = env(tmp_path, 3, 1)
    cluster.add_all()
    members = DatabaseMember("db1:3306", "synced", "db1", True, True, 7), DatabaseMember("db2:3306", "joining")
    cluster.gateway(0, observed=DatabaseReport("Galera", members, BackupReport("/backups", 10**10, 86_400_000)))
    page = read("")
    assert "a database member or the database backup needs attention" in page
    assert "db1:3306 Synced · Writer · Lag in transactions: 7" in page
    assert "db2:3306 Joining" in page
    assert "Database member db2:3306 is joining." in page
    assert "Last backup" in page


def test_the_overview_lists_the_shards_of_the_database(tmp_path: Path) -> None:
    cluster, read = env(tmp_path, 3, 1)
    cluster.add_all()
    size = ShardSize(2**20, 2, 1_200, (BucketObjects("photos", 1_200),), 1)
    shards = ShardReport("-80", "up", size=size), ShardReport("80-", "unreachable", "no response")
    cluster.gateway(0, observed=DatabaseReport(shards=shards))
    page = read("")
    assert "-80 Up · 1.0 MiB · buckets: 2, objects: 1,200 · largest: photos (1,200)" in page
    assert "Shard 80- of the metadata database is unreachable: no response." in page


def test_layout_change_shows_its_effect_or_reason_for_rejection(tmp_path: Path) -> None:
    cluster, read = env(tmp_path, 3, 1)
    assert "0 % → changes to" not in read("/step?what=add")
    cluster.add_all()
    assert "Device 2 is in service: drain it first" in read("/step?what=remove&host=file-2")
    assert "No replacement disk is available" in read("/step?what=replace&device=2")
    assert "no device or node &lt;b&gt;" in read("/step?what=drain&host=%3Cb%3E")
    drain = read("/step?what=drain&host=file-2")
    assert "New objects of STANDARD are stored as 2 copies instead of 3 copies." in drain
    assert "3 copies → changes to 2 copies" in drain
    assert cluster.writer.state().placement.devices[2].state == "in"
    read("/step", what="drain", host="file-2")
    assert cluster.writer.state().placement.devices[2].state == "draining"
    assert "Disk 2 Draining" in read("")
    cluster.settle()
    assert "Disk 2 Empty" in read("")
    assert "Disks that can be removed: 2." in read("")
    assert "Remove now" in read("/step?what=remove&device=2")
    read("/step", what="remove", device=2)
    assert list(cluster.writer.state().placement.devices) == [1, 3]


def test_cluster_diagram_updates_while_page_is_open(
    tmp_path: Path, browser: Browser, accessible: Callable[[Page], None]
) -> None:
    cluster, _ = env(tmp_path, 7, 12)
    cluster.add_all()
    server = make_server("127.0.0.1", 0, cluster.flask, threaded=True)
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
    thread.start()
    context = browser.new_context(base_url=f"http://127.0.0.1:{server.port}")
    try:
        context.add_cookies([{"name": "zapfs-console", "value": "x", "url": f"http://127.0.0.1:{server.port}"}])
        page = context.new_page()
        page.goto("/console/machines")
        accessible(page)
        page.get_by_role("link", name="file-3").focus()
        cluster.silence("file-2")
        expect(page.get_by_role("status")).to_contain_text("Redundancy is degraded")
        expect(page.get_by_role("link", name="file-3")).to_be_focused()
        accessible(page)
    finally:
        context.close()
        server.shutdown()
        thread.join()
        server.server_close()


def test_managers_can_be_removed_and_mixed_cluster_lists_pending_upgrades(tmp_path: Path) -> None:
    cluster, read = env(tmp_path, 3, 1)
    page = read("/managers")
    assert "manager-1 Leader" in page
    assert "zapfs manager --join-manager manager-1:8050 --node-id manager-11 " in page
    assert "All 6 nodes run 0.2.0." in page
    old = cluster.nodes["file-2"]
    cluster.nodes["file-2"] = NodeHealth("file-2", True, old.seen_ms, old.report, NodeRelease("0.1.9"))
    page = read("/managers")
    assert "Nodes not yet upgraded to 0.2.0: 1. Node Version file-2 0.1.9" in page
    read("/managers", node_id="manager-2")
    assert "Remove manager-2" not in read("/managers")


def test_healing_is_slowed_down_paused_and_resumed(tmp_path: Path) -> None:
    cluster, read = env(tmp_path, 3, 1)
    cluster.add_all()
    read("/work", kind="repair", do="rate", rate="1,5")
    read("/work", kind="repair", do="pause")
    settings = cluster.writer.state().placement.heal_settings("repair")
    assert (settings.bytes_per_s, settings.paused) == (3 << 19, True)
    assert "Repair Paused" in read("/work")
    read("/work", kind="repair", do="resume")
    assert not cluster.writer.state().placement.heal_settings("repair").paused


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    """Not the shared server, whose health depends on what other tests have configured."""
    with Server(tmp_path / "single", dev=True, workers=1) as own:
        yield own


def test_single_disk_server_explains_effect_of_disk_loss(
    root: Page, server: Server, accessible: Callable[[Page], None]
) -> None:
    server.admin("gc", "pause")
    root.get_by_role("link", name="Nodes").click()
    expect(root.get_by_role("status")).to_contain_text("needs attention")
    expect(root.get_by_role("main")).to_contain_text("Garbage collection is paused")
    server.admin("gc", "resume")
    root.reload()
    expect(root.get_by_role("status")).to_contain_text("Healthy, with no failure tolerance.")
    expect(root.get_by_role("link", name="Maintenance")).to_have_count(0)
    accessible(root)


@pytest.fixture
def disks(tmp_path: Path, browser: Browser) -> Iterator[Page]:
    """A server with two disks, at which root is signed in."""
    devices = ",".join(str(tmp_path / name) for name in "ab")
    with Server(tmp_path / "data", dev=True, workers=1, arguments=("--devices", devices)) as server:
        context = browser.new_context(base_url=server.console)
        page = context.new_page()
        sign_in(page)
        yield page
        context.close()


def test_a_disk_is_added_to_a_server_after_its_effects_were_shown(
    disks: Page, tmp_path: Path, accessible: Callable[[Page], None]
) -> None:
    disks.goto("/console/machines")
    expect(disks.get_by_role("row")).to_have_count(3)
    accessible(disks)
    disks.get_by_role("link", name="Add disk").click()
    accessible(disks)
    disks.goto(f"/console/machines/step?what=disk-add&path={tmp_path}/a")
    expect(disks.get_by_role("alert")).to_contain_text("is already a disk of this server")
    disks.goto("/console/machines/step?what=disk-add")
    if not disks.get_by_label("Directory", exact=True).is_visible():  # this machine has further disks to offer
        disks.get_by_text("Use another directory").click()
    disks.get_by_label("Directory", exact=True).fill(f"{tmp_path}/c <b>&")
    disks.get_by_role("button", name="Preview changes").last.click()
    expect(disks.get_by_role("row", name="New objects (STANDARD)")).to_contain_text("2 copies")
    accessible(disks)
    assert not (tmp_path / "c <b>&").exists()
    disks.get_by_role("button", name="Add disk").click()
    expect(disks.get_by_role("row", name=f"{tmp_path}/c <b>&")).to_contain_text("Online")
