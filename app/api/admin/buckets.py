"""Endpoints of buckets: owner, usage, limits, storage class, lifecycle status and redundancy.

Accounts see their own buckets. The operator's account sees all, or with ?account= those of one account.
"""

from collections.abc import Mapping
from dataclasses import asdict, replace
from typing import Annotated, Any, Final

from pydantic import Field

from app.api.admin.endpoints import ACCOUNT_SCOPE, SYSTEM_SCOPE, AdminRequest, Endpoint, Shape, UntypedResponse
from app.core.cluster import Limits
from app.core.cluster.state import SCOPE_ACCOUNT, SCOPE_ALL, SCOPE_BUCKET, Scope
from app.core.errors import Corrupt, S3Error
from app.core.limits import BUCKET_POLICY_BYTES_MAX, BUCKETS_PAGE_MAX, LIFECYCLE_BYTES_MAX, LIMIT_MAX
from app.core.model import Versioning, iso_time_or_empty
from app.core.s3.acl import ORIGINAL_POLICY_CONFIG
from app.core.s3.notifications import WATCH_CONFIG
from app.core.s3.replication import ACTIVE_CONFIG
from app.core.s3.versions import SHARED_CONFIG
from app.services.auth.access_preview import Access, AccessPreviewer, Extent
from app.services.auth.acls import is_public
from app.services.auth.authorization import Authorizer
from app.services.background.lifecycle import LifecycleStatus
from app.services.background.lifecycle_preview import LifecyclePreviewer
from app.services.deferred.principals import PRINCIPAL_SUFFIX
from app.services.healing.redundancy import BucketRedundancyChecker
from app.services.limits import BucketSummaries, BucketSummary, LimitSettings
from app.services.storage.storage_classes import BucketProfiles

# The storage class that a bucket uses in place of STANDARD.


class BucketProfileShape(Shape):
    """The storage class of a bucket. `storage_class`: stores the bucket's STANDARD objects; "" if none is set."""

    storage_class: str


_PROFILE: Final = "/buckets/{bucket}/profile"


def bucket_profile_endpoints(profiles: BucketProfiles) -> list[Endpoint]:
    """Gateways serve them."""

    def get(request: AdminRequest) -> BucketProfileShape:
        return BucketProfileShape(storage_class=profiles.get(request.path_parameters["bucket"]))

    def put(request: AdminRequest) -> None:
        profiles.put(request.path_parameters["bucket"], request.body.storage_class)

    def delete(request: AdminRequest) -> None:
        profiles.delete(request.path_parameters["bucket"])

    return [
        Endpoint(
            "GET",
            _PROFILE,
            "GetBucketProfile",
            "Get the storage class that stores a bucket's STANDARD objects.",
            get,
            SYSTEM_SCOPE,
            response=BucketProfileShape,
        ),
        Endpoint(
            "PUT",
            _PROFILE,
            "PutBucketProfile",
            "Set the storage class that stores a bucket's new STANDARD objects.",
            put,
            SYSTEM_SCOPE,
            body=BucketProfileShape,
        ),
        Endpoint(
            "DELETE",
            _PROFILE,
            "DeleteBucketProfile",
            "Reset the storage class of a bucket's new STANDARD objects to STANDARD.",
            delete,
            SYSTEM_SCOPE,
        ),
    ]


# Quotas and rate limits of accounts, buckets and the whole system.


_Amount = Annotated[int, Field(ge=0, le=LIMIT_MAX)]


class LimitsShape(Shape):
    """Quotas and rate limits; 0 means no limit. `bytes`, `objects`: quotas on all stored versions. `bytes_per_s`: the
    combined rate of request and response bodies."""

    bytes: _Amount = 0
    objects: _Amount = 0
    requests_per_s: _Amount = 0
    bytes_per_s: _Amount = 0


class ScopeLimitsShape(LimitsShape):
    """The limits of one account, one bucket, or the whole system (`kind`: all, `name`: "")."""

    kind: str
    name: str


class AllLimitsShape(Shape):
    """All limits, sorted by kind and name."""

    limits: list[ScopeLimitsShape]


def limits_shape(limits: Limits) -> LimitsShape:
    return LimitsShape(
        bytes=limits.bytes, objects=limits.objects, requests_per_s=limits.requests_per_s, bytes_per_s=limits.bytes_per_s
    )


