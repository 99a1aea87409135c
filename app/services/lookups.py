"""Reads of the metadata database that many background services share. All raise StoreError."""

from collections.abc import Callable, Iterator
from typing import TypeVar

from app.core import limits
from app.core.errors import Missing
from app.core.model import Bucket
from app.ports.metadata import MetadataStore
from app.runtime.tasks import take_turn

T = TypeVar("T")


def all_buckets(store: MetadataStore, owner: str = "", prefix: str = "", after: str = "") -> Iterator[Bucket]:
    """Iterate over buckets in order of name, one page at a time. `owner`: a canonical ID, or "" for all accounts."""
    while page := store.buckets_scan(owner, prefix, after, limits.BUCKETS_PAGE):
        take_turn(len(page))
        yield from page
        after = page[-1].name


def read_note(store: MetadataStore, name: str, parse: Callable[[bytes], T], absent: T) -> T:
    """Parse a note, or return `absent` if it does not exist. A damaged note is not absent: `parse` raises."""
    try:
        document = store.note_get(name)
    except Missing:
        return absent
    return parse(document)


def has_note(store: MetadataStore, name: str) -> bool:
    """Whether a note exists."""
    return read_note(store, name, lambda _: True, False)
