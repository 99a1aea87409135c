"""The size of buckets over time: which have a history, and what is removed."""

import os
from types import SimpleNamespace

import pytest

from app.core.model import Usage
from app.runtime.tasks import ThreadPool
from app.services.background import usage_history
from app.services.background.usage_history import ALL_BUCKETS, UsageHistory

NOW_S = 1_800_000_000


class Buckets:
    """What UsageHistory asks a MetadataStore for. `held`: bytes by name."""

    def __init__(self, held):
        self.held = held

    def buckets_scan(self, owner, prefix, after, limit):
        names = sorted(name for name in self.held if name > after)[:limit]
        return [SimpleNamespace(name=name, bucket_id=name.encode()) for name in names]

    def change_stamp(self):
        return hash(tuple(self.held.items()))

    def bucket_usage(self, bucket_id):
        return Usage(1, self.held[bucket_id.decode()], 1)


@pytest.fixture
def offload():
    pool = ThreadPool(1)
    yield pool
    pool.close()


def test_the_largest_buckets_and_all_together_have_a_history(tmp_path, offload, monkeypatch):
    monkeypatch.setattr(usage_history, "USAGE_BUCKETS_MAX", 3)
    monkeypatch.setattr(usage_history, "BUCKETS_PAGE", 2)
    held, clock, pauses = {f"b{number}": number * 10 for number in range(7)}, [NOW_S], []
    usage = UsageHistory(tmp_path, Buckets(held), offload, lambda: clock[0], lambda: pauses.append(1))
    usage.run()
    held["b6"] += 5
    clock[0] += 3_600
    usage.run()
    assert [step.values for step in usage.read(b"b6", 7_200)[1]] == [(1, 61), (1, 66)]
    assert usage.read(b"b3", 7_200)[1] == []
    assert [step.values for step in usage.read(ALL_BUCKETS, 7_200)[1]] == [(7, 217), (7, 222)]
    step_s, steps = usage.read(b"b6", 300 * 86_400)
    assert (step_s, [step.values for step in steps]) == (86_400, [(1, 66)])
    assert len(pauses) == 8
    held["b0"] = 100
    assert {size.name: size.bytes for size in usage.largest()} == {"b0": 101, "b6": 66, "b5": 51}


def test_files_of_buckets_that_are_gone_are_removed_once_there_are_too_many(tmp_path, offload, monkeypatch):
    monkeypatch.setattr(usage_history, "USAGE_FILES_MAX", 6)
    held = {"gone": 1, "here": 1}
    usage = UsageHistory(tmp_path, Buckets(held), offload, lambda: NOW_S, bool)
    usage.run()
    for path in tmp_path.iterdir():
        os.utime(path, (1, 1))
    del held["gone"]
    held["new"] = 1
    usage.run()
    left = {
        bytes.fromhex(path.name.partition("-")[0]) for path in tmp_path.iterdir() if not path.name.startswith("all")
    }
    assert left == {b"here", b"new"}
