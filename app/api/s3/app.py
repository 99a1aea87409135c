"""The S3 application, a WSGI callable, and the table that maps each S3 operation to its handler.

Requests to website hosts and to the IAM and STS query API branch off first. For all others the operation is parsed, the
signature verified, the rate limits checked and the handler called. Faults of the request itself are reported only after
its signature was verified. Requests without a signature are anonymous, and authorized like all others.
All errors become XML responses here.
"""

from binascii import b2a_base64
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from time import perf_counter
from typing import Final, Protocol
from urllib.parse import unquote_plus

from app.api import wsgi
from app.api.iam.app import QueryApplication, QueryOutcome
from app.api.minio import paths as minio_paths
from app.api.s3.buckets import (
    AclHandlers,
    BucketHandlers,
    PolicyHandlers,
    PublicAccessHandlers,
    RuleConfigDeps,
    config_handlers,
    rule_config_handlers,
)
from app.api.s3.control import ControlHandlers
from app.api.s3.listing import ListingHandlers
from app.api.s3.multipart import MultipartHandlers
from app.api.s3.objects import DeleteHandlers, LockHandlers, ObjectHandlers, RenameHandlers, TaggingHandlers
from app.api.s3.post_object import PostHandlers
from app.api.s3.replicas import ReplicaHandlers, ReplicationHandlers
from app.api.s3.request import (
    AccessLogDetails,
    Handler,
    HandlerTable,
    Observe,
    Report,
    RequestRecord,
    S3Request,
    respond_in_time,
)
from app.api.s3.restore import RestoreHandlers
from app.api.s3.site_link import AcceptCall, respond_to_site
from app.api.s3.website import CorsHandler
from app.api.wsgi import Environ, Request, Response, StartResponse
from app.core import limits
from app.core.audit_fields import RECORDED, folded
from app.core.auth.sigv4 import SignedRequest
from app.core.callbacks import do_nothing
from app.core.errors import Conflict, Corrupt, Full, S3Error, StoreError, Unavailable, s3_error_of
from app.core.model import BodyPiece, FileSpan
from app.core.s3 import control, operations
from app.core.s3.compatibility import Extensions
from app.core.s3.operations import PREFLIGHTS, TAKES_CONTENT, Operation
from app.core.s3.parameters import refuse_unimplemented, without_empty_headers
from app.core.s3.xml import control_error_document, error_document
from app.core.site_changes import LINK_HEADER
from app.core.snapshot_rules import ALIAS_SUFFIX
from app.runtime.download_budget import DOWNLOADS
from app.services.auth.acls import BucketAccess, BucketPolicies, ObjectAcls
from app.services.auth.authentication import VERIFIED_ANONYMOUS, AccountDirectory, Authenticator, VerifiedCaller
from app.services.auth.authorization import Authorizer, read_only_error
from app.services.context import ClockAndIds, RequestContext, RequestFacts, RequestTrace
from app.services.limits import RateCharge, RateLimiter
from app.services.replication.config import ReplicationSettings
from app.services.replication.receiver import Replicas
from app.services.s3.buckets import BucketConfigs, Buckets, BucketTags, Listing
from app.services.s3.copy import ObjectAppender, ObjectCopier, ObjectRenamer
from app.services.s3.multipart import MultipartUploads
from app.services.s3.objects import ObjectDeleter, Objects
from app.services.s3.tags_and_locks import ObjectLocks, ObjectTags
from app.services.tiering.restore import ObjectRestorer


class Websites(Protocol):
    """Buckets served as websites, under hosts of their own."""

    def bucket_of(self, host: str) -> str:
        """The bucket whose website has this host, "" for other hosts. Called for every request."""

    def serve(self, request: Request, bucket: str, call: RequestContext) -> Response:
        """The response to an anonymous visitor. Raises S3Error only where the error should be returned as XML."""


class MinioApis(Protocol):
    """MinIO's health checks and admin API; see app/api/minio/app.py."""

    def health(self, request: Request) -> Response | None: ...

    def answer(self, request: Request, call: RequestContext, note: Callable[[QueryOutcome], None]) -> Response: ...


