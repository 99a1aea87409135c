"""Search filters and their results. Manual: docs/reference/using.md

A filter is data. The database narrows a range of keys by `ScanBounds`, which may let more objects through than the
filter does; `SearchFilter.matches` decides.
"""

import fnmatch
import json
import re
import unicodedata
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from functools import lru_cache
from heapq import nsmallest
from typing import Final, NamedTuple

from app.core.errors import S3Error
from app.core.model import Attributes, Version
from app.core.s3.encryption import SSE_C
from app.core.s3.headers import DEFAULT_CONTENT_TYPE

PATTERN_CHARS_MAX: Final = 256
"""Matching takes at most the product of the lengths of pattern and key."""
PAIRS_MAX: Final = 10
"""Tags, and metadata fields, in one filter."""
HITS_MAX: Final = 1000
"""Objects in one response, and in the result of a sorted search."""
NUMBER_MAX: Final = 2**63 - 1
_CHARACTER_SET: Final = re.compile(r"\[!?\]?[^\]]*\]")
_LITERAL: Final = re.compile(r"[ -)+->@-~]+")  # printable ASCII without * and ?


class Order(StrEnum):
    """The order of results."""

    KEY = "key"
    LARGEST = "largest"
    NEWEST = "newest"


class Hit(NamedTuple):
    """A current object that matches. It has only what a listing shows."""

    key: bytes
    size: int
    modified_ms: int
    storage_class: str
    etag: str


class FolderSize(NamedTuple):
    """The objects below `folder`, and their noncurrent versions. Delete markers are not counted."""

    folder: bytes
    objects: int = 0
    size: int = 0
    old_versions: int = 0
    old_size: int = 0

    def plus(self, other: "FolderSize") -> "FolderSize":
        """The sum of both, under this folder's name."""
        return FolderSize(self.folder, *(mine + theirs for mine, theirs in zip(self[1:], other[1:], strict=True)))


class ScanBounds(NamedTuple):
    """The part of a filter that the database evaluates. Bounds are inclusive. `in_key`, `in_attributes`: lower-case
    ASCII text that the key and the stored attributes contain in any letter case; "" for no condition. `exact_in_key`:
    bytes that the key contains, which is much faster to check."""

    size_min: int = 0
    size_max: int = NUMBER_MAX
    modified_min_ms: int = 0
    modified_max_ms: int = NUMBER_MAX
    storage_class: str = ""
    in_key: str = ""
    in_attributes: str = ""
    exact_in_key: bytes = b""


