"""Headers, user metadata and tags of objects, and everything that a write requests by its headers.

Header names are in lower case. Values are latin-1 text, byte for byte as received.

https://docs.aws.amazon.com/AmazonS3/latest/userguide/UsingMetadata.html
"""

import re
from base64 import b64encode
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple
from urllib.parse import quote, unquote_to_bytes

from app.core import limits
from app.core.errors import S3Error
from app.core.model import NO_LOCK, NOT_REPLICATED, Attributes, ObjectLock, Version, VersionOrigin, http_date, iso_time
from app.core.s3 import acl as acl_requests
from app.core.s3 import encryption, object_lock
from app.core.s3.acl import AclRequest
from app.core.s3.encryption import EncryptionRequest
from app.core.s3.xml import Field, Grammar, Record, Writer, XmlNode, text_leaf

DEFAULT_CONTENT_TYPE: Final = "binary/octet-stream"
STANDARD: Final = "STANDARD"

RENAME_CLIENT_HEADER: Final = "x-amz-client-token"
"""Stored with a renamed object, so that a repeated RenameObject is recognized. Never returned."""
_META: Final = "x-amz-meta-"
_REDIRECT: Final = "x-amz-website-redirect-location"
_STORED: Final = ("cache-control", "content-disposition", "content-language", "expires", _REDIRECT)
_SHOWN: Final = {
    "content-type": "Content-Type",
    "cache-control": "Cache-Control",
    "content-disposition": "Content-Disposition",
    "content-encoding": "Content-Encoding",
    "content-language": "Content-Language",
    "expires": "Expires",
    _REDIRECT: _REDIRECT,
}
_CONTROL: Final = frozenset(chr(code) for code in (*range(0x20), 0x7F)) - {"\t"}


def parse_attributes(headers: Mapping[str, str]) -> Attributes:
    """The attributes that a write sets. Whether its storage class exists is not checked here.

    Raises MetadataTooLarge (more than 2 KiB of user metadata), InvalidArgument, and what `parse_tagging_header`
    raises.
    """
    kept = {"content-type": headers.get("content-type") or DEFAULT_CONTENT_TYPE}
    for name in _STORED:
        value = headers.get(name)
        if value:
            kept[name] = value
    encoding = headers.get("content-encoding")
    if encoding:
        encoding = _without_aws_chunked(encoding)
        if encoding:
            kept["content-encoding"] = encoding
    redirect = kept.get(_REDIRECT)
    if redirect and not redirect.startswith(("/", "http://", "https://")):
        raise S3Error(
            "InvalidArgument",
            "The website redirect location must have a prefix of 'http://' or 'https://' or '/'.",
            fields={"ArgumentName": _REDIRECT, "ArgumentValue": redirect},
        )
    tags = headers.get(TAGGING_HEADER)
    storage_class = headers.get("x-amz-storage-class", STANDARD)
    return Attributes(kept, _user_metadata(headers), storage_class, parse_tagging_header(tags) if tags else {})


def _without_aws_chunked(encoding: str) -> str:
    """Content-Encoding without `aws-chunked`, which describes the transfer and not the object."""
    if "aws-chunked" not in encoding.lower():
        return encoding
    codings = (coding.strip() for coding in encoding.split(","))
    return ", ".join(coding for coding in codings if coding and coding.lower() != "aws-chunked")


def _user_metadata(headers: Mapping[str, str]) -> dict[str, str]:
    metadata = {name[len(_META) :]: value for name, value in headers.items() if name.startswith(_META)}
    if metadata:
        size = sum(len(name) + len(value) for name, value in metadata.items())
        if size > limits.USER_METADATA_BYTES_MAX:
            fields = {"Size": str(size), "MaxSizeAllowed": str(limits.USER_METADATA_BYTES_MAX)}
            raise S3Error("MetadataTooLarge", fields=fields)
    return metadata


def object_headers(version: Version, parameters: Mapping[str, str]) -> list[tuple[str, str]]:
    """The headers of a version in GET and HEAD responses, with `response-*` parameters applied. Raises
    InvalidArgument."""
    shown = [
        ("ETag", f'"{version.etag}"'),
        ("Last-Modified", http_date(version.modified_ms)),
        ("Accept-Ranges", "bytes"),
    ]
    attributes = version.attributes
    stored = attributes.headers
    if parameters:
        stored = {**stored, **response_overrides(parameters)}
    for name, value in stored.items():
        if name in _SHOWN:
            shown.append((_SHOWN[name], value))
    if "content-type" not in stored:
        shown.append(("Content-Type", DEFAULT_CONTENT_TYPE))
    for name, value in attributes.metadata.items():
        shown.append((_META + name, value if value.isascii() else encode_rfc2047(value)))
    if attributes.storage_class != STANDARD:
        shown.append(("x-amz-storage-class", attributes.storage_class))
    if attributes.replication is not NOT_REPLICATED and (status := attributes.replication.status):
        shown.append(("x-amz-replication-status", status))
    return shown


