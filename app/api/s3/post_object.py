"""The handler of PostObject: an object uploaded by an HTML form, with the permissions of the form's signer.

What is stored depends on the form's fields only, never on the request's own headers, as the form's policy covers only
fields. Source: https://docs.aws.amazon.com/AmazonS3/latest/API/RESTObjectPOST.html
"""

import re
from collections.abc import Mapping
from typing import Final
from urllib.parse import quote

from app.api.s3.request import (
    XML_CONTENT_TYPE,
    S3Request,
    checksum_headers,
    version_header,
)
from app.api.wsgi import Headers, Response
from app.core import checksums, limits
from app.core.errors import S3Error
from app.core.model import Body
from app.core.s3 import post_object
from app.core.s3.encryption import encryption_headers
from app.core.s3.headers import TAGGING_HEADER, parse_object_tags, parse_write_options, write_tagging_header
from app.core.s3.parameters import refuse_unimplemented, without_empty_headers
from app.core.s3.post_object import PostedForm
from app.core.s3.xml import Writer
from app.services.auth.authentication import VERIFIED_ANONYMOUS
from app.services.context import ObjectRef, RequestContext, UploadBody
from app.services.s3.objects import Objects, PutResult

_STANDARD_HEADERS: Final = frozenset(
    {"cache-control", "content-type", "content-disposition", "content-encoding", "content-language", "expires"}
)
_SIGNATURE_FIELDS: Final = frozenset(
    {"x-amz-algorithm", "x-amz-credential", "x-amz-date", "x-amz-signature", "x-amz-security-token"}
)
_FILENAME: Final = "${filename}"
_CONTROL: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")  # not allowed in header values


