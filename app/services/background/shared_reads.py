"""Tells the gateway that collects garbage about the reads in progress on the other gateways, through notes.

The collector writes a question, and every gateway writes its answer. Gateways before release 0.5.0 do neither: they
publish and obey only the start of each gateway's oldest read. See docs/internals/storage.md (Reads in progress).
"""

from collections.abc import Callable, Collection
from typing import Final, NamedTuple

import gevent
from gevent.lock import Semaphore

from app.core import limits
from app.core.cluster.state import FORMATS
from app.core.garbage_collection import FORMATS_NOTE_PREFIX, READS_NOTE_PREFIX, TOTALS_NOTE_PREFIX
from app.core.model import BlobId
from app.core.read_holds import ID_BYTES, NO_READ_MS, ReadHold, decode_reads, encode_reads, split_ids
from app.ports.metadata import MetadataStore
from app.ports.storage import ReadTracker
from app.services.background.silence import SilenceTimer
from app.services.context import ClockAndIds
from app.services.lookups import notes_below, read_note

_QUESTION_NOTE: Final = "gc/readers/question"  # a unique id, followed by blob ids
_ANSWER_NOTE: Final = "gc/readers/answer/"  # followed by a node id: the id of the question, and `encode_reads`
_ANSWERS_MARK: Final = b"\n"  # ends the note `reads/NODE` of a gateway that answers; earlier releases ignore it
_GONE_MS: Final = 24 * limits.SHARED_READS_DEAD_MS
_SHORT_READ_MS: Final = 2_000  # a younger read is not published; older collectors allow 6 s until it is
_POLL_SECONDS: Final = 0.1


class GatewayReads(NamedTuple):
    """The note `reads/NODE`."""

    oldest_ms: int  # NO_READ_MS without reads
    published_ms: int
    answers: bool


def gateway_reads(store: MetadataStore) -> dict[str, GatewayReads]:
    """The notes of all gateways, by node id. Raises StoreError."""
    gateways = {}
    for node, document in notes_below(store, READS_NOTE_PREFIX).items():
        oldest_ms, published_ms = map(int, document.split())
        gateways[node] = GatewayReads(oldest_ms, published_ms, document.endswith(_ANSWERS_MARK))
    return gateways


def global_hold_ms(store: MetadataStore, now_ms: int) -> int:
    """The time from which all released blobs are kept because an older gateway is running, or NO_READ_MS.

    The reads of newer gateways then count too: an older one may take over, and would end their holds. Raises
    StoreError."""
    running = []
    for node, gateway in gateway_reads(store).items():
        if now_ms - gateway.published_ms < limits.SHARED_READS_DEAD_MS:
            running.append(gateway)
        elif not gateway.answers:
            _forget_if_gone(store, node, gateway, now_ms)
    if all(gateway.answers for gateway in running):
        return NO_READ_MS
    return min(now_ms - limits.SHARED_READS_LAG_MS, *(gateway.oldest_ms for gateway in running))


def _forget_if_gone(store: MetadataStore, node: str, gateway: GatewayReads, now_ms: int) -> None:
    """Remove the notes of a silent gateway: where each start has a new name, there would be ever more."""
    if now_ms - gateway.published_ms > _GONE_MS:
        for prefix in (_ANSWER_NOTE, READS_NOTE_PREFIX, FORMATS_NOTE_PREFIX, TOTALS_NOTE_PREFIX):
            store.note_put(prefix + node, None)


