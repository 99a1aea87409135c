"""The S3 operation of a request, from its method, raw target, Host and copy header; and the table of all operations.

A key is the bytes of the raw path after one percent-decoding: `..`, `//`, `%2F`, NUL and `+` stay as they are.

https://docs.aws.amazon.com/AmazonS3/latest/userguide/VirtualHosting.html
"""

import re
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple
from urllib.parse import unquote_to_bytes

from app.core import limits
from app.core.errors import S3Error
from app.core.s3 import control

# Every operation of S3's service model: the method and sub-resource that select it, and whether it is implemented.

Subresources = Mapping[str, Mapping[str, str]]


def _configuration(name: str, put: str = "Put") -> Mapping[str, str]:
    return {"GET": f"Get{name}", "PUT": f"{put}{name}", "DELETE": f"Delete{name}"}


def _read_write(name: str) -> Mapping[str, str]:
    return {"GET": f"Get{name}", "PUT": f"Put{name}"}


BUCKET_SUBRESOURCES: Final[Subresources] = {
    "abac": _read_write("BucketAbac"),
    "accelerate": _read_write("BucketAccelerateConfiguration"),
    "acl": _read_write("BucketAcl"),
    "analytics": _configuration("BucketAnalyticsConfiguration"),
    "cors": _configuration("BucketCors"),
    "default-storage-class": _read_write("BucketDefaultStorageClass"),
    "delete": {"POST": "DeleteObjects"},
    "encryption": _configuration("BucketEncryption"),
    "intelligent-tiering": _configuration("BucketIntelligentTieringConfiguration"),
    "inventory": _configuration("BucketInventoryConfiguration"),
    "lifecycle": {
        "GET": "GetBucketLifecycleConfiguration",
        "PUT": "PutBucketLifecycleConfiguration",
        "DELETE": "DeleteBucketLifecycle",
    },
    "location": {"GET": "GetBucketLocation"},
    "logging": _read_write("BucketLogging"),
    "metadataAnnotationTable": {"PUT": "UpdateBucketMetadataAnnotationTableConfiguration"},
    "metadataConfiguration": {
        "POST": "CreateBucketMetadataConfiguration",
        "GET": "GetBucketMetadataConfiguration",
        "DELETE": "DeleteBucketMetadataConfiguration",
    },
    "metadataInventoryTable": {"PUT": "UpdateBucketMetadataInventoryTableConfiguration"},
    "metadataJournalTable": {"PUT": "UpdateBucketMetadataJournalTableConfiguration"},
    "metadataTable": {
        "POST": "CreateBucketMetadataTableConfiguration",
        "GET": "GetBucketMetadataTableConfiguration",
        "DELETE": "DeleteBucketMetadataTableConfiguration",
    },
    "metrics": _configuration("BucketMetricsConfiguration"),
    "notification": _read_write("BucketNotificationConfiguration"),
    "object-lock": _read_write("ObjectLockConfiguration"),
    "ownershipControls": _configuration("BucketOwnershipControls"),
    "policy": _configuration("BucketPolicy"),
    "policyStatus": {"GET": "GetBucketPolicyStatus"},
    "publicAccessBlock": _configuration("PublicAccessBlock"),
    "replication": _configuration("BucketReplication"),
    "requestPayment": _read_write("BucketRequestPayment"),
    "session": {"GET": "CreateSession"},
    "tagging": _configuration("BucketTagging"),
    "uploads": {"GET": "ListMultipartUploads"},
    "versioning": _read_write("BucketVersioning"),
    "versions": {"GET": "ListObjectVersions"},
    "website": _configuration("BucketWebsite"),
}

OBJECT_SUBRESOURCES: Final[Subresources] = {
    "acl": _read_write("ObjectAcl"),
    "annotation": _configuration("ObjectAnnotation"),
    "attributes": {"GET": "GetObjectAttributes"},
    "encryption": {"PUT": "UpdateObjectEncryption"},
    "legal-hold": _read_write("ObjectLegalHold"),
    "part": {"GET": "GetPart"},
    "renameObject": {"PUT": "RenameObject"},
    "restore": {"POST": "RestoreObject"},
    "retention": _read_write("ObjectRetention"),
    "select": {"POST": "SelectObjectContent"},
    "tagging": _configuration("ObjectTagging"),
    "torrent": {"GET": "GetObjectTorrent"},
    "uploadId": {
        "GET": "ListParts",
        "PUT": "UploadPart",
        "POST": "CompleteMultipartUpload",
        "DELETE": "AbortMultipartUpload",
    },
    "uploads": {"POST": "CreateMultipartUpload"},
}

