"""Shows the suggested profiles: in `zapfs admin cluster profiles`, and after a join."""

from typing import Any, Final

from app.cli.admin.spec import RequestRefused, SendRequest
from app.cli.output import Row, format_rows, format_size, format_table
from app.core.health.codes import MORE_SPACE_POSSIBLE

PROFILES_PATH: Final = "/v1/cluster/profiles?suggestions=true"


def format_profiles(response: Row) -> list[str]:
    """The defined profiles, and below them the suggested ones. Releases before 0.7.0 suggest none."""
    lines = format_rows({"profiles": response["profiles"]})
    if rows := response.get("suggestions"):
        lines += ["", "Profiles for STANDARD on these disks (object data only; the status includes the database):"]
        lines += format_table(list(map(_columns, rows)))
    return [*lines, "", *response["advice"]] if response.get("advice") else lines


def _columns(row: Row) -> dict[str, Any]:
    unit = "machine" if "hosts_may_fail" in row else "disk"
    return {
        "profile": row["redundancy"],
        "usable": f"{format_size(row['bytes_usable'])} ({row['usable_percent']} %)",
        "survives the loss of": _survived(row),
        f"writes with a {unit} down": row["writes_with_host_down" if unit == "machine" else "writes_with_disk_down"],
        "note": ", ".join(name.replace("_", " ") for name in ("in_force", "recommended") if row[name]),
    }


def _survived(row: Row) -> str:
    """Alternatives, such as "1 machine and 1 disk, or 4 disks"."""
    zones, hosts, disks = (row.get(f"{unit}_may_fail", 0) for unit in ("zones", "hosts", "disks"))
    further = " and 1 disk" if hosts == 1 and row["survives_host_and_disk"] else ""
    counts = (zones, "zone", ""), (hosts, "machine", further), (disks, "disk", "")
    return ", or ".join(f"{n} {unit}{'s' * (n > 1)}{more}" for n, unit, more in counts if n) or "nothing"


def mention_lines(send: SendRequest) -> list[str]:
    """For the end of a join; empty unless the recommended profile holds clearly more."""
    try:
        mention = send("GET", PROFILES_PATH, None).get("mention")
    except RequestRefused:  # the join has succeeded, and the status gives the same advice
        return []
    return [f"Note: {mention}.", f"  Next step: {MORE_SPACE_POSSIBLE.remedy}.", ""] if mention else []