@dataclass(frozen=True, slots=True)
class Middleware:
    """What handles requests before the S3 operations.

    `domains`: in lower case; their sub-domains are buckets. `query`: IAM and STS. `follow_state`: brings the control
    state up to date. `bucket_of_alias`: the name of a snapshot's bucket, "" if unknown. None leaves a part out.
    `admit` raises S3Error while the control state is outdated; `query` has its own. `admit_write` raises it at a
    read-only site. `second_site`: accepts the calls of the other site.
    """

    domains: Sequence[str] = ()
    websites: Websites | None = None
    query: QueryApplication | None = None
    rates: RateLimiter | None = None
    follow_state: Callable[[], None] | None = None
    minio: MinioApis | None = None
    bucket_of_alias: Callable[[str], str] | None = None
    admit: Callable[[], None] | None = None
    admit_write: Callable[[], None] = do_nothing
    second_site: AcceptCall | None = None


NO_MIDDLEWARE: Final = Middleware()


RETRY_AFTER_SECONDS: Final = "1"
_CHARGED: Final = ("x-amz-request-charged", "requester")
SNAPSHOT_OPERATIONS: Final = frozenset(
    {
        *("GetObject", "GetObjectAttributes", "GetObjectTagging", "HeadObject", "ListObjectAnnotations"),
        *("GetBucketLocation", "HeadBucket", "ListObjects", "ListObjectsV2", "ListObjectVersions"),
        *PREFLIGHTS,
        "CreateBucket",  # which rejects the name
        "RestoreObject",  # which only fetches archived data
    }
)
"""The only operations whose handlers get a request with the alias of a snapshot in its URL."""
_AUDITED_QUERY: Final = ("id", "partNumber", "tagKeys", "uploadId", "versionId")
_UNKNOWN: Final = Operation("Unknown", "", b"", {})


@dataclass(slots=True, repr=False)
class _RequestState:
    """What is known of a request so far; it becomes the RequestRecord. Without repr, as it contains secrets."""

    request: Request
    request_id: str
    host_id: str
    begun: float
    now_ms: int
    operation: Operation = _UNKNOWN
    identity: VerifiedCaller = VERIFIED_ANONYMOUS
    remote: str = ""
    error: S3Error | None = None
    stages: RequestTrace = field(default_factory=RequestTrace)
    charge: RateCharge | None = None
    headers: Mapping[str, str] | None = None  # as the handler got them
    response: Response | None = None

    def set_query_outcome(self, outcome: QueryOutcome) -> None:
        """Operation, caller and error of a request to the query API."""
        self.operation = Operation(outcome.operation, "", b"", {})
        self.identity, self.error = outcome.identity, outcome.error

    def details(self) -> AccessLogDetails:
        return AccessLogDetails.of(self.request, self.operation, self.identity, self.host_id)

    def note_change(self) -> None:
        """See RequestRecord."""
        if self.headers is None:
            return
        trace = self.stages
        headers, own = (trace.parameters, {}) if trace.posted else (self.headers, trace.parameters)
        given = {
            name: unquote_plus(value) if name.endswith("-source") else value
            for name, value in headers.items()
            if name.startswith("x-amz-") and folded(name) in RECORDED
        }
        query = {name: value for name, value in self.operation.parameters.items() if name in _AUDITED_QUERY}
        trace.parameters = {**given, **query, **own}
        trace.result = dict(self.response.headers) if self.response else {}