SERVICE_OPERATIONS: Final[Mapping[str, str]] = {"GET": "ListBuckets", "POST": "CallIdentityService"}
BUCKET_OPERATIONS: Final[Mapping[str, str]] = {
    "GET": "ListObjects",
    "HEAD": "HeadBucket",
    "PUT": "CreateBucket",
    "DELETE": "DeleteBucket",
    "POST": "PostObject",
    "OPTIONS": "OptionsBucket",
}
OBJECT_OPERATIONS: Final[Mapping[str, str]] = {
    "GET": "GetObject",
    "HEAD": "HeadObject",
    "PUT": "PutObject",
    "DELETE": "DeleteObject",
    "OPTIONS": "OptionsObject",
}

LIST_VARIANTS: Final[Mapping[str, str]] = {
    f"GetBucket{kind}Configuration": f"ListBucket{kind}Configurations"
    for kind in ("Analytics", "IntelligentTiering", "Inventory", "Metrics")
}
"""Reading a configuration without the parameter `id` -> listing all of its kind."""

CONTROL_OPERATIONS: Final = frozenset({"ListTagsForResource", "TagResource", "UntagResource"})
"""The implemented operations of S3 Control (control.py)."""

LISTEN: Final = "ListenNotification"
"""MinIO's stream of the events of one bucket or of all. It is no operation of S3."""

PREFLIGHTS: Final = frozenset({"OptionsBucket", "OptionsObject"})
"""CORS preflights. Browsers send them unsigned; their query does not select another operation."""

COPY_VARIANTS: Final[Mapping[str, str]] = {"PutObject": "CopyObject", "UploadPart": "UploadPartCopy"}
"""What an operation becomes in a request with `x-amz-copy-source`."""

TAKES_CONTENT: Final = frozenset({"PutObject", "UploadPart"})
"""Operations whose body is the content of an object or part."""

TAKES_VERSION: Final = frozenset(
    {
        "DeleteObject",
        "DeleteObjectTagging",
        "GetObject",
        "GetObjectAcl",
        "GetObjectAttributes",
        "GetObjectLegalHold",
        "GetObjectRetention",
        "GetObjectTagging",
        "HeadObject",
        "ListObjectAnnotations",
        "OptionsObject",
        "PutObjectAcl",
        "PutObjectLegalHold",
        "PutObjectRetention",
        "PutObjectTagging",
        "RestoreObject",
    }
)

TAKES_PART: Final = frozenset({"GetObject", "GetPart", "HeadObject", "UploadPart", "UploadPartCopy", *PREFLIGHTS})

UNSUPPORTED: Final = frozenset(
    {
        "CallIdentityService",
        "CreateBucketMetadataConfiguration",
        "CreateBucketMetadataTableConfiguration",
        "CreateSession",
        "DeleteBucketMetadataConfiguration",
        "DeleteBucketMetadataTableConfiguration",
        "DeleteObjectAnnotation",
        "GetBucketDefaultStorageClass",
        "GetBucketMetadataConfiguration",
        "GetBucketMetadataTableConfiguration",
        "GetObjectAnnotation",
        "GetObjectTorrent",
        "GetPart",
        "PutBucketDefaultStorageClass",
        "PutObjectAnnotation",
        "SelectObjectContent",
        "UpdateBucketMetadataAnnotationTableConfiguration",
        "UpdateBucketMetadataInventoryTableConfiguration",
        "UpdateBucketMetadataJournalTableConfiguration",
        "UpdateObjectEncryption",
    }
)
"""Operations that return NotImplemented."""


