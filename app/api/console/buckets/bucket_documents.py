"""The XML editor for bucket configurations that have no form, or that a form cannot represent."""

import re
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import quote
from xml.etree.ElementTree import Element, ParseError, indent, tostring

from defusedxml import DefusedXmlException
from defusedxml.ElementTree import fromstring
from flask import request

from app.api.console import edits
from app.api.console.buckets.bucket_fields import of_bucket
from app.api.console.context import ApiError, ConsoleContext
from app.api.console.texts import say
from app.core.errors import S3Error
from app.core.policy.places import FaultPlace
from app.core.s3 import access_log, buckets, encryption, headers, inventory, lifecycle, notifications, website
from app.core.s3.object_lock import OBJECT_LOCK_GRAMMAR
from app.core.s3.xml import Grammar

SINGLE: Final[Mapping[str, Grammar | None]] = {
    "abac": buckets.ABAC_GRAMMAR,
    "accelerate": buckets.ACCELERATE_GRAMMAR,
    "acl": None,
    "cors": website.CORS_GRAMMAR,
    "encryption": encryption.ENCRYPTION_GRAMMAR,
    "lifecycle": lifecycle.LIFECYCLE_GRAMMAR,
    "logging": access_log.LOGGING_GRAMMAR,
    "notification": notifications.NOTIFICATION_GRAMMAR,
    "object-lock": OBJECT_LOCK_GRAMMAR,
    "ownershipControls": None,
    "publicAccessBlock": None,
    "replication": buckets.REPLICATION_GRAMMAR,
    "requestPayment": buckets.PAYMENT_GRAMMAR,
    "tagging": headers.TAGGING_GRAMMAR,
    "versioning": None,
    "website": website.WEBSITE_GRAMMAR,
}
"""S3's subresource -> the grammar of its document, None where only S3 itself checks it."""
NAMED: Final[Mapping[str, Grammar]] = {
    "analytics": buckets.ANALYTICS_GRAMMAR,
    "intelligent-tiering": buckets.TIERING_GRAMMAR,
    "inventory": inventory.INVENTORY_GRAMMAR,
    "metrics": buckets.METRICS_GRAMMAR,
}
"""The same for those of which a bucket has several, each with an Id."""
WITHOUT_FORM: Final = (
    "acl",
    "requestPayment",
    "abac",
    "accelerate",
    "analytics",
    "intelligent-tiering",
    "metrics",
)
_DELETABLE: Final = ("cors", "encryption", "lifecycle", "replication", "tagging", "website", *NAMED)
_DOCUMENT_BYTES_MAX: Final = 8 << 20
_MINIMUM_SIZE: Final = "x-amz-transition-default-minimum-object-size"
_NAMESPACE: Final = re.compile(r"\{[^}]*\}")


@of_bucket
def show_document(console: ConsoleContext, bucket: str, kind: str) -> Any:
    """The editor. Of a kind with several documents, ?id= chooses one."""
    _require_kind(kind)
    chosen = request.args.get("id", "")
    ids: list[str] = []
    if kind in NAMED:
        listed = fromstring(read_document(console, f"/{bucket}?{kind}"))
        ids = [one.text or "" for one in listed.iter() if _plain(one.tag) == "Id" and _is_top(listed, one)]
        text = _spread(read_document(console, f"/{bucket}?{kind}&id={quote(chosen, safe='')}")) if chosen in ids else ""
    else:
        text = _spread(read_document(console, f"/{bucket}?{kind}"))
    edits.remember(text)
    return _page(console, bucket, kind, text, ids=ids)


