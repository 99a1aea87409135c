"""What a primary gives its follower: the queue of changes, and buckets, versions and data.

A pass reads every change that was queued when it began. So once the follower has applied a whole pass, it has every
write that was acknowledged before that time. No position is kept between passes, because a transaction may commit
after a later one. The follower confirms changes by id instead.
"""

from collections.abc import Callable, Sequence
from contextlib import closing
from typing import Final

from app.adapters.metadata.database import Row, part_checksum_text
from app.backup.services.chunks import read_chunk
from app.core import limits
from app.core.cluster.site import Site
from app.core.errors import Missing, Unavailable
from app.core.model import BucketId, ChunkEntry, RefId
from app.core.site_changes import MARK_CONFIG, QUEUE_PREFIX, RETIRED_CONFIG, QueuedChange
from app.ports.sites import KeyState, Place
from app.runtime.tasks import ThreadPool, take_turn
from app.runtime.telemetry.tolerated import warn
from app.services.lookups import read_note
from app.services.storage.chunk_opener import ChunkOpener
from app.services.storage.reader import ObjectReader
from app.sites import messages
from app.sites.identities import FollowedIdentities
from app.sites.local_site import LocalSite
from app.sites.messages import ChangesPage, PassCursor

CHANGES_PAGE: Final = 500  # each may have 16 KiB of inline data
VERSIONS_PAGE: Final = 1_000
_TURN_NOTE: Final = "site/turn"


