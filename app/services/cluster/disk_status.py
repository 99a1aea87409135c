"""The status of a single server's disks, and the redundancy of the objects on them."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from app.core.health.census_report import CensusReport
from app.core.health.conditions import Condition
from app.core.health.facts import DiskFacts, Facts, InstallationKind
from app.core.health.next_steps import with_next_steps
from app.core.health.verdict import Verdict
from app.core.placement.cluster_map import DRAINING, IN, STANDARD
from app.ports.storage import DEVICE_DOWN, DEVICE_UP, DiskDirectories
from app.services.cluster.admin import ClusterStatus, JsonObject
from app.services.cluster.availability import (
    Drive,
    only_disk_conditions,
)
from app.services.cluster.conditions import (
    disk_down,
    redundancy_conditions,
    space_conditions,
)
from app.services.cluster.metadata_status import MetadataStatus, server_metadata_conditions
from app.services.cluster.redundancy_history import FULL, LOST, UNKNOWN

Gauges = Mapping[str, tuple[str, float]]


class DiskStatus:
    """The status of the layout's only node, with the paths of its disks."""

    def __init__(self, status: ClusterStatus, disks: DiskDirectories) -> None:
        self._status = status
        self._disks = disks

    def summary(self) -> JsonObject:
        """Return the status of the disks as JSON values.

        `redundancy`: full, reduced, critical (the next failure may lose objects), lost, or unknown while
        objects are compared or moved. `restored_percent`, `done_ms`: of the work that makes it full again, None while
        that cannot be determined. `disks_may_fail`: how many at once, whichever they are; see ClusterStatus.redundancy.
        """
        report = self._status.redundancy()
        names = ("since_ms", "restored_percent", "done_ms", "disks_may_fail", "data_disks_may_fail", "may_fail_known")
        standard = next(
            (one for one in self._status.profiles() if one["in_force"] and one["storage_class"] == STANDARD), None
        )
        return {
            "redundancy": report["level"],
            **{name: report[name] for name in (*names, "devices_may_fail", "unverified_disks")},
            **({"converting": True} if self._status.is_converting() else {}),
            "kept_as": "" if standard is None else standard["redundancy"],
            "metadata": self._status.metadata().as_json(),
            "capacity": self._status.capacity(),
            "conversions": self._status.conversions(),
            "disks": self._rows(),
        }

    def conditions(self) -> list[Condition]:
        """The conditions of the disks, the redundancy and the database."""
        return list(self._status.conditions(_disk_conditions(self._rows())))

    def gauges(self) -> Gauges:
        """Name -> (help, value)."""
        rows = self._rows()
        return {
            "zapfs_disks_down": (
                "Disks in use that are not working.",
                float(sum(row["state"] == IN and row["status"] != DEVICE_UP for row in rows)),
            ),
            "zapfs_disk_losses_survived": (
                "Disks that can fail simultaneously without losing an object or the database; 0 while unknown.",
                float(self._status.redundancy()["disks_may_fail"]),
            ),
        }

    def _rows(self) -> list[JsonObject]:
        paths = {device_id: path for path, device_id in self._disks.known().items()}
        rows = []
        for one in self._status.devices():
            if one["device_id"] not in paths:  # given up, and gone as soon as its data is restored
                continue
            health = self._disks.health(one["device_id"])
            rows.append(
                {
                    "path": paths[one["device_id"]],
                    "state": one["state"],
                    "status": health.status if health.status != DEVICE_UP else one["status"],
                    "why": health.why,
                    **{name: one[name] for name in ("bytes_total", "bytes_free", "filled_percent", "errors")},
                    "device_id": one["device_id"],
                }
            )
        return sorted(rows, key=lambda row: str(row["path"]))


def single_disk_summary(row: JsonObject, metadata: MetadataStatus, census: CensusReport) -> dict[str, Any]:
    """The summary of a server whose objects are stored in its data directory, on one disk. `row`: its `path`,
    `bytes_total`, `bytes_free`, and `why` its chunks cannot be used now."""
    filled = (row["bytes_total"] - row["bytes_free"]) * 100 // max(1, row["bytes_total"])
    status = DEVICE_DOWN if row["why"] else DEVICE_UP
    return {
        "redundancy": LOST if census.loss else UNKNOWN if row["why"] or census.unconfirmed else FULL,
        "since_ms": 0,
        "restored_percent": None,
        "done_ms": None,
        "kept_as": "1 copy",
        "disks_may_fail": 0,
        "data_disks_may_fail": 0,
        "may_fail_known": True,
        "devices_may_fail": 0,
        "unverified_disks": 0,
        "metadata": metadata.as_json(),
        "disks": [{**row, "state": IN, "status": status, "filled_percent": filled, "errors": 0, "device_id": ""}],
    }


def single_drive(summary: Mapping[str, Any], reserve_bytes: int) -> Drive:
    """The disk of a `single_disk_summary`."""
    (disk,) = summary["disks"]
    return Drive(
        disk["path"], disk["status"] == DEVICE_UP, disk["bytes_total"], max(0, disk["bytes_free"] - reserve_bytes)
    )


def single_disk_conditions(
    summary: Mapping[str, Any], metadata: MetadataStatus, reserve_bytes: int
) -> Iterator[Condition]:
    """The conditions of a server without devices, from its `single_disk_summary`."""
    drive, is_down = single_drive(summary, reserve_bytes), bool(summary["disks"][0]["why"])
    found = [
        *_disk_conditions(summary["disks"] if is_down else ()),
        *redundancy_conditions(UNKNOWN if is_down else FULL, 0),
        *only_disk_conditions(drive),
    ]
    disk = DiskFacts(drive.name, is_down=is_down, is_full=drive.up and not drive.takes_data)
    yield from with_next_steps(found, Facts(InstallationKind.ONE_DISK, disks=(disk,)))
    yield from server_metadata_conditions(metadata, needs_standby=False)


def server_status(verdict: Verdict, summary: Mapping[str, Any]) -> JsonObject:
    """Add the verdict to the summary of a server's disks."""
    return {"health": verdict.as_json(), "unready": verdict.unready, "warnings": verdict.warnings, **summary}


def _disk_conditions(rows: Iterable[JsonObject]) -> Iterator[Condition]:
    for row in rows:
        is_expected = row["state"] in (IN, DRAINING) or "silent" in row["state"]  # marked out, but not by an operator
        if is_expected and row["status"] not in (DEVICE_UP, UNKNOWN):
            yield disk_down(row["path"], row["status"], row["why"])
        elif row["state"] == IN:
            yield from space_conditions(row["path"], row["bytes_total"], row["bytes_free"])
