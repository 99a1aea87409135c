"""Moves the chunks of a server that had a single disk to its devices, and determines when none is left.

Only a version knows the profile that its chunks need, so a *pass* walks the uploads and versions. But a pass proves
nothing: a rename puts chunks behind its position, and some chunks belong to no version. The proof is a *check*, which
walks the blobs of the former disk, and stops at the first that a chunk's row names. No row ever returns to such a blob,
so the check never repeats its way. For example, with 400,000 blobs left of 100 million, it reads 400,000 rows.

The chunk at which the check stops decides the next step:

| the chunk | next step |
|---|---|
| any, if no pass has ended without an error | a pass |
| only deleted contents and uncommitted writes refer to it | wait for garbage collection, or for the commit |
| another one, if the last pass has moved something | a pass |
| another one | no pass finds it, so it is moved without a version |

Manual: docs/internals/storage.md (The former single disk).
"""

import json
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from dataclasses import asdict, dataclass, replace
from enum import IntEnum
from itertools import islice
from typing import Final

from app.core.errors import Conflict, Full, Missing, Unavailable
from app.core.model import BlobId, Bucket, BucketId, ChunkEntry, ChunkId, RefId, Upload, Version
from app.core.placement.cluster_map import STANDARD, Placement
from app.core.snapshot_model import HolderCursor
from app.ports.metadata import MetadataStore
from app.runtime.tasks import Throttle
from app.services.background.pauses import read_pause
from app.services.background.rewriting import ChunkRewriter
from app.services.lookups import all_buckets, live_chunk, read_note
from app.services.placement.former_disk import FormerChunks
from app.services.storage.storage_classes import ProfileSelector

_NOTE: Final = "former-disk"
_PAGE_ROWS: Final = 256
_RESTS_MAX: Final = 8_640  # calls that are skipped between two attempts: a day, at one every 10 s


class _Outcome(IntEnum):
    """Of a pass: the highest of those of its uploads and versions. The numbers are stored."""

    NOTHING_FOUND = 0
    MOVED = 1  # or a version has changed meanwhile
    FAILED = 2


@dataclass(slots=True)
class _Position:
    """The note. It is in the database, so a restore takes it back together with the rows that it describes.

    It is valid for the former disk `device_id`, while that has at most `blobs`: more mean that its files were put back.
    `checked`: no row names a blob up to this one, in hex. `outcome`: of the running or last pass. `after`: the cursor
    of the running pass, with bytes in hex; empty while it moves the uploads, and None between passes.
    """

    device_id: str
    blobs: int
    checked: str = ""
    outcome: int = _Outcome.FAILED
    after: list[str | int] | None = None

    @property
    def cursor(self) -> HolderCursor | None:
        if not self.after:
            return None
        bucket_id, key, last = self.after
        return (
            bytes.fromhex(str(bucket_id)),
            bytes.fromhex(str(key)),
            last if isinstance(last, int) else bytes.fromhex(last),
        )

    def note(self, outcome: _Outcome) -> None:
        self.outcome = max(self.outcome, outcome)


