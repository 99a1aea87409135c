"""The condition keys of an S3 request. Each value is computed when a policy needs it.

Nothing is read from stores here: the caller passes the tags of bucket and object. The keys that describe what an action
does are never read from the request; see action_keys.py.

https://docs.aws.amazon.com/AmazonS3/latest/userguide/amazon-s3-policy-keys.html and
https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_policies_condition-keys.html
"""

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple, Protocol

from app.core.model import iso_time
from app.core.policy.action_keys import KEY_FAMILIES, RETAIN_UNTIL_KEY
from app.core.policy.claims import LDAP_PROVIDER, OMITTED_KEY, PERSON_KEY, PROVIDER_KEY, UnknownClaim, personal_claim
from app.core.policy.conditions import canonical_key, parse_date
from app.core.policy.document import ANONYMOUS_USER_ID, DependsOnObject, Principal

Values = tuple[str, ...] | None
_DAY_MS: Final = 86_400_000
_NO_TAGS: Final[Mapping[str, str]] = {}


class RequestFactsView(Protocol):
    """The part of a request that condition keys need. The services' request type implements it."""

    @property
    def headers(self) -> Mapping[str, str]:
        """Headers by lower-case name."""

    @property
    def remote(self) -> str:
        """The client's address."""

    @property
    def secure(self) -> bool:
        """Whether the request came over TLS."""

    @property
    def auth_type(self) -> str:
        """REST-HEADER, REST-QUERY-STRING, POST or ""."""

    @property
    def signature_version(self) -> str:
        """AWS4-HMAC-SHA256, AWS or ""."""

    @property
    def signature_age_ms(self) -> int | None:
        """The age of a presigned request's signature, None for other requests."""


class ResourceFacts(NamedTuple):
    """The resource of a request. `account_id`: of the bucket's owner. `object_tags`: of the stored version, {}
    without one. `resource_tags`: of the bucket. `more`: the keys of the action (s3:versionid, aws:sourcearn)."""

    account_id: str = ""
    object_tags: Mapping[str, str] = _NO_TAGS
    resource_tags: Mapping[str, str] = _NO_TAGS
    more: Mapping[str, tuple[str, ...]] = {}


