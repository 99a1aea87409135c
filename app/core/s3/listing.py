"""One page of a listing, from prefix, delimiter, marker and page size.

ListObjects, ListObjectsV2, ListMultipartUploads and ListObjectVersions share it; the caller passes the scan. Keys are
in binary order. After SCAN_SKIP_AFTER rows in one common prefix the scan seeks past it. A page therefore reads about
its own size in rows, and SCAN_SKIP_AFTER rows and one seek per common prefix, however many keys these hold.

The scan of a snapshot also steps over keys that it does not return. Its ScanBudget ends the page early, with a marker
at the last key that was examined. A marker inside a common prefix excludes that prefix, which is wrong while none of
its keys was found. The marker for `logs/17` is then `logs.` + _RESUME_TAG + `17`. It sorts just before `logs/`, so a
release that does not know the tag examines that prefix again, and omits nothing.

https://docs.aws.amazon.com/AmazonS3/latest/API/API_ListObjectsV2.html
"""

import base64
import binascii
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, Generic, Protocol, TypeVar

from app.core.errors import S3Error
from app.core.limits import KEY_BYTES_MAX, SCAN_ROWS_MAX, SCAN_ROWS_MIN, SCAN_SKIP_AFTER

SKIPPED_ROWS_MAX: Final = 32_768  # for one page; eight windows of a snapshot's scan
_TOKEN_FORMAT: Final = b"\x01"
_RESUME_TAG: Final = "\U0010ffff\U0010ffffresume".encode()  # sorts after every character that keys are meant to have


class Keyed(Protocol):
    @property
    def key(self) -> bytes: ...


Item = TypeVar("Item", bound=Keyed)

Scan = Callable[[bytes, bool, bytes | None, int], Sequence[Item]]
"""(start, inclusive, stop, limit) -> at most `limit` items in binary order of their keys: key >= (or >) `start` and <
`stop` (None = to the end). Fewer than `limit` means the end."""


@dataclass(slots=True)
class ScanBudget:
    """Bounds the rows that the scans for one page examine without returning them. A scan that exhausts it returns
    fewer rows than its limit, and sets `stopped_at`."""

    rows: int = field(default_factory=lambda: SKIPPED_ROWS_MAX)  # left
    stopped_at: bytes | None = None  # the last key that was examined


@dataclass(frozen=True, slots=True)
class ListingQuery:
    """A request for a page. `after`: the marker of ListObjects, the start-after of V2, or `ListingPage.last`. Every
    key and common prefix of the page is > `after`; an `after` inside a common prefix excludes that prefix. `stated`:
    the request's query, by which policies tell an empty or default value from an absent one. `has_next_marker`: the
    response can say where to continue; otherwise the client uses the last key, so a page must not end early."""

    prefix: bytes = b""
    delimiter: bytes = b""
    after: bytes = b""
    keys_max: int = 1000
    stated: Mapping[str, str] = field(default_factory=dict, compare=False)
    has_next_marker: bool = True


@dataclass(frozen=True, slots=True)
class ListingPage(Generic[Item]):
    """Items and common prefixes, each in binary order, together at most `keys_max`.

    `last`: None at the end. As `after` it continues the listing. It is the last key or common prefix, unless a
    ScanBudget has ended the page, which may then be empty.
    """

    items: list[Item]
    prefixes: list[bytes]
    last: bytes | None

    @property
    def is_truncated(self) -> bool:
        """Whether more follows."""
        return self.last is not None


def list_page(scan: Scan[Item], query: ListingQuery, budget: ScanBudget | None = None) -> ListingPage[Item]:
    """One page. `budget`: the one that `scan` spends, if any. Raises what `scan` raises."""
    if query.keys_max <= 0:
        return ListingPage([], [], None)
    walk: _SkipScan[Item] = _SkipScan(query)
    if budget is not None:
        walk.resume(query.after)
    while not walk.done:
        batch = scan(walk.start, walk.inclusive, walk.stop, walk.rows)
        if budget is None or budget.stopped_at is None:
            walk.take(batch)
            continue
        examined, budget.stopped_at = budget.stopped_at, None
        if walk.take_incomplete(batch) and not walk.end_after(examined):
            budget.rows = SKIPPED_ROWS_MAX
    return ListingPage(walk.items, walk.prefixes, walk.last if walk.truncated else None)


def end_of_prefix(prefix: bytes) -> bytes | None:
    """The smallest key behind all keys with this prefix; None when there is none."""
    stripped = prefix.rstrip(b"\xff")
    return stripped[:-1] + bytes((stripped[-1] + 1,)) if stripped else None


def encode_token(last: bytes) -> str:
    """An opaque continuation token for `ListingPage.last`."""
    body = _TOKEN_FORMAT + last
    return base64.urlsafe_b64encode(body + _token_check(body)).decode()


def decode_token(token: str) -> bytes:
    """The inverse of `encode_token`. Raises InvalidArgument for any other text."""
    try:
        raw = base64.b64decode(token.encode("ascii"), altchars=b"-_", validate=True)
    except (UnicodeEncodeError, binascii.Error):
        raw = b""
    body, check = raw[:-4], raw[-4:]
    if body[:1] != _TOKEN_FORMAT or not 2 <= len(body) <= KEY_BYTES_MAX + 1 or check != _token_check(body):
        raise S3Error(
            "InvalidArgument",
            "The continuation token provided is incorrect",
            fields={"ArgumentName": "continuation-token"},
        )
    return body[1:]