STORED_ONLY: Final = frozenset(
    {
        "DeleteBucketAnalyticsConfiguration",
        "DeleteBucketIntelligentTieringConfiguration",
        "DeleteBucketMetricsConfiguration",
        "GetBucketAccelerateConfiguration",
        "GetBucketAnalyticsConfiguration",
        "GetBucketIntelligentTieringConfiguration",
        "GetBucketMetricsConfiguration",
        "ListBucketAnalyticsConfigurations",
        "ListBucketIntelligentTieringConfigurations",
        "ListBucketMetricsConfigurations",
        "PutBucketAccelerateConfiguration",
        "PutBucketAnalyticsConfiguration",
        "PutBucketIntelligentTieringConfiguration",
        "PutBucketMetricsConfiguration",
    }
)
"""Operations on configurations that are checked, stored and returned, and have no effect."""

OLDER_NAMES: Final[Mapping[str, str]] = {
    "GetBucketLifecycle": "GetBucketLifecycleConfiguration",
    "GetBucketNotification": "GetBucketNotificationConfiguration",
    "PutBucketLifecycle": "PutBucketLifecycleConfiguration",
    "PutBucketNotification": "PutBucketNotificationConfiguration",
}
"""Deprecated operations -> the operation with the same requests."""

OTHER_KINDS: Final = frozenset({"ListDirectoryBuckets", "WriteGetObjectResponse"})
"""Operations without a request here: those of directory buckets and object lambdas, which have hosts of their own."""


def _operation_names() -> frozenset[str]:
    tables = [
        *BUCKET_SUBRESOURCES.values(),
        *OBJECT_SUBRESOURCES.values(),
        SERVICE_OPERATIONS,
        BUCKET_OPERATIONS,
        OBJECT_OPERATIONS,
    ]
    variants = {*COPY_VARIANTS.values(), *LIST_VARIANTS.values(), "ListObjectAnnotations"}
    return frozenset(name for table in tables for name in table.values()) | variants | CONTROL_OPERATIONS


SUPPORTED: Final = (_operation_names() | {"ListObjectsV2"}) - UNSUPPORTED

PARAMETERS: Final = frozenset(
    {
        "annotation-prefix",
        "annotationName",
        "allow-unordered",
        "bucket-region",
        "continuation-token",
        "delimiter",
        "encoding-type",
        "fetch-owner",
        "id",
        "key-marker",
        "list-type",
        "marker",
        "max-annotation-results",
        "max-buckets",
        "max-directory-buckets",
        "max-keys",
        "max-parts",
        "max-uploads",
        "part-number-marker",
        "partNumber",
        "prefix",
        "response-cache-control",
        "response-content-disposition",
        "response-content-encoding",
        "response-content-language",
        "response-content-type",
        "response-expires",
        "select-type",
        "start-after",
        "upload-id-marker",
        "version-id-marker",
        "versionId",
    }
)
"""Query parameters of operations, other than sub-resources. They may be empty."""


_BAD_ESCAPE: Final = re.compile(r"%(?![0-9A-Fa-f]{2})")
_READS: Final = frozenset({"GET", "HEAD"})
_HEADERS: Final = ("X-Amz-", "x-", "response-")
_SIGNATURE_V2: Final = frozenset({"AWSAccessKeyId", "Signature", "Expires"})
_ALL_SUBRESOURCES: Final = BUCKET_SUBRESOURCES.keys() | OBJECT_SUBRESOURCES.keys()
_SELECTORS: Final = {name.lower(): name for name in ("partNumber", "uploadId", "versionId")}
_NO_PARAMETERS: Final[Mapping[str, str]] = {}


class Operation(NamedTuple):
    """The S3 operation that a request addresses.

    `bucket` is "" and `key` b"" where the operation has none. `parameters`: decoded, without those of the
    signature.
    """

    name: str
    bucket: str
    key: bytes
    parameters: Mapping[str, str]