class S3Context:
    """The Context of an S3 request."""

    __slots__ = ("_acted", "_now_ms", "_principal", "_wire")

    def __init__(self, wire: RequestFactsView, principal: Principal, now_ms: int, acted: ResourceFacts) -> None:
        self._wire = wire
        self._principal = principal
        self._now_ms = now_ms
        self._acted = acted

    def get(self, key: str, /) -> Values:
        found = self._acted.more.get(key)
        if found is not None:
            return found
        family, slash, tag = key.partition("/")
        if slash:
            # Keys of OIDC claims start with the issuer's name, which may contain slashes.
            return self._tag(family, tag) or self._claim(key)
        header = _HEADERS.get(key)
        if header is not None:
            return _single_value(self._wire.headers.get(header))
        make = _MAKERS.get(key)
        return self._claim(key) if make is None else make(self)

    def _claim(self, key: str) -> Values:
        """A key of the session or person. Raises UnknownClaim."""
        keys = self._principal.keys
        omitted = keys.get(OMITTED_KEY, ())
        issuer = keys[PERSON_KEY][0] if PERSON_KEY in keys and keys[PERSON_KEY][0] != LDAP_PROVIDER else ""
        if issuer and key.startswith("jwt:"):
            # This name omits the issuer, and another account can register an issuer that claims anything.
            if self._acted.account_id not in ("", keys[PROVIDER_KEY][0].split(":")[4]):
                raise UnknownClaim
            wanted = canonical_key(issuer + key.removeprefix("jwt"))
            key = next((name for name in (*keys, *omitted) if name.lower() == wanted.lower()), wanted)
        # A person can keep a claim out of a token by requesting fewer scopes.
        if key in omitted or (issuer and key not in keys and personal_claim(key, canonical_key(f"{issuer}:"))):
            raise UnknownClaim
        return keys.get(key, _WITHOUT_SESSION.get(key))

    def _tag(self, family: str, tag: str) -> Values:
        """The value of a tag. Names of object tags are case-sensitive, those of principals, buckets and IAM entities
        are not."""
        if family in ("aws:requesttag", "iam:resourcetag"):
            folded = f"{family}/{tag}".lower()
            found = next((values for name, values in self._acted.more.items() if name.lower() == folded), None)
            if found is not None:
                return found
        if family == "s3:existingobjecttag":
            return _single_value(self._acted.object_tags.get(tag))
        if family == "aws:principaltag":
            return _single_value(_tag_ignoring_case(self._principal.tags, tag))
        if family in ("aws:resourcetag", "s3:buckettag"):
            return _single_value(_tag_ignoring_case(self._acted.resource_tags, tag))
        return None

    def _current_time(self) -> Values:
        return (iso_time(self._now_ms),)

    def _epoch_time(self) -> Values:
        return (str(self._now_ms // 1000),)

    def _secure(self) -> Values:
        return ("true" if self._wire.secure else "false",)

    def _remote(self) -> Values:
        return _single_value(self._wire.remote or None)

    def _user_name(self) -> Values:
        return _single_value(self._principal.name if self._principal.kind == "user" else None)

    def _user_id(self) -> Values:
        return (
            (ANONYMOUS_USER_ID,)
            if self._principal.kind == "anonymous"
            else _single_value(self._principal.unique_id or None)
        )

    def _principal_arn(self) -> Values:
        return _single_value(self._principal.role_arn or self._principal.arn or None)

    def _principal_account(self) -> Values:
        return _single_value(self._principal.account_id or None)

    def _principal_type(self) -> Values:
        return _single_value(_TYPES.get(self._principal.kind))

    def _is_service(self) -> Values:
        return ("true" if self._principal.kind == "service" else "false",)

    def _never(self) -> Values:
        return ("false",)

    def _auth_type(self) -> Values:
        return _single_value(self._wire.auth_type or None)

    def _signature_version(self) -> Values:
        return _single_value(self._wire.signature_version or None)

    def _signature_age(self) -> Values:
        age = self._wire.signature_age_ms
        return None if age is None else (str(age),)

    def _resource_account(self) -> Values:
        return _single_value(self._acted.account_id or None)

    def _retention_days(self) -> Values:
        """Days until the requested retention date, rounded up as on AWS."""
        until = self._acted.more.get(RETAIN_UNTIL_KEY)
        if not until:
            return None
        try:
            until_ms = round(parse_date(until[0]) * 1000)
        except ValueError:  # a simulation can give the key any value
            return None
        return (str(-((self._now_ms - until_ms) // _DAY_MS)),)


_TYPES: Final = {
    "root": "Account",
    "user": "User",
    "role": "AssumedRole",
    "federated": "FederatedUser",
    "anonymous": "Anonymous",
    "service": "Service",
}

_WITHOUT_SESSION: Final[Mapping[str, tuple[str, ...]]] = {"sts:authentication": ("false",)}
"""Keys of requests without temporary credentials. Policies for Ceph use sts:authentication."""

_HEADERS: Final = {
    "aws:useragent": "user-agent",
    "aws:referer": "referer",
    "s3:x-amz-content-sha256": "x-amz-content-sha256",
}
"""Keys that describe the request itself, whatever its operation."""

_MAKERS: Final[dict[str, Callable[[S3Context], Values]]] = {
    "aws:currenttime": S3Context._current_time,
    "aws:epochtime": S3Context._epoch_time,
    "aws:principalaccount": S3Context._principal_account,
    "aws:principalarn": S3Context._principal_arn,
    "aws:principalisawsservice": S3Context._is_service,
    "aws:principaltype": S3Context._principal_type,
    "aws:resourceaccount": S3Context._resource_account,
    "aws:securetransport": S3Context._secure,
    "aws:sourceip": S3Context._remote,
    "aws:userid": S3Context._user_id,
    "aws:username": S3Context._user_name,
    "aws:viaawsservice": S3Context._never,
    "s3:authtype": S3Context._auth_type,
    "s3:object-lock-remaining-retention-days": S3Context._retention_days,
    "s3:resourceaccount": S3Context._resource_account,
    "s3:signatureage": S3Context._signature_age,
    "s3:signatureversion": S3Context._signature_version,
}
REQUEST_KEYS: Final = frozenset({*_HEADERS, *_MAKERS, *KEY_FAMILIES})


def _single_value(value: str | None) -> Values:
    """An empty header is a value; None is not."""
    return None if value is None else (value,)


def _tag_ignoring_case(tags: Mapping[str, str], name: str) -> str | None:
    wanted = name.lower()
    return next((value for key, value in tags.items() if key.lower() == wanted), None)


_OBJECT_KEYS: Final = (
    "aws:requesttag/",
    "aws:tagkeys",
    "s3:existingobjecttag/",
    "s3:locationconstraint",
    "s3:object-lock-",
    "s3:requestobjecttag",
    "s3:x-amz-acl",
    "s3:x-amz-grant-",
    "s3:x-amz-object-ownership",
    "s3:x-amz-server-side-encryption",
    "s3:x-amz-storage-class",
)


class AnyObjectContext(S3Context):
    """Leaves the attributes of the object or the new bucket open. Its decision alone must not authorize an access."""

    __slots__ = ()

    def get(self, key: str, /) -> Values:
        if key.startswith(_OBJECT_KEYS):
            raise DependsOnObject
        return super().get(key)
