"""Repairs the versions that the census of a follower has found unreadable, with the primary's data.

The data must match the follower's own hashes, so a primary that is damaged or not trusted can change nothing.
"""

from collections.abc import Iterator
from functools import partial
from typing import Final, NamedTuple

from gevent.pool import Pool

from app.backup.services.content_repair import ContentRepair
from app.core.errors import Corrupt
from app.core.model import ChunkEntry, Version
from app.runtime.telemetry.tolerated import warn
from app.services.census.register import ACKNOWLEDGED, UNREADABLE, LossRegister, LostVersion
from app.services.jobs.records import UNCHECKED
from app.services.storage.reader import StoredContent
from app.sites.copier import KEY_ERRORS
from app.sites.link import LinkFailed, LinkRefused
from app.sites.local_site import LocalSite
from app.sites.primary_objects import MeteredLink

_QUEUES: Final = (UNREADABLE, ACKNOWLEDGED)
_AT_ONCE: Final = 4  # versions; each has one chunk in memory
_REST_SECONDS_FIRST: Final = 10.0  # after a walk that has left losses; it doubles until their number changes
_REST_SECONDS_MAX: Final = 3_600.0


class _PrimaryData(NamedTuple):
    """A RepairSource."""

    link: MeteredLink
    version: Version

    def chunk(self, entry: ChunkEntry, stored_start: int) -> bytes:
        return self._read(stored_start, entry.length)

    def inline(self, content: StoredContent) -> Iterator[bytes]:
        yield self._read(content.stored_start, content.stored_size)
        raise Corrupt("the primary's data does not match the version's checksum")

    def _read(self, start: int, length: int) -> bytes:
        place = self.version.bucket_id, self.version.key, self.version.seq
        return bytes(self.link.call("stored", place, start, length))


class LossRepairs:
    """Walks the loss register. Methods raise StoreError."""

    def __init__(self, local: LocalSite, link: MeteredLink, contents: ContentRepair) -> None:
        self._local = local
        self._link = link
        self._contents = contents
        self._register = LossRegister(local.store)
        self._pages: Iterator[tuple[str, list[LostVersion]]] | None = None
        self._left = 0
        self._rest_s = 0.0
        self._due_s = 0.0

    def step(self) -> bool:
        """Repair a page of losses. Returns whether more are waiting."""
        if self._pages is None:
            if not self._is_due():
                return False
            self._pages = self._walk()
        pages, self._pages = self._pages, None  # after an error, the walk begins again
        if (page := next(pages, None)) is None:
            self._rest()
            return False
        queue, lost = page
        failures: list[Exception] = []
        Pool(_AT_ONCE).map(partial(self._try_repair, queue, failures), lost)
        if failures and isinstance(failures[-1], LinkFailed):
            if isinstance(failures[-1], LinkRefused):  # as by release 0.6.0
                self._rest()
            raise failures[-1]
        if failures:
            warn("object not repaired from the primary", failures[0])
        self._pages = pages
        return True

    def _count(self) -> int:
        return sum(map(self._register.count, _QUEUES))

    def _is_due(self) -> bool:
        count = self._count()
        if count != self._left:
            self._left = count
            self._rest_s = 0.0
            self._due_s = 0.0
        return bool(count) and self._local.monotonic() >= self._due_s

    def _rest(self) -> None:
        self._rest_s = min(max(_REST_SECONDS_FIRST, 2 * self._rest_s), _REST_SECONDS_MAX)
        self._due_s = self._local.monotonic() + self._rest_s

    def _walk(self) -> Iterator[tuple[str, list[LostVersion]]]:
        for queue in _QUEUES:
            after = b""
            while lost := self._register.versions(queue, after):
                yield queue, lost
                after = lost[-1].position

    def _try_repair(self, queue: str, failures: list[Exception], lost: LostVersion) -> None:
        if failures and isinstance(failures[-1], LinkFailed):
            return  # each further version would wait for the same timeout
        try:
            holder = lost.address.find(self._local.store)
            bucket = self._local.rows.bucket(lost.address.bucket_id)
            if holder is None or bucket is None or not holder.version.attributes.is_here:
                return  # the census removes what is gone, and watches the tiers
            if UNCHECKED not in self._contents.repair(bucket, holder.version, _PrimaryData(self._link, holder.version)):
                self._register.remove_versions(queue, [lost])
        except KEY_ERRORS as error:
            failures.append(error)
