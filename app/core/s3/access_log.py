"""Server access logs: the logging configuration of a bucket, log lines and names of log objects.

https://docs.aws.amazon.com/AmazonS3/latest/userguide/LogFormat.html
"""

import re
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Final, NamedTuple
from urllib.parse import quote

from app.core import limits
from app.core.s3.acl import WRITE, RequestedGrant
from app.core.s3.xml import XSI_TYPE, Choice, Field, Grammar, Record, XmlNode, malformed_xml, text_leaf, word_leaf

# The logging configuration.

_GRANTEES: Final = {"CanonicalUser": "ID", "AmazonCustomerByEmail": "EmailAddress", "Group": "URI"}
_KINDS: Final = {"ID": "id", "EmailAddress": "email", "URI": "uri"}


def _check_grantee(node: XmlNode) -> None:
    needed = _GRANTEES.get(node.text(XSI_TYPE))
    if needed is None or needed not in node:
        raise malformed_xml("a grantee of an unknown type, or without its id")


_GRANTEE: Final = Record(
    Field("ID", text_leaf(1, 256)),
    Field("DisplayName", text_leaf(0, 256)),
    Field("EmailAddress", text_leaf(1, 256)),
    Field("URI", text_leaf(1, 256)),
    rule=_check_grantee,
    typed=True,
)
_GRANT: Final = Record(
    Field("Grantee", _GRANTEE, least=1), Field("Permission", word_leaf("FULL_CONTROL", "READ", "WRITE"), least=1)
)
_FORMAT: Final = Record(
    Field("SimplePrefix", Record()),
    Field("PartitionedPrefix", Record(Field("PartitionDateSource", word_leaf("EventTime", "DeliveryTime")))),
    choices=(Choice(("SimplePrefix", "PartitionedPrefix")),),
)
_ENABLED: Final = Record(
    Field("TargetBucket", text_leaf(3, 63), least=1),
    Field("TargetPrefix", text_leaf(0, limits.LOG_PREFIX_CHARS_MAX), least=1),
    Field("TargetGrants", Record(Field("Grant", _GRANT, most=limits.ACL_GRANTS_MAX))),
    Field("TargetObjectKeyFormat", _FORMAT),
)
LOGGING_GRAMMAR: Final = Grammar("BucketLoggingStatus", Record(Field("LoggingEnabled", _ENABLED)))


class LogRule(NamedTuple):
    """The target of a bucket's log. `partitioned`: object names contain account, region, bucket and day; `by_event`:
    the day of the requests instead of the delivery. `granted`: further grants on each log object."""

    bucket: str
    prefix: str
    partitioned: bool = False
    by_event: bool = False
    granted: tuple[RequestedGrant, ...] = ()


def normalize_logging(document: bytes) -> tuple[bytes, LogRule] | None:
    """The document to store, and its rule; None when the document turns logging off. Raises S3Error."""
    node = LOGGING_GRAMMAR.parse(document)
    return (LOGGING_GRAMMAR.write(node), _parse_logging(node)) if "LoggingEnabled" in node else None


def parse_log_rule(document: bytes) -> LogRule:
    """The rule of a stored document. Raises Corrupt."""
    return _parse_logging(LOGGING_GRAMMAR.parse_stored(document))


def _parse_logging(node: XmlNode) -> LogRule:
    enabled = node.node("LoggingEnabled") or XmlNode([])
    named = enabled.node("TargetObjectKeyFormat") or XmlNode([])
    partitioned = named.node("PartitionedPrefix")
    return LogRule(
        enabled.text("TargetBucket"),
        enabled.text("TargetPrefix"),
        partitioned is not None,
        partitioned is not None and partitioned.text("PartitionDateSource") == "EventTime",
        _parse_target_grants(enabled.node("TargetGrants") or XmlNode([])),
    )


def _parse_target_grants(target_grants: XmlNode) -> tuple[RequestedGrant, ...]:
    """The grants without WRITE, which permits nothing on an object."""
    found = []
    for grant in target_grants.nodes("Grant"):
        grantee, permission = grant.node("Grantee") or XmlNode([]), grant.text("Permission")
        element = _GRANTEES[grantee.text(XSI_TYPE)]
        if permission != WRITE:
            found.append(RequestedGrant(_KINDS[element], grantee.text(element), permission))
    return tuple(found)


# Log lines and names of log objects.

