"""The bucket policy statements of MinIO's access levels for anonymous clients."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

_WRITES: Final = ("s3:AbortMultipartUpload", "s3:DeleteObject", "s3:ListMultipartUploadParts", "s3:PutObject")
_READ: Final = "s3:GetObject"
LEVELS: Final[Mapping[str, tuple[str, ...]]] = {
    "private": (),
    "none": (),
    "download": (_READ,),
    "upload": _WRITES,
    "public": (_READ, *_WRITES),
}
_ON_BUCKET: Final = ("s3:GetBucketLocation", "s3:ListBucket", "s3:ListBucketMultipartUploads")
_EVERYONE: Final = ({"AWS": ["*"]}, {"AWS": "*"}, "*")
Statement = dict[str, Any]


def as_list(value: Any) -> list[Any]:
    """A policy element that is one value or several."""
    return value if isinstance(value, list) else [value]


def _is_grant(statement: Statement) -> bool:
    return statement.get("Effect") == "Allow" and statement.get("Principal") in _EVERYONE and "Resource" in statement


def _grant(actions: Sequence[str], resource: str) -> Statement:
    return {"Effect": "Allow", "Principal": _EVERYONE[0], "Action": list(actions), "Resource": [resource]}


def _listing(arn: str, prefixes: list[str]) -> Statement:
    condition = {} if prefixes == [""] else {"Condition": {"StringEquals": {"s3:prefix": prefixes}}}
    return _grant(["s3:ListBucket"], arn) | condition


def level_of(statements: Sequence[Statement], bucket: str, prefix: str) -> str:
    """A key of LEVELS, or "custom"."""
    covering = {f"arn:aws:s3:::{bucket}/{prefix[:length]}*" for length in range(len(prefix) + 1)}
    grants = [each for each in statements if _is_grant(each) and covering.intersection(as_list(each["Resource"]))]
    actions = {action for each in grants for action in as_list(each.get("Action"))}
    named = (level for level, wanted in LEVELS.items() if actions == set(wanted) and (actions or not statements))
    return next(named, "custom")


def with_level(statements: Sequence[Statement], bucket: str, prefix: str, level: str) -> list[Statement]:
    """Replace the anonymous access to one prefix. Other prefixes and principals, and denials, are kept."""
    arn = f"arn:aws:s3:::{bucket}"
    objects, actions = f"{arn}/{prefix}*", LEVELS[level]
    result = [rest for each in statements if (rest := _without(each, arn, prefix) if _is_grant(each) else each)]
    result += [_grant(actions, objects)] if actions else []
    result += [_listing(arn, [prefix])] if _READ in actions else []
    remaining = [each for each in result if _is_grant(each) and as_list(each["Resource"]) != [arn]]
    if remaining:
        uploads = any(set(_WRITES) <= set(as_list(each.get("Action"))) for each in remaining)
        result.append(_grant(_ON_BUCKET[::2] if uploads else _ON_BUCKET[:1], arn))
    return result


def _without(grant: Statement, arn: str, prefix: str) -> Statement | None:
    """The grant without its part for the prefix, and without the bucket actions that `with_level` derives."""
    resources = [each for each in as_list(grant["Resource"]) if each != f"{arn}/{prefix}*"]
    if resources != [arn]:
        return grant | {"Resource": resources} if resources else None
    actions = as_list(grant.get("Action"))
    if "Condition" not in grant:
        if not prefix:
            return None
        if set(actions) <= set(_ON_BUCKET):
            return _listing(arn, [""]) if "s3:ListBucket" in actions else None
    prefixes = as_list(grant.get("Condition", {}).get("StringEquals", {}).get("s3:prefix"))
    if prefix in prefixes:
        others = {**grant["Condition"]["StringEquals"], "s3:prefix": [each for each in prefixes if each != prefix]}
        if not others["s3:prefix"]:
            return None
        grant = grant | {"Condition": grant["Condition"] | {"StringEquals": others}}
    return grant | {"Resource": resources}