class PostHandlers:
    def __init__(self, objects: Objects) -> None:
        self._objects = objects

    def post_object(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/RESTObjectPOST.html"""
        if request.identity is not VERIFIED_ANONYMOUS:
            raise S3Error("InvalidArgument", "Only one auth mechanism allowed: sign the form, not the request.")
        boundary = post_object.parse_boundary(request.headers.get("content-type", ""))
        form = post_object.read_posted_form(request.http.body, boundary)
        fields = _fill_in_filename(form)
        if not fields.get("key"):
            raise post_object.missing_field("key")
        call = _authenticate_form(request, form, fields)
        headers = dict(without_empty_headers(_headers(fields)))
        refuse_unimplemented(headers)
        call = call._replace(facts=call.facts._replace(headers=_own_headers(request.headers) | headers))
        key = fields["key"].encode()
        if len(key) > limits.KEY_BYTES_MAX:
            raise S3Error("KeyTooLongError", fields={"MaxSizeAllowed": str(limits.KEY_BYTES_MAX)})
        if call.minio and "x-minio-fanout-list" in fields:
            raise S3Error("NotImplemented", "Fan-out uploads are not supported. Upload or copy each object.")
        key = request.stored_key(request.operation.bucket, key)
        call.stages.posted, call.stages.parameters = (call.caller, key), headers
        target = ObjectRef(request.operation.bucket, key, None, request.expected_owner)
        upload = UploadBody(form.file, checksums.parse_checksum_headers(headers))
        stored = self._objects.put(call, target, parse_write_options(headers, call.date.trusted_ms), upload)
        return _response(request, fields, stored)


def _fill_in_filename(form: PostedForm) -> dict[str, str]:
    """The fields, with `${filename}` replaced by the file's name. Raises MaxPostPreDataLengthExceededError if that
    makes the form too large: its signature is not verified yet."""
    occurrences = sum(value.count(_FILENAME) for value in form.fields.values())
    if occurrences * len(form.filename) > limits.POST_FIELDS_BYTES_MAX:
        raise S3Error("MaxPostPreDataLengthExceededError")
    return {name: value.replace(_FILENAME, form.filename) for name, value in form.fields.items()}


def _authenticate_form(request: S3Request, form: PostedForm, fields: Mapping[str, str]) -> RequestContext:
    """The call on behalf of the form's signer, anonymous for an unsigned form. Checks signature and policy."""
    signature = post_object.parse_form_signature(form.fields)
    if signature is None:
        return request.call
    identity = request.access.authenticate_form(signature)
    request.http.body.is_authenticated = True
    policy = post_object.parse_form_policy(request.rules.form_policy(signature.policy))
    covered = {**fields, "bucket": request.operation.bucket}
    post_object.check_form_policy(policy, covered, request.call.now_ms / 1000)
    _check_size(policy.size, form.file)
    facts = request.call.facts._replace(auth_type=identity.auth_type, signature_version=identity.signature_version)
    return request.call._replace(caller=identity.caller, facts=facts)


def _check_size(allowed: tuple[int, int] | None, file: Body) -> None:
    size = file.length or 0
    if allowed is None:
        return
    if size > allowed[1]:
        raise S3Error("EntityTooLarge", fields={"ProposedSize": str(size), "MaxSizeAllowed": str(allowed[1])})
    if size < allowed[0]:
        raise S3Error("EntityTooSmall", fields={"ProposedSize": str(size), "MinSizeAllowed": str(allowed[0])})


def _headers(fields: Mapping[str, str]) -> dict[str, str]:
    """The fields as the headers of a PutObject: their UTF-8 bytes as latin-1 text. Raises InvalidArgument."""
    headers: dict[str, str] = {}
    for name, value in fields.items():
        if name in _SIGNATURE_FIELDS:
            continue
        if name == "acl":
            headers["x-amz-acl"] = value
        elif name == "tagging":
            headers[TAGGING_HEADER] = write_tagging_header(parse_object_tags(value.encode()))
        elif name in _STANDARD_HEADERS or name.startswith("x-amz-"):
            if _CONTROL.search(value):
                raise S3Error("InvalidArgument", fields={"ArgumentName": name})
            headers[name] = value.strip().encode().decode("latin-1")
    return headers


def _own_headers(headers: Mapping[str, str]) -> dict[str, str]:
    """The request's headers that no field replaces, such as Referer."""
    return {name: value for name, value in headers.items() if not name.startswith("x-amz-")}


def _response(request: S3Request, fields: Mapping[str, str], stored: PutResult) -> Response:
    etag = f'"{stored.version.etag}"'
    bucket, key = request.operation.bucket, fields["key"]
    path = request.http.target.partition("?")[0].rstrip("/")
    scheme = "https" if request.call.facts.secure else "http"
    location = f"{scheme}://{request.headers.get('host', '')}{path}/{quote(key)}"
    headers: Headers = [("ETag", etag), *version_header(stored.response_version_id)]
    headers += checksum_headers(stored.version.checksum)
    headers += encryption_headers(stored.version.attributes.encryption, with_context=True)
    redirect = _redirect(fields)
    if redirect:
        query = f"bucket={quote(bucket)}&key={quote(key, '')}&etag={quote(etag, '')}"
        location = f"{redirect}{'&' if '?' in redirect else '?'}{query}"
        return Response(303, [("Location", location), *headers])
    headers.append(("Location", location))
    match fields.get("success_action_status"):
        case "200":
            return Response(200, headers)
        case "201":
            writer = Writer("PostResponse", namespace="")
            writer.text("Location", location)
            writer.text("Bucket", bucket)
            writer.text("Key", key)
            writer.text("ETag", etag)
            return Response(201, [*headers, XML_CONTENT_TYPE], (body := writer.document(),), len(body))
        case _:
            return Response(204, headers)


def _redirect(fields: Mapping[str, str]) -> str:
    """The URL to redirect the browser to, "" if there is none or it is invalid."""
    url = fields.get("success_action_redirect") or fields.get("redirect", "")
    return url if url.startswith(("http://", "https://")) and url.isascii() and url.isprintable() else ""