class FormerDiskEmptier:
    """Moves all chunks off the former disk, at a limited rate. `is_done`: no chunk's row names a blob there.

    A pass moves the open multipart uploads first, so one that is completed meanwhile is found among the versions. The
    interval between passes doubles while they move nothing. A restart continues both walks at their positions."""

    def __init__(
        self,
        store: MetadataStore,
        former: FormerChunks,
        device_id: str,
        rewriter: ChunkRewriter,
        placement: Callable[[], Placement],
        throttle: Throttle,
    ) -> None:
        self._store = store
        self._former = former
        self._rewriter = rewriter
        self._placement = placement
        self._throttle = throttle
        self._position = _Position(device_id, 0)
        self._saved: _Position | None = None  # None until the note was read
        self._buckets: Mapping[BucketId, Bucket] = {}
        self._uploads: Iterator[Upload] | None = None
        self._page: deque[tuple[Upload | Version, HolderCursor | None]] = deque()
        self._next_rests = self._rests = 0
        self.is_done = False

    def step(self) -> bool:
        """Handle a page of blobs, uploads or versions; True if more can be done at once. Raises StoreError. The next
        call continues after the version that failed, or with it if the devices were full."""
        if self._saved is None:
            self._load()
        try:
            has_more = self._check() if self._position.after is None else self._continue_pass()
        except Full as error:
            self._save()
            raise Unavailable(f"the move from the data directory waits: {error}") from error
        except Exception:
            self._position.note(_Outcome.FAILED)
            self._save()
            raise
        self._save()
        return has_more

    def _load(self) -> None:
        saved = read_note(self._store, _NOTE, lambda text: _Position(**json.loads(text)), self._position)
        if saved.device_id == self._position.device_id and self._former.stats().blobs <= saved.blobs:
            self._position = saved
        self._saved = replace(saved)

    def _save(self) -> None:
        self._position.blobs = self._former.stats().blobs
        if self._position != self._saved:
            self._store.note_put(_NOTE, json.dumps(asdict(self._position)).encode())
            self._saved = replace(self._position)

    # --- the check

    def _check(self) -> bool:
        names = list(islice(self._former.names(bytes.fromhex(self._position.checked)), _PAGE_ROWS))
        live = self._store.chunks_live([name.chunk_id for name in names]) if names else {}
        self.is_done = not names
        for name in names:
            if live.get(name.chunk_id) == name.blob_id:
                return self._handle_remaining(name.chunk_id)
            self._position.checked = name.blob_id.hex()
        return bool(names)

    def _handle_remaining(self, chunk_id: ChunkId) -> bool:
        outcome = self._position.outcome
        references = self._store.chunk_references(chunk_id, b"", _PAGE_ROWS)
        if outcome != _Outcome.FAILED and self._will_be_released(chunk_id, references):
            return False
        if self._rests:
            self._rests -= 1
            return False
        if outcome == _Outcome.NOTHING_FOUND:
            self._move_without_version(chunk_id, references)
        else:
            self._position.after, self._position.outcome = [], _Outcome.NOTHING_FOUND
            self._rests, self._next_rests = self._next_rests, min(_RESTS_MAX, 2 * self._next_rests + 1)
        return True

    def _will_be_released(self, chunk_id: ChunkId, references: list[RefId]) -> bool:
        """Unless a write commits. Garbage collection keeps references without an owner, which only damage leaves."""
        if not references or read_pause(self._store) or set(references) - self._store.contents_released(references):
            return False
        ownerless, _ = self._store.references_scrub_step((chunk_id, b""), len(references))
        return not ownerless

    def _move_without_version(self, chunk_id: ChunkId, references: list[RefId]) -> None:
        """The chunk keeps its id. New objects share it if the id ends with their profile, so it must suit those too."""
        row, placement = live_chunk(self._store, chunk_id), self._placement()
        if row is None or not self._is_on_former_disk(row.blob_id):
            return
        numbers = [*{chunk_id[-1]}.intersection(placement.classes.values()), placement.classes[STANDARD]]
        profile = max(numbers, key=lambda number: placement.profiles[number].parity)
        chunk = ChunkEntry(chunk_id, row.blob_id, row.length)
        self._rewriter.replace_blob(chunk, min(references, default=b""), profile)
        self._throttle.spend(row.length)

    # --- a pass

    def _continue_pass(self) -> bool:
        if not self._page:
            self._page.extend(self._next_page())
        if not self._page:
            self._position.after = self._uploads = None
        while self._page:
            try:
                self._move(self._page[0][0])
            except Full:
                raise
            except Missing:  # deleted meanwhile; otherwise the check finds its chunks
                pass
            except Conflict:  # replaced or appended to meanwhile
                self._position.note(_Outcome.MOVED)
            except Exception:  # not only StoreError: a damaged row may fail to decode
                self._advance()
                raise
            self._advance()
        return True

    def _advance(self) -> None:
        if cursor := self._page.popleft()[1]:
            self._position.after = [each if isinstance(each, int) else each.hex() for each in cursor]

    def _next_page(self) -> list[tuple[Upload | Version, HolderCursor | None]]:
        if self._uploads is None:
            self._load_buckets()
            self._uploads = iter(()) if self._position.after else self._all_uploads()
        if uploads := list(islice(self._uploads, _PAGE_ROWS)):
            return [(upload, None) for upload in uploads]
        holders = self._store.holders_walk(self._position.cursor, _PAGE_ROWS)
        if any(holder.version.bucket_id not in self._buckets for holder in holders):
            self._load_buckets()
        return [(holder.version, holder.cursor) for holder in holders]

    def _load_buckets(self) -> None:
        self._buckets = {bucket.bucket_id: bucket for bucket in all_buckets(self._store)}

    def _all_uploads(self) -> Iterator[Upload]:
        for bucket_id in self._buckets:
            key, upload_id = b"", b""
            while page := self._store.uploads_scan(bucket_id, key, upload_id, None, _PAGE_ROWS):
                yield from page
                key, upload_id = page[-1].key, page[-1].upload_id

    def _move(self, stored: Upload | Version) -> None:
        bucket = self._buckets.get(stored.bucket_id)
        if bucket is None:
            return
        profile = ProfileSelector(self._placement).options_for(bucket, stored.attributes.storage_class).profile
        if isinstance(stored, Upload):
            self._rewriter.move_upload(stored, profile, self._is_on_former_disk, self._count)
        elif not stored.delete_marker:
            self._rewriter.move(stored, profile, self._is_on_former_disk, self._count)

    def _count(self, length: int) -> None:
        self._position.note(_Outcome.MOVED)
        self._next_rests = self._rests = 0
        self._throttle.spend(length)

    def _is_on_former_disk(self, blob_id: BlobId) -> bool:
        return self._former.has_many([blob_id])[0]
