"""Decides for --wait whether a drain or a conversion has achieved its purpose."""

from typing import Any

from app.cli.admin.spec import SendRequest
from app.cli.output import ProgressReport, WorkFailed, format_conversion


def drain_outcome(send: SendRequest, response: Any) -> ProgressReport:
    """Done when the devices are known to be empty. A transition also ends if they are marked out or put back in."""
    if not response.get("draining"):
        return None
    rows = [one for one in send("GET", "/v1/cluster/devices", None)["devices"] if one["number"] in response["draining"]]
    for one in rows:
        if one["state"] != "draining":
            cause = "is back in service" if one["state"] == "in" else "was marked out"
            raise WorkFailed(
                f"device {one['number']} {cause} before it was drained, and may still hold data. "
                f"`zapfs admin cluster remove-devices {one['number']} --dry-run` shows whether it can be removed"
            )
    for one in rows:
        if one["status"] not in ("up", "failing"):
            return 0.99, f"device {one['number']} is {one['status']}"
    left = sum(one["fragments"] for one in rows)
    return (0.99, f"{left} fragments remaining") if left else None


def conversion_outcome(send: SendRequest, response: Any) -> ProgressReport:
    """Done when every object is converted. The share is that of the class's chunks with the new profile."""
    if response is None:
        return None
    status, name = send("GET", "/v1/cluster", None), response["conversion"]["storage_class"]
    now = next((one for one in status["conversions"] if one["storage_class"] == name), response["conversion"])
    if now["finished"] and now["problem"]:
        raise WorkFailed(format_conversion(now))
    rows = [one for one in status["profiles"] if one["storage_class"] == name]
    share = sum(one["full"] for one in rows if one["in_force"]) / max(1, sum(one["full"] for one in rows))
    return None if now["finished"] else (min(0.99, share), format_conversion(now))