class S3Application:
    """The S3 port of one worker process.

    `observe` gets the record of each request once, when its response is finished. `report` gets unexpected exceptions.
    """

    def __init__(
        self,
        handler_table: HandlerTable,
        access: Authenticator,
        sources: ClockAndIds,
        observe: Observe,
        report: Report,
        middleware: Middleware = NO_MIDDLEWARE,
    ) -> None:
        self._handler_table = handler_table
        self._access = access
        self._sources = sources
        self._observe = observe
        self._report = report
        self._middleware = middleware
        self._domains = middleware.domains

    def __call__(self, environ: Environ, start_response: StartResponse) -> Iterable[BodyPiece]:
        request = wsgi.read_request(environ)
        if request.target == "/" and request.headers.get("user-agent") == wsgi.PROBE_AGENT:
            wsgi.send_head(Response(204), start_response)  # ZapFS's own probe: neither logged nor counted
            return ()
        minio = self._middleware.minio
        if minio is not None and self._is_minio_path(request) and (health := minio.health(request)) is not None:
            wsgi.send_head(health, start_response)  # neither logged nor counted, as above
            return health.pieces
        if self._middleware.follow_state is not None:
            self._middleware.follow_state()
        if request.method == "POST" and LINK_HEADER in request.headers and self._middleware.second_site is not None:
            response = respond_to_site(self._middleware.second_site, request)
            wsgi.send_head(response, start_response)
            return response.pieces
        begun, new_id = perf_counter(), self._sources.new_id()
        host_id = b2a_base64(new_id, newline=False).decode("ascii")
        state = _RequestState(request, new_id[-8:].hex().upper(), host_id, begun, self._sources.now_ms())
        copies = request.method == "PUT" and "x-amz-copy-source" in request.headers
        response = respond_in_time(lambda: self._respond(state)) if copies else self._respond(state)
        if "origin" in request.headers:
            self._add_cors_headers(state, response)
        response.headers += (
            ("x-amz-request-id", state.request_id),
            ("x-amz-id-2", state.host_id),
            ("Server", "ZapFS"),
        )
        if state.charge is not None:
            state.charge.set_bytes(request.body.received + (max(0, response.length) if response.pieces else 0))
        wsgi.send_head(response, start_response)
        if response.close is None and isinstance(response.pieces, tuple):
            self._observe_end(state, response.status, response.length if response.pieces else 0)
            return response.pieces
        return _StreamedResponse(self, state, response)

    def _respond(self, state: _RequestState) -> Response:
        try:
            return self._handle(state)
        except S3Error as error:
            return self._error_response(state, error)
        except StoreError as error:
            return self._error_response(state, self._translate_store_error(state, error))
        except Exception as error:  # noqa: BLE001 -- unexpected: one traceback in the log, and a 500
            self._report(state.request_id, error)
            return self._error_response(state, S3Error("InternalError", reason=type(error).__name__))

    def _handle(self, state: _RequestState) -> Response:
        request = state.request
        state.remote, secure = request.remote, request.encrypted
        if (response := self._serve_other_than_s3(state)) is not None:
            return response
        self._admit()
        parse_error: S3Error | None = None
        rules = self._handler_table.rules
        request = state.request = rules.received(request)
        effective = request  # with the headers that a presigned URL has in its query
        try:
            if "?" in request.target:
                effective = wsgi.with_query_headers(request)
            state.operation = operations.parse_operation(
                request.method, request.target, effective.headers, self._domains
            )
            if state.operation.name in TAKES_CONTENT:
                effective = wsgi.with_upload_headers(effective, request)
        except S3Error as error:
            parse_error = error  # raised only after authentication
        operation = state.operation
        if operation.name not in PREFLIGHTS:
            state.identity = self._access.authenticate(
                rules.signed(self._signed_request(request), request), state.now_ms
            )
            if request.body.length != 0:
                request.body.is_authenticated = state.identity is not VERIFIED_ANONYMOUS
        if operation.bucket.endswith(ALIAS_SUFFIX):
            self._admit_to_snapshot(state)
        else:
            self._check_rates(state, operation.bucket)
        if parse_error is not None:
            raise parse_error
        effective = _with_checked_headers(effective)
        call = self._request_context(state, effective, secure)
        # Each site has its own uploads, so a read-only one may abort them.
        if request.method not in ("GET", "HEAD", "OPTIONS") and operation.name != "AbortMultipartUpload":
            self._middleware.admit_write()
            call = call.at(self._sources.date())
        if operation.name == operations.LISTEN and operation.name not in self._handler_table.handlers:
            Extensions.OFF.require("Watching for events", "NotImplemented")
        state.headers = effective.headers
        state.response = response = self._handler_table.handlers[operation.name](
            S3Request(effective, operation, call, state.identity, self._access, None, rules)
        )
        if state.stages.charged:
            response.headers.append(_CHARGED)
        return response

    def _serve_other_than_s3(self, state: _RequestState) -> Response | None:
        """The response of a website or of another API; None for a request to S3."""
        request = state.request
        websites = self._middleware.websites
        if websites is not None and (bucket := websites.bucket_of(request.headers.get("host", ""))):
            self._admit()
            self._check_rates(state, bucket)
            return websites.serve(request, bucket, self._request_context(state, request, request.encrypted))
        api = self._other_api(request)
        if api is None:
            return None
        if api is not self._middleware.query:
            self._admit()
        self._check_rates(state, "")
        return api.answer(request, self._request_context(state, request, request.encrypted), state.set_query_outcome)

    def _admit(self) -> None:
        if self._middleware.admit is not None:
            self._middleware.admit()

    def _admit_to_snapshot(self, state: _RequestState) -> None:
        """Raises for an operation that snapshots do not support. The rate limits are those of the snapshot's bucket."""
        alias, bucket_of = state.operation.bucket, self._middleware.bucket_of_alias
        is_signed = bool(state.identity.caller.account_id)  # others are refused without a database query
        self._check_rates(state, bucket_of(alias) if bucket_of is not None and is_signed else "")
        if state.operation.name not in SNAPSHOT_OPERATIONS:
            raise read_only_error(alias)

    def _other_api(self, request: Request) -> QueryApplication | MinioApis | None:
        """The API that a request is for, None for S3."""
        query, minio = self._middleware.query, self._middleware.minio
        if query is not None and query.is_query_request(request) and not self._signed_request(request).bucket_of_host:
            return query
        return minio if minio is not None and self._is_minio_path(request) else None

    def _is_minio_path(self, request: Request) -> bool:
        """Whether the path is one of MinIO's own. It is an ordinary key where the host names a bucket."""
        if not request.target.startswith(minio_paths.PREFIX) or not minio_paths.is_reserved(request.target):
            return False
        websites, host = self._middleware.websites, request.headers.get("host", "")
        return not self._signed_request(request).bucket_of_host and not (websites and websites.bucket_of(host))

    def _check_rates(self, state: _RequestState, bucket: str) -> None:
        """Raises SlowDown if a rate limit of the account or bucket is reached."""
        if self._middleware.rates is not None:
            state.charge = self._middleware.rates.admit(
                state.identity.caller.account_id, bucket, _expected_body_bytes(state.request)
            )

    def _request_context(self, state: _RequestState, effective: Request, secure: bool) -> RequestContext:
        """The request as use cases see it. The headers are not copied."""
        caller, _, auth_type, signature_version, age_ms = state.identity
        facts = RequestFacts(effective.headers, state.remote, secure, auth_type, signature_version, age_ms)
        return RequestContext(
            caller,
            state.request_id,
            state.now_ms,
            state.stages,
            facts,
            has_client_left=effective.body.has_client_left,
            waited_s=effective.body.waited_s,
            target=effective.target,
        )

    def _add_cors_headers(self, state: _RequestState, response: Response) -> None:
        """Errors get CORS headers too: without them, a browser shows the page neither status nor body."""
        operation = state.operation
        if self._handler_table.cors_headers is not None and operation.name not in PREFLIGHTS:
            response.headers += self._handler_table.cors_headers(
                operation.bucket, state.request.method, state.request.headers
            )

    def _signed_request(self, request: Request) -> SignedRequest:
        path, _, query = request.target.partition("?")
        bucket = operations.bucket_of_host(request.headers.get("host", ""), self._domains) if self._domains else ""
        of_control = control.is_control_request(path, request.headers)
        return SignedRequest(request.method, path, query, request.headers, bucket_of_host=bucket, of_control=of_control)

    def _translate_store_error(self, state: _RequestState, error: StoreError) -> S3Error:
        self._report_if_unexpected(state, error)
        return s3_error_of(error)

    def _report_if_unexpected(self, state: _RequestState, error: Exception) -> None:
        if not isinstance(error, Unavailable | Conflict | Full | Corrupt):
            self._report(state.request_id, error)

    def _error_response(self, state: _RequestState, error: S3Error) -> Response:
        state.error = error
        headers = list(error.headers.items())
        if error.status == 304:
            return Response(304, headers)
        if error.status == 503 and "Retry-After" not in error.headers:
            headers.append(("Retry-After", RETRY_AFTER_SECONDS))
        headers.append(("Content-Type", "application/xml"))
        if state.request.method == "HEAD":
            return Response(error.status, headers + self._handler_table.rules.error_headers(error))
        error.message = self._handler_table.rules.error_message(error)
        if self._middleware.minio is None and error.status != 500 and self._is_minio_path(state.request):
            error.message = f"{error.message.rstrip('.')}. {minio_paths.SETTING_HINT}"
        resource = state.request.target.partition("?")[0]
        if control.is_control_request(resource, state.request.headers):
            document = control_error_document(error, state.request_id, state.host_id)
        else:
            document = error_document(error, resource, state.request_id, state.host_id)
        return Response(error.status, headers, (document,), len(document))

    def _observe_end(self, state: _RequestState, status: int, bytes_out: int) -> None:
        error, request = state.error, state.request
        received = request.body.received
        if state.charge is not None:
            state.charge.set_bytes(received + bytes_out)
        if state.stages.posted is not None:
            caller, key = state.stages.posted
            state.identity, state.operation = state.identity._replace(caller=caller), state.operation._replace(key=key)
        self._observe(
            RequestRecord(
                request_id=state.request_id,
                operation=state.operation.name,
                method=request.method,
                bucket=state.operation.bucket,
                status=status,
                code="" if error is None else error.code,
                reason="" if error is None else error.reason,
                access_key_id=state.identity.caller.access_key_id,
                remote=state.remote,
                bytes_in=received,
                bytes_out=bytes_out,
                seconds=perf_counter() - state.begun,
                stages=state.stages.seconds,
                details=state.details,
                caller=state.identity.caller,
                key=state.operation.key,
                marks=state.stages,
                of_console=request.of_console,
                note_change=state.note_change,
            )
        )

    def on_stream_end(self, state: _RequestState, response: Response, sent: int, error: BaseException | None) -> None:
        """A streamed response has ended. `error`: what interrupted it, None if it is complete."""
        if isinstance(error, Exception):
            self._report_if_unexpected(state, error)
            state.error = S3Error("InternalError", reason=f"interrupted while streaming: {type(error).__name__}")
        self._observe_end(state, response.status, sent)