@dataclass(frozen=True, slots=True)
class SearchFilter:
    """Conditions that must all hold. Raises InvalidRequest for one that exceeds a limit or can never hold.

    `name`: a shell pattern for the last segment of the key or, if it contains a slash, for the whole key.
    `content_type`: a shell pattern, without parameters such as the charset. `tags`, `metadata`: None accepts any value.
    """

    name: str = ""
    ignore_case: bool = False
    size_min: int = 0
    size_max: int = NUMBER_MAX
    modified_min_ms: int = 0
    modified_max_ms: int = NUMBER_MAX
    storage_class: str = ""
    content_type: str = ""
    tags: Mapping[str, str | None] = field(default_factory=dict)
    metadata: Mapping[str, str | None] = field(default_factory=dict)

    def __post_init__(self) -> None:
        texts = [self.name, self.content_type, self.storage_class]
        texts += [text or "" for pairs in (self.tags, self.metadata) for pair in pairs.items() for text in pair]
        if max(map(len, texts)) > PATTERN_CHARS_MAX:
            raise S3Error(
                "InvalidRequest", f"A pattern, name or value may have {PATTERN_CHARS_MAX} characters at most."
            )
        if any("\ud800" <= character <= "\udfff" for text in texts for character in text):
            raise S3Error("InvalidRequest", "The filter contains text that is not valid UTF-8.")
        if max(len(self.tags), len(self.metadata)) > PAIRS_MAX:
            raise S3Error("InvalidRequest", f"A filter may have {PAIRS_MAX} tags and {PAIRS_MAX} metadata fields.")
        if not 0 <= self.size_min <= self.size_max <= NUMBER_MAX:
            raise S3Error("InvalidRequest", "The minimum size must be between 0 and the maximum size.")
        if not 0 <= self.modified_min_ms <= self.modified_max_ms <= NUMBER_MAX:
            raise S3Error("InvalidRequest", "The start of the time range must be between 1970 and its end.")

    @property
    def reads_headers(self) -> bool:
        """Whether a match reveals what otherwise needs s3:GetObject."""
        return bool(self.content_type or self.metadata)

    @property
    def reads_attributes(self) -> bool:
        """Whether `matches_attributes` has a condition."""
        return self.reads_headers or bool(self.tags)

    def bounds(self) -> ScanBounds:
        """What the database can evaluate."""
        literal = _longest_literal(self.name)
        is_exact = not self.ignore_case or literal.lower() == literal.upper()
        return ScanBounds(
            self.size_min,
            self.size_max,
            self.modified_min_ms,
            self.modified_max_ms,
            self.storage_class.upper(),
            "" if is_exact else literal.lower(),
            max(self._attribute_literals(), key=len, default=""),
            literal.encode() if is_exact else b"",
        )

    def _attribute_literals(self) -> Iterable[str]:
        """Texts that the stored JSON of every match contains. An object without a content type has the default."""
        for name, value in (*self.tags.items(), *((_field_name(one), text) for one, text in self.metadata.items())):
            if name.isascii():
                yield f"{json.dumps(name)}:{json.dumps(value) if value and value.isascii() else ''}".lower()
        if self.content_type and not _matcher(self.content_type, True)(DEFAULT_CONTENT_TYPE):
            yield json.dumps(_longest_literal(self.content_type).lower())[1:-1]

    def matches(self, version: Version) -> bool:
        """Whether every condition holds."""
        return (
            self.size_min <= version.size <= self.size_max
            and self.modified_min_ms <= version.modified_ms <= self.modified_max_ms
            and self.storage_class.upper() in ("", version.attributes.storage_class)
            and self.matches_name(version.key)
            and self.matches_attributes(version.attributes)
        )

    def matches_name(self, key: bytes) -> bool:
        """Whether the key matches the pattern. Composed and decomposed accents are equal."""
        if not self.name:
            return True
        text = key.decode("utf-8", "replace")
        subject = text if "/" in self.name else text.rstrip("/").rpartition("/")[2]
        return _matcher(self.name, self.ignore_case)(subject)

    def matches_attributes(self, attributes: Attributes) -> bool:
        """Whether the content type, tags and metadata match. The headers of an SSE-C object match nothing: reading
        them needs its key."""
        if self.reads_headers and attributes.encryption is not None and attributes.encryption.scheme == SSE_C:
            return False
        content_type = attributes.headers.get("content-type", DEFAULT_CONTENT_TYPE).partition(";")[0].strip()
        if self.content_type and not _matcher(self.content_type, True)(content_type):
            return False
        return all(_has(attributes.tags, name, (value,)) for name, value in self.tags.items()) and all(
            # Header values are stored as the bytes that were sent.
            _has(attributes.metadata, _field_name(name), (value, value and value.encode().decode("latin-1")))
            for name, value in self.metadata.items()
        )


def best_hits(hits: Iterable[Hit], order: Order, count: int) -> list[Hit]:
    """The first `count` hits in this order. Ties are in the order of keys."""
    ranks: Mapping[Order, Callable[[Hit], tuple[int, bytes]]] = {
        Order.KEY: lambda hit: (0, hit.key),
        Order.LARGEST: lambda hit: (-hit.size, hit.key),
        Order.NEWEST: lambda hit: (-hit.modified_ms, hit.key),
    }
    return nsmallest(count, hits, key=ranks[order])


def _has(pairs: Mapping[str, str], name: str, values: tuple[str | None, ...]) -> bool:
    return name in pairs and (None in values or pairs[name] in values)


def _field_name(name: str) -> str:
    return name.lower().removeprefix("x-amz-meta-")


@lru_cache(maxsize=64)
def _matcher(pattern: str, ignore_case: bool) -> Callable[[str], bool]:
    """Fnmatch translates `*` to atomic groups, so matching never backtracks exponentially."""
    translated = fnmatch.translate(unicodedata.normalize("NFC", pattern))
    match = re.compile(translated, re.IGNORECASE if ignore_case else 0).match
    return lambda text: match(text if text.isascii() else unicodedata.normalize("NFC", text)) is not None


def _longest_literal(pattern: str) -> str:
    """The longest ASCII text that every match of the pattern contains."""
    plain = _CHARACTER_SET.sub("*", unicodedata.normalize("NFC", pattern))
    longest: str = max(_LITERAL.findall(plain), key=len, default="")
    return longest
