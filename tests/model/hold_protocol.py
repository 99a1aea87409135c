"""Models of holds, for reference_protocol.check: a read or a backup meets deletion and collection in any order.

A transaction is one transition. Due times play no part: any queued blob may be collected at any moment, as after a slow
release, with a wrong clock, or in a hurry. The exception is a gateway of release 0.4.0, whose protection needs correct
clocks. Manual: docs/internals/storage.md (Reads in progress) and docs/internals/backup.md (Holds).
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Literal

ReadMutant = Literal[
    "asks before it reads the queue",
    "answers during a lookup",
    "silence means no reads",
    "silent gateways never expire",
    "releases without asking",
    "release ignores the content hold",
    "content hold is not verified",
    "content hold ends without asking",
    "lost hold counts as data loss",
    "ignores older gateways",
    "publishes nothing for older gateways",
]
ReadKind = Literal["small", "large", "older reader", "older collector"]
BackupMutant = Literal[
    "holds after the snapshot",
    "reads the holds before the queue",
    "compares ids with its clock",
    "lists the queue after the snapshot",
    "holds newer data",
    "holds data that was queued before",
    "succeeds without its hold",
    "dead backups never expire",
]


@dataclass(frozen=True, slots=True)
class ReadState:
    """One object of one blob, and one read of it."""

    data: str = "live"  # then: outbox, queued, held (only for a while), removed
    reader: str = "idle"  # then: looking, pinned (a large read), reading; finally done, failed or dead
    collector: str = "idle"  # listed: has read the queue; asked: too early; cleared: may remove the blob
    has_content_hold: bool = False
    is_silent: bool = False
    has_expired: bool = False
    is_loss_recorded: bool = False


class Reads:
    """A small read has its whole chunk list. A large one needs the rows of its content until the end."""

    def __init__(self, kind: ReadKind, mutant: ReadMutant | None = None) -> None:
        self.kind = kind
        self.mutant = mutant

    def start(self) -> ReadState:
        return ReadState()

    def steps(self, state: ReadState) -> Iterator[tuple[str, ReadState]]:
        if state.data == "live":
            yield "delete", replace(state, data="outbox")
        is_blocked = state.has_content_hold and self.mutant != "release ignores the content hold"
        if state.data == "outbox" and not is_blocked:
            yield "release", replace(state, data="queued")
        yield from self._reader(state)
        yield from self._collector(state)
        if self.kind in ("small", "large"):
            yield from self._failures(state)

    def _reader(self, state: ReadState) -> Iterator[tuple[str, ReadState]]:
        if state.reader == "idle":
            yield "look up", replace(state, reader="looking" if state.data == "live" else "done")
        elif state.reader == "looking" and self.kind == "large":
            yield "hold the content", replace(state, reader="pinned", has_content_hold=True)
        elif state.reader == "pinned" and state.data != "live" and self.mutant != "content hold is not verified":
            yield "start again", replace(state, reader="done")
        elif state.reader in ("looking", "pinned"):
            yield "send the first byte", replace(state, reader="reading")
        elif state.reader == "reading":
            if state.data in ("live", "outbox") or (self.kind != "large" and state.data != "removed"):
                yield "finish", replace(state, reader="done")
            else:
                is_recorded = self.mutant == "lost hold counts as data loss"
                yield "fail", replace(state, reader="failed", is_loss_recorded=is_recorded)

    def _failures(self, state: ReadState) -> Iterator[tuple[str, ReadState]]:
        if state.reader in ("looking", "pinned", "reading"):
            yield "crash", replace(state, reader="dead", is_silent=True)
            yield "crash of the network", replace(state, is_silent=True)
        if state.is_silent and self.mutant != "silent gateways never expire":
            yield "expire", replace(state, has_expired=True)

    def _is_unneeded(self, state: ReadState) -> bool:
        """Whether the collector learns that no read needs the object."""
        is_active = state.reader in ("looking", "pinned", "reading")
        if self.kind == "older reader":
            return not is_active or self.mutant == "ignores older gateways"
        if self.kind == "older collector":
            return not is_active or self.mutant == "publishes nothing for older gateways"
        if state.is_silent:
            return state.has_expired or self.mutant == "silence means no reads"
        return not is_active or (state.reader == "looking" and self.mutant == "answers during a lookup")

    def _collector(self, state: ReadState) -> Iterator[tuple[str, ReadState]]:
        is_unneeded = self._is_unneeded(state)
        if self.mutant == "asks before it reads the queue" and state.collector == "idle" and is_unneeded:
            yield "ask", replace(state, collector="asked")
        if state.data == "queued" and state.collector in ("idle", "asked"):
            yield "read the queue", replace(state, collector="listed" if state.collector == "idle" else "cleared")
        if state.collector == "listed" and is_unneeded:
            yield "ask", replace(state, collector="cleared")
        elif state.collector == "listed" and state.reader == "reading" and not state.is_silent:
            yield "hold", replace(state, collector="idle", data="held")
        if state.collector == "cleared":
            yield "remove", replace(state, collector="idle", data="removed")
        if state.data == "held":  # at any time: the collector asks again
            collector = "cleared" if self.mutant == "releases without asking" else "idle"
            yield "end the hold", replace(state, data="queued", collector=collector)
        if state.has_content_hold and (is_unneeded or self.mutant == "content hold ends without asking"):
            yield "end the content hold", replace(state, has_content_hold=False)

    def broken(self, state: ReadState) -> str | None:
        if state.is_loss_recorded:
            return "a deleted object is recorded as lost"
        return "a read failed that had not expired" if state.reader == "failed" and not state.has_expired else None

    def leaks(self, state: ReadState) -> bool:
        return state.data != "removed" or state.has_content_hold


@dataclass(frozen=True, slots=True)
class BackupState:
    """Blob 0 exists, and has the time `written` in its id. Blob 1 is written later, at the time 3."""

    written: int = 1
    blobs: tuple[str, str] = ("new", "new")  # then: live, queued, held (only for a while), removed
    backup: str = "idle"  # then: holding, opened, copying, copied; finally succeeded, failed or dead
    has_hold: bool = False
    snapshot: frozenset[int] = frozenset()
    queued_before: frozenset[int] = frozenset()
    known_queued: frozenset[int] = frozenset()  # as the hold records it
    newest: int | None = None  # ids with later times are not held
    cleared: frozenset[int] = frozenset()  # the collector has decided to remove them
    saw_no_hold: bool = False
    is_held_needlessly: bool = False


class Backups:
    """A backup that refers to blobs without reading them. Its clock shows 2; a writer's clock may be ahead."""

    def __init__(self, mutant: BackupMutant | None = None) -> None:
        self.mutant = mutant

    def start(self) -> BackupState:
        return BackupState()

    def steps(self, state: BackupState) -> Iterator[tuple[str, BackupState]]:
        if state.blobs[0] == "new":
            for written in (1, 4):
                yield f"write at {written}", _with_blob(replace(state, written=written), 0, "live")
            return
        if state.blobs[1] == "new":
            yield "write", _with_blob(state, 1, "live")
        for blob, place in enumerate(state.blobs):
            if place == "live":
                yield f"release {blob}", _with_blob(state, blob, "queued")
            yield from self._collector(state, blob)
        yield from self._backup(state)
        if state.has_hold and state.backup == "dead" and self.mutant != "dead backups never expire":
            yield "expire", replace(state, has_hold=False)
        elif state.has_hold and state.backup != "dead":
            yield "crash of the network, then expiry", replace(state, has_hold=False)

    def _backup(self, state: BackupState) -> Iterator[tuple[str, BackupState]]:
        is_late = self.mutant == "holds after the snapshot"
        queued = _blobs(state, "queued")
        if state.backup == "idle":
            known = frozenset() if self.mutant == "holds data that was queued before" else queued
            yield (
                "hold",
                replace(state, backup="holding", has_hold=not is_late, queued_before=queued, known_queued=known),
            )
        elif state.backup == "holding":
            yield "open the snapshot", replace(state, backup="opened", snapshot=_blobs(state, "live"))
        elif state.backup == "opened":
            newest = max((_written(state, blob) for blob in state.snapshot), default=0)
            newest = {"compares ids with its clock": 2, "holds newer data": 9}.get(self.mutant or "", newest)
            known = queued if self.mutant == "lists the queue after the snapshot" else state.known_queued
            narrowed = replace(state, backup="copying", newest=newest, known_queued=known)
            yield "narrow the hold", replace(narrowed, has_hold=state.has_hold or is_late)
        elif state.backup == "copying":
            is_valid = state.has_hold or self.mutant == "succeeds without its hold"
            yield "verify the hold", replace(state, backup="copied" if is_valid else "failed")
        elif state.backup == "copied":
            yield "finish", replace(state, backup="succeeded", has_hold=False)
        if state.backup in ("holding", "opened", "copying"):
            yield "crash", replace(state, backup="dead")

    def _collector(self, state: BackupState, blob: int) -> Iterator[tuple[str, BackupState]]:
        if self.mutant == "reads the holds before the queue" and not state.has_hold:
            yield "read the holds", replace(state, saw_no_hold=True)
        if state.blobs[blob] == "held" and not state.has_hold:
            yield f"end the hold of {blob}", _with_blob(state, blob, "queued")
        if state.blobs[blob] != "queued":
            return
        is_newer = state.newest is not None and _written(state, blob) > state.newest
        if blob in state.cleared:
            yield f"remove {blob}", _with_blob(state, blob, "removed")
        elif not state.has_hold or state.saw_no_hold or is_newer or blob in state.known_queued:
            yield f"clear {blob}", replace(state, cleared=state.cleared | {blob})
        else:
            is_later = blob == 1 and blob not in state.snapshot and state.written == 1 and state.newest is not None
            is_needless = state.is_held_needlessly or is_later or blob in state.queued_before
            yield f"hold {blob}", _with_blob(replace(state, is_held_needlessly=is_needless), blob, "held")

    def broken(self, state: BackupState) -> str | None:
        if state.is_held_needlessly:
            return "a blob is held that the snapshot provably lacks"
        is_incomplete = state.backup == "copied" and state.snapshot & _blobs(state, "removed")
        if is_incomplete and (state.has_hold or self.mutant == "succeeds without its hold"):
            return "a backup is committed whose data is gone"
        return None

    def leaks(self, state: BackupState) -> bool:
        return state.blobs != ("removed", "removed")


def _written(state: BackupState, blob: int) -> int:
    return 3 if blob else state.written


def _blobs(state: BackupState, place: str) -> frozenset[int]:
    return frozenset(blob for blob, found in enumerate(state.blobs) if found == place)


def _with_blob(state: BackupState, blob: int, place: str) -> BackupState:
    return replace(state, blobs=(state.blobs[0], place) if blob else (place, state.blobs[1]))
