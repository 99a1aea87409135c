"""An S3 request as handlers get it, what is recorded of it, and the parts that several handlers' responses share."""

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Final, NamedTuple
from urllib.parse import unquote_to_bytes

import gevent

from app.api.s3.dialect import AWS_RULES, RequestRules
from app.api.wsgi import UNKNOWN_LENGTH, Headers, Request, Response, read_piece, read_whole
from app.core import checksums, limits
from app.core.callbacks import do_nothing
from app.core.errors import S3Error
from app.core.limits import BUFFERED_BODY_BYTES_MAX
from app.core.model import Checksum, Upload, Version, VersionRef
from app.core.policy.action_keys import entity_tag_keys
from app.core.s3.conditions import COPY_SOURCE_PREFIX, check_copy_source, read_conditions
from app.core.s3.lifecycle import abort_headers, expiration_headers
from app.core.s3.operations import Operation
from app.core.s3.versions import NULL_VERSION_ID, parse_version_id, version_text
from app.core.s3.xml import DECLARATION, Writer
from app.core.snapshot_rules import ALIAS_SUFFIX
from app.runtime.tasks import take_turn
from app.services.auth.acls import BucketRef
from app.services.auth.authentication import Authenticator, VerifiedCaller
from app.services.auth.authorization import Authorizer
from app.services.context import Caller, ObjectRef, RequestContext, RequestTrace, UploadBody
from app.services.s3.objects import ReadSelection

_ENTRY_BYTES: Final = 64  # approximate size of one key or part in an XML document


