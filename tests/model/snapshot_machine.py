"""The real store beside a dictionary, with snapshots: none ever changes, and none keeps data after its deletion."""

from dataclasses import replace
from itertools import pairwise

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import initialize, invariant, rule

from app.core.errors import Missing
from app.core.model import ListedObject, Version
from app.core.s3.versions import version_ref_of
from app.core.snapshot_model import DiffEntry, Snapshot, SnapshotDeleted
from tests.model.store_machine import CHUNKS, KEYS, SweptMachine
from tests.support.metadata_values import BUCKET, new_id, snapshot, sweep

ALL_KEYS = (b"a", b"key", b"\xff")
State = dict[bytes, tuple[Version, list[bytes]]]


def plain(found: Version | None) -> Version | None:
    """Without the storage class, which snapshots share with the live version."""
    return found and found._replace(attributes=replace(found.attributes, storage_class="STANDARD"))


class SnapshotMachine(SweptMachine):
    """Takes a snapshot before many steps, since a snapshot between two changes of a key is what matters."""

    def __init__(self) -> None:
        super().__init__()
        self.snapshots: dict[Snapshot, State] = {}

    def live(self) -> State:
        currents = ((key, self.model.current(key)) for key in ALL_KEYS)
        return {key: (one.version, list(one.content)) for key, one in currents if one is not None}

    @initialize(names=CHUNKS)
    def begin_with_objects(self, names: list[str]) -> None:
        self.put_unpinned(b"key", names)
        self.put_inline(b"a", b"1", False)
        self.take()

    @rule()
    def take(self) -> None:
        if len(self.snapshots) == 4:
            self.drop(1)
        self.snapshots[self.store.snapshot_take(snapshot(new_id().hex()))] = self.live()

    @rule(key=KEYS, names=CHUNKS, then=st.sampled_from(["put", "append", "append", "amend", "delete", "remove"]))
    def take_and_change(self, key: bytes, names: list[str], then: str) -> None:
        self.take()
        {
            "put": lambda: self.put_unpinned(key, names),
            "append": lambda: self.append(key, names),
            "amend": lambda: self.amend(key, 0, len(names) == 1),
            "delete": lambda: self.delete(key),
            "remove": lambda: self.remove_version(key, 0),
        }[then]()

    @rule(at=st.integers(0, 3))
    def drop(self, at: int) -> None:
        for dropped in list(self.snapshots)[at : at + 1]:
            self.store.snapshot_delete(dropped, self.now)
            del self.snapshots[dropped]
            with pytest.raises(SnapshotDeleted):
                self.store.snapshot_object(dropped, b"key")

    @rule(limit=st.integers(1, 3))
    def sweep_a_little(self, limit: int) -> None:
        self.store.snapshot_sweep_step(limit)
        self.release(5)

    @rule()
    def sweep_all(self) -> None:
        """Then exactly the removed versions that a snapshot needs are held."""
        sweep(self.store, 2)
        owners = {self.owner(found) for state in self.snapshots.values() for found, _ in state.values()}
        live = {one.version.ref_id for one in self.model.everything()}
        held = {(one.ref_id, one.size) for one, _ in self.store.holders_walk((b"", b"", b""), 1_000)}
        assert held == {owner for owner in owners if owner[0] not in live}
        assert self.store.bucket_usage(BUCKET).snapshot_bytes == sum(size for _, size in held)

    def owner(self, found: Version) -> tuple[bytes, int]:
        version = self.store.holder(BUCKET, found.key, version_ref_of(found), found.ref_id).version
        return version.ref_id, version.size

    @rule(key=KEYS, storage_class=st.sampled_from(["STANDARD", "STANDARD_IA"]))
    def change_class_through_oldest_snapshot(self, key: bytes, storage_class: str) -> None:
        for found, _ in [state[key] for state in self.snapshots.values() if key in state][:1]:
            changed = self.store.tier_amend(found, lambda one: replace(one.attributes, storage_class=storage_class))
            for entry in self.model.stack(key):
                if entry.version.ref_id == changed.ref_id:
                    entry.version = changed

    @invariant()
    def snapshots_never_change(self) -> None:
        assert self.store.snapshots_list(BUCKET) == list(self.snapshots)
        assert self.store.snapshot_check_step(None, 1_000) == ([], None)
        for taken, state in self.snapshots.items():
            versions = self.store.snapshot_versions(taken, b"", None, 10)
            assert list(map(plain, versions)) == [plain(found) for found, _ in state.values()]
            assert self.store.snapshot_scan(taken, b"", True, None, 10) == list(map(ListedObject.of, versions))
            for listed in versions:
                found, page = self.store.snapshot_object(taken, listed.key)
                assert found == listed
                assert self._content(found, page) == state[found.key][1]
                holder = self.store.holder(BUCKET, found.key, version_ref_of(found), found.ref_id)
                assert found.attributes.storage_class == holder.version.attributes.storage_class
            for key in set(ALL_KEYS) - state.keys():
                with pytest.raises(Missing):
                    self.store.snapshot_object(taken, key)

    @invariant()
    def diffs_are_those_of_the_model(self) -> None:
        states: dict[Snapshot | None, State] = {**self.snapshots, None: self.live()}
        taken = list(self.snapshots)
        for old, new in [
            *pairwise(reversed(taken)),
            *zip(taken, taken[2:], strict=False),
            *((one, None) for one in taken),
        ]:
            sides = [(key, *(plain(states[side].get(key, [None])[0]) for side in (old, new))) for key in ALL_KEYS]
            page = self.store.snapshot_diff(old, new, b"", None, 10)
            found = [DiffEntry(key, plain(before), plain(after)) for key, before, after in page.entries]
            assert (found, page.next_start) == ([entry for entry in sides if entry[1] != entry[2]], None)

    def teardown(self) -> None:
        while self.snapshots:
            self.drop(0)
        sweep(self.store)
        super().teardown()