@of_bucket
def save_document(console: ConsoleContext, bucket: str, kind: str) -> Any:
    """Store the document as it is, or show what is wrong with it."""
    _require_kind(kind)
    text, delete = edits.posted_text("document"), "delete" in request.form
    chosen = request.args.get("id", "")
    named = chosen if delete and chosen else _id_in(text)
    target = f"/{bucket}?{kind}" + (f"&id={quote(named, safe='')}" if kind in NAMED else "")
    try:
        stored = _spread(read_document(console, target)) if named or kind not in NAMED else ""
        if delete or not edits.is_same_text(text, stored):
            if not delete and document_fault(text, kind):
                return _page(console, bucket, kind, text)
            if stored or kind not in NAMED or named == chosen:  # otherwise a new Id, which replaces nothing
                edits.require_unchanged(stored)
            body, kept = (b"", {}) if delete else (text.encode(), _kept_headers(console, target, kind, stored))
            console.send_to_s3("DELETE" if delete else "PUT", target, kept, body).close()
    except ApiError as error:
        return _page(console, bucket, kind, text, refused=error.message or error.code)
    return console.go(f"/console/buckets/{bucket}/settings", "bucket_setting_saved")


def _id_in(text: str) -> str:
    try:
        return str(fromstring(text).findtext("{*}Id") or "")
    except (ParseError, ValueError):
        return ""


def _kept_headers(console: ConsoleContext, target: str, kind: str, stored: str) -> dict[str, str]:
    """The part of a lifecycle configuration that is not in its document."""
    if kind != "lifecycle" or not stored:
        return {}
    response = console.send_to_s3("GET", target)
    response.close()
    return {name: value for name, value in response.headers.items() if name.lower() == _MINIMUM_SIZE}


def document_fault(text: str, kind: str) -> FaultPlace | None:
    """Why a document is not valid, and where; None for a valid one."""
    try:
        fromstring(text)
    except ParseError as error:
        line, column = error.position
        start = sum(len(each) + 1 for each in text.split("\n")[: line - 1]) + column
        return FaultPlace(say("buckets.document.not_xml"), start, start + 1, line, column + 1)
    except (DefusedXmlException, ValueError):
        return FaultPlace(say("buckets.document.not_xml"), 0, 1, 1, 1)
    grammar = SINGLE.get(kind) or NAMED.get(kind)
    try:
        if grammar is not None:
            grammar.parse(text.encode("utf-8", "replace"))
    except S3Error as error:
        message = error.reason if error.code == "MalformedXML" and error.reason else error.message
        return _element_place(text, message)
    return None


def _element_place(text: str, message: str) -> FaultPlace:
    """The first element that the message names, otherwise the document's own."""
    for name in re.findall(r"[A-Z][A-Za-z]+", message):
        if found := re.search(rf"<{name}\b[^>]*>", text):
            break
    else:
        found = re.search(r"<[A-Za-z][^>]*>", text)
    start, end = found.span() if found else (0, 1)
    return FaultPlace(message, start, end, text.count("\n", 0, start) + 1, start - text.rfind("\n", 0, start))


def _page(
    console: ConsoleContext, bucket: str, kind: str, text: str, refused: str = "", ids: list[str] | None = None
) -> Any:
    return console.page(
        "buckets/document.html",
        bucket=bucket,
        kind=kind,
        text=text,
        fault=document_fault(text, kind) if text else None,
        refused=refused,
        ids=ids or [],
        deletable=kind in _DELETABLE,
    )


def _require_kind(kind: str) -> None:
    if kind not in SINGLE and kind not in NAMED:
        raise ApiError(404, "NoSuchPage", say("site.no_such_page", path=kind[:200]))


def read_document(console: ConsoleContext, target: str) -> bytes:
    """b"" for a configuration that the bucket does not have."""
    try:
        response = console.send_to_s3("GET", target)
    except ApiError as error:
        if error.status == 404 and error.code != "NoSuchBucket":
            return b""
        raise
    try:
        return response.read(_DOCUMENT_BYTES_MAX)
    finally:
        response.close()


def _is_top(listed: Element, one: Element) -> bool:
    return any(one in list(configuration) for configuration in listed)


def _spread(document: bytes) -> str:
    """The document over lines, without namespaces."""
    if not document:
        return ""
    root: Element = fromstring(document)
    for element in root.iter():
        element.tag = _plain(element.tag)
    indent(root)
    return tostring(root, encoding="unicode").replace("\r", "&#13;")  # a parser would read a line feed


def _plain(tag: str) -> str:
    return _NAMESPACE.sub("", tag)