class ClusterReadTracker:
    """app.ports.storage.ReadTracker over all gateways. Methods raise StoreError.

    Used by the one process of a gateway that collects garbage. `own`: the tracker of this node. `uptime_s`: a
    monotonic clock."""

    def __init__(
        self,
        store: MetadataStore,
        own: ReadTracker,
        node_id: str,
        sources: ClockAndIds,
        uptime_s: Callable[[], float],
    ) -> None:
        self._store = store
        self._own = own
        self._node_id = node_id
        self._sources = sources
        self._uptime_s = uptime_s
        self._formats_ms: int | None = None  # when the notes of formats and totals were written
        self._published = (0, 0)  # oldest read, and when it was published
        self._answered = b""  # the id of a question
        self._asking = Semaphore()
        self._silences = SilenceTimer[str]()
        self._given_up: dict[str, object] = {}  # gateways that did not answer, and their notes at that time

    def publish(self, oldest_ms: int) -> None:
        """Publish the oldest read of this node. To be called every SHARED_READS_SECONDS.

        Writes only when it changed, and before the last entry is too old to count."""
        now_ms = self._sources.now_ms()
        if oldest_ms > now_ms - _SHORT_READ_MS:
            oldest_ms = NO_READ_MS
        refresh_ms = limits.SHARED_READS_DEAD_MS // 4
        if self._formats_ms is None or abs(now_ms - self._formats_ms) > refresh_ms:
            self._store.note_put(FORMATS_NOTE_PREFIX + self._node_id, b"%d" % FORMATS)
            self._store.note_put(TOTALS_NOTE_PREFIX + self._node_id, b"%d" % now_ms)
            self._formats_ms = now_ms
        if oldest_ms != self._published[0] or abs(now_ms - self._published[1]) > refresh_ms:
            self._store.note_put(READS_NOTE_PREFIX + self._node_id, b"%d %d" % (oldest_ms, now_ms) + _ANSWERS_MARK)
            self._published = oldest_ms, now_ms

    def answer(self) -> None:
        """Answer the question of another gateway, if it is new. To be called every SHARED_READS_SECONDS."""
        question = read_note(self._store, _QUESTION_NOTE, bytes, b"")
        question_id = question[:ID_BYTES]
        if question_id in (b"", self._answered):
            return
        reads = self._own.holds(split_ids(question[ID_BYTES:]))
        if reads is not None:
            self._store.note_put(_ANSWER_NOTE + self._node_id, question_id + encode_reads(reads))
            self._answered = question_id

    def holds(self, blob_ids: Collection[BlobId]) -> list[ReadHold] | None:
        """See ReadTracker. A gateway that does not answer has no reads if it had published none, and otherwise after
        READ_HOLD_EXPIRY_MS."""
        with self._asking:
            own = self._own.holds(blob_ids)
            others = None if own is None else self._ask(blob_ids)
        if own is None or others is None:
            return None
        return [*(read._replace(node=self._node_id) for read in own), *others]

    def _ask(self, blob_ids: Collection[BlobId]) -> list[ReadHold] | None:
        if not self._others():
            return []
        self._answered = question_id = self._sources.new_id()
        self._store.note_put(_QUESTION_NOTE, question_id + b"".join(blob_ids))
        deadline_s = self._uptime_s() + limits.READ_ANSWER_SECONDS_MAX
        while True:
            is_last = self._uptime_s() >= deadline_s  # first, so that a slow database costs no gateway its chance
            gateways = self._others()
            answers = notes_below(self._store, _ANSWER_NOTE)
            silent = {
                node: (gateway, answers.get(node, b"")[:ID_BYTES])
                for node, gateway in gateways.items()
                if not answers.get(node, b"").startswith(question_id)
            }
            if is_last or all(self._given_up.get(node) == notes for node, notes in silent.items()):
                break
            gevent.sleep(_POLL_SECONDS)
        if silent and not read_note(self._store, _QUESTION_NOTE, bytes, b"").startswith(question_id):
            return None  # they answered another collector
        if blob_ids:
            self._store.note_put(_QUESTION_NOTE, question_id)  # every gateway reads it once a second
        self._given_up = dict(silent)
        last_answers = {node: answer_id for node, (_, answer_id) in silent.items()}
        silences = self._silences.observe(last_answers, int(self._uptime_s() * 1000))
        for node, silent_ms in silences.items():
            if gateways[node].oldest_ms < NO_READ_MS and silent_ms < limits.READ_HOLD_EXPIRY_MS:
                return None
            _forget_if_gone(self._store, node, gateways[node], self._sources.now_ms())
        return [
            read for node in gateways if node not in silent for read in decode_reads(answers[node][ID_BYTES:], node)
        ]

    def _others(self) -> dict[str, GatewayReads]:
        gateways = gateway_reads(self._store)
        return {node: gateway for node, gateway in gateways.items() if gateway.answers and node != self._node_id}