def limit_endpoints(settings: LimitSettings) -> list[Endpoint]:
    """Nodes that can change the control state serve them."""

    def list_limits(request: AdminRequest) -> AllLimitsShape:
        limits_by_scope = [
            ScopeLimitsShape(kind=scope.kind, name=scope.name, **limits_shape(limits).model_dump())
            for scope, limits in settings.all()
        ]
        return AllLimitsShape(limits=limits_by_scope)

    listing = Endpoint(
        "GET",
        "/limits",
        "ListLimits",
        "List all quotas and rate limits.",
        list_limits,
        SYSTEM_SCOPE,
        response=AllLimitsShape,
    )
    return [
        listing,
        *(one for kind in (SCOPE_ACCOUNT, SCOPE_BUCKET, SCOPE_ALL) for one in _limit_endpoints_of_kind(settings, kind)),
    ]


_ARTICLES: Final = {SCOPE_ACCOUNT: "an", SCOPE_BUCKET: "a"}
_PATHS: Final = {
    SCOPE_ACCOUNT: "/limits/account/{name}",
    SCOPE_BUCKET: "/limits/bucket/{name}",
    SCOPE_ALL: "/limits/all",
}


def _limit_endpoints_of_kind(settings: LimitSettings, kind: str) -> list[Endpoint]:
    """An account may read its own limits. All else is for the operator's account."""

    def scope(request: AdminRequest) -> Scope:
        return Scope(kind, request.path_parameters.get("name", ""))

    def get(request: AdminRequest) -> LimitsShape:
        target = scope(request)
        if kind == SCOPE_ACCOUNT and not request.call.caller.root and target.name != request.account:
            raise S3Error("AccessDenied")
        return limits_shape(settings.get(target))

    def put(request: AdminRequest) -> None:
        settings.put(scope(request), Limits(**request.body.model_dump()))

    def delete(request: AdminRequest) -> None:
        settings.delete(scope(request))

    path, whose = _PATHS[kind], "the whole system" if kind == SCOPE_ALL else f"{_ARTICLES[kind]} {kind}"
    scope_of_get = ACCOUNT_SCOPE if kind == SCOPE_ACCOUNT else SYSTEM_SCOPE
    endpoints = [
        Endpoint(
            "GET",
            path,
            "GetLimits",
            f"Get the quotas and rate limits of {whose}.",
            get,
            scope_of_get,
            response=LimitsShape,
        ),
        Endpoint(
            "PUT",
            path,
            "PutLimits",
            f"Replace the quotas and rate limits of {whose}.",
            put,
            SYSTEM_SCOPE,
            body=LimitsShape,
        ),
        Endpoint(
            "DELETE", path, "DeleteLimits", f"Remove the quotas and rate limits of {whose}.", delete, SYSTEM_SCOPE
        ),
    ]
    if kind == SCOPE_ALL:
        return endpoints
    return [replace(one, operation=f"{one.action}Of{kind.capitalize()}") for one in endpoints]


# Buckets.


class BucketShape(Shape):
    """A bucket with its usage and limits. `owner`: the account's name. `objects`: number of versions, including delete
    markers. `bytes`: size of all versions. `part_bytes`: size of the parts of incomplete multipart uploads.
    `snapshot_bytes`: size of the data that only snapshots hold. `limits`: the bucket's own limits, without its
    account's. `versioning`: "Enabled", "Suspended" or "". `public`: the policy or the ACL allows public access.
    `configurations`: the configurations that the bucket has, such as "cors". `objects_without_markers`: null unless
    the list was requested with `count=true`, and for a bucket that has not been counted yet or is too large."""

    name: str
    owner: str
    created: str
    objects: int
    objects_without_markers: int | None
    bytes: int
    part_bytes: int
    snapshot_bytes: int
    limits: LimitsShape
    versioning: str
    public: bool
    configurations: list[str]


class BucketPageShape(Shape):
    """A page of buckets. `next`: the value of `after` for the next page, "" on the last one."""

    buckets: list[BucketShape]
    next: str


