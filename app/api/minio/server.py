"""The calls of `mc admin info` and `mc quota`, and the usage that `mc stat` shows."""

from dataclasses import replace
from typing import Final

from app.api.minio.request import AdminCall, AdminRoute, invalid, json_response, system_arn
from app.api.wsgi import Response
from app.core import limits
from app.core.cluster.state import NO_LIMITS, SCOPE_BUCKET, Scope
from app.core.errors import S3Error
from app.core.model import Usage, iso_time
from app.runtime.tasks import take_turn
from app.services.cluster.availability import Drive
from app.services.limits import LimitSettings


def _usages(call: AdminCall, account: str) -> dict[str, Usage]:
    """By bucket name. `account`: "" for all."""
    found: dict[str, Usage] = {}
    while page := call.deps.buckets.page(account, "", next(reversed(found), ""), limits.BUCKETS_PAGE_MAX):
        found |= {summary.bucket.name: summary.usage for summary in page}
        take_turn(len(found))
    return found


def _drive_document(index: int, drive: Drive) -> dict[str, object]:
    space = {"totalspace": drive.bytes_total, "usedspace": drive.bytes_used, "availspace": drive.bytes_free}
    place = {"pool_index": 0, "set_index": 0, "disk_index": index}
    return {"endpoint": drive.name, "state": "ok" if drive.up else "offline", **space, **place}


def _get_info(call: AdminCall) -> Response:
    """The server, or the whole cluster, appears as one server with one set of drives."""
    call.require_operator("GetCluster", "cluster")
    if call.parameter("metrics") == "true":
        raise S3Error("NotImplemented", "ZapFS serves its metrics at /metrics on the admin port.")
    node, usages = call.deps.availability(), _usages(call, "").values()
    size, objects = sum(usage.bytes for usage in usages), sum(usage.objects for usage in usages)
    endpoint, online = call.context.facts.headers.get("host", ""), sum(drive.up for drive in node.drives)
    server = {
        "state": "online" if node.ready else "offline",
        "endpoint": endpoint,
        "uptime": node.uptime_s,
        "version": f"ZapFS {node.version}",
        "network": {name: "online" if up else "offline" for name, up in (node.nodes or {endpoint: True}).items()},
        "drives": [_drive_document(index, drive) for index, drive in enumerate(node.drives)],
        "poolNumber": 1,
        "poolNumbers": [1],
    }
    used, total = sum(drive.bytes_used for drive in node.drives), sum(drive.bytes_total for drive in node.drives)
    backend = {"backendType": "Erasure", "onlineDisks": online, "offlineDisks": len(node.drives) - online}
    backend |= {"standardSCParity": node.parity, "totalSets": [1], "totalDrivesPerSet": [len(node.drives)]}
    return json_response(
        {
            "mode": "online" if node.ready else "initializing",
            "buckets": {"count": len(usages)},
            "objects": {"count": objects},
            "usage": {"size": size},
            "backend": backend,
            "servers": [server],
            "pools": {"0": {"0": {"id": 0, "rawUsage": used, "rawCapacity": total, "usage": size}}},
        }
    )


def _get_usage(call: AdminCall) -> Response:
    """Objects are counted as in quotas: every version is one."""
    call.require("ListBuckets", system_arn("buckets"))
    usages = _usages(call, "" if call.context.caller.root else call.identities.account.name)
    objects = sum(usage.objects for usage in usages.values())
    return json_response(
        {
            "lastUpdate": iso_time(call.context.now_ms),
            "objectsCount": objects,
            "versionsCount": objects,
            "objectsTotalSize": sum(usage.bytes for usage in usages.values()),
            "bucketsCount": len(usages),
            "bucketsUsageInfo": {
                name: {"size": usage.bytes, "objectsCount": usage.objects, "versionsCount": usage.objects}
                for name, usage in usages.items()
            },
            "bucketsSizes": {name: usage.bytes for name, usage in usages.items()},
        }
    )


def _get_quota(call: AdminCall) -> Response:
    name = call.parameter("bucket")
    call.require_operator("GetLimits", f"limits/bucket/{name}")
    size = call.deps.buckets.bucket("", name).limits.bytes
    return json_response({"quota": size, "size": size, **({"quotatype": "hard"} if size else {})})


def _set_quota(call: AdminCall) -> Response:
    """The bucket's other limits remain."""
    name = call.parameter("bucket")
    call.require_operator("PutLimits", f"limits/bucket/{name}")
    fields = call.plain_fields("quota", "size", "quotatype")
    size = fields.get("size", 0) or fields.get("quota", 0)
    if fields.get("quotatype", "") not in ("", "hard"):
        raise S3Error("NotImplemented", "ZapFS supports hard quotas only.")
    if not 0 <= size <= limits.LIMIT_MAX:
        raise invalid(f"The quota must be 0..{limits.LIMIT_MAX} bytes.")
    wanted = replace(call.deps.buckets.bucket("", name).limits, bytes=size)
    settings, scope = LimitSettings(call.deps.submitter), Scope(SCOPE_BUCKET, name)
    if wanted == NO_LIMITS:
        settings.delete(scope)
    else:
        settings.put(scope, wanted)
    return Response()


ROUTES: Final = (
    AdminRoute("GET", "info", "GetServerInfo", ("ServerInfo",), _get_info, ("metrics",)),
    AdminRoute("GET", "datausageinfo", "GetDataUsage", ("DataUsageInfo",), _get_usage, ("capacity",)),
    AdminRoute("GET", "get-bucket-quota", "GetBucketQuota", ("GetBucketQuota",), _get_quota, ("bucket",)),
    AdminRoute("PUT", "set-bucket-quota", "SetBucketQuota", ("SetBucketQuota",), _set_quota, ("bucket",)),
)