def _with_checked_headers(request: Request) -> Request:
    """The request without optional headers that are empty. Raises NotImplemented for headers that a write must not
    ignore."""
    headers = without_empty_headers(request.headers)
    if request.method not in ("GET", "HEAD"):
        refuse_unimplemented(headers)
    return request if headers is request.headers else request._replace(headers=headers)


def _expected_body_bytes(request: Request) -> int:
    """The body's length for rate limits: 0 if unknown, at most PUT_BYTES_MAX."""
    length = request.body.length
    if length is None:  # chunked transfer coding; aws-chunked content declares its length separately
        text = request.headers.get("x-amz-decoded-content-length", "")
        length = int(text) if text.isascii() and text.isdigit() and len(text) < 20 else 0
    return min(length, limits.PUT_BYTES_MAX)


class _StreamedResponse:
    """The pieces of a streamed response, counted. On an error the worker closes the connection, as the head is sent."""

    __slots__ = ("_application", "_begun", "_error", "_response", "_sent", "_state")

    def __init__(self, application: S3Application, state: _RequestState, response: Response) -> None:
        self._application = application
        self._state = state
        self._response = response
        self._sent = 0
        self._error: BaseException | None = None
        self._begun = perf_counter()

    def __iter__(self) -> Iterator[BodyPiece]:
        try:
            for piece in self._response.pieces:
                self._sent += piece.length if isinstance(piece, FileSpan) else len(piece)
                if self._state.request.spans:
                    yield piece
                else:
                    yield from wsgi.read_piece(piece)
        except BaseException as error:
            self._error = error
            raise

    def may_pause(self, seconds: float) -> bool:
        """See HttpSession. Responses of unknown length are not downloads."""
        return self._response.length != wsgi.UNKNOWN_LENGTH and DOWNLOADS.may_pause(seconds)

    def close(self) -> None:
        """The worker always calls this. Releases the response's resources and records the request."""
        if self._response.close is not None:
            self._response.close()
        self._state.stages.add("send", perf_counter() - self._begun)
        self._application.on_stream_end(self._state, self._response, self._sent, self._error)


