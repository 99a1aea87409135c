"""Points a restored database to the chunks that were rewritten after its backup.

A conversion stores the same bytes under another profile and frees the old chunk. Both ids begin with the same hash, so
one walk over the devices finds the substitutes. Until then, the quarantine keeps them.
"""

import json
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import count, islice
from typing import Final, NamedTuple

from app.core import limits
from app.core.errors import Conflict, DataUnavailable, Missing
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.model import ChunkEntry, ChunkId, ReferencedBlob, RefId
from app.core.placement.cluster_map import chunk_id_for
from app.ports.metadata import ChunkMove, MetadataStore
from app.ports.storage import BlobName, ChunkStore
from app.services.background.pauses import last_deletion_pause_ms
from app.services.census.chunk_probe import MISSING, ChunkProbe
from app.services.leases import Lease
from app.services.lookups import live_chunk, read_note
from app.services.placement.former_disk import placed_store
from app.services.placement.fragments import member_devices
from app.services.placement.store import names_on_devices

_NOTE: Final = "relinking"
_PAGE: Final = 64  # blobs, each of which may have to be read
_STEP_SECONDS: Final = 2.0


class _Walk(NamedTuple):
    """The note. `restored_ms` identifies the restore. `after`: the last blob id in hex; None at the end.

    Another storage class may be less redundant, so its blobs are `deferred` to a second walk, which takes `any_class`.
    """

    restored_ms: int = 0
    after: str | None = None
    relinked: int = 0
    deferred: bool = False
    any_class: bool = False


class ChunkRelinker:
    """Walks once after each restore. It replaces only chunks that are certainly gone, by blobs that match the hash."""

    def __init__(self, store: MetadataStore, chunks: ChunkStore, lease: Lease, monotonic: Callable[[], float]) -> None:
        self._store = store
        self._deps = placed_store(chunks).deps
        self._probe = ChunkProbe(chunks)
        self._lease = lease
        self._monotonic = monotonic
        self._walk = _Walk()

    def conditions(self) -> Iterator[Condition]:
        """Warn that the list of lost objects is not final."""
        if self._walk.after is not None and (self._walk.relinked or self._walk.deferred or self._walk.any_class):
            yield codes.CONVERSION_INCOMPLETE(
                f"the restored database is being linked to converted data ({self._walk.relinked} chunks so far)",
                subject="database",
                remedy="keep all devices online, and do not delete unreadable objects until this has finished",
            )

    def step(self) -> bool:
        """True if more can be done at once. Waits while a device does not respond. Raises StoreError."""
        placement = self._deps.placement()
        if len(placement.profiles) < 2 or not (restored_ms := last_deletion_pause_ms(self._store)):
            return False
        saved = read_note(self._store, _NOTE, lambda text: _Walk(*json.loads(text)), _Walk())
        self._walk = saved if saved.restored_ms == restored_ms else _Walk(restored_ms, "")
        after = self._walk.after
        if after is None or not all(map(self._deps.is_node_up, member_devices(placement))) or not self._lease.hold():
            return False
        has_more = False
        with suppress(DataUnavailable):
            has_more = self._advance(names_on_devices(self._deps, bytes.fromhex(after), skips_failed=False))
        if self._walk != saved:
            self._store.note_put(_NOTE, json.dumps(self._walk).encode())
        return has_more

    def _advance(self, names: Iterator[BlobName]) -> bool:
        until_s = self._monotonic() + _STEP_SECONDS
        while page := list(islice(names, _PAGE)):
            relinked = self._walk.relinked + self._relink_page(page)
            self._walk = self._walk._replace(after=page[-1].blob_id.hex(), relinked=relinked)
            if self._monotonic() >= until_s:
                return True
        repeats = self._walk.deferred
        self._walk = self._walk._replace(after="" if repeats else None, deferred=False, any_class=True)
        return repeats

    def _relink_page(self, page: Sequence[BlobName]) -> int:
        profiles = self._deps.placement().profiles
        # A blob's own chunk comes first, so that its row is valid before other references move to it.
        pairs = [(name, name.chunk_id) for name in page]
        pairs += [(name, chunk_id_for(n, name.chunk_id)) for name in page for n in profiles if n != name.chunk_id[-1]]
        live = self._store.chunks_live([chunk_id for _, chunk_id in pairs])
        pairs = [(name, chunk_id) for name, chunk_id in pairs if live.get(chunk_id, name.blob_id) != name.blob_id]
        if not pairs:
            return 0
        causes, is_certain = self._probe.look_up(list({live[chunk_id] for _, chunk_id in pairs}))
        if causes and not is_certain:
            raise DataUnavailable("a device does not respond")
        rows = ((name, live_chunk(self._store, chunk_id)) for name, chunk_id in pairs if live[chunk_id] in causes)
        return sum(self._relink(row, name) for name, row in rows if row and causes.get(row.blob_id) == MISSING)

    def _relink(self, lost: ReferencedBlob, name: BlobName) -> bool:
        new = ChunkEntry(name.chunk_id, name.blob_id, lost.length)
        if self._store.chunks_live([new.chunk_id]).get(new.chunk_id) not in (None, new.blob_id, lost.blob_id):
            return False  # the walk also visits the blob that this chunk has
        if self._store.blobs_queued([new.blob_id]):
            return False  # after a restore, its row may be on another shard than the chunk
        profiles = map(self._deps.placement().profile, (lost.blob_id, new.blob_id))
        if len({one.storage_class for one in profiles if one}) > 1 and not self._walk.any_class:
            self._walk = self._walk._replace(deferred=True)
            return False
        problem = self._probe.read(ReferencedBlob(*new))
        if problem is None:
            raise DataUnavailable("a device does not respond")
        if problem:
            return False
        if lost.chunk_id == new.chunk_id:  # converted and converted back
            with suppress(Conflict):  # queued for deletion
                self._store.chunk_replace(lost.chunk_id, lost.blob_id, new.blob_id)
        else:
            after = b""
            while references := self._store.chunk_references(lost.chunk_id, after, limits.SWEEP_ROWS):
                for after in references:
                    with suppress(Missing, Conflict):  # deleted or relinked meanwhile
                        self._move(after, lost.chunk_id, new)
        self._store.quarantine_remove([new.blob_id])
        return True

    def _move(self, ref_id: RefId, lost: ChunkId, new: ChunkEntry) -> None:
        for number in count():
            page = self._store.content_page(ref_id, number)
            for old in {entry for entry in page.chunks if entry.chunk_id == lost}:
                self._store.chunk_move(ChunkMove(ref_id, number, old, new, uploaded=True, not_before_ms=0))
            if not page.more:
                return