def bucket_endpoints(overview: BucketSummaries) -> list[Endpoint]:
    """Nodes with the metadata database serve them."""

    def list_buckets(request: AdminRequest) -> BucketPageShape:
        limit = _parse_page_limit(request.query.get("limit", str(BUCKETS_PAGE_MAX)))
        prefix, after = request.query.get("prefix", ""), request.query.get("after", "")
        found = overview.page(account_filter(request), prefix, after, limit + 1)  # one more, to see if a page follows
        next_after = found[limit - 1].bucket.name if len(found) > limit else ""
        found = found[:limit]
        counts: list[int | None] = [None] * len(found)
        if request.query.get("count") == "true":
            counts = overview.count_objects(found)
        return BucketPageShape(buckets=list(map(_bucket_shape, found, counts)), next=next_after)

    def get(request: AdminRequest) -> BucketShape:
        return _bucket_shape(overview.bucket(account_filter(request), request.path_parameters["bucket"]))

    query = {
        "limit": f"buckets per page, 1..{BUCKETS_PAGE_MAX}",
        "after": "list buckets after this name: `next` from the previous page",
        "prefix": "only buckets whose names start with this prefix",
        "count": "true: also count the versions that are not delete markers",
    }
    summary = "List buckets by name, with their usage and limits."
    return [
        Endpoint("GET", "/buckets", "ListBuckets", summary, list_buckets, response=BucketPageShape, query=query),
        Endpoint(
            "GET",
            "/buckets/{bucket}",
            "GetBucket",
            "Get a bucket with its usage and limits.",
            get,
            response=BucketShape,
        ),
    ]


def account_filter(request: AdminRequest) -> str:
    """Name of the account whose buckets the caller may see, "" for all."""
    return "" if request.call.caller.root and "account" not in request.query else request.account


def _parse_page_limit(text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) < 4 and 1 <= int(text) <= BUCKETS_PAGE_MAX):
        raise S3Error("InvalidRequest", f"limit must be 1..{BUCKETS_PAGE_MAX}.")
    return int(text)


def _bucket_shape(summary: BucketSummary, without_markers: int | None = None) -> BucketShape:
    bucket, usage = summary.bucket, summary.usage
    return BucketShape(
        name=bucket.name,
        owner=summary.owner,
        created=iso_time_or_empty(bucket.created_ms),
        objects=usage.objects,
        objects_without_markers=without_markers,
        bytes=usage.bytes,
        part_bytes=usage.part_bytes,
        snapshot_bytes=usage.snapshot_bytes,
        limits=limits_shape(summary.limits),
        versioning="" if bucket.versioning is Versioning.OFF else bucket.versioning.value,
        public=is_public(bucket),
        configurations=sorted(
            {kind for kind in bucket.configs if not kind.endswith(PRINCIPAL_SUFFIX)}
            - {SHARED_CONFIG, ACTIVE_CONFIG, ORIGINAL_POLICY_CONFIG, WATCH_CONFIG}
        ),
    )


# Lifecycle rules.


def lifecycle_endpoints(lifecycle: LifecycleStatus) -> list[Endpoint]:
    """Nodes with the metadata database serve them."""
    return [
        Endpoint(
            "GET",
            "/lifecycle/{bucket}",
            "GetLifecycleStatus",
            "Get a bucket's lifecycle rules, with the counts of the last pass.",
            lambda request: UntypedResponse(dict(lifecycle.status(request.path_parameters["bucket"]))),
            SYSTEM_SCOPE,
            response=UntypedResponse,
        ),
        Endpoint(
            "POST",
            "/lifecycle/{bucket}/dry-run",
            "DryRunLifecycle",
            "List what a lifecycle pass would do now, without doing it.",
            lambda request: UntypedResponse(dict(lifecycle.dry_run(request.path_parameters["bucket"]))),
            SYSTEM_SCOPE,
            response=UntypedResponse,
        ),
    ]


# Previews: what lifecycle rules and policies would do, before they are stored.


class LifecyclePreviewBody(Shape):
    """A request to preview lifecycle rules.

    `configuration`: rules as `aws s3api get-bucket-lifecycle-configuration` prints them, or as XML; without it, the
    rules that the bucket has.
    """

    configuration: dict[str, Any] | str | None = None


class LifecycleEffectShape(Shape):
    """One action that a rule would perform now. `action`: expire (delete permanently), hide (add a delete marker and
    keep the version), expire-noncurrent, remove-marker, transition (to `storage_class`) or abort-upload. `examples`:
    some of the affected keys."""

    rule: str
    action: str
    storage_class: str
    count: int
    bytes: int
    examples: list[str]


class LifecyclePreviewShape(Shape):
    """The effects that lifecycle rules would have now.

    `checked`: versions and uploads that the rules were applied to. `complete`: everything that the rules select was
    checked; otherwise every count is a lower bound.
    """

    effects: list[LifecycleEffectShape]
    checked: int
    complete: bool


class AccessPreviewBody(Shape):
    """A request to preview a bucket policy.

    `policy`: a bucket policy as text, "" for none; without it, the policy that the bucket has.
    """

    policy: Annotated[str, Field(max_length=4 * BUCKET_POLICY_BYTES_MAX)] | None = None