# The handler table.


@dataclass(frozen=True, slots=True)
class S3UseCases:
    """The use cases that handlers call. `region`: the server's own. `regions`: further ones that buckets may have."""

    guard: Authorizer
    buckets: Buckets
    objects: Objects
    deleting: ObjectDeleter
    appends: ObjectAppender
    renaming: ObjectRenamer
    copying: ObjectCopier
    multipart: MultipartUploads
    listing: Listing
    configs: BucketConfigs
    tagging: ObjectTags
    resource_tags: BucketTags
    locks: ObjectLocks
    restoring: ObjectRestorer
    crossing: CorsHandler
    directory: AccountDirectory
    bucket_access: BucketAccess
    bucket_policies: BucketPolicies
    object_acls: ObjectAcls
    acting: RuleConfigDeps
    replicas: Replicas
    replication: ReplicationSettings
    region: str = "us-east-1"
    regions: Collection[str] = field(default_factory=tuple)


def operation_handlers(use_cases: S3UseCases) -> dict[str, Handler]:
    """The handler of every supported operation, by its name on AWS."""
    buckets = BucketHandlers(use_cases.buckets, use_cases.region, use_cases.regions)
    objects = ObjectHandlers(use_cases.objects, use_cases.copying, use_cases.appends, use_cases.guard)
    deletes = DeleteHandlers(use_cases.deleting, use_cases.guard)
    multipart = MultipartHandlers(use_cases.multipart, use_cases.guard, use_cases.directory.display_name)
    listings = ListingHandlers(use_cases.listing, use_cases.directory.display_name)
    tagging = TaggingHandlers(use_cases.tagging)
    handlers = (
        config_handlers(use_cases.configs) | rule_config_handlers(use_cases.acting) | _permission_handlers(use_cases)
    )
    handlers |= _lock_handlers(use_cases.locks) | ControlHandlers(use_cases.resource_tags).by_operation()
    handlers |= ReplicationHandlers(use_cases.replication).by_operation()
    handlers |= {
        "AbortMultipartUpload": multipart.abort_multipart_upload,
        "CompleteMultipartUpload": multipart.complete_multipart_upload,
        "CopyObject": objects.copy_object,
        "CreateBucket": buckets.create_bucket,
        "CreateMultipartUpload": multipart.create_multipart_upload,
        "DeleteBucket": buckets.delete_bucket,
        "DeleteObject": deletes.delete_object,
        "DeleteObjectTagging": tagging.delete_object_tagging,
        "DeleteObjects": deletes.delete_objects,
        "GetBucketLocation": buckets.get_bucket_location,
        "GetBucketVersioning": buckets.get_bucket_versioning,
        "GetObject": objects.get_object,
        "GetObjectAttributes": objects.get_object_attributes,
        "GetObjectTagging": tagging.get_object_tagging,
        "HeadBucket": buckets.with_region(buckets.head_bucket),
        "HeadObject": objects.head_object,
        "ListBuckets": buckets.list_buckets,
        "ListMultipartUploads": listings.list_multipart_uploads,
        "ListObjectAnnotations": objects.list_object_annotations,
        "ListObjectVersions": listings.list_object_versions,
        "ListObjects": buckets.with_region(listings.list_objects),
        "ListObjectsV2": buckets.with_region(listings.list_objects_v2),
        "ListParts": multipart.list_parts,
        "OptionsBucket": use_cases.crossing.preflight,
        "OptionsObject": use_cases.crossing.preflight,
        "PutBucketVersioning": buckets.put_bucket_versioning,
        "PostObject": PostHandlers(use_cases.objects).post_object,
        "PutObject": objects.put_object,
        "PutObjectTagging": tagging.put_object_tagging,
        "RenameObject": RenameHandlers(use_cases.renaming).rename_object,
        "RestoreObject": RestoreHandlers(use_cases.restoring).restore_object,
        "UploadPart": multipart.upload_part,
        "UploadPartCopy": multipart.upload_part_copy,
    }
    replicas = ReplicaHandlers(use_cases.replicas, use_cases.objects, use_cases.multipart)
    return handlers | replicas.beside(handlers)


