"""MinIO's health checks report only what the node has checked."""

from dataclasses import replace

import pytest

from app.api.minio.app import MinioApplication
from app.api.minio.paths import is_reserved
from app.api.wsgi import Request
from app.core.errors import Unavailable
from app.core.health.verdict import judge
from app.core.limits import GIB, MIB
from app.core.placement.cluster_map import DeviceReport, NodeHealth, NodeReport, erasure_coded_profile
from app.services.cluster.availability import Availability, only_disk_conditions, quorum_conditions
from app.services.cluster.disk_status import single_drive
from roles.admin.minio import cluster_devices
from tests.support.storage.memory_cluster import placement_of

CHECKS = ("live", "ready", "cluster", "cluster/read", "cluster?maintenance=true")
HEALTHY = Availability(ready=True, writable=True, readable=True, replaceable=True)


@pytest.mark.parametrize("method", ["GET", "HEAD"])
@pytest.mark.parametrize(
    ("found", "expected"),
    [
        (HEALTHY, [200, 200, 200, 200, 200]),
        (replace(HEALTHY, replaceable=False), [200, 200, 200, 200, 412]),
        (replace(HEALTHY, writable=False), [200, 200, 503, 200, 503]),
        (replace(HEALTHY, readable=False), [200, 200, 200, 503, 200]),
        (replace(HEALTHY, ready=False), [200, 503, 503, 503, 503]),
        (None, [200, 503, 503, 503, 503]),
    ],
)
def test_status_of_each_check(method, found, expected):
    def availability():
        if found is None:
            raise Unavailable("no response")
        return found

    application = MinioApplication(availability, lambda: pytest.fail("the admin API was loaded"))
    responses = [application.health(Request(method, f"/minio/health/{c}", {}, None, "", False)) for c in CHECKS]
    assert [response.status for response in responses] == expected
    assert method == "GET" or not any(response.pieces for response in responses)


@pytest.mark.parametrize("key", ["", "cat.jpg", "health/report.pdf", "health/liver", "admin/notes", "v2/metrics.csv"])
def test_other_keys_of_a_bucket_named_minio_are_not_reserved(key):
    assert not is_reserved(f"/minio/{key}")


@pytest.mark.parametrize(
    ("up", "writable", "readable"),
    [(6, True, True), (5, True, True), (4, False, True), (3, False, False), (0, False, False)],
)
def test_cluster_needs_a_quorum_of_devices_with_recent_reports(up, writable, readable):
    placement = placement_of(erasure_coded_profile(1, "STANDARD", 4, 2), 6)
    health = {
        node: NodeHealth(
            node, number <= up, 0, NodeReport(node, "file", 0, devices=(DeviceReport(number, "up", GIB, GIB, 0),))
        )
        for number, device in placement.devices.items()
        for node in [device.node_id]
    }
    found = cluster_devices(placement, health if up else {}, "gateway-1")
    verdict = judge(quorum_conditions(placement, health if up else {}, is_cluster=True))
    assert (verdict.writable, verdict.readable, found.replaceable) == (writable, readable, False)
    assert sum(drive.up for drive in found.drives) == sum(found.nodes.values()) == up


@pytest.mark.parametrize(
    ("up", "unready", "expected"), [(True, "", True), (True, "no database", False), (False, "", False)]
)
def test_gateway_is_replaceable_only_by_another_that_is_ready(up, unready, expected):
    health = {
        "own": NodeHealth("own", True, 0, NodeReport("own", "metadata", 0)),
        "other": NodeHealth("other", up, 0, NodeReport("other", "metadata", 0, unready=unready)),
    }
    placement = placement_of(erasure_coded_profile(1, "STANDARD", 4, 2), 6)
    assert cluster_devices(placement, health, "own").replaceable is expected


@pytest.mark.parametrize(
    ("status", "free", "expected"),
    [("up", GIB, (True, True)), ("up", 257 * MIB, (False, True)), ("down", GIB, (False, False))],
)
def test_only_disk_must_work_and_have_space_beyond_the_reserve(status, free, expected):
    disk = {"path": "/d", "status": status, "bytes_total": 2 * GIB, "bytes_free": free}
    found = judge(only_disk_conditions(single_drive({"disks": [disk]}, 256 * MIB)))
    assert (found.writable, found.readable) == expected


@pytest.mark.parametrize(
    ("disks", "writable"),
    [
        ("up up up full", True),
        ("up up down down", True),
        ("up up full full", False),
        ("up up full down", False),
        ("up down down down", False),
        ("", False),  # before the first report
    ],
)
def test_server_is_writable_only_if_its_disks_can_store_an_object(disks, writable):
    placement = placement_of(erasure_coded_profile(1, "STANDARD", 2, 2), 4)
    devices = tuple(
        DeviceReport(number, "down" if disk == "down" else "up", GIB, 100 if disk == "full" else GIB, 0)
        for number, disk in zip(placement.devices, disks.split(), strict=False)
    )
    health = {"server": NodeHealth("server", True, 0, NodeReport("server", "file", 0, devices=devices))}
    assert judge(quorum_conditions(placement, health if devices else {}, is_cluster=False)).writable is writable