class FaultShape(Shape):
    """The faulty part of a policy: characters `start` to `end`, counted from 0, beginning at `line` and `column`,
    counted from 1."""

    message: str
    start: int
    end: int
    line: int
    column: int


class ExtentShape(Shape):
    """The keys to which a permission applies.

    `kind`: all, none, only (keys that match the patterns) or except (keys that do not match them).
    """

    kind: str
    patterns: list[str]


class AccessShape(Shape):
    """Whether a principal may list, read, write and delete objects or their versions, under the current and the
    proposed policy. `kind`: everybody, account, user or role. `own`: the principal is the caller. `elsewhere`: it also
    needs permission from its own account."""

    kind: str
    name: str
    arn: str
    own: bool
    elsewhere: bool
    now: dict[str, ExtentShape]
    after: dict[str, ExtentShape]


class AccessPreviewShape(Shape):
    """Access to a bucket under the current and a proposed policy. `fault`: why the policy is invalid; nothing else is
    reported in that case. `locks_out`: the caller could not change the policy again. `refused`: the policy is public,
    and the bucket's public access block rejects it. `others`: principals in the policies that are not evaluated, such
    as sessions."""

    fault: FaultShape | None
    locks_out: bool
    refused: bool
    access: list[AccessShape]
    others: list[str]


def preview_endpoints(
    overview: BucketSummaries, lifecycle: LifecyclePreviewer, access: AccessPreviewer, guard: Authorizer
) -> list[Endpoint]:
    """Nodes with the metadata database serve them."""

    def preview_lifecycle(request: AdminRequest) -> LifecyclePreviewShape:
        bucket = overview.bucket(account_filter(request), request.path_parameters["bucket"]).bucket
        found = lifecycle.preview(bucket, request.body.configuration)
        for effect in found.effects:
            effect.examples = [
                key for key in effect.examples if guard.may_list_key(request.call, bucket, key.encode(), b"")
            ]
        return LifecyclePreviewShape(**asdict(found))

    def preview_access(request: AdminRequest) -> AccessPreviewShape:
        account = account_filter(request)
        bucket = overview.bucket(account, request.path_parameters["bucket"]).bucket
        found = access.preview(request.call, bucket, request.body.policy, everyone=not account)
        return AccessPreviewShape(
            fault=None if found.fault is None else FaultShape(**found.fault._asdict()),
            locks_out=found.locks_out,
            refused=found.refused,
            access=[_access_shape(one) for one in found.access],
            others=list(found.others),
        )

    return [
        Endpoint(
            "POST",
            "/buckets/{bucket}/lifecycle-preview",
            "PreviewLifecycle",
            "Count what lifecycle rules would do now, without storing them.",
            preview_lifecycle,
            body=LifecyclePreviewBody,
            response=LifecyclePreviewShape,
            only_reads=True,
            body_bytes_max=LIFECYCLE_BYTES_MAX,
        ),
        Endpoint(
            "POST",
            "/buckets/{bucket}/access-preview",
            "PreviewBucketAccess",
            "Show which principals may list, read, write and delete in a bucket, under the current and a proposed "
            "policy.",
            preview_access,
            body=AccessPreviewBody,
            response=AccessPreviewShape,
            only_reads=True,
        ),
    ]


def _access_shape(access: Access) -> AccessShape:
    def extents(found: Mapping[str, Extent]) -> dict[str, ExtentShape]:
        return {name: ExtentShape(kind=one.kind, patterns=list(one.patterns)) for name, one in found.items()}

    return AccessShape(**access._asdict() | {"now": extents(access.now), "after": extents(access.after)})


# Redundancy.


def redundancy_endpoints(redundancy: BucketRedundancyChecker) -> list[Endpoint]:
    """The node agent of a gateway serves it: only there are both the metadata database and the devices known."""

    def get(request: AdminRequest) -> UntypedResponse:
        bucket = request.query.get("bucket", "")
        if not bucket:
            raise S3Error("InvalidRequest", "bucket is missing.")
        try:
            return UntypedResponse(redundancy.check(bucket, request.query.get("after", "")))
        except Corrupt as error:
            raise S3Error("InvalidRequest", str(error)) from error

    return [
        Endpoint(
            "GET",
            "/cluster/redundancy",
            "GetRedundancy",
            "Count the chunks of a bucket by redundancy, a limited number in each call.",
            get,
            SYSTEM_SCOPE,
            response=UntypedResponse,
            query={"bucket": "name of the bucket", "after": "continuation marker: `after` from the previous response"},
        )
    ]