def parse_operation(method: str, target: str, headers: Mapping[str, str], domains: Sequence[str]) -> Operation:
    """The operation of a request. `target`: as received, as latin-1 text. `headers`: by lower-case name.

    `domains`: domains whose sub-domains are bucket names. Raises InvalidURI, InvalidArgument, KeyTooLongError,
    MethodNotAllowed, and NotImplemented for operations and sub-resources that are not implemented.
    """
    path, _, query = target.partition("?")
    host = headers.get("host", "")
    if not path.startswith("/"):
        host, path = _split_absolute_target(path, host)
    if control.is_control_request(path, headers):
        name, bucket = control.parse_control_operation(method, path)
        return Operation(name, bucket, b"", parse_query(query))
    bucket, key_text = _split_bucket_and_key(path, host, domains)
    key = decode_key(key_text) if key_text else b""
    parameters = parse_query(query) if query else _NO_PARAMETERS
    if key and not bucket:
        raise S3Error("InvalidBucketName", fields={"BucketName": ""})
    name = _name(method, bucket, key, parameters)
    if parameters and method != "OPTIONS":
        _check_unknown_parameters(
            method, OBJECT_SUBRESOURCES if key else BUCKET_SUBRESOURCES if bucket else {}, parameters
        )
    if "x-amz-copy-source" in headers:
        name = COPY_VARIANTS.get(name, name)
    if name not in SUPPORTED and name != LISTEN:
        raise not_implemented(f"{name} is not implemented by this server.")
    if "versionId" in parameters and name not in TAKES_VERSION:
        raise S3Error(
            "InvalidArgument",
            "This operation does not accept a version-id.",
            fields={"ArgumentName": "versionId", "ArgumentValue": parameters["versionId"]},
        )
    if "partNumber" in parameters and name not in TAKES_PART:
        # Ignoring it is unsafe: policies distinguish parts from objects by it.
        raise S3Error("InvalidArgument", "A part number needs an uploadId.", fields={"ArgumentName": "partNumber"})
    return Operation(name, bucket, key, parameters)


def not_implemented(message: str) -> S3Error:
    """NotImplemented with a message that names the operation or parameter."""
    return S3Error("NotImplemented", message)


def _split_absolute_target(target: str, host: str) -> tuple[str, str]:
    """(host, path) of an absolute-form target (RFC 9112 section 3.2.2). Raises InvalidURI for any other form."""
    scheme, separator, rest = target.partition("://")
    if not separator or scheme.lower() not in ("http", "https"):
        if target == "*":
            raise S3Error("MethodNotAllowed")
        raise S3Error("InvalidURI", fields={"URI": target[:256]})
    host, slash, path = rest.partition("/")
    return host, slash + path or "/"


def bucket_of_host(host: str, domains: Sequence[str]) -> str:
    """The bucket in a Host header that is a sub-domain of one of `domains` (lower case), else "". Of nested domains
    the longest counts."""
    name = host.rpartition(":")[0] if ":" in host and not host.endswith("]") else host
    name = name.lower()
    longest = max((domain for domain in domains if name == domain or name.endswith("." + domain)), key=len, default="")
    return name[: -len(longest)].removesuffix(".") if longest else ""


def _split_bucket_and_key(path: str, host: str, domains: Sequence[str]) -> tuple[str, str]:
    """(bucket, key still escaped) from the Host header, or from a path that starts with "/"."""
    if domains:
        named = bucket_of_host(host, domains)
        if named:
            return named, path[1:]
    bucket, _, key = path[1:].partition("/")
    return (bucket if "%" not in bucket and bucket.isascii() else _decode(bucket)), key


def decode_key(text: str) -> bytes:
    """The key in an escaped path. Raises InvalidURI unless it is UTF-8, KeyTooLongError above 1,024 bytes."""
    raw = _unescape(text)
    if len(raw) > limits.KEY_BYTES_MAX:
        fields = {"Size": str(len(raw)), "MaxSizeAllowed": str(limits.KEY_BYTES_MAX)}
        raise S3Error("KeyTooLongError", fields=fields)
    if not raw.isascii():
        try:
            raw.decode()
        except UnicodeDecodeError:
            raise S3Error("InvalidURI", reason="the key is not UTF-8") from None
    return raw


def _unescape(text: str) -> bytes:
    if "%" not in text:
        return text.encode("latin-1")
    if _BAD_ESCAPE.search(text):
        raise S3Error("InvalidURI", reason="a bad percent escape in the path")
    return unquote_to_bytes(text.encode("latin-1"))


def _decode(text: str) -> str:
    try:
        return _unescape(text).decode()
    except UnicodeDecodeError:
        raise S3Error("InvalidURI", reason="the bucket name is not UTF-8") from None