class S3Request(NamedTuple):
    """An authenticated or anonymous request for a known operation.

    `http`: the request with its query's headers merged in. `operation`: name, bucket, key and query parameters.
    `resolve_key`: see `stored_key`.
    """

    http: Request
    operation: Operation
    call: RequestContext
    identity: VerifiedCaller
    access: Authenticator
    resolve_key: Callable[[str, bytes], bytes] | None = None
    rules: RequestRules = AWS_RULES

    def stored_key(self, bucket: str, key: bytes) -> bytes:
        """The key that one in a header or a body refers to. They differ only with `minio_compatibility`."""
        return key if self.resolve_key is None else self.resolve_key(bucket, key)

    @property
    def headers(self) -> Mapping[str, str]:
        return self.http.headers

    @property
    def parameters(self) -> Mapping[str, str]:
        return self.operation.parameters

    @property
    def expected_owner(self) -> str:
        """The account id in `x-amz-expected-bucket-owner`, "" without the header."""
        return self.http.headers.get("x-amz-expected-bucket-owner", "")

    def target(self) -> ObjectRef:
        """The object in the URL. Raises InvalidArgument for a malformed version id."""
        _, bucket, key, parameters = self.operation
        version = parse_version_parameter(parameters.get("versionId")) if parameters else None
        return ObjectRef(bucket, key, version, self.expected_owner)

    def bucket_ref(self) -> BucketRef:
        """The bucket in the URL."""
        return BucketRef(self.operation.bucket, self.expected_owner)

    def upload_body(self, authorize: Callable[[], object]) -> UploadBody:
        """The body as the content of an object or part. It is not read yet.

        The exception is a body without a length (HTTP's chunked coding): it is read into memory, after `authorize` has
        allowed the write. Raises MissingContentLength for one above BUFFERED_BODY_BYTES_MAX, and for a request
        without a body.
        """
        upload = self.access.upload_body(self.identity, self.headers, self.http.body)
        if upload.body is not self.http.body or "content-length" in self.headers:
            return upload
        if "transfer-encoding" not in self.headers:
            raise S3Error("MissingContentLength")
        authorize()
        body = read_whole(upload.body, BUFFERED_BODY_BYTES_MAX)
        if body is None:
            raise S3Error("MissingContentLength")
        return upload._replace(body=body)

    def document(self, bytes_max: int, checksum_is_of_body: bool = True) -> bytes:
        """The whole body, such as an XML document, verified against its declared digests.

        `checksum_is_of_body`: False where the `x-amz-checksum-*` headers are those of an object instead. Raises
        MaxMessageLengthExceeded, BadDigest, and what reading the body raises.
        """
        headers = self.headers
        if not checksum_is_of_body:
            headers = {name: value for name, value in headers.items() if not name.startswith("x-amz-checksum-")}
        upload = self.access.upload_body(self.identity, headers, self.http.body)
        length = upload.body.length
        if length is not None and length > bytes_max:
            raise _too_long(bytes_max)
        buffer = memoryview(bytearray(bytes_max + 1 if length is None else length))
        size = upload.body.receive(buffer)
        if size > bytes_max or upload.body.receive(memoryview(bytearray(1))):
            raise _too_long(bytes_max)
        document = bytes(buffer[:size])
        checksums.verify_body(upload.integrity, document, upload.trailers())
        take_turn(len(document) // _ENTRY_BYTES)
        if checksum_is_of_body:  # the other kind is a list of parts
            self.call.stages.parameters = {"document": document}
        return self.rules.document(self.operation.name, document)


def _too_long(bytes_max: int) -> S3Error:
    return S3Error("MaxMessageLengthExceeded", fields={"MaxMessageLengthBytes": str(bytes_max)})


def parse_version_parameter(text: str | None) -> VersionRef | None:
    """The version that `versionId` names, None for the current one. Raises InvalidArgument for a malformed id."""
    return None if text is None else parse_version_id(text)


Handler = Callable[[S3Request], Response]
CorsHeadersOf = Callable[[str, str, Mapping[str, str]], Headers]
"""(bucket or "", method, request headers) -> the CORS headers of the response to a request with an Origin."""


class HandlerTable(NamedTuple):
    """What an S3Application serves. `handlers`: by operation name."""

    handlers: Mapping[str, Handler]
    cors_headers: CorsHeadersOf | None = None
    rules: RequestRules = AWS_RULES


class AccessLogDetails(NamedTuple):
    """The fields of a server access log line that RequestRecord lacks. The server's own log never contains them.

    `target`: as received, with signatures, tokens and SSE-C keys replaced by "-". `requester`: ARN, "" if anonymous.
    https://docs.aws.amazon.com/AmazonS3/latest/userguide/LogFormat.html
    """

    key: bytes
    version_id: str
    target: str
    canonical_id: str
    requester: str
    signature_version: str
    auth_type: str
    host: str
    user_agent: str
    referer: str
    host_id: str

    @classmethod
    def of(cls, request: Request, operation: Operation, identity: VerifiedCaller, host_id: str) -> "AccessLogDetails":
        headers = request.headers
        return cls(
            key=operation.key,
            version_id=operation.parameters.get("versionId", ""),
            target=_SECRET.sub(r"\1=-", request.target),
            canonical_id=identity.caller.canonical_id,
            requester=identity.caller.identity.arn,
            signature_version=identity.signature_version,
            auth_type=identity.auth_type,
            host=headers.get("host", ""),
            user_agent=headers.get("user-agent", ""),
            referer=_SECRET.sub(r"\1=-", headers.get("referer", "")),
            host_id=host_id,
        )


_SECRET: Final = re.compile(
    r"(?i)(?<=[?&])((?:X-Amz-)?Signature|X-Amz-Security-Token|[^=&]*customer-key(?:-md5)?|[^=&]*%[^=&]*)=[^&]*"
)
"""Secret query parameters. A percent-encoded name may be one of them in disguise, so it counts as secret too."""


class RequestRecord(NamedTuple):
    """A finished request, for the log, metrics, traces and the audit log.

    `key`, `caller` and the parameters and result in `marks` must not be written to the server's log.

    `seconds`: from the arrival of the request's head to the last piece of the response. `code`, `reason`: of an error,
    else "". `access_key_id`: "" if authentication failed. `stages`: seconds by stage. `details`: builds what access
    logs need; called only for buckets that have one. `marks`: the authorization's decision, for traces.
    `note_change`: adds the headers and the query to `marks`; called only for audited changes.
    """

    request_id: str
    operation: str
    method: str
    bucket: str
    status: int
    code: str
    reason: str
    access_key_id: str
    remote: str
    bytes_in: int
    bytes_out: int
    seconds: float
    stages: Mapping[str, float]
    details: Callable[[], AccessLogDetails]
    caller: Caller
    key: bytes
    marks: RequestTrace
    of_console: bool = False
    note_change: Callable[[], None] = do_nothing


Observe = Callable[[RequestRecord], None]
Report = Callable[[str, BaseException], None]
"""(request id, error): writes one traceback to the log."""


# What several handlers share: XML documents, owners, checksums, copy sources and parameters.


XML_CONTENT_TYPE: Final = ("Content-Type", "application/xml")
DisplayNameOf = Callable[[str], str]
"""An account's display name by canonical id, "" for none."""


def version_header(version_id: str, name: str = "x-amz-version-id") -> Headers:
    """The header with a version id, none for ""."""
    return [(name, version_id)] if version_id else []


def version_expiration_headers(guard: Authorizer, request: S3Request, version: Version) -> Headers:
    """Return `x-amz-expiration` of a version just written or read as the current one."""
    bucket = request.call.stages.bucket
    if bucket is None or bucket.name != request.operation.bucket:  # that of a copy's source, for example
        if request.operation.bucket.endswith(ALIAS_SUFFIX):
            return []  # lifecycle rules do not apply to snapshots
        bucket = guard.bucket_get_cached(request.operation.bucket)
    if "lifecycle" not in bucket.configs or "versionId" in request.operation.parameters:
        return []
    tags = version.attributes.tags
    return expiration_headers(bucket.configs["lifecycle"], version.key, version.size, version.modified_ms, tags)


def upload_abort_headers(guard: Authorizer, request: S3Request, upload: Upload) -> Headers:
    """Return `x-amz-abort-date` and `x-amz-abort-rule-id` of an upload in progress."""
    document = guard.bucket_get_cached(request.operation.bucket).configs.get("lifecycle")
    return abort_headers(document, upload.key, upload.initiated_ms)


def version_id_header(request: S3Request, version: Version) -> Headers:
    """Return `x-amz-version-id`; none for the null version, unless the request names it."""
    text = version_text(version)
    return [("x-amz-version-id", text)] if text != NULL_VERSION_ID or "versionId" in request.parameters else []


def xml_response(writer: Writer, headers: Headers | None = None) -> Response:
    """200 with the writer's document."""
    return document_response(writer.document(), headers)


def document_response(body: bytes, headers: Headers | None = None) -> Response:
    """200 with an XML document."""
    return Response(200, [*(headers or ()), XML_CONTENT_TYPE], (body,), len(body))


def no_content(headers: Headers | None = None) -> Response:
    return Response(204, headers or [])


def write_owner(writer: Writer, tag: str, canonical_id: str, name: str) -> None:
    """An Owner or Initiator element. DisplayName is left out if `name` is ""."""
    writer.open(tag)
    writer.text("ID", canonical_id)
    if name:
        writer.text("DisplayName", name)
    writer.close(tag)


def write_initiator(writer: Writer, upload: Upload, name_of: DisplayNameOf) -> None:
    """The Initiator element: an account by its canonical id, a user or role by its ARN and name."""
    canonical_id, _, arn = upload.initiator.partition(" ")
    if not arn or arn.endswith(":root"):
        canonical_id = canonical_id or upload.owner
        write_owner(writer, "Initiator", canonical_id, name_of(canonical_id))
        return
    writer.open("Initiator")
    writer.text("ID", arn)
    writer.text("DisplayName", arn.rpartition("/")[2])
    writer.close("Initiator")


def write_checksum(writer: Writer, checksum: Checksum | None, with_kind: bool = True) -> None:
    """The checksum's element, such as `<ChecksumCRC32>`, and `<ChecksumType>`."""
    if checksum is None:
        return
    writer.text(f"Checksum{checksum.algorithm}", checksum.value)
    if with_kind:
        writer.text("ChecksumType", checksum.kind)


def checksum_headers(checksum: Checksum | None, with_kind: bool = True) -> Headers:
    """The headers of a checksum, such as `x-amz-checksum-crc32`, and `x-amz-checksum-type`."""
    if checksum is None:
        return []
    headers = [(f"x-amz-checksum-{checksum.algorithm.lower()}", checksum.value)]
    if with_kind:
        headers.append(("x-amz-checksum-type", checksum.kind))
    return headers


def parse_number_parameter(parameters: Mapping[str, str], name: str, default: int, maximum: int) -> int:
    """A non-negative integer parameter; larger values become `maximum`. Raises InvalidArgument."""
    text = parameters.get(name)
    if text is None or text == "":
        return default
    if not (text.isascii() and text.isdigit() and len(text) <= 10):
        fields = {"ArgumentName": name, "ArgumentValue": text}
        raise S3Error("InvalidArgument", f"Provided {name} not an integer or within integer range", fields=fields)
    return min(int(text), maximum)


def parse_copy_source(request: S3Request) -> ObjectRef:
    """The object in `x-amz-copy-source`: `[/]bucket/key[?versionId=…]`, form-encoded: "+" is a blank, "%2B" a plus.

    Raises InvalidArgument for anything else, KeyTooLongError, and NotImplemented for an access point's ARN.
    """
    header = request.headers["x-amz-copy-source"]
    path, mark, version = header.partition("?versionId=")
    source = unquote_to_bytes(path.replace("+", " ").encode("latin-1")).removeprefix(b"/")
    if source.startswith(b"arn:"):
        text = "The copy source is the ARN of an access point or an Outpost, which this server does not support. "
        raise S3Error("NotImplemented", text + "Specify the source as bucket/key.")
    bucket, _, key = source.partition(b"/")
    try:
        name = bucket.decode()
        key.decode()
    except UnicodeDecodeError:
        name = ""
    if not name or not key:
        raise S3Error(
            "InvalidArgument",
            "Copy Source must mention the source bucket and key: sourcebucket/sourcekey",
            fields={"ArgumentName": "x-amz-copy-source", "ArgumentValue": header[: limits.KEY_BYTES_MAX]},
        )
    if len(key) > limits.KEY_BYTES_MAX:
        raise S3Error("KeyTooLongError", fields={"MaxSizeAllowed": str(limits.KEY_BYTES_MAX)})
    expected_owner = request.headers.get("x-amz-source-expected-bucket-owner", "")
    version_ref = parse_version_parameter(version if mark else None)
    return ObjectRef(name, request.stored_key(name, key), version_ref, expected_owner)


def copy_source_selection(request: S3Request) -> ReadSelection:
    """The whole source object, if it meets the `x-amz-copy-source-if-*` conditions."""
    conditions = read_conditions(request.headers, request.call.now_ms, COPY_SOURCE_PREFIX)
    if conditions is None:
        return ReadSelection()

    def check(version: Version) -> None:
        check_copy_source(conditions, version)

    return ReadSelection(check, keys=entity_tag_keys(conditions))


# Slow responses.


def respond_in_time(response: Callable[[], Response]) -> Response:
    """The response of `response`, sent before the client's timeout, for operations that may copy gigabytes.

    After `limits.RESPONSE_SILENCE_SECONDS_MAX` this is a 200 that sends newlines until the document is there. Its
    status and headers are sent by then, so an error appears only in the document, as on AWS. `response` must not raise;
    it runs to its end even if the client disconnects.
    """
    finished: list[Response] = []
    running = gevent.spawn(lambda: finished.append(response()))
    running.join(limits.RESPONSE_SILENCE_SECONDS_MAX)
    if finished:
        return finished[0]

    def document() -> Iterator[bytes]:
        yield DECLARATION.encode()
        while not running.ready():
            yield b"\n"
            running.join(limits.RESPONSE_SILENCE_SECONDS_MAX)
        for piece in finished[0].pieces:
            yield b"".join(read_piece(piece)).removeprefix(DECLARATION.encode())

    return Response(200, [("Content-Type", "application/xml")], document(), UNKNOWN_LENGTH)