def visible_metadata(attributes: Attributes) -> dict[str, str]:
    """Stored headers and user metadata under the names that MinIO uses in listings and events. Empty for an object
    with a customer's key, without which HeadObject does not return them either."""
    if attributes.encryption is not None and attributes.encryption.scheme == encryption.SSE_C:
        return {}
    shown = {name: value for name, value in attributes.headers.items() if name in _SHOWN}
    for name, value in attributes.metadata.items():
        shown["-".join(word.capitalize() for word in (_META + name).split("-"))] = value
    return {name: value.encode("latin-1", "replace").decode("utf-8", "replace") for name, value in shown.items()}


def lock_headers(lock: ObjectLock) -> list[tuple[str, str]]:
    """The headers of an object lock. The caller passes only what the reader may see."""
    shown: list[tuple[str, str]] = []
    if lock.mode:
        shown += [
            ("x-amz-object-lock-mode", lock.mode),
            ("x-amz-object-lock-retain-until-date", iso_time(lock.until_ms)),
        ]
    if lock.legal_hold or lock.hold_off:
        shown.append(("x-amz-object-lock-legal-hold", "ON" if lock.legal_hold else "OFF"))
    return shown


def response_overrides(parameters: Mapping[str, str]) -> dict[str, str]:
    """The headers that `response-*` parameters set, by lower-case name. Raises InvalidArgument."""
    found: dict[str, str] = {}
    for parameter, value in parameters.items():
        if not parameter.startswith("response-"):
            continue
        name = parameter.removeprefix("response-")
        if name not in _SHOWN or name == _REDIRECT:
            text = f"{parameter[:64]} is not a response header that a request can set."
            raise S3Error("InvalidArgument", text, fields={"ArgumentName": parameter, "ArgumentValue": value})
        if not value:
            continue
        if not _CONTROL.isdisjoint(value):
            raise S3Error("InvalidArgument", fields={"ArgumentName": parameter, "ArgumentValue": ""})
        found[name] = value.encode().decode("latin-1")
    return found


def encode_rfc2047(value: str) -> str:
    """A metadata value that was sent as raw UTF-8, encoded by RFC 2047. Other values are returned unchanged."""
    raw = value.encode("latin-1")
    try:
        raw.decode()
    except UnicodeDecodeError:
        return value
    return f"=?UTF-8?B?{b64encode(raw).decode('ascii')}?="


def checksum_headers(version: Version, headers: Mapping[str, str]) -> list[tuple[str, str]]:
    """The stored checksum, if the request has `x-amz-checksum-mode: ENABLED`."""
    checksum = version.checksum
    if checksum is None or headers.get("x-amz-checksum-mode", "").upper() != "ENABLED":
        return []
    return [
        (f"x-amz-checksum-{checksum.algorithm.lower()}", checksum.value),
        ("x-amz-checksum-type", checksum.kind),
    ]


# Everything that a write requests by its headers.


class WriteOptions(NamedTuple):
    """The options that a request sets for a new version.

    `attributes`: headers, user metadata, storage class and tags. None: not requested. `origin`: of a version that
    comes from another store, whose lock is kept as it is; no header sets it. `names_class`: the request
    states the storage class, even if that is STANDARD.
    """

    attributes: Attributes = Attributes()
    acl: AclRequest | None = None
    lock: ObjectLock = NO_LOCK
    encryption: EncryptionRequest | None = None
    origin: VersionOrigin | None = None
    names_class: bool = False


NO_WRITE_OPTIONS = WriteOptions()


def parse_write_options(headers: Mapping[str, str], now_ms: int) -> WriteOptions:
    """The options in the headers of a write received at `now_ms`.

    Raises what the rules of each header raise.
    """
    lock = object_lock.parse_lock_headers(headers, now_ms)
    acl = acl_requests.parse_acl_headers(headers)
    requested = encryption.parse_encryption_headers(headers)
    return WriteOptions(parse_attributes(headers), acl, lock, requested, None, "x-amz-storage-class" in headers)


# Tags of buckets and objects, as a header and as documents.

TAGGING_HEADER: Final = "x-amz-tagging"
Tags = Mapping[str, str]

_TAG: Final = Record(Field("Key", text_leaf(), least=1), Field("Value", text_leaf(), default=""))
_TAGS_READ_MAX: Final = 256  # above every limit, so that too many tags get their own error
TAG_LIST: Final = Record(Field("Tag", _TAG, most=_TAGS_READ_MAX))
"""The list of tags in any document that has one."""
TAGGING_GRAMMAR: Final = Grammar("Tagging", Record(Field("TagSet", TAG_LIST, least=1)))

