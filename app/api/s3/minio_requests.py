"""The requests that MinIO accepts and AWS does not, rewritten so that the handlers need not know them.

Only `received` acts before the signature is verified, and it only removes headers. Manual: docs/reference/minio.md
"""

import json
from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from hashlib import sha256
from typing import Final
from xml.etree.ElementTree import Element, SubElement, tostring

from app.api.s3.dialect import RequestRules
from app.api.s3.request import S3Request
from app.api.wsgi import Headers, Request
from app.core import limits
from app.core.auth.sigv4 import SignedRequest, parse_signature
from app.core.errors import S3Error
from app.core.s3.buckets import check_bucket_name
from app.core.s3.conditions import any_etag_check
from app.core.s3.xml import NAMESPACE, local_name, parse_any_xml
from app.ports.metadata import VersionCheck

SUCCESS_STATUSES: Final = {"PutBucketTagging": 200}
"""MinIO's JavaScript SDK accepts no other."""
_DROPPED_IF_UNSIGNED: Final = frozenset({"x-amz-acl", "x-amz-cf-id", "x-amz-cf-pop", "x-amz-user-agent"})
"""Browsers and proxies add these, and MinIO ignores them. It acts on other unsigned headers, which remain errors."""
_EMPTY_SHA256: Final = sha256().hexdigest()
_COPY_SOURCE: Final = "x-amz-copy-source"
_SHORT_NAMESPACE: Final = NAMESPACE.removesuffix("/")
_COMPLETE: Final = "CompleteMultipartUpload"


def _remove(parent: Element, is_surplus: Callable[[Element], bool]) -> bool:
    count = len(parent)
    parent[:] = [child for child in parent if not is_surplus(child)]
    return len(parent) < count


def _drop_empty_version(entry: Element) -> bool:
    return _remove(entry, lambda child: local_name(child) == "VersionId" and not (child.text or len(child)))


def _drop_listed_details(part: Element) -> bool:
    return _remove(part, lambda child: local_name(child) in ("Size", "LastModified"))


def _add_empty_filter(rule: Element) -> bool:
    """Unknown elements are kept, so a misspelled filter is still an error and never widens a deletion."""
    if {"Filter", "Prefix"}.isdisjoint(map(local_name, rule)):
        SubElement(rule, "Filter")
    empty = [child for child in rule if local_name(child) == "Filter" and not len(child)]
    for each in empty:
        SubElement(each, "Prefix")  # MinIO's Python SDK cannot read a filter without one
    return bool(empty)


def _has_short_namespace(document: bytes) -> bool:
    """Whether S3's namespace may occur without its final slash. Cheaper than parsing."""
    return any(f"{_SHORT_NAMESPACE}{quote}".encode() in document for quote in "\"'")


def _drop_short_namespace(root: Element) -> bool:
    prefix = "{" + _SHORT_NAMESPACE + "}"
    affected = [element for element in root.iter() if element.tag.startswith(prefix)]
    for element in affected:
        element.tag = element.tag.removeprefix(prefix)
    return bool(affected)


_DOCUMENTS: Final = {
    "DeleteObjects": ("Object", _drop_empty_version),
    _COMPLETE: ("Part", _drop_listed_details),
    "PutBucketLifecycleConfiguration": ("Rule", _add_empty_filter),
}
"""Operation -> the entries of its document, and a function that corrects one and returns whether it did."""


class MinioRules(RequestRules):
    """See RequestRules."""

    reports_default_checksum = False  # MinIO's Java SDK 8 discards the whole response, with the ETag

    def received(self, request: Request) -> Request:
        if not any(name in request.headers for name in _DROPPED_IF_UNSIGNED):
            return request
        path, _, query = request.target.partition("?")
        try:
            parse_signature(SignedRequest(request.method, path, query, request.headers, _EMPTY_SHA256))
        except S3Error as error:  # the authentication reports the faults that remain
            dropped = _DROPPED_IF_UNSIGNED.intersection(error.fields.get("HeadersNotSigned", "").split(", "))
            return request._replace(
                headers={name: text for name, text in request.headers.items() if name not in dropped}
            )
        return request

    def signed(self, signed: SignedRequest, request: Request) -> SignedRequest:
        is_implied = "x-amz-content-sha256" not in request.headers and "authorization" in request.headers
        return signed._replace(body_sha256=_EMPTY_SHA256) if is_implied and request.body.length == 0 else signed

    def document(self, operation: str, document: bytes) -> bytes:
        if operation == "PutBucketPolicy" or not (operation in _DOCUMENTS or _has_short_namespace(document)):
            return document
        root = parse_any_xml(document, 2 * limits.XML_COMPLETE_ELEMENTS_MAX)  # the handler checks the root's name
        is_changed = _drop_short_namespace(root)
        if operation == _COMPLETE and local_name(root) != _COMPLETE:
            root.tag = _COMPLETE
            is_changed = True
        if operation in _DOCUMENTS:
            entry_name, correct = _DOCUMENTS[operation]
            is_changed |= sum(correct(entry) for entry in root if local_name(entry) == entry_name) > 0
        if not is_changed:
            return document
        # A parser would read a literal carriage return in a key as a line feed.
        return tostring(root, "unicode").replace("\r", "&#13;").encode()

    def form_policy(self, encoded: str) -> str:
        with suppress(ValueError, TypeError, KeyError, OverflowError, RecursionError):  # the parser reports the fault
            policy = json.loads(b64decode(encoded), parse_float=_whole_if_possible)
            if (expiration := datetime.fromisoformat(policy["expiration"])).tzinfo:
                policy["expiration"] = f"{expiration.astimezone(UTC):%Y-%m-%dT%H:%M:%S.%f}Z"
            return b64encode(json.dumps(policy).encode()).decode()
        return encoded

    def write_check(self, headers: Mapping[str, str]) -> VersionCheck | None:
        return any_etag_check(headers)

    def needs_signature(self, name: str, value: str) -> bool:
        """A visitor can ask for a download, but must not make a browser render or cache an object."""
        is_download = name == "response-content-disposition" and value.partition(";")[0].strip().lower() == "attachment"
        return name.startswith("response-") and not is_download

    def error_message(self, error: S3Error) -> str:
        """MinIO ignores unknown elements, so its users need to know which one was rejected."""
        is_explained = error.code == "MalformedXML" and error.reason
        return f"{error.message.rstrip('.')}: {error.reason}" if is_explained else error.message

    def error_headers(self, error: S3Error) -> Headers:
        return [("x-minio-error-code", error.code)]

    def check_bucket_name(self, name: str) -> None:
        check_bucket_name(name, reserved_on_aws=True)


MINIO_RULES: Final = MinioRules()


def _whole_if_possible(text: str) -> float:
    number = float(text)
    return int(number) if number.is_integer() else number


def in_aws_form(request: S3Request) -> S3Request:
    """An authenticated request with the headers and parameters that mean the same on AWS."""
    if request.parameters.get("versionId") == "":
        parameters = {name: value for name, value in request.parameters.items() if name != "versionId"}
        request = request._replace(operation=request.operation._replace(parameters=parameters))
    headers = request.headers
    if _COPY_SOURCE in headers:
        changed = {_COPY_SOURCE: headers[_COPY_SOURCE].removesuffix("?versionId=").replace("+", "%2B")}
    elif request.http.method == "PUT" and "content-length" not in headers and "transfer-encoding" not in headers:
        changed = {"content-length": "0"}
    else:
        return request
    return request._replace(http=request.http._replace(headers={**headers, **changed}))
