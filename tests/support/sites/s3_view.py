"""Everything that an S3 client can read from a site."""

import re
from typing import Any
from urllib.parse import quote

from app.core.model import Version
from app.core.s3.versions import version_text
from tests.support.in_process_s3 import Reply
from tests.support.job_server import SSE_C
from tests.support.sites.site_server import SiteServer

_OF_BUCKET = ("versions", "list-type=2", "versioning", "tagging", "policy", "encryption", "object-lock", "metrics")
_OF_REQUEST = ("x-amz-request-id", "x-amz-id-2")


def bucket_names(server: SiteServer) -> list[str]:
    return re.findall("<Name>(.*?)</Name>", server.ok("GET", "/").body.decode())


def error_code(reply: Reply) -> str:
    """An empty string for a success."""
    return "" if reply.status < 300 else re.findall("<Code>(.*?)</Code>", reply.body.decode())[0]


def customer_key(version: Version) -> dict[str, str]:
    """The headers that a read of this version needs."""
    encryption = version.attributes.encryption
    return SSE_C if encryption is not None and encryption.key_md5 else {}


def version_target(bucket: str, version: Version) -> str:
    return f"/{bucket}/{quote(version.key)}?versionId={quote(version_text(version))}"


def s3_view(server: SiteServer) -> dict[str, Any]:
    """Responses by request. Every version must be readable."""
    view: dict[str, Any] = {"/": _described(server.ok("GET", "/"))}
    for name in bucket_names(server):
        for query in _OF_BUCKET:
            view[f"/{name}?{query}"] = _described(server.send("GET", f"/{name}?{query}"))
        for version in server.versions(server.store.bucket_get(name)):
            if version.delete_marker:
                continue
            target = version_target(name, version)
            headers = {**customer_key(version), "x-amz-checksum-mode": "ENABLED"}
            view[target] = _described(server.ok("GET", target, headers=headers))
            if version.attributes.tags:
                view[f"{target}&tagging"] = _described(server.ok("GET", f"{target}&tagging"))
            if version.part_count:
                view[f"{target}&part"] = _described(server.send("GET", f"{target}&partNumber=1", headers=headers))
    return view


def _described(reply: Reply) -> object:
    if reply.status >= 300:
        return error_code(reply)
    headers = {name: value for name, value in reply.headers.items() if name.lower() not in _OF_REQUEST}
    return headers, reply.body