def _token_check(body: bytes) -> bytes:
    """Detects damaged tokens. They need no protection from forgery: start-after gives the same access."""
    return binascii.crc32(body).to_bytes(4, "big")


class _SkipScan(Generic[Item]):
    """The state of a page between two batches of rows."""

    __slots__ = (
        "_delimiter",
        "_folded",
        "_keys_max",
        "_prefix_bytes",
        "_seen",
        "done",
        "inclusive",
        "items",
        "last",
        "prefixes",
        "rows",
        "start",
        "stop",
        "truncated",
    )

    def __init__(self, query: ListingQuery) -> None:
        self._delimiter = query.delimiter
        self._prefix_bytes = len(query.prefix)
        self._keys_max = query.keys_max
        self._folded = 0
        self._seen = 0
        self.items: list[Item] = []
        self.prefixes: list[bytes] = []
        self.last: bytes | None = None
        self.truncated = False
        self.stop = end_of_prefix(query.prefix)
        self.start, self.inclusive = (query.after, False) if query.after >= query.prefix else (query.prefix, True)
        self.done = self.stop is not None and self.start >= self.stop
        self.rows = min(SCAN_ROWS_MIN if query.delimiter else SCAN_ROWS_MAX, query.keys_max + 1)
        if query.after.startswith(query.prefix):
            listed = self._common_prefix(query.after)
            if listed is not None:
                self._seek_past(listed)

    def take(self, batch: Sequence[Item]) -> None:
        """Add one batch, and decide where the next one starts."""
        requested = self.rows
        if not self._delimiter:
            self._take_items(batch)
        elif not self._take_folded(batch):
            return
        self.done = self.done or len(batch) < requested
        self._seen += len(batch)
        self.rows = min(requested * 2, SCAN_ROWS_MAX, self._rows_for_rest())

    def resume(self, marker: bytes) -> None:
        """Continue inside a common prefix, if the marker is one that `_marker_at` made for that."""
        head, tag, rest = marker.partition(_RESUME_TAG)
        if not tag or len(head) <= self._prefix_bytes or head[-1] >= 0x7F:
            return
        common = head[:-1] + bytes((head[-1] + 1,))
        if self._common_prefix(common) == common and common > self.start:
            self.start = common + rest
            self.inclusive = False

    def take_incomplete(self, batch: Sequence[Item]) -> bool:
        """Add a batch whose scan stopped early. False if the page is full, or the scan continues elsewhere."""
        if self._delimiter:
            return self._take_folded(batch)
        self._take_items(batch)
        return not self.done

    def end_after(self, examined: bytes) -> bool:
        """End the page after a key. False if no marker can say so; the page then continues there."""
        self.start = examined
        self.inclusive = False
        if (marker := self._marker_at(examined)) is not None:
            self.last = marker
            self.done = self.truncated = True
        return self.done

    def _marker_at(self, key: bytes) -> bytes | None:
        """The marker that continues after a key. None if it would be too long, or no valid text."""
        common = self._common_prefix(key)
        if common is None:
            return key
        if common == self.last:
            return common
        if not 0x20 < common[-1] <= 0x7F or _RESUME_TAG in common:
            return None
        marker = common[:-1] + bytes((common[-1] - 1,)) + _RESUME_TAG + key[len(common) :]
        return marker if len(marker) <= KEY_BYTES_MAX else None

    def _take_items(self, batch: Sequence[Item]) -> None:
        room = self._keys_max - len(self.items)
        self.items += batch[:room]
        self.done = self.truncated = len(batch) > room
        if self.items:
            self.last = self.start = self.items[-1].key
            self.inclusive = False

    def _take_folded(self, batch: Sequence[Item]) -> bool:
        """As `_take_items`, with keys folded into common prefixes. False when it was decided where the next batch
        starts."""
        for item in batch:
            key = item.key
            common = self._common_prefix(key)
            if common is not None and self.prefixes and self.prefixes[-1] == common:
                self._folded += 1
                if self._folded >= SCAN_SKIP_AFTER:
                    self.rows = max(SCAN_SKIP_AFTER, self.rows // 2)
                    self._seek_past(common)
                    return False
            elif len(self.items) + len(self.prefixes) == self._keys_max:
                self.done = self.truncated = True
                return False
            elif common is None:
                self.items.append(item)
                self.last = key
            else:
                self.prefixes.append(common)
                self.last = common
                self._folded = 1
            self.start, self.inclusive = key, False
        return True

    def _rows_for_rest(self) -> int:
        """An estimate of the rows for the rest of the page, by the rows per name so far, and some to detect the end."""
        names = len(self.items) + len(self.prefixes)
        return (self._keys_max - names) * self._seen // max(1, names) + SCAN_SKIP_AFTER

    def _common_prefix(self, key: bytes) -> bytes | None:
        if not self._delimiter:
            return None
        at = key.find(self._delimiter, self._prefix_bytes)
        return None if at < 0 else key[: at + len(self._delimiter)]

    def _seek_past(self, common: bytes) -> None:
        behind = end_of_prefix(common)
        if behind is None or (self.stop is not None and behind >= self.stop):
            self.done = True
        else:
            self.start, self.inclusive = behind, True
