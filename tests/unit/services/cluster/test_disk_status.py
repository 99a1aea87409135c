"""The status of a server that is converted from one disk to several."""

from types import SimpleNamespace
from typing import Any

import pytest

from app.cli.output import format_disks
from app.services.cluster.disk_status import DiskStatus, readiness_warning


@pytest.mark.parametrize(("is_converting", "level", "may_fail"), [(True, "unknown", 0), (False, "full", 2)])
def test_no_redundancy_is_claimed_for_objects_in_the_data_directory(
    is_converting: bool, level: str, may_fail: int
) -> None:
    told = {"level": "full", "since_ms": 0, "restored_percent": None, "done_ms": None, "may_fail_known": True}
    status: Any = SimpleNamespace(
        redundancy=lambda: {**told, "disks_may_fail": 2, "data_disks_may_fail": 2},
        profiles=list,
        devices=list,
        metadata=lambda: SimpleNamespace(as_json=lambda: {"single_points_of_failure": [], "problems": []}),
    )
    disks: Any = SimpleNamespace(known=dict)
    shown = DiskStatus(status, disks, lambda: is_converting)
    summary = shown.summary()
    assert (summary["redundancy"], summary["disks_may_fail"]) == (level, may_fail)
    assert shown.gauges()["zapfs_disk_losses_survived"][1] == may_fail
    assert ("being moved" in readiness_warning(summary)) == is_converting
    assert ("have not moved" in format_disks({**summary, "metadata": None})[1]) == is_converting