def parse_query(query: str) -> dict[str, str]:
    """The decoded parameters; of a repeated one, the first. Raises InvalidArgument, InvalidURI."""
    parameters: dict[str, str] = {}
    for item in query.split("&"):
        if not item:
            continue
        name, _, value = item.partition("=")
        parameters.setdefault(_parameter(name), _parameter(value))
    return parameters


def _parameter(text: str) -> str:
    text = text.replace("+", " ")
    if "%" not in text and text.isascii():
        return text
    try:
        return _unescape(text).decode()
    except UnicodeDecodeError:
        raise S3Error("InvalidArgument", "A query parameter is not UTF-8.") from None


def _name(method: str, bucket: str, key: bytes, parameters: Mapping[str, str]) -> str:
    if not key and method == "GET" and "events" in parameters:
        return LISTEN
    if not bucket:
        return _look_up_operation(method, SERVICE_OPERATIONS, {}, parameters)
    if not key:
        name = _look_up_operation(method, BUCKET_OPERATIONS, BUCKET_SUBRESOURCES, parameters)
        if name == "ListObjects":
            return _list_objects(parameters)
        return LIST_VARIANTS.get(name, name) if parameters and "id" not in parameters else name
    name = _look_up_operation(method, OBJECT_OPERATIONS, OBJECT_SUBRESOURCES, parameters)
    if name == "GetObjectAnnotation" and "annotationName" not in parameters:
        return "ListObjectAnnotations"
    if name == "UploadPart" and "partNumber" not in parameters:
        raise S3Error("InvalidArgument", "This operation needs a partNumber.", fields={"ArgumentName": "partNumber"})
    return name


def _look_up_operation(
    method: str, plain: Mapping[str, str], markers: Subresources, parameters: Mapping[str, str]
) -> str:
    """The operation of a method, or of the sub-resource among the parameters."""
    marker = _find_subresource(markers, parameters) if parameters else ""
    name = (markers[marker] if marker and method != "OPTIONS" else plain).get(method)
    if name is None:
        raise S3Error("MethodNotAllowed", fields={"Method": method, "ResourceType": (marker or "OBJECT").upper()})
    return name


def _find_subresource(markers: Subresources, parameters: Mapping[str, str]) -> str:
    found = [name for name in parameters if name in markers]
    if "part" in found and "uploadId" in found:
        found.remove("uploadId")  # GetPart names the upload it reads from
    if len(found) > 1:
        raise S3Error(
            "InvalidArgument",
            f"Conflicting query string parameters: {', '.join(sorted(found))}",
            fields={"ArgumentName": "ResourceType", "ArgumentValue": found[0]},
        )
    return found[0] if found else ""


def _check_unknown_parameters(method: str, markers: Subresources, parameters: Mapping[str, str]) -> None:
    """Raises for unknown parameters that are unsafe to ignore. S3 ignores the others, and so does this server.

    NotImplemented for an unsupported sub-resource, and for any unknown name without a value in a request that writes:
    a misspelled `?tagging` would otherwise delete or overwrite the object. InvalidArgument when a write misspells the
    parameter that selects a version, part or upload.
    """
    writes = method not in _READS
    for name, value in parameters.items():
        if name in markers or name in PARAMETERS:
            continue
        if value:
            intended = _SELECTORS.get(name.replace("-", "").replace("_", "").lower()) if writes else None
            if intended is not None:
                raise S3Error(
                    "InvalidArgument", f"The parameter must be spelled {intended}.", fields={"ArgumentName": name}
                )
        elif name not in _SIGNATURE_V2 and not name.startswith(_HEADERS) and (writes or name in _ALL_SUBRESOURCES):
            raise not_implemented(f"The sub-resource or parameter {name!r} is not implemented by this server.")


def _list_objects(parameters: Mapping[str, str]) -> str:
    kind = parameters.get("list-type")
    if kind is None:
        return "ListObjects"
    if kind == "2":
        return "ListObjectsV2"
    raise S3Error("InvalidArgument", "Invalid List Type", fields={"ArgumentName": "list-type", "ArgumentValue": kind})
