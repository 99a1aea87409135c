"""Finds the snapshot from which a selection could be restored after its deletion."""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple
from urllib.parse import quote

from app.api.console.context import ApiError, ConsoleContext
from app.api.console.objects.listings import ListingScope, list_objects
from app.api.console.objects.selections import Selection

_SNAPSHOTS_MAX: Final = 3
_NAMES_MAX: Final = 5  # each costs a request for each snapshot


class Coverage(NamedTuple):
    """The newest snapshot that has selected objects. Without one, `is_certain` tells whether all were checked."""

    snapshot: Mapping[str, Any] | None = None
    is_certain: bool = False


def coverage_of(console: ConsoleContext, selection: Selection) -> Coverage:
    """Looks for the first selected names in the newest snapshots."""
    if not console.may("ListSnapshots", bucket=selection.bucket):
        return Coverage()
    names = [*selection.folders, *selection.keys]
    is_complete = 0 < len(names) <= _NAMES_MAX
    try:
        snapshots = console.admin("GET", f"/v1/buckets/{quote(selection.bucket, safe='')}/snapshots")["snapshots"][::-1]
        for snapshot in snapshots[:_SNAPSHOTS_MAX]:
            for name in names[:_NAMES_MAX]:
                page = list_objects(console, ListingScope(snapshot["alias"], name), rows=1)
                if page.found and (page.found[0].key == name or name in selection.folders):
                    return Coverage(snapshot)
                if not page.found and page.mark:
                    is_complete = False  # the listing stopped among newer keys
    except ApiError:
        return Coverage()  # the page then promises nothing
    return Coverage(None, not snapshots or (len(snapshots) <= _SNAPSHOTS_MAX and is_complete))
