"""Reads the data of the primary's versions at the follower, within a rate limit."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from time import monotonic
from typing import Any, Final, NoReturn, cast

import gevent

from app.adapters.metadata.database import page_of, part_of
from app.backup.services.chunks import read_chunk, verify_chunk
from app.backup.services.objects import HeldChunk, LiveStores
from app.core import limits
from app.core.errors import Corrupt, Missing, StoreError
from app.core.model import ChunkEntry, ContentPage, Part, RefId, Version
from app.core.partitions import HASH_BYTES, is_digest_of
from app.ports.metadata import MetadataStore
from app.services.storage.byte_streams import ByteStream
from app.services.storage.chunk_opener import ChunkOpener
from app.services.storage.reader import ObjectReader, StoredContent
from app.sites import messages
from app.sites.link import LinkFailed, LinkRefused, SiteLink

_LOOKUP_BYTES_MIN: Final = 256 * limits.KIB  # a smaller chunk is fetched without looking for it here
_OUTAGE_SECONDS_MAX: Final = 600.0  # that a large transfer waits for the link, instead of beginning again later
_OUTAGE_PAUSE_SECONDS: Final = 2.0
_BURST_SECONDS: Final = 1.0


class MeteredLink:
    """A link whose responses count towards `bytes_per_s()`, which is 0 for no limit."""

    def __init__(self, link: SiteLink, bytes_per_s: Callable[[], int]) -> None:
        self._link = link
        self._bytes_per_s = bytes_per_s
        self._debt_bytes = 0.0
        self._paid_s = monotonic()

    def call(self, name: str, *arguments: object) -> Any:
        """As SiteLink.call. It returns once the limit allows the bytes of the response."""
        data = self._link.call_packed(name, *arguments)
        self._pay_off()
        self._debt_bytes += len(data)
        while (rate := self._pay_off()) and self._debt_bytes > 0:
            gevent.sleep(min(_BURST_SECONDS, self._debt_bytes / rate))  # the limit may be changed meanwhile
        return messages.unpack(data)

    def _pay_off(self) -> int:
        rate = self._bytes_per_s()
        now_s = monotonic()
        paid_bytes = (now_s - self._paid_s) * rate
        self._debt_bytes = max(self._debt_bytes - paid_bytes, -rate * _BURST_SECONDS) if rate else 0.0
        self._paid_s = now_s
        return rate


class PrimaryObject(ObjectReader):
    """Reads one version. `page`: the first of its content, if known. `is_patient`: wait while the link is down."""

    def __init__(self, link: MeteredLink, here: LiveStores, page: ContentPage | None, *, is_patient: bool) -> None:
        self._link = link
        self._here = here
        self._is_patient = is_patient
        rows = cast(MetadataStore, _PrimaryRows(self._call, page))
        super().__init__(rows, here.chunks, here.sources, open_chunk=self._fetch_chunk)

    def read_content(self, version: Version, content: StoredContent) -> ByteStream:
        """See ObjectReader. Only the primary has the credentials of its tiers."""
        if version.attributes.is_here:
            return super().read_content(version, content)
        return ByteStream(self._tiered_pieces(version, content))

    def _tiered_pieces(self, version: Version, content: StoredContent) -> Iterator[bytes]:
        place = version.bucket_id, version.key, version.seq
        end = content.stored_start + content.stored_size
        for start in range(content.stored_start, end, limits.CHUNK_BYTES_MAX):
            length = min(limits.CHUNK_BYTES_MAX, end - start)
            piece = self._call("tiered", place, version.ref_id, start, length)
            if len(piece) != length:
                raise Corrupt(f"the primary returned {len(piece)} bytes of tiered data instead of {length}")
            yield piece

    def _fetch_chunk(self, entry: ChunkEntry) -> HeldChunk:
        data = self._local_chunk(entry) if entry.length >= _LOOKUP_BYTES_MIN else None
        if data is None:
            data = self._call("chunk", *entry)
            verify_chunk(data, entry, self._here.offload)
        return HeldChunk(data)

    def _local_chunk(self, entry: ChunkEntry) -> bytes | None:
        """Copies, renames and appends then transfer only new data. The last bytes of an id depend on the site."""
        here = self._here
        for found in here.store.chunks_walk(entry.chunk_id[:HASH_BYTES], 1):
            if is_digest_of(found.chunk_id, entry.chunk_id) and found.length == entry.length:
                local = ChunkEntry(found.chunk_id, found.blob_id, found.length)
                with suppress(StoreError):  # the primary has it too
                    return read_chunk(ChunkOpener(here.store, here.chunks), local, here.offload)
        return None

    def _call(self, name: str, *arguments: object) -> Any:
        deadline_s = monotonic() + (_OUTAGE_SECONDS_MAX if self._is_patient else 0)
        while True:
            try:
                return self._link.call(name, *arguments)
            except LinkFailed as error:
                if isinstance(error, LinkRefused) or monotonic() >= deadline_s:
                    raise
            gevent.sleep(_OUTAGE_PAUSE_SECONDS)


class _PrimaryRows:
    """The methods of MetadataStore that ObjectReader uses for whole contents."""

    def __init__(self, call: Callable[..., Any], first: ContentPage | None) -> None:
        self._call = call
        self._first = first
        self._parts: dict[tuple[int, int], list[Part]] = {}

    def content_page(self, ref_id: RefId, page: int) -> ContentPage:
        if self._first is not None and (ref_id, page) == (self._first.ref_id, 0):
            return self._first
        return page_of(ref_id, self._call("page", ref_id, page))

    def parts_scan(self, upload_id: RefId, after_number: int, limit: int) -> list[Part]:
        """The copier walks the parts twice."""
        if (after_number, limit) not in self._parts:
            rows = self._call("parts", upload_id, after_number, limit)
            self._parts[after_number, limit] = [part_of(upload_id, row) for row in rows]
        return self._parts[after_number, limit]

    def holder(self, *_: object) -> NoReturn:
        """Asked for when the parts do not add up, as after an overwrite."""
        raise Missing("the parts were deleted while they were read")