def _permission_handlers(use_cases: S3UseCases) -> dict[str, Handler]:
    acls = AclHandlers(use_cases.bucket_access, use_cases.object_acls, use_cases.directory.display_name)
    public = PublicAccessHandlers(use_cases.bucket_access)
    policies = PolicyHandlers(use_cases.bucket_policies)
    return {
        "DeleteBucketPolicy": policies.delete_bucket_policy,
        "GetBucketPolicy": policies.get_bucket_policy,
        "GetBucketPolicyStatus": policies.get_bucket_policy_status,
        "PutBucketPolicy": policies.put_bucket_policy,
        "DeleteBucketOwnershipControls": public.delete_bucket_ownership_controls,
        "DeletePublicAccessBlock": public.delete_public_access_block,
        "GetBucketAcl": acls.get_bucket_acl,
        "GetBucketOwnershipControls": public.get_bucket_ownership_controls,
        "GetObjectAcl": acls.get_object_acl,
        "GetPublicAccessBlock": public.get_public_access_block,
        "PutBucketAcl": acls.put_bucket_acl,
        "PutBucketOwnershipControls": public.put_bucket_ownership_controls,
        "PutObjectAcl": acls.put_object_acl,
        "PutPublicAccessBlock": public.put_public_access_block,
    }


def _lock_handlers(locks: ObjectLocks) -> dict[str, Handler]:
    lock = LockHandlers(locks)
    return {
        "GetObjectLegalHold": lock.get_object_legal_hold,
        "GetObjectLockConfiguration": lock.get_object_lock_configuration,
        "GetObjectRetention": lock.get_object_retention,
        "PutObjectLegalHold": lock.put_object_legal_hold,
        "PutObjectLockConfiguration": lock.put_object_lock_configuration,
        "PutObjectRetention": lock.put_object_retention,
    }
