"""Keeps the register true: verifies suspects, records losses, and removes those that were repaired or deleted."""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from app.core import limits
from app.core.model import BlobId, ChunkId, ReferencedBlob, Version
from app.ports.metadata import MetadataStore
from app.services.census.chunk_probe import DAMAGED, NO_PROFILE, ChunkProbe
from app.services.census.object_probe import ObjectProbe
from app.services.census.register import LossRegister, LostChunk, LostVersion
from app.services.census.suspects import SUSPECTS, Suspect, VersionAddress
from app.services.lookups import live_chunk


@dataclass(slots=True)
class LossRecorder:
    """Every method raises StoreError for the database.

    `warn` receives the number and the cause of newly found losses. `walk`: the number of the next walk over all
    versions. `has_found_absent`: a chunk was newly found absent, which seldom happens to only one.
    """

    store: MetadataStore
    register: LossRegister
    chunks: ChunkProbe
    objects: ObjectProbe
    now_ms: Callable[[], int]
    warn: Callable[[int, str], None]
    walk: int = 1
    has_found_absent: bool = False

    def look_up_chunks(self, rows: Sequence[ReferencedBlob], *, is_thorough: bool) -> bool:
        """Record the chunks that lack fragments. False if a device that does not respond may have them."""
        causes, is_certain = self.chunks.look_up([row.blob_id for row in rows], is_thorough=is_thorough)
        lost = self._unrecorded([row for row in rows if row.blob_id in causes])
        if is_certain:
            self._add_chunks(lost, causes)
        return is_certain or not lost

    def read_chunk(self, row: ReferencedBlob) -> str | None:
        """Record a chunk if it is lost. For the result, see ChunkProbe.read."""
        if cause := self.chunks.read(row):
            self._add_chunks(self._unrecorded([row]), {row.blob_id: cause})
        return cause

    def check_versions(self, versions: Sequence[Version]) -> None:
        """Record those that have lost their key or a marked content. Costs no query while no chunk is lost."""
        versions = [version for version in versions if not version.delete_marker]
        contents = {one.ref_id: self.objects.content_ids(one) for one in versions} if self.register.has_marks() else {}
        marked = self.register.marked_among([one for ids in contents.values() for one in ids]) if contents else set()
        self._add_versions(
            [
                one
                for one in versions
                if marked.intersection(contents.get(one.ref_id, ())) or self.objects.key_problem(one)
            ]
        )

    def verify_suspects(self, after: bytes) -> tuple[bytes, bool]:
        """Verify a few suspects. Returns the next position, b"" at the end, and whether some stay undecided."""
        page, decided = self.store.tasks_scan(SUSPECTS, after, limits.CENSUS_READS), []
        for task in page:
            if self.verify(Suspect.from_json(json.loads(task.body))):
                decided.append(task.task_id)
        if decided:
            self.store.tasks_done(SUSPECTS, decided)
        return page[-1].task_id if len(page) == limits.CENSUS_READS else b"", len(decided) < len(page)

    def verify(self, suspect: Suspect) -> bool:
        """Record a suspect if it is lost. False if that cannot be decided now."""
        row = live_chunk(self.store, suspect.chunk_id) if suspect.chunk_id else None
        if row is not None and self._unrecorded([row]) and self.read_chunk(row) is None:
            return False
        if holder := suspect.version and suspect.version.find(self.store):
            self._add_versions([holder.version])
        return True

    def review_chunks(self, after: ChunkId, *, looks_up: bool, reads: bool) -> tuple[ChunkId, bool]:
        """Review a page of lost chunks. Returns the next position, b"" at the end, and whether any were removed.

        Absent chunks are looked for only if `looks_up`, and damaged ones are read again only if `reads`."""
        page = self.register.chunks(after)
        if not page:
            return b"", not after and self.register.remove_marks()
        live = self.store.chunks_live([one.chunk_id for one in page])
        kept = [one for one in page if live.get(one.chunk_id) == one.blob_id]  # uploading it again replaces the blob
        if looks_up:
            short = self.chunks.look_up([one.blob_id for one in kept if one.cause != DAMAGED]).causes
            kept = [one for one in kept if one.cause == DAMAGED or one.blob_id in short or self._has_wrong_profile(one)]
        if reads:
            kept = [one for one in kept if one.cause != DAMAGED or not self._is_intact(one.chunk_id)]
        self.register.remove_chunks([one.chunk_id for one in page if one not in kept])
        self.register.mark_contents([one.chunk_id for one in kept], self.walk, again=False)
        return page[-1].chunk_id if len(page) == limits.SWEEP_ROWS else b"", len(kept) < len(page)

    def review_versions(self, queue: str, after: bytes) -> tuple[bytes, bool]:
        """As `review_chunks`, for lost versions."""
        page, resolved = self.register.versions(queue, after), []
        for lost in page:
            holder = lost.address.find(self.store)
            if holder is None or not self.objects.problem(holder.version):
                resolved.append(lost)
        self.register.remove_versions(queue, resolved)
        return page[-1].position if len(page) == limits.SWEEP_ROWS else b"", bool(resolved)

    def _has_wrong_profile(self, lost: LostChunk) -> bool:
        """The next profile gets the number of a lost one, and only a read shows whether it is the same."""
        return lost.cause == NO_PROFILE and not self._is_intact(lost.chunk_id)

    def _is_intact(self, chunk_id: ChunkId) -> bool:
        row = live_chunk(self.store, chunk_id)
        return row is not None and self.chunks.read(row) == ""

    def _unrecorded(self, rows: Sequence[ReferencedBlob]) -> list[ReferencedBlob]:
        """Those that are not recorded, and were neither deleted nor replaced since their rows were read."""
        chunk_ids = [row.chunk_id for row in rows]
        known = {one.blob_id for one in self.register.chunks_among(chunk_ids)}
        live = self.store.chunks_live(chunk_ids) if rows else {}
        return [row for row in rows if live.get(row.chunk_id) == row.blob_id and row.blob_id not in known]

    def _add_chunks(self, rows: Sequence[ReferencedBlob], causes: Mapping[BlobId, str]) -> None:
        self.register.add_chunks([LostChunk(row.chunk_id, row.blob_id, causes[row.blob_id]) for row in rows], self.walk)
        self.has_found_absent |= any(causes[row.blob_id] != DAMAGED for row in rows)

    def _add_versions(self, versions: Sequence[Version]) -> None:
        lost, identified = [], []
        for version in versions:
            if (found := self._confirmed(version)) is not None:
                lost.append(found)
                identified += self.objects.content_ids(version)
        if new := self.register.add_versions(lost):
            self.warn(len(new), new[0].cause)
        self.register.set_identified(identified)

    def _confirmed(self, version: Version) -> LostVersion | None:
        """A version that is deleted, appended to or converted during the check looks damaged, but only once."""
        holder = VersionAddress.of(version).find(self.store) if self.objects.problem(version) else None
        cause = "" if holder is None else self.objects.problem(holder.version)
        return LostVersion(VersionAddress.of(holder.version), self.now_ms(), cause) if holder and cause else None
