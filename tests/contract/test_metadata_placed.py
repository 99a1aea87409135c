"""The promises about versions of other stores, which keep their ids and numbers."""

import random

import pytest

from app.core.errors import Conflict, Missing
from app.core.model import NULL_VERSION, NULL_VERSION_REF, Version, Versioning
from app.core.s3.versions import dated_seq, version_ref_of
from app.ports.metadata import Completion, MetadataStore
from tests.support.metadata_values import BUCKET, marker, new_id, part, upload, version
from tests.support.version_stacks import K, announcer, data_of, delete, fresh, put, queued, remove, stack, switch


def place(store: MetadataStore, seq: int, data: bytes = b"data", version_id: bytes = b"") -> Version:
    ask = fresh(data)
    placed = ask.version._replace(seq=seq, version_id=version_id or new_id())
    return store.commit(ask._replace(version=placed, placed=True))


def place_marker(store: MetadataStore, seq: int) -> Version:
    return store.place_marker(marker(K)._replace(seq=seq, version_id=new_id()), announcer(b"marked "))


class TestPlaced:
    def test_a_version_goes_to_its_place_and_keeps_its_id(self, enabled: MetadataStore) -> None:
        last, first, middle = place(enabled, 900, b"3"), place(enabled, 7, b"1"), place(enabled, 40, b"2")
        assert stack(enabled) == [last, middle, first]
        assert [data_of(enabled, one) for one in stack(enabled)] == [b"3", b"2", b"1"]
        assert enabled.current(BUCKET, K) == last
        assert put(enabled).seq == 901
        assert enabled.bucket_usage(BUCKET) == enabled.bucket_recount(BUCKET)

    def test_marker_hides_only_older_versions(self, enabled: MetadataStore) -> None:
        below, above = place(enabled, 5), place(enabled, 20)
        hidden = place_marker(enabled, 10)
        assert enabled.current(BUCKET, K) == above
        top = place_marker(enabled, 30)
        with pytest.raises(Missing):
            enabled.current(BUCKET, K)
        assert stack(enabled) == [top, above, hidden, below]
        assert queued(enabled) == [b"marked " + K]
        assert remove(enabled, top) == top
        assert remove(enabled, above) == above
        assert enabled.newest(BUCKET, K) == hidden

    def test_a_place_is_given_once(self, enabled: MetadataStore) -> None:
        made = place(enabled, 5)
        for again in (made.version_id, new_id()):
            with pytest.raises(Conflict):
                place(enabled, 5, b"other", again)
        with pytest.raises(Conflict):
            place_marker(enabled, 5)
        assert stack(enabled) == [made]

    def test_only_a_bucket_with_versioning_takes_them(self, store: MetadataStore) -> None:
        with pytest.raises(Conflict):
            place(store, 5)
        assert stack(store) == []

    def test_an_upload_becomes_a_placed_version(self, enabled: MetadataStore) -> None:
        put(enabled)
        begun = upload(K)
        enabled.upload_create(begun)
        sent = part(begun.upload_id, 1)
        enabled.part_commit(sent)
        ask = version(K, begun.upload_id, sent.part.size)._replace(version_id=new_id(), seq=0x123456789)
        made = enabled.complete_upload(Completion(ask, [sent.part], placed=True))
        assert (made.version_id, made.seq, made.part_count) == (ask.version_id, ask.seq, 1)
        assert enabled.current(BUCKET, K) == made

    def test_there_is_one_null_version_the_newest(self, enabled: MetadataStore) -> None:
        old = place(enabled, 5, b"old", NULL_VERSION)
        other = place(enabled, 8)
        newer = place(enabled, 6, b"newer", NULL_VERSION)
        assert stack(enabled) == [other, newer]
        assert enabled.version(BUCKET, K, NULL_VERSION_REF) == newer
        with pytest.raises(Conflict):
            place(enabled, old.seq, b"late", NULL_VERSION)
        top = place(enabled, 9, b"top", NULL_VERSION)
        assert stack(enabled) == [top, other]
        assert enabled.version(BUCKET, K, NULL_VERSION_REF) == top == enabled.current(BUCKET, K)

    @pytest.mark.parametrize("seed", range(4))
    def test_every_version_is_found_in_any_insertion_order(self, enabled: MetadataStore, seed: int) -> None:
        chance = random.Random(seed)
        expected: dict[int, Version] = {}
        for step in range(60):
            free = chance.choice([seq for seq in range(1, 400) if seq not in expected])
            kind = chance.randrange(6)
            if kind == 0 and expected:
                gone = expected.pop(chance.choice(sorted(expected)))
                assert remove(enabled, gone) == gone
                continue
            if kind == 1:
                made = place_marker(enabled, free)
            elif kind == 2:
                switch(enabled, chance.choice([Versioning.ENABLED, Versioning.SUSPENDED]))
                made = put(enabled, b"%d" % step) if chance.random() < 0.7 else delete(enabled).marker  # type: ignore[assignment]
            else:
                made = place(enabled, free, b"%d" % step)
            if made.version_id == NULL_VERSION:
                expected = {seq: one for seq, one in expected.items() if one.version_id != NULL_VERSION}
            expected[made.seq] = made
            newest = expected[max(expected)]
            assert stack(enabled) == [expected[seq] for seq in sorted(expected, reverse=True)]
            for one in expected.values():
                assert enabled.version(BUCKET, K, version_ref_of(one)) == one
            if newest.delete_marker:
                with pytest.raises(Missing):
                    enabled.current(BUCKET, K)
            else:
                assert enabled.current(BUCKET, K) == newest


def test_numbers_follow_the_time_and_fit_into_ids() -> None:
    assert dated_seq(1_000, b"\xff" * 16) < dated_seq(1_001, bytes(16))
    assert dated_seq(4_102_444_800_000, b"\xff" * 16) < 2**56  # the year 2100
