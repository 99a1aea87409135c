"""Handlers of buckets: create, list, delete, versioning, ACLs, policies, public access and configurations.

Object lock configurations are in objects.py. The grammars of all configurations are in app/core/s3.
"""

from collections.abc import Callable, Collection, Container, Iterable, Mapping
from functools import partial
from typing import Final, NamedTuple

from app.api.s3.request import (
    XML_CONTENT_TYPE,
    Handler,
    S3Request,
    document_response,
    no_content,
    parse_number_parameter,
    version_id_header,
    write_owner,
    xml_response,
)
from app.api.wsgi import Headers, Response
from app.core import limits
from app.core.errors import S3Error
from app.core.model import Bucket, iso_time
from app.core.policy.action_keys import UNREAD
from app.core.s3 import access_log, buckets, lifecycle, notifications
from app.core.s3 import acl as acl_rules
from app.core.s3.acl import BUCKET_OWNER_ENFORCED, AclRequest, Grant, check_ownership, ownership_of
from app.core.s3.buckets import (
    DEFAULT_REGION,
    ConfigKind,
    NamedConfigKind,
    canonical_region,
    check_location,
    parse_create_bucket,
)
from app.core.s3.compatibility import Extensions
from app.core.s3.listing import decode_token, encode_token
from app.core.s3.object_lock import parse_lock_enabled
from app.core.s3.versions import MIGRATED_HEADER, parse_versioning, versioning_document
from app.core.s3.xml import DECLARATION, Writer, escape
from app.services.auth.acls import BucketAccess, BucketPolicies, ObjectAcls
from app.services.background.lifecycle import MINIMUM_SIZE_CONFIG_KIND, MINIMUM_SIZE_VARIES
from app.services.context import RequestContext
from app.services.s3.buckets import BucketConfigs, Buckets, ConfigRequest, NewBucket, RuleConfigs

_ARN_HEADER: Final = "x-amz-bucket-arn"


def _arn(bucket: str) -> str:
    return f"arn:aws:s3:::{bucket}"


def _migrated_header(request: S3Request, is_migrated: Callable[[], bool]) -> Headers:
    """Only on request, because it can take further queries."""
    return [(MIGRATED_HEADER, str(is_migrated()).lower())] if MIGRATED_HEADER in request.headers else []


