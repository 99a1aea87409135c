"""Endpoints of the second site. Manual: docs/reference/second-site.md"""

from base64 import b64decode
from collections.abc import Callable
from typing import Final, Protocol

from pydantic import Field

from app.api.admin.endpoints import SYSTEM_FIELDS, AdminRequest, Endpoint, Shape, build_endpoints
from app.api.admin.harm import HarmShape, allowed_kinds, harm_shapes
from app.core.cluster.site_status import FollowRequest, PromoteRequest, SitePreview, SiteStatus
from app.core.errors import CommandRefused, S3Error
from app.core.limits import REMOTE_CERTIFICATES_CHARS_MAX

_SITE: Final = "/site"
_RATE_MAX: Final = 2**50


class SiteShape(Shape):
    """The status of the second site, which is the same at both.

    `role`: primary, follower, handover (a primary during a planned switch), former (a primary whose follower was
    promoted by force), or an empty string. `other_site`: its S3 endpoint, if known. `since_ms`: when this site took the
    role. `complete_ms`: every write acknowledged before this time is at the follower; 0 during the first copy. `lag_s`:
    its age. `contact_ms`: the last exchange of the sites; `is_silent` if that was over a minute ago. `problem`: why the
    last attempt failed; `is_refused` if that needs an operator. `is_changing`: the role is being changed.
    `awaits_other_site`: that has not learned of a promotion yet. `is_forced`: this site was promoted by force.
    `has_undelivered_identities`: at the primary, changes of users, keys or policies have not reached the follower.
    `failure`: of one of the `failing_keys`. `compared_ms`: when the last comparison of all buckets began;
    `differences`: those found since, and `difference` the last of them. `bytes_per_s`: the follower's limit, 0 for
    none. `versions`, `stored_bytes`: of this site. `total_versions`, `total_bytes`: of the primary at `compared_ms`.
    `can_take_over`: whether a switch now would do no harm: yes, no, unchecked (as with a site of release 0.6.0), or an
    empty string without a follower. `obstacles`: the follower's faults and missing settings. `clock_difference_s`: by
    which the primary's clock is ahead; 0 within 10 s. `rival`: why the other site may accept writes too.
    """

    role: str
    other_site: str
    since_ms: int
    complete_ms: int
    lag_s: int
    contact_ms: int
    is_silent: bool
    problem: str
    is_refused: bool
    is_first_copy: bool
    is_comparing: bool
    is_changing: bool
    awaits_other_site: bool
    is_forced: bool
    has_undelivered_identities: bool
    failing_keys: int
    failure: str
    compared_ms: int
    differences: int
    difference: str
    bytes_per_s: int
    versions: int
    stored_bytes: int
    total_versions: int
    total_bytes: int
    can_take_over: str
    obstacles: list[str]
    clock_difference_s: int
    rival: str


class SiteAddressShape(Shape):
    """How this follower reaches the primary. `url`: its S3 endpoint. `authorities`: further certificates to trust,
    as PEM. A field that is omitted stays as it is."""

    url: str = ""
    authorities: str | None = Field(default=None, max_length=REMOTE_CERTIFICATES_CHARS_MAX)


class SiteRateShape(Shape):
    """The rate at which a follower reads from the primary; 0 for no limit."""

    bytes_per_s: int = Field(default=0, ge=0, le=_RATE_MAX)


class FollowShape(SiteRateShape):
    """A request to follow another site. `url`: its S3 endpoint. `authorities`: further certificates to trust, as PEM.
    `master_keys`: its master keys in Base64, as in its recovery file; they are not stored."""

    url: str
    authorities: str = Field(default="", max_length=REMOTE_CERTIFICATES_CHARS_MAX)
    master_keys: list[str] = Field(max_length=100)
    allow: list[str] = []  # noqa: RUF012 -- pydantic copies it
    dry_run: bool = False


class PromoteSiteShape(Shape):
    """A request to make this site the primary. `url`, `authorities`: its own S3 endpoint, at which the other site will
    follow it. `force`: do not wait for the other site."""

    url: str = ""
    authorities: str = Field(default="", max_length=REMOTE_CERTIFICATES_CHARS_MAX)
    allow: list[str] = []  # noqa: RUF012 -- pydantic copies it
    force: bool = False
    dry_run: bool = False