_ALLOWED: Final = re.compile(r"[\w \xa0\u2000-\u200a\u202f\u205f\u3000+\-=.:/@]*")
_BAD_ESCAPE: Final = re.compile(r"%(?![0-9A-Fa-f]{2})")
_BAD_HEADER: Final = (
    "The header 'x-amz-tagging' shall be encoded as UTF-8 then URLEncoded URL query parameters without tag name "
    "duplicates."
)


def parse_tagging_header(header: str) -> dict[str, str]:
    """The tags in an `x-amz-tagging` header (latin-1 text): `key=value&key=value`, percent-encoded, "+" is a space.

    Raises InvalidArgument (encoding, duplicates), BadRequest (more than 10), InvalidTag.
    """
    found: dict[str, str] = {}
    for piece in header.split("&"):
        if not piece:
            continue
        key, _, value = piece.partition("=")
        name = _decoded(key)
        if name in found:
            raise _bad_header(header)
        found[name] = _decoded(value)
    if len(found) > limits.OBJECT_TAGS_MAX:
        raise S3Error("BadRequest", f"Object tags cannot be greater than {limits.OBJECT_TAGS_MAX}")
    check_tags(found.items())
    return found


def write_tagging_header(tags: Tags) -> str:
    """Tags in the header's form."""
    return "&".join(f"{quote(key, '')}={quote(value, '')}" for key, value in tags.items())


def parse_object_tags(document: bytes) -> dict[str, str]:
    """The tags in a `<Tagging>` document for an object. Raises MalformedXML, InvalidTag."""
    tags = _tags(TAGGING_GRAMMAR.parse(document).node("TagSet"))
    if len(tags) > limits.OBJECT_TAGS_MAX:
        raise S3Error("InvalidTag", f"Object tags cannot be greater than {limits.OBJECT_TAGS_MAX}")
    return tags


def parse_bucket_tags(tag_list: XmlNode | None) -> dict[str, str]:
    """The tags in a TAG_LIST for a bucket; {} for None. Raises BadRequest (more than 50), InvalidTag."""
    tags = _tags(tag_list)
    check_bucket_tag_count(tags)
    return tags


def check_bucket_tag_count(tags: Tags) -> None:
    """Raises BadRequest for more tags than a bucket may have."""
    if len(tags) > limits.BUCKET_TAGS_MAX:
        raise S3Error("BadRequest", f"Bucket tag count cannot be greater than {limits.BUCKET_TAGS_MAX}")


def tagging_document(tags: Tags) -> bytes:
    """Serialize tags as `<Tagging>`, ordered by key."""
    writer = Writer("Tagging")
    writer.open("TagSet")
    write_tags(writer, tags)
    writer.close("TagSet")
    return writer.document()


def write_tags(writer: Writer, tags: Tags) -> None:
    """Write a `<Tag>` for each tag, ordered by key."""
    for key in sorted(tags):
        writer.open("Tag")
        writer.text("Key", key)
        writer.text("Value", tags[key])
        writer.close("Tag")


def stored_tags(stored: bytes | None) -> Tags:
    """The tags in a bucket's stored document, {} for None. Raises Corrupt."""
    return {} if stored is None else dict(_pairs(TAGGING_GRAMMAR.parse_stored(stored).node("TagSet")))


def _tags(tag_list: XmlNode | None) -> dict[str, str]:
    pairs = _pairs(tag_list)
    check_tags(pairs)
    tags = dict(pairs)
    if len(tags) != len(pairs):
        raise S3Error("InvalidTag", "Cannot provide multiple Tags with the same key")
    return tags


def _pairs(tag_list: XmlNode | None) -> list[tuple[str, str]]:
    return [] if tag_list is None else [(tag.text("Key"), tag.text("Value")) for tag in tag_list.nodes("Tag")]


def check_tags(tags: Iterable[tuple[str, str]]) -> None:
    """Raises InvalidTag for a key or value that S3 does not allow."""
    for key, value in tags:
        if not 1 <= len(key) <= limits.TAG_KEY_CHARS_MAX or not _ALLOWED.fullmatch(key):
            raise S3Error("InvalidTag", "The TagKey you have provided is invalid", fields={"TagKey": key})
        if key.lower().startswith("aws:"):
            raise S3Error("InvalidTag", "System tags cannot be added/updated by requester", fields={"TagKey": key})
        if len(value) > limits.TAG_VALUE_CHARS_MAX or not _ALLOWED.fullmatch(value):
            fields = {"TagKey": key, "TagValue": value}
            raise S3Error("InvalidTag", "The TagValue you have provided is invalid", fields=fields)


def _decoded(raw: str) -> str:
    if _BAD_ESCAPE.search(raw):
        raise _bad_header(raw)
    try:
        return unquote_to_bytes(raw.replace("+", " ").encode("latin-1")).decode()
    except UnicodeError:
        raise _bad_header(raw) from None


def _bad_header(found: str) -> S3Error:
    fields = {"ArgumentName": TAGGING_HEADER, "ArgumentValue": found}
    return S3Error("InvalidArgument", _BAD_HEADER, fields=fields)
