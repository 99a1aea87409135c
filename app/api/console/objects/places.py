"""Finds the buckets named in a user's policies, for users who lack s3:ListAllMyBuckets."""

import re
from typing import Final

from app.api.console.context import ConsoleContext
from app.api.console.objects.listings import ListingScope

_PLACES_MAX: Final = 500
_PATH: Final = re.compile(r"([A-Za-z0-9._-]+)\*?(?:/([^*?]*/)?.*)?", re.DOTALL)


def listable_places(console: ConsoleContext) -> list[ListingScope]:
    """The named buckets and folders that the user may list. A folder inside another place is omitted, unless only the
    folder is writable, as a home folder is."""
    named = filter(None, map(_PATH.fullmatch, console.rights.named_paths()))
    paths = sorted({f"{each[1]}/{folder}" for each in named for folder in ("", each[2] or "")})[:_PLACES_MAX]
    listable = sorted(console.rights.among("ListBucket", paths))
    writable = console.rights.among("PutObject", listable)
    found: list[str] = []
    for path in listable:
        if not any(path.startswith(outer) and (outer in writable or path not in writable) for outer in found):
            found.append(path)
    return [ListingScope(bucket, folder, "/") for bucket, _, folder in (path.partition("/") for path in found)]


def places_below(console: ConsoleContext, bucket: str, folder: str) -> list[ListingScope]:
    """The places to offer instead of a folder that the user may not list."""
    own = [each for each in listable_places(console) if each.bucket == bucket]
    return [each for each in own if each.prefix.startswith(folder) and each.prefix != folder]