class PrimaryReads:
    """Methods raise StoreError and CommandRefused."""

    def __init__(
        self,
        local: LocalSite,
        identities: FollowedIdentities,
        reader: ObjectReader,
        opener: ChunkOpener,
        offload: ThreadPool,
    ) -> None:
        self._local = local
        self._store = local.store
        self._rows = local.rows
        self._identities = identities
        self._reader = reader
        self._opener = opener
        self._offload = offload

    def handlers(self) -> dict[str, Callable[..., object]]:
        """The calls that take only the follower's arguments."""
        return {
            "buckets": self._bucket_ids,
            "versions": self._versions,
            "requeue": self._requeue,
            "parts": self._parts,
            "page": lambda ref_id, number: messages.page_row(self._store.content_page(ref_id, number)),
            "chunk": lambda *entry: read_chunk(self._opener, ChunkEntry(*entry), self._offload),
            "tiered": self._stored,
            "stored": lambda place, start, length: self._stored(place, None, start, length),
        }

    # --- the queue

    def turn(self, site: Site) -> int:
        """The number of pages that this database has served in the term. A restore sets it back."""
        term, _, turn = read_note(self._store, _TURN_NOTE, bytes.decode, "").partition(" ")
        return int(turn) if term == site.term else 0

    def changes(
        self, stored_turn: int, known_turn: int, position: Row, confirmed_queue: str, confirmed: Sequence[bytes]
    ) -> ChangesPage:
        """Remove the confirmed changes, and read the next page of a pass."""
        if confirmed:
            self._store.tasks_done(QUEUE_PREFIX + confirmed_queue, confirmed)
        confirm_reads = self._store.begin_reads(caller_commits=True)
        cursor = PassCursor(*position)
        if not cursor.queue:
            cursor = self._begin_pass()
        changes = self._rows.changes(cursor.queue, (cursor.after_ms, cursor.after_id), cursor.until_ms, CHANGES_PAGE)
        wanted: dict[Place, set[int]] = {}
        for change in changes:
            if change.key:
                wanted.setdefault((change.bucket_id, change.key), set()).update(change.seqs)
        take_turn(len(wanted))
        keys = [messages.key_row(state) for state in self._rows.key_states(wanted, with_data=True)]
        changed = {change.bucket_id for change in changes if not change.key}
        bucket_ids = dict.fromkeys(change.bucket_id for change in changes)
        buckets = [(each, self._settings(each, with_named=each in changed)) for each in bucket_ids]
        is_last = len(changes) < CHANGES_PAGE
        if changes:
            cursor = cursor._replace(after_ms=changes[-1].made_ms, after_id=changes[-1].change_id)
        is_current = not is_last or self._is_current(cursor.queue)
        state = self._local.state
        # After the reads: this commit makes them durable, and a backup without them has an older turn.
        turn = stored_turn if stored_turn == known_turn + 1 else stored_turn + 1
        self._store.note_put(_TURN_NOTE, f"{state.site.term} {turn}".encode())
        confirm_reads()
        return ChangesPage(
            turn=turn,
            has_gap=stored_turn > known_turn + 1,
            cursor=cursor if is_current else cursor._replace(began_ms=0),
            is_last=is_last,
            identities=self._identities.digest(state) if is_current else "",
            changes=changes,
            keys=keys,
            buckets=buckets,
        )

    def _begin_pass(self) -> PassCursor:
        local = self._local
        began_ms = local.now_ms()
        if not local.site.queue:
            local.change(local.site, queue=local.new_name())
        queue = local.site.queue
        if not queue:
            raise Unavailable("the queue of changes is being created")
        is_marked = self._tolerating_no_quorum(local.apply_marks)
        return PassCursor(queue, began_ms if is_marked else 0, self._rows.newest_change_ms(queue))

    def _is_current(self, queue: str) -> bool:
        """Whether the queue has not been dropped, and this process has every change of users and keys."""

        def check() -> bool:
            self._local.read_barrier()
            return self._local.site.queue == queue

        return self._tolerating_no_quorum(check)

    @staticmethod
    def _tolerating_no_quorum(check: Callable[[], bool]) -> bool:
        """Without the managers, objects are still copied, but the follower's time stands still."""
        try:
            return check()
        except Unavailable as error:
            warn("progress of the follower not proven", error)
            return False

    def _requeue(self, bucket_id: BucketId, made_ms: int, keys: Sequence[tuple[bytes, Sequence[int]]]) -> None:
        """Queue the differences that a comparison has found. Without a queue, the comparison begins again anyway."""
        if (queue := self._local.site.queue) and keys:
            self._rows.changes_add(
                queue, [QueuedChange(b"", made_ms, bucket_id, key, tuple(seqs)) for key, seqs in keys]
            )

    # --- buckets and versions

    def _settings(self, bucket_id: BucketId, *, with_named: bool) -> Row | None:
        bucket = self._rows.bucket(bucket_id)
        if bucket is None or RETIRED_CONFIG in bucket.configs:
            return None
        return messages.settings_row(bucket, self._rows.named_configs(bucket_id) if with_named else None)

    def _bucket_ids(self, after: BucketId) -> list[BucketId]:
        return [bucket_id for bucket_id, _, _ in self._store.buckets_objects(after, VERSIONS_PAGE)]

    def _versions(self, bucket_id: BucketId, key: bytes, seq: int | None) -> tuple[Row | None, list[Row]]:
        """The settings, and the fingerprints of the next versions."""
        confirm_reads = self._store.begin_reads()
        self._require_marked(bucket_id)
        page = self._store.versions_scan(bucket_id, key, seq, None, VERSIONS_PAGE)
        take_turn(len(page))
        settings = self._settings(bucket_id, with_named=not key)
        confirm_reads()
        return settings, [(version.key, version.seq, messages.fingerprint(version)) for version in page]

    def _require_marked(self, bucket_id: BucketId) -> None:
        """The follower is about to create this bucket, so its deletion must be queued."""
        bucket = self._rows.bucket(bucket_id)
        mark = self._local.site.mark
        if bucket is None or RETIRED_CONFIG in bucket.configs or mark is None:
            return
        if bucket.configs.get(MARK_CONFIG) != mark.encode() and not self._local.apply_marks():
            raise Unavailable("the changes of this bucket are not queued yet")

    # --- the preview of a site that is about to follow

    def compare(self, places: Sequence[tuple[BucketId, bytes, int]]) -> list[Row | None]:
        """The identity of the version at each place, None where there is none. Release 0.6.0 asks for this."""
        found = {
            (state.bucket_id, state.key, version.seq): messages.identity(version)
            for state in self._states_at(places)
            for version, _ in state.versions
        }
        return [found.get(place) for place in places]

    def states(self, places: Sequence[tuple[BucketId, bytes, int]]) -> list[Row]:
        """The keys of these places with their versions, as in a ChangesPage but without data."""
        return [messages.key_row(state) for state in self._states_at(places)]

    def settings(self, bucket_ids: Sequence[BucketId]) -> list[Row | None]:
        """Of each bucket, None where there is none."""
        return [self._settings(bucket_id, with_named=True) for bucket_id in bucket_ids]

    def _states_at(self, places: Sequence[tuple[BucketId, bytes, int]]) -> list[KeyState]:
        """A retired bucket is not followed, so its versions count as absent."""
        live = {each for each in {place[0] for place in places} if self._settings(each, with_named=False)}
        wanted: dict[Place, set[int]] = {}
        for bucket_id, key, seq in places:
            if bucket_id in live:
                wanted.setdefault((bucket_id, key), set()).add(seq)
        take_turn(len(wanted))
        return self._rows.key_states(wanted, with_data=False)

    # --- data

    def _parts(self, upload_id: RefId, after_number: int, limit: int) -> list[Row]:
        """As PART_COLUMNS."""
        return [
            (part.number, part.ref_id, part.size, part.etag, part.modified_ms, part_checksum_text(part), part.start)
            for part in self._store.parts_scan(upload_id, after_number, min(limit, limits.LIST_KEYS_MAX))
        ]

    def _stored(self, place: tuple[BucketId, bytes, int], ref_id: RefId | None, start: int, length: int) -> bytes:
        """Stored bytes of a version, wherever they are. Without `ref_id`, of whichever version has this place."""
        bucket_id, key, seq = place
        (state,) = self._rows.key_states({(bucket_id, key): {seq}}, with_data=False)
        version = next((each for each, _ in state.versions if each.seq == seq and not each.delete_marker), None)
        if version is None or ref_id not in (None, version.ref_id):
            raise Missing("the version was deleted or replaced")
        with closing(self._reader.read_stored(version, start, min(length, limits.CHUNK_BYTES_MAX))) as pieces:
            return b"".join([bytes(piece) for piece in pieces])
