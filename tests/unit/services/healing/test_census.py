"""When the census reads the indexes, and what it remembers across a restart."""

from app.core import limits
from app.core.model import ReferencedBlob
from app.services.healing.census import CensusSchedule, ChunkCensus
from tests.model.healing_members import Memo

IDS = [number.to_bytes(16) for number in range(50 * limits.CENSUS_ROWS + 1)]


class Store:
    """A database whose chunks have the ids of their blobs, and the disks."""

    def __init__(self):
        self.fragments, self.is_night, self.gone, self.asked, self.cursor = 1, False, set(), [], Memo()
        self.start()

    def start(self):
        schedule = CensusSchedule(lambda: self.fragments, lambda: self.is_night, lambda: 10**9, 1_000)
        self.census = ChunkCensus(self, self.find_absent, self.cursor, schedule)

    def chunks_walk(self, after, limit):
        return [ReferencedBlob(one, one, 1) for one in IDS[int.from_bytes(after) + bool(after) :][:limit]]

    def chunks_live(self, chunk_ids):
        return {one: one for one in chunk_ids}

    def find_absent(self, blob_ids):
        self.asked += blob_ids
        return list(self.gone.intersection(blob_ids))

    def run(self):
        self.asked = []
        for _ in range(100):
            self.census.step()
        return self.asked


def test_idle_disks_are_read_only_for_one_pass_in_the_window():
    store = Store()
    after_start = store.run()
    assert store.run() == []
    store.fragments += 1
    after_write = store.run()
    assert len(after_start) == len(after_write) == 12 * limits.CENSUS_ROWS
    store.is_night = True
    assert after_start + after_write + store.run() == IDS


def test_position_and_lost_chunks_survive_a_restart():
    store = Store()
    store.gone.add(IDS[5])
    before = store.run()
    store.start()
    assert set(before) & set(store.run()) == {IDS[5]}
    assert store.census.lost() == [IDS[5]]