class SitePreviewShape(Shape):
    """What a change of roles does.

    `harm`: only the operator's root user gets examples. `is_planned`: the primary responds, and hands over; the status
    shows when it is done. `evidence`: the state of the primary. `complete_ms`: as in the status. `generated_key`: the
    access key that was generated to administer this follower. `unfollowed_keys`: root access keys of the primary that
    never leave it. `pauses_lifecycle`: lifecycle rules and garbage collection are paused after a forced promotion.
    `is_unchecked`: the other site runs release 0.6.0, so the settings of the two were not compared.
    """

    harm: list[HarmShape]
    is_planned: bool
    evidence: str
    complete_ms: int
    generated_key: str
    unfollowed_keys: list[str]
    pauses_lifecycle: bool
    is_unchecked: bool


class SiteActions(Protocol):
    """Methods raise CommandRefused and StoreError."""

    def status(self, *, is_detailed: bool) -> SiteStatus: ...

    def follow(self, request: FollowRequest) -> SitePreview: ...

    def set_rate(self, bytes_per_s: int) -> None: ...

    def set_address(self, url: str, authorities: str | None) -> None: ...

    def compare(self) -> None: ...

    def stop(self) -> None: ...

    def promote(self, request: PromoteRequest) -> SitePreview: ...


def site_endpoints(actions: Callable[[], SiteActions], status: Callable[[], SiteStatus]) -> list[Endpoint]:
    """Nodes with the metadata database serve them.

    `actions` is called for each change, so that other installations need not load its code."""

    def show(_: AdminRequest) -> SiteShape:
        found = status()
        return SiteShape(**found._asdict() | {"obstacles": list(found.obstacles)})

    def follow(request: AdminRequest) -> SitePreviewShape:
        if not request.call.caller.root:  # the operator of the other site decides who is root here
            raise S3Error("AccessDenied", "Only the root user can make this site a follower.")
        body = request.body
        keys = _master_keys(body.master_keys)
        wanted = FollowRequest(
            body.url, body.authorities, keys, body.bytes_per_s, allowed_kinds(body.allow), body.dry_run
        )
        return _preview_shape(actions().follow(wanted), request)

    def promote(request: AdminRequest) -> SitePreviewShape:
        body = request.body
        wanted = PromoteRequest(body.url, body.authorities, allowed_kinds(body.allow), body.force, body.dry_run)
        return _preview_shape(actions().promote(wanted), request)

    def limit(request: AdminRequest) -> None:
        actions().set_rate(request.body.bytes_per_s)

    def move(request: AdminRequest) -> None:
        actions().set_address(request.body.url, request.body.authorities)

    def compare(_: AdminRequest) -> None:
        actions().compare()

    def stop(_: AdminRequest) -> None:
        actions().stop()

    return build_endpoints(
        SYSTEM_FIELDS,
        ("GET", _SITE, "GetSite", "Get the status of the second site.", show, None, SiteShape),
        ("POST", _SITE + "/follow", "FollowSite", "Follow another site.", follow, FollowShape, SitePreviewShape),
        ("POST", _SITE + "/promote", "PromoteSite", "Promote this site.", promote, PromoteSiteShape, SitePreviewShape),
        ("PUT", _SITE + "/rate", "PutSiteRate", "Limit the rate of this follower.", limit, SiteRateShape, None),
        ("PUT", _SITE + "/address", "PutSiteAddress", "Set the primary's address.", move, SiteAddressShape, None),
        ("POST", _SITE + "/comparison", "CompareSite", "Compare this follower with the primary.", compare, None, None),
        ("DELETE", _SITE, "ForgetSite", "Forget the second site of this primary.", stop, None, None),
    )


def _master_keys(texts: list[str]) -> tuple[bytes, ...]:
    try:
        keys = tuple(b64decode(text, validate=True) for text in texts)
    except ValueError:
        keys = ()
    if not keys or any(len(key) != 32 for key in keys):
        raise CommandRefused("InvalidInput", "master_keys: must list keys of 32 bytes in Base64")
    return keys


def _preview_shape(preview: SitePreview, request: AdminRequest) -> SitePreviewShape:
    is_root = request.call.caller.root
    return SitePreviewShape(
        harm=harm_shapes(harm if is_root else harm._replace(examples=()) for harm in preview.harm),
        is_planned=preview.is_planned,
        evidence=preview.evidence,
        complete_ms=preview.complete_ms,
        generated_key=preview.generated_key,
        unfollowed_keys=list(preview.unfollowed_keys),
        pauses_lifecycle=preview.pauses_lifecycle,
        is_unchecked=preview.is_unchecked,
    )
