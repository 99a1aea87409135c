"""Decides for --wait whether a drain or a conversion has achieved its purpose."""

from contextlib import suppress
from functools import lru_cache
from typing import Any
from urllib.parse import quote

from app.cli.admin.spec import RequestRefused, SendRequest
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
    """Done when every object is converted."""
    if not response or "conversion" not in response:
        return None
    status, name = send("GET", "/v1/cluster", None), response["conversion"]["storage_class"]
    now = next((one for one in status["conversions"] if one["storage_class"] == name), response["conversion"])
    if now["finished"] and now["problem"]:
        raise WorkFailed(format_conversion(now))
    if now["finished"]:
        return None
    versions, size = _stored(send)
    rows = [one for one in status["profiles"] if one["storage_class"] == name]
    shares = (
        now["checked"] / versions if versions else 0,
        now["converted_bytes"] / size if size else 0,  # a further pass counts the versions from 0
        # For a user who may not list buckets. It lags, because only sweeps count chunks.
        sum(one["full"] for one in rows if one["in_force"]) / max(1, sum(one["full"] for one in rows)),
    )
    return min(0.99, max(shares)), format_conversion(now)


@lru_cache(maxsize=1)
def _stored(send: SendRequest) -> tuple[int, int]:
    """The number and the size of all versions when the wait began; 0 if the buckets cannot be listed."""
    with suppress(RequestRefused):
        pages = [send("GET", "/v1/buckets", None)]
        while pages[-1]["next"]:
            pages.append(send("GET", f"/v1/buckets?after={quote(pages[-1]['next'], '')}", None))
        buckets = [bucket for page in pages for bucket in page["buckets"]]
        return sum(one["objects"] for one in buckets), sum(one["bytes"] + one["part_bytes"] for one in buckets)
    return 0, 0