_MONTHS: Final = ("", "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")
_NAMES: Final[Mapping[str, str]] = {
    "AbortMultipartUpload": "REST.DELETE.UPLOAD",
    "CompleteMultipartUpload": "REST.POST.UPLOAD",
    "CopyObject": "REST.COPY.OBJECT",
    "CopyObjectSource": "REST.COPY.OBJECT_GET",
    "CreateMultipartUpload": "REST.POST.UPLOADS",
    "DeleteObjects": "REST.POST.MULTI_OBJECT_DELETE",
    "DeleteObjectsEntry": "BATCH.DELETE.OBJECT",
    "ListBuckets": "REST.GET.SERVICE",
    "ListMultipartUploads": "REST.GET.UPLOADS",
    "ListObjectVersions": "REST.GET.BUCKETVERSIONS",
    "ListObjects": "REST.GET.BUCKET",
    "ListObjectsV2": "REST.GET.BUCKET",
    "ListParts": "REST.GET.UPLOAD",
    "PostObject": "REST.POST.OBJECT",
    "RenameObject": "REST.PUT.RENAMEOBJECT",
    "UploadPart": "REST.PUT.PART",
    "UploadPartCopy": "REST.COPY.PART",
    "UploadPartCopySource": "REST.COPY.PART_GET",
}
"""Operations whose name in the log does not follow from method and resource."""
_WORDS: Final = re.compile(r"[A-Z][a-z0-9]*|ACL|CORS")
_UNQUOTABLE: Final = re.compile(r'["\\\x00-\x1f\x7f]')


class AccessLogEntry(NamedTuple):
    """One request. `time_ms`: when it ended; `total_ms`: its duration. "" and -1 are written as "-"."""

    time_ms: int
    owner: str
    bucket: str
    remote: str
    requester: str
    request_id: str
    operation: str
    method: str
    key: bytes
    target: str
    status: int
    error: str
    bytes_sent: int
    total_ms: int
    referer: str
    user_agent: str
    version_id: str
    host_id: str
    signature_version: str
    auth_type: str
    host: str


def format_line(entry: AccessLogEntry) -> bytes:
    """The line of a request with its newline. Values from clients are escaped: they cannot end a field or the line."""
    fields = (
        entry.owner,
        entry.bucket,
        f"[{_time(entry.time_ms)}]",
        entry.remote,
        entry.requester,
        entry.request_id,
        operation_name(entry.operation, entry.method),
        quote(entry.key, safe="/~") if entry.key else "",
        f'"{_quotable(f"{entry.method} {entry.target} HTTP/1.1")}"',
        str(entry.status),
        entry.error,
        str(entry.bytes_sent) if entry.bytes_sent else "",
        "",
        str(entry.total_ms),
        "",
        f'"{_quotable(entry.referer or "-")}"',
        f'"{_quotable(entry.user_agent or "-")}"',
        quote(entry.version_id, errors="replace"),
        entry.host_id,
        {"AWS4-HMAC-SHA256": "SigV4", "AWS": "SigV2"}.get(entry.signature_version, ""),
        "",
        {"REST-HEADER": "AuthHeader", "REST-QUERY-STRING": "QueryString", "POST": "POST"}.get(entry.auth_type, ""),
        _quotable(entry.host).replace(" ", "+"),
        "",
        "",
        "",
    )
    return (" ".join(field or "-" for field in fields) + "\n").encode("utf-8", "replace")


def operation_name(operation: str, method: str) -> str:
    """The operation in the log's form REST.METHOD.RESOURCE: REST.PUT.OBJECT, REST.GET.LIFECYCLE."""
    named = _NAMES.get(operation)
    if named is not None:
        return named
    words = _WORDS.findall(operation)[1:]
    if len(words) > 1 and words[0] == "Bucket":
        words = words[1:]
    if words and words[-1] == "Configuration":
        words = words[:-1] or words
    if words[:1] == ["Object"] and len(words) > 1:
        return f"REST.{method}.OBJECT_{''.join(words[1:]).upper()}"
    return f"REST.{method}.{''.join(words).upper() or 'UNKNOWN'}"


def log_object_key(rule: LogRule, source: tuple[str, str, str], time_ms: int, unique: str) -> bytes:
    """The key of a log object. `source`: account id, region and name of the logged bucket. `time_ms`: of the
    delivery, or of the requests when the rule names objects by event time."""
    moment = datetime.fromtimestamp(time_ms // 1000, UTC)
    if rule.by_event:
        moment = moment.replace(hour=0, minute=0, second=0)
    name = f"{moment:%Y-%m-%d-%H-%M-%S}-{unique}"
    if rule.partitioned:
        name = f"{'/'.join(source)}/{moment:%Y/%m/%d}/{name}"
    return f"{rule.prefix}{name}".encode()


def _time(time_ms: int) -> str:
    moment = datetime.fromtimestamp(time_ms // 1000, UTC)
    return f"{moment.day:02d}/{_MONTHS[moment.month]}/{moment:%Y:%H:%M:%S} +0000"


def _quotable(text: str) -> str:
    return _UNQUOTABLE.sub(lambda found: f"%{ord(found[0]):02X}", text)
