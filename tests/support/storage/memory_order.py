"""Disk order, bulk reads and digests for devices in memory."""

from app.ports.storage import DiskPage, DiskPosition, FragmentDigest, ScrubPage, fragment_checksum, in_portions


class MemoryOrder:
    """A base for classes with `_enter(what)`, `_stored()` in the order of writing, and `_intact(fragment_id)`."""

    def __init__(self):
        self._positions = {}
        self.has_digests = True

    def _ordered(self):
        known = self._positions
        return {known.setdefault(each.name.blob_id, DiskPosition(1, len(known))): each for each in self._stored()}

    def _page(self, start, limit):
        ordered = self._ordered()
        rest = sorted(position for position in ordered if position >= start)
        return DiskPage([ordered[position] for position in rest[:limit]], rest[limit] if rest[limit:] else None)

    def list_in_disk_order(self, start, limit):
        self._enter("disk order")
        return self._page(start, limit)

    def positions(self, fragment_ids):
        self._enter("positions")
        found = {each.name.blob_id: position for position, each in self._ordered().items()}
        return [found.get(one) for one in fragment_ids]

    def scrub(self, start, bytes_max):
        self._enter("scrub")
        portion = next(in_portions(self._page(start, 1 << 30).fragments, lambda each: each.length, bytes_max), [])
        intact = [each for each in portion if self._intact(each.name.blob_id)]
        damaged = [each.name for each in portion if not self._intact(each.name.blob_id)]
        return ScrubPage(intact, damaged, sum(each.length for each in portion), self._page(start, len(portion)).next)

    def read_bulk(self, fragment_ids):
        self._enter("read_bulk")
        return [self._intact(one) for one in fragment_ids]

    def verify_bulk(self, fragment_ids):
        self._enter("verify_bulk")
        return [len(self._intact(one) or b"") for one in fragment_ids]

    def _stored_ids(self):
        return [each.name.blob_id for each in self._stored()]

    def group_digests(self, ranges):
        self._enter("digests")
        ids = self._stored_ids()
        return [_digests(ids, *span) if self.has_digests else None for span in ranges]


def _digests(ids, first, end):
    found = {}
    for one in ids:
        if first <= one and (end is None or one < end):
            before = found.get((one[15], one[14]), FragmentDigest())
            found[one[15], one[14]] = FragmentDigest(before.count + 1, before.checksum ^ fragment_checksum(one))
    return found
