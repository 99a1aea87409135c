"""The objects and folders that a user selected in a list."""

from collections.abc import Iterator, Sequence
from itertools import takewhile
from typing import NamedTuple

from flask import request

from app.api.console.context import ConsoleContext
from app.api.console.objects import names
from app.api.console.objects.listings import Found, ListingScope, all_pages, find_each


class Selection(NamedTuple):
    """The objects that a user has selected.

    `keys` and `folders` begin with `prefix`, the folder in which they were chosen. `search`: the query of the
    search page, if they were chosen there. `matching`: instead of keys and folders, all that this search finds.
    """

    bucket: str
    prefix: str
    keys: Sequence[str]
    folders: Sequence[str]
    search: str = ""
    matching: bool = False

    @classmethod
    def of_form(cls, bucket: str) -> "Selection":
        """The selection that the request's form carries."""
        prefix = names.received(request.form.get("prefix", ""))
        keys, folders = (
            [prefix + names.received(name) for name in request.form.getlist(field)] for field in ("key", "folder")
        )
        search = request.form.get("search", "")
        if "matching" in request.form:
            return cls(bucket, prefix, (), (), search, matching=True)
        return cls(bucket, prefix, keys, folders, search)

    @property
    def nested(self) -> bool:
        """Whether keys are in folders below `prefix`, as the results of a search do."""
        return any("/" in key[len(self.prefix) :] for key in self.keys)

    @property
    def single(self) -> str:
        """The key or folder if only one was chosen, otherwise ""."""
        chosen = [*self.keys, *self.folders]
        return chosen[0] if len(chosen) == 1 else ""

    def fields(self) -> list[tuple[str, str]]:
        """(name, value) of the form's fields that carry the selection on."""
        begin = len(self.prefix)
        return [
            ("prefix", names.sent(self.prefix)),
            *(("key", names.sent(key[begin:])) for key in self.keys),
            *(("folder", names.sent(folder[begin:])) for folder in self.folders),
            *([("search", self.search)] if self.search else []),
            *([("matching", "on")] if self.matching else []),
        ]

    def pages(self, console: ConsoleContext) -> Iterator[Sequence[Found]]:
        """Every object chosen, and every object below a chosen folder."""
        if self.keys:
            found = find_each(console, ListingScope(self.bucket, self.prefix, "" if self.nested else "/"), self.keys)
            yield list(found.values())
        for folder in self.folders:
            yield from all_pages(console, ListingScope(self.bucket, folder))

    def pages_of_versions(self, console: ConsoleContext) -> Iterator[Sequence[Found]]:
        """The same with all versions and delete markers."""
        for key in self.keys:
            for page in all_pages(console, ListingScope(self.bucket, key), versions=True):
                own = list(takewhile(lambda each, key=key: each.key == key, page))  # type: ignore[misc]
                yield own
                if len(own) < len(page):
                    break  # longer names follow
        for folder in self.folders:
            yield from all_pages(console, ListingScope(self.bucket, folder), versions=True)