class BucketHandlers:
    """Handles the basic bucket operations.

    `region`: the server's own. `regions`: further ones that a LocationConstraint may name.
    """

    def __init__(self, buckets: Buckets, region: str, regions: Collection[str]) -> None:
        self._buckets = buckets
        self._region = region
        self._regions = frozenset(regions) | {region}

    def _find(self, request: S3Request, action: str) -> Bucket:
        return self._buckets.find(request.call, request.operation.bucket, request.expected_owner, action)

    def list_buckets(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_ListBuckets.html"""
        parameters = request.parameters
        limit = parse_number_parameter(parameters, "max-buckets", limits.LIST_BUCKETS_MAX, limits.LIST_BUCKETS_MAX)
        if limit == 0:
            raise S3Error("InvalidArgument", fields={"ArgumentName": "max-buckets", "ArgumentValue": "0"})
        prefix = parameters.get("prefix", "")
        token = parameters.get("continuation-token")
        after = decode_token(token).decode("utf-8", "replace") if token else ""
        page = self._buckets.list(request.call, prefix, after, limit)
        region = canonical_region(parameters.get("bucket-region", ""))
        writer = Writer("ListAllMyBucketsResult")
        caller = request.call.caller
        write_owner(writer, "Owner", caller.canonical_id, caller.display_name)
        writer.open("Buckets")
        for bucket in page.buckets:
            bucket_region = self._region_of(bucket)
            if region and region != bucket_region:
                continue
            writer.raw(
                f"<Bucket><Name>{escape(bucket.name)}</Name><CreationDate>{iso_time(bucket.created_ms)}</CreationDate>"
                f"<BucketRegion>{escape(bucket_region)}</BucketRegion>"
                f"<BucketArn>{escape(_arn(bucket.name))}</BucketArn></Bucket>"
            )
        writer.close("Buckets")
        if prefix:
            writer.text("Prefix", prefix)
        if page.next_after:
            writer.text("ContinuationToken", encode_token(page.next_after.encode()))
        response = xml_response(writer)
        response.headers += _migrated_header(request, lambda: self._buckets.has_migrated(caller.canonical_id))
        return response

    def create_bucket(self, request: S3Request) -> Response:
        """In us-east-1, and only there, creating a bucket again that the caller owns is no error.

        https://docs.aws.amazon.com/AmazonS3/latest/API/API_CreateBucket.html
        """
        name = request.operation.bucket
        request.rules.check_bucket_name(name)
        self._buckets.authorize_create(request.call, name, UNREAD)
        settings = self._requested_bucket(request)
        try:
            self._buckets.create(request.call, name, settings)
        except S3Error as error:
            if (
                error.code != "BucketAlreadyOwnedByYou"
                or settings.region
                or settings.tags
                or self._region != DEFAULT_REGION
            ):
                raise
            existing = self._buckets.own(request.call, name)
            if (
                existing is None
                or (request.call.minio and not request.http.of_console)  # scripts rely on MinIO's error
                or (settings.object_lock and not existing.object_lock)
                or settings.ownership not in ("", ownership_of(existing))
            ):
                raise  # success would promise a protection that the bucket does not have
        return Response(200, [("Location", f"/{name}"), (_ARN_HEADER, _arn(name))])

    def _requested_bucket(self, request: S3Request) -> NewBucket:
        headers = request.headers
        ownership = headers.get("x-amz-object-ownership", "") and check_ownership(headers["x-amz-object-ownership"])
        acl = acl_rules.parse_acl_headers(headers)
        locked = parse_lock_enabled(headers)
        body = parse_create_bucket(request.document(limits.XML_BYTES_MAX))
        return NewBucket(self._location(request, body.location), locked, ownership, acl, body.tags)

    def with_region(self, handler: Handler) -> Handler:
        """The handler with `x-amz-bucket-region`, also in refusals: clients find a bucket's region by it."""

        def handle(request: S3Request) -> Response:
            try:
                response = handler(request)
            except S3Error as error:
                error.headers.update(self._region_header(request))
                raise
            response.headers += self._region_header(request)
            return response

        return handle

    def _region_header(self, request: S3Request) -> Headers:
        bucket = request.call.stages.bucket
        return [] if bucket is None else [("x-amz-bucket-region", self._region_of(bucket))]

    def _region_of(self, bucket: Bucket) -> str:
        return canonical_region(bucket.region) or self._region

    def _location(self, request: S3Request, constraint: str) -> str:
        """The region of a new bucket. Some clients create a bucket before each write, with a region of their own: they
        get BucketAlreadyOwnedByYou, which they ignore, and not an error about the region."""
        try:
            return check_location(constraint, self._regions)
        except S3Error:
            if request.call.minio:
                return ""
            name = request.operation.bucket
            if self._buckets.own(request.call, name) is None:
                raise
            raise S3Error("BucketAlreadyOwnedByYou", fields={"BucketName": name}) from None

    def head_bucket(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_HeadBucket.html"""
        bucket = self._find(request, "s3:ListBucket")
        migrated = _migrated_header(request, lambda: self._buckets.is_migrated(bucket))
        return Response(200, [(_ARN_HEADER, _arn(bucket.name)), XML_CONTENT_TYPE, *migrated])

    def delete_bucket(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_DeleteBucket.html"""
        self._buckets.delete(request.call, request.operation.bucket, request.expected_owner)
        return no_content()

    def get_bucket_location(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetBucketLocation.html"""
        bucket = self._find(request, "s3:GetBucketLocation")
        region = bucket.region or self._region
        writer = Writer("LocationConstraint")
        if region != DEFAULT_REGION:
            writer.raw(escape(region))
        return xml_response(writer)

    def get_bucket_versioning(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetBucketVersioning.html"""
        bucket = self._find(request, "s3:GetBucketVersioning")
        return xml_response(versioning_document(bucket.versioning))

    def put_bucket_versioning(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutBucketVersioning.html"""
        self._find(request, "s3:PutBucketVersioning")  # before the body is read
        versioning = parse_versioning(request.document(limits.XML_BYTES_MAX))
        self._buckets.set_versioning(request.call, request.operation.bucket, request.expected_owner, versioning)
        return Response(200, [])


# ACLs of buckets and objects.


class AclHandlers:
    """Handles bucket and object ACLs. `name_of`: gives an account's display name by its canonical id, "" for none."""

    def __init__(self, access: BucketAccess, acls: ObjectAcls, name_of: Callable[[str], str]) -> None:
        self._access = access
        self._acls = acls
        self._name_of = name_of

    def get_bucket_acl(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetBucketAcl.html"""
        found = self._access.get_acl(request.call, request.bucket_ref())
        return self._acl_response(found.owner, found.grants, [])

    def put_bucket_acl(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutBucketAcl.html"""
        self._access.put_acl(request.call, request.bucket_ref(), lambda: _requested_acl(request))
        return Response(200)

    def get_object_acl(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetObjectAcl.html"""
        found = self._acls.get(request.call, request.target())
        return self._acl_response(found.owner, found.grants, version_id_header(request, found.version))

    def put_object_acl(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutObjectAcl.html"""
        version = self._acls.put(request.call, request.target(), lambda: _requested_acl(request))
        return Response(200, version_id_header(request, version))

    def _acl_response(self, owner: str, grants: Iterable[Grant], headers: Headers) -> Response:
        return document_response(acl_rules.write_acl_document(owner, grants, self._name_of), headers)


def _requested_acl(request: S3Request) -> AclRequest:
    """The ACL in the headers or in the body. Raises UnexpectedContent for both, MissingSecurityHeader for neither."""
    acl = acl_rules.parse_acl_headers(request.headers)
    body = request.document(limits.XML_BYTES_MAX)
    if acl is None:
        if not body:
            raise S3Error("MissingSecurityHeader", fields={"MissingHeaderName": "x-amz-acl"})
        return acl_rules.parse_acl_document(body)
    if body.strip():
        raise S3Error("UnexpectedContent")
    return acl


# Bucket policies.


def _policy_call(request: S3Request) -> RequestContext:
    """The console shows, previews and edits the policy in effect, by AWS's rules."""
    return request.call._replace(minio=False) if request.http.of_console else request.call


class PolicyHandlers:
    def __init__(self, policies: BucketPolicies) -> None:
        self._policies = policies

    def get_bucket_policy(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetBucketPolicy.html"""
        text = self._policies.get(_policy_call(request), request.bucket_ref())
        return Response(200, [("Content-Type", "application/json")], (text,), len(text))

    def put_bucket_policy(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutBucketPolicy.html"""
        may_lock_out = request.headers.get("x-amz-confirm-remove-self-bucket-access", "").lower() == "true"
        self._policies.put(
            _policy_call(request),
            request.bucket_ref(),
            lambda: request.document(limits.BUCKET_POLICY_BYTES_MAX),
            lock_out=may_lock_out,
        )
        return no_content()

    def delete_bucket_policy(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_DeleteBucketPolicy.html"""
        self._policies.delete(request.call, request.bucket_ref())
        return no_content()

    def get_bucket_policy_status(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetBucketPolicyStatus.html"""
        writer = Writer("PolicyStatus")
        writer.flag("IsPublic", self._policies.is_public(request.call, request.bucket_ref()))
        return xml_response(writer)


# Object ownership and public access blocks.


class PublicAccessHandlers:
    def __init__(self, access: BucketAccess) -> None:
        self._access = access

    def get_bucket_ownership_controls(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetBucketOwnershipControls.html"""
        found = self._access.get_ownership(request.call, request.bucket_ref())
        return document_response(acl_rules.ownership_document(found))

    def put_bucket_ownership_controls(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutBucketOwnershipControls.html"""
        self._access.put_ownership(
            request.call,
            request.bucket_ref(),
            lambda: acl_rules.parse_ownership(request.document(limits.XML_BYTES_MAX)),
        )
        return Response(200)

    def delete_bucket_ownership_controls(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_DeleteBucketOwnershipControls.html"""
        self._access.delete_ownership(request.call, request.bucket_ref())
        return no_content()

    def get_public_access_block(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetPublicAccessBlock.html"""
        return document_response(
            acl_rules.public_access_block_document(self._access.get_block(request.call, request.bucket_ref()))
        )

    def put_public_access_block(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutPublicAccessBlock.html"""
        self._access.put_block(
            request.call,
            request.bucket_ref(),
            lambda: acl_rules.parse_public_access_block(request.document(limits.XML_BYTES_MAX)),
        )
        return Response(200)

    def delete_public_access_block(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_DeletePublicAccessBlock.html"""
        self._access.delete_block(request.call, request.bucket_ref())
        return no_content()


# Configurations that are stored and returned as XML documents. Their handlers differ in nothing but the kind.


def config_handlers(configs: BucketConfigs) -> dict[str, Handler]:
    """Handlers by operation name. https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetBucketCors.html and others"""
    single = {
        name: partial(handle, SingleConfigHandlers(configs, kind))
        for name, (kind, handle) in _SINGLE_CONFIG_OPERATIONS.items()
    }
    named = {
        name: partial(handle, NamedConfigHandlers(configs, kind))
        for name, (kind, handle) in _NAMED_CONFIG_OPERATIONS.items()
    }
    return {**single, **named}


class SingleConfigHandlers:
    """Get, Put and Delete of a kind of configuration of which a bucket has one."""

    def __init__(self, configs: BucketConfigs, kind: ConfigKind) -> None:
        self._configs = configs
        self._kind = kind

    def get(self, request: S3Request) -> Response:
        """200 with the stored document."""
        return document_response(self._configs.get(request.call, request.bucket_ref(), self._kind))

    def put(self, request: S3Request) -> Response:
        """200, but 204 for tags."""
        self._configs.put(
            request.call, request.bucket_ref(), self._kind, lambda: request.document(limits.XML_BYTES_MAX)
        )
        return no_content() if self._kind is buckets.TAGGING else Response(200)

    def delete(self, request: S3Request) -> Response:
        """204, even if there was none."""
        self._configs.delete(request.call, request.bucket_ref(), self._kind)
        return no_content()


class NamedConfigHandlers:
    """Get, Put, Delete and List of a kind of configuration of which a bucket has several, each with an id."""

    def __init__(self, configs: BucketConfigs, kind: NamedConfigKind) -> None:
        self._configs = configs
        self._kind = kind

    def get(self, request: S3Request) -> Response:
        """200 with the stored document."""
        return document_response(
            self._configs.get_named(request.call, request.bucket_ref(), self._kind, _config_id(request))
        )

    def put(self, request: S3Request) -> Response:
        self._configs.put_named(
            request.call,
            request.bucket_ref(),
            self._kind,
            _config_id(request),
            lambda: request.document(limits.XML_BYTES_MAX),
        )
        return no_content()

    def delete(self, request: S3Request) -> Response:
        self._configs.delete_named(request.call, request.bucket_ref(), self._kind, _config_id(request))
        return no_content()

    def list(self, request: S3Request) -> Response:
        """200 with a page of NAMED_CONFIGS_PAGE documents, sorted by id."""
        token = request.parameters.get("continuation-token", "")
        after = decode_token(token).decode("utf-8", "replace") if token else ""
        page = self._configs.list_named(request.call, request.bucket_ref(), self._kind, after)
        writer = Writer(self._kind.listed)
        if token:
            writer.text("ContinuationToken", token)
        writer.flag("IsTruncated", bool(page.next_after))
        if page.next_after:
            writer.text("NextContinuationToken", encode_token(page.next_after.encode()))
        for document in page.documents:
            writer.raw(document.decode().removeprefix(DECLARATION))
        return xml_response(writer)


def _config_id(request: S3Request) -> str:
    """The query's `id`. Raises InvalidArgument if it is missing or too long."""
    config_id = request.parameters.get("id", "")
    if not 1 <= len(config_id) <= limits.CONFIG_ID_CHARS_MAX:
        raise S3Error(
            "InvalidArgument", "Invalid id specified.", fields={"ArgumentName": "id", "ArgumentValue": config_id}
        )
    return config_id


_SINGLE_CONFIG_OPERATIONS: Final[
    Mapping[str, tuple[ConfigKind, Callable[[SingleConfigHandlers, S3Request], Response]]]
] = {
    "GetBucketCors": (buckets.CORS, SingleConfigHandlers.get),
    "PutBucketCors": (buckets.CORS, SingleConfigHandlers.put),
    "DeleteBucketCors": (buckets.CORS, SingleConfigHandlers.delete),
    "GetBucketEncryption": (buckets.ENCRYPTION, SingleConfigHandlers.get),
    "PutBucketEncryption": (buckets.ENCRYPTION, SingleConfigHandlers.put),
    "DeleteBucketEncryption": (buckets.ENCRYPTION, SingleConfigHandlers.delete),
    "GetBucketReplication": (buckets.REPLICATION, SingleConfigHandlers.get),
    "GetBucketTagging": (buckets.TAGGING, SingleConfigHandlers.get),
    "PutBucketTagging": (buckets.TAGGING, SingleConfigHandlers.put),
    "DeleteBucketTagging": (buckets.TAGGING, SingleConfigHandlers.delete),
    "GetBucketWebsite": (buckets.WEBSITE, SingleConfigHandlers.get),
    "PutBucketWebsite": (buckets.WEBSITE, SingleConfigHandlers.put),
    "DeleteBucketWebsite": (buckets.WEBSITE, SingleConfigHandlers.delete),
    "GetBucketAbac": (buckets.ABAC, SingleConfigHandlers.get),
    "PutBucketAbac": (buckets.ABAC, SingleConfigHandlers.put),
    "GetBucketAccelerateConfiguration": (buckets.ACCELERATE, SingleConfigHandlers.get),
    "PutBucketAccelerateConfiguration": (buckets.ACCELERATE, SingleConfigHandlers.put),
    "GetBucketRequestPayment": (buckets.PAYMENT, SingleConfigHandlers.get),
    "PutBucketRequestPayment": (buckets.PAYMENT, SingleConfigHandlers.put),
}
"""Operations on configurations of which a bucket has one. Those without Delete have a default in place of none."""

_NAMED_CONFIG_OPERATIONS: Final[
    Mapping[str, tuple[NamedConfigKind, Callable[[NamedConfigHandlers, S3Request], Response]]]
] = {
    "GetBucketAnalyticsConfiguration": (buckets.ANALYTICS, NamedConfigHandlers.get),
    "PutBucketAnalyticsConfiguration": (buckets.ANALYTICS, NamedConfigHandlers.put),
    "DeleteBucketAnalyticsConfiguration": (buckets.ANALYTICS, NamedConfigHandlers.delete),
    "ListBucketAnalyticsConfigurations": (buckets.ANALYTICS, NamedConfigHandlers.list),
    "GetBucketIntelligentTieringConfiguration": (buckets.TIERING, NamedConfigHandlers.get),
    "PutBucketIntelligentTieringConfiguration": (buckets.TIERING, NamedConfigHandlers.put),
    "DeleteBucketIntelligentTieringConfiguration": (buckets.TIERING, NamedConfigHandlers.delete),
    "ListBucketIntelligentTieringConfigurations": (buckets.TIERING, NamedConfigHandlers.list),
    "GetBucketInventoryConfiguration": (buckets.INVENTORY, NamedConfigHandlers.get),
    "PutBucketInventoryConfiguration": (buckets.INVENTORY, NamedConfigHandlers.put),
    "DeleteBucketInventoryConfiguration": (buckets.INVENTORY, NamedConfigHandlers.delete),
    "ListBucketInventoryConfigurations": (buckets.INVENTORY, NamedConfigHandlers.list),
    "GetBucketMetricsConfiguration": (buckets.METRICS, NamedConfigHandlers.get),
    "PutBucketMetricsConfiguration": (buckets.METRICS, NamedConfigHandlers.put),
    "DeleteBucketMetricsConfiguration": (buckets.METRICS, NamedConfigHandlers.delete),
    "ListBucketMetricsConfigurations": (buckets.METRICS, NamedConfigHandlers.list),
}
"""Operations on configurations of which a bucket has several, each with an id."""


# Configurations that background work acts on: lifecycle, notifications, access logs.


TRANSITION_MINIMUM_HEADER: Final = "x-amz-transition-default-minimum-object-size"
_MINIMUM_DEFAULT: Final = "all_storage_classes_128K"
_MINIMUMS: Final = frozenset({_MINIMUM_DEFAULT, MINIMUM_SIZE_VARIES.decode()})


class RuleConfigDeps(NamedTuple):
    """The dependencies of the lifecycle and notification handlers.

    `storage_classes`: those a lifecycle rule may move objects to. `arns`: of the configured notification targets.
    `allows_target(arn, owner)`: whether the buckets of an account may use one.
    """

    configs: RuleConfigs
    storage_classes: Container[str]
    arns: Collection[str]
    extensions: Callable[[], Extensions] = lambda: Extensions.OFF
    allows_target: Callable[[str, str], bool] = lambda _arn, _owner: True


class LifecycleHandlers:
    """Handles lifecycle configurations. `storage_classes`: those a rule may move objects to."""

    def __init__(
        self, configs: RuleConfigs, storage_classes: Container[str], extensions: Callable[[], Extensions]
    ) -> None:
        self._extensions = extensions
        self._configs = configs
        self._storage_classes = storage_classes

    def get_bucket_lifecycle_configuration(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetBucketLifecycleConfiguration.html"""
        bucket = self._configs.get(request.call, bucket_for_action(request, "s3:GetLifecycleConfiguration"))
        document = bucket.configs.get("lifecycle")
        if document is None:
            raise S3Error("NoSuchLifecycleConfiguration", fields={"BucketName": bucket.name})
        return document_response(document, [(TRANSITION_MINIMUM_HEADER, transition_minimum(bucket))])

    def put_bucket_lifecycle_configuration(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutBucketLifecycleConfiguration.html"""
        minimum = request.headers.get(TRANSITION_MINIMUM_HEADER, _MINIMUM_DEFAULT)
        if minimum not in _MINIMUMS:
            raise S3Error("InvalidRequest", f"Invalid TransitionDefaultMinimumObjectSize found: {minimum[:64]}")

        def documents(bucket: Bucket) -> Mapping[str, bytes | None]:
            body = request.document(limits.LIFECYCLE_BYTES_MAX)
            document = lifecycle.normalize_lifecycle(body, self._storage_classes.__contains__, self._extensions())
            if bucket.object_lock:
                lifecycle.check_fits_object_lock(document)
            return {
                "lifecycle": document,
                MINIMUM_SIZE_CONFIG_KIND: None if minimum == _MINIMUM_DEFAULT else minimum.encode(),
            }

        self._configs.put(request.call, bucket_for_action(request, "s3:PutLifecycleConfiguration"), documents)
        return Response(200, [(TRANSITION_MINIMUM_HEADER, minimum)])

    def delete_bucket_lifecycle(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_DeleteBucketLifecycle.html"""
        removed = {"lifecycle": None, MINIMUM_SIZE_CONFIG_KIND: None}
        self._configs.put(request.call, bucket_for_action(request, "s3:PutLifecycleConfiguration"), lambda _: removed)
        return no_content()


class NotificationHandlers:
    """Handles notification configurations."""

    def __init__(self, deps: RuleConfigDeps) -> None:
        self._extensions = deps.extensions
        self._configs = deps.configs
        self._arns = frozenset(deps.arns)
        self._allows_target = deps.allows_target

    def get_bucket_notification_configuration(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetBucketNotificationConfiguration.html"""
        bucket = self._configs.get(request.call, bucket_for_action(request, "s3:GetBucketNotification"))
        return stored_or_empty_response(bucket.configs.get("notification"), "NotificationConfiguration")

    def put_bucket_notification_configuration(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutBucketNotificationConfiguration.html"""

        def documents(bucket: Bucket) -> Mapping[str, bytes | None]:
            body = request.document(limits.XML_BYTES_MAX)
            arns = {arn for arn in self._arns if self._allows_target(arn, bucket.owner)}
            return {"notification": notifications.normalize_notifications(body, arns, self._extensions())}

        self._configs.put(request.call, bucket_for_action(request, "s3:PutBucketNotification"), documents)
        return Response(200)


class LoggingHandlers:
    def __init__(self, configs: RuleConfigs) -> None:
        self._configs = configs

    def get_bucket_logging(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetBucketLogging.html"""
        bucket = self._configs.get(request.call, bucket_for_action(request, "s3:GetBucketLogging"))
        return stored_or_empty_response(bucket.configs.get("logging"), "BucketLoggingStatus")

    def put_bucket_logging(self, request: S3Request) -> Response:
        """The target bucket must exist, in the same account and region. Its permission for the log's delivery is
        checked at each delivery, so its policy may be set later.

        https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutBucketLogging.html
        """

        def documents(bucket: Bucket) -> Mapping[str, bytes | None]:
            normalized = access_log.normalize_logging(request.document(limits.XML_BYTES_MAX))
            if normalized is None:
                return {"logging": None}
            document, rule = normalized
            target = self._configs.find_bucket(rule.bucket)
            if target is None:
                message = "The target bucket for logging does not exist"
                raise S3Error("InvalidTargetBucketForLogging", message, fields={"TargetBucket": rule.bucket})
            if target.owner != bucket.owner:
                message = "The owner for the bucket to be logged and the target bucket must be the same."
                raise S3Error("InvalidTargetBucketForLogging", message, fields={"TargetBucket": rule.bucket})
            if canonical_region(target.region) != canonical_region(bucket.region):
                raise S3Error("CrossLocationLoggingProhibitted", fields={"TargetBucketLocation": target.region})
            if rule.granted and ownership_of(target) == BUCKET_OWNER_ENFORCED:
                raise S3Error(
                    "InvalidArgument",
                    "TargetGrants requires a target bucket with ACLs enabled, but its ownership is "
                    "BucketOwnerEnforced.",
                )
            return {"logging": document}

        self._configs.put(request.call, bucket_for_action(request, "s3:PutBucketLogging"), documents)
        return Response(200)


def bucket_for_action(request: S3Request, action: str) -> ConfigRequest:
    """The request's bucket, and the permission that the operation needs."""
    return ConfigRequest(request.operation.bucket, action, request.expected_owner)


def stored_or_empty_response(document: bytes | None, root: str) -> Response:
    """200 with the stored document, or with an empty `root` element."""
    return xml_response(Writer(root)) if document is None else document_response(document)


def transition_minimum(bucket: Bucket) -> str:
    """The value of `x-amz-transition-default-minimum-object-size`: as set for the bucket, else the default."""
    return bucket.configs.get(MINIMUM_SIZE_CONFIG_KIND, _MINIMUM_DEFAULT.encode()).decode()


def rule_config_handlers(deps: RuleConfigDeps) -> dict[str, Handler]:
    """Handlers by operation name."""
    rules = LifecycleHandlers(deps.configs, deps.storage_classes, deps.extensions)
    events = NotificationHandlers(deps)
    logs = LoggingHandlers(deps.configs)
    return {
        "DeleteBucketLifecycle": rules.delete_bucket_lifecycle,
        "GetBucketLifecycleConfiguration": rules.get_bucket_lifecycle_configuration,
        "GetBucketNotificationConfiguration": events.get_bucket_notification_configuration,
        "GetBucketLogging": logs.get_bucket_logging,
        "PutBucketLogging": logs.put_bucket_logging,
        "PutBucketLifecycleConfiguration": rules.put_bucket_lifecycle_configuration,
        "PutBucketNotificationConfiguration": events.put_bucket_notification_configuration,
    }
