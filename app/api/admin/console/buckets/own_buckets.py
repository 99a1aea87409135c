"""Finds the buckets named in a user's policies, for users who lack s3:ListAllMyBuckets."""

import re
from collections.abc import Iterator
from typing import Final

from app.api.admin.console.context import ApiError, ConsoleContext
from app.api.admin.console.objects.listings import ListingScope, list_objects
from app.core.errors import S3Error
from app.core.policy.document import IDENTITY_POLICY, parse_policy

_PLACES_MAX: Final = 50  # each costs a request
_RESOURCE: Final = re.compile(r"arn:aws[a-z-]*:s3:::([A-Za-z0-9._-]+)(?:/([^*?$]*).*)?", re.DOTALL)


def listable_places(console: ConsoleContext) -> list[ListingScope]:
    """The named buckets that S3 lets the person list; of other named buckets, the folders that it does."""
    found: list[ListingScope] = []
    for place in sorted(set(_named_places(console)))[:_PLACES_MAX]:
        covered = any(place.bucket == one.bucket and place.prefix.startswith(one.prefix) for one in found)
        if not covered and _may_list(console, place):
            found.append(place)
    return found


def _named_places(console: ConsoleContext) -> Iterator[ListingScope]:
    principal = console.caller.identity
    for attached in principal.identity:
        try:
            statements = parse_policy(attached.text, IDENTITY_POLICY).statements
        except S3Error:
            continue  # a policy that cannot be read allows nothing
        for resource in (one for statement in statements if statement.allows for one in statement.resources or ()):
            if named := _RESOURCE.fullmatch(resource.text.replace("${aws:username}", principal.name)):
                start = named[2] or ""
                yield ListingScope(named[1], "", "/")
                yield ListingScope(named[1], start[: start.rfind("/") + 1], "/")


def _may_list(console: ConsoleContext, place: ListingScope) -> bool:
    try:
        list_objects(console, place, rows=1)
    except ApiError as error:
        if error.status >= 500:
            raise
        return False
    return True
