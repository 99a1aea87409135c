"""Conversions and lifecycle transitions in healing's model: the real rewriters, with the world as their database."""

from dataclasses import replace
from types import SimpleNamespace

from app.core.cluster import apply
from app.core.cluster.commands import SetDeviceState
from app.core.errors import StoreError
from app.core.model import Attributes, ChunkEntry
from app.core.placement.cluster_map import IN, profile_number_of
from app.services.background.rewriting import ChunkRewriter, CompleteChunkRewriter
from app.services.context import ClockAndIds
from app.services.storage.storage_classes import NO_PROFILES
from tests.model.healing_margins import check_at_least, failures_survived, weaker
from tests.model.healing_members import Blob, Inline


def rewrite_some(world):
    """Give a few blobs the profile of a storage class."""
    profile = world.truth.profiles[world.random.choice(sorted(world.truth.classes.values()))]
    others = [blob for _, blob in sorted(world.live.items()) if blob.profile != profile]
    kind = world.random.choice((ChunkRewriter, CompleteChunkRewriter))
    for blob in world.random.sample(others, min(3, len(others))):
        chunks, sources = world.chunk_store(), ClockAndIds(world.now_ms, world.fresh_id)
        rewriter = kind(_Object(world, blob), chunks, NO_PROFILES, Inline(), sources, 0)
        version = SimpleNamespace(attributes=Attributes(), part_count=0, ref_id=blob.name.ref_id)
        with world.undisturbed():
            try:
                rewriter.move(version, profile.number, bool)
            except StoreError:
                world.rewrites["refused"] += 1
            chunks.close()


class _Object:
    """What a rewriter needs of app.ports.metadata.MetadataStore, for an object of one chunk."""

    def __init__(self, world, blob):
        self._world, self._blob = world, blob

    def content_page(self, ref_id, number):
        name = self._blob.name
        return SimpleNamespace(chunks=[ChunkEntry(name.chunk_id, name.blob_id, len(self._blob.chunk))], more=False)

    def chunks_live(self, chunk_ids, ref_id=b""):
        name = self._blob.name
        return {name.chunk_id: name.blob_id} if name.chunk_id in chunk_ids else {}

    def chunk_move(self, move):
        world, old = self._world, self._blob
        profile = world.truth.profiles[profile_number_of(move.new.blob_id)]
        name = replace(old.name, blob_id=move.new.blob_id, chunk_id=move.new.chunk_id)
        new = Blob(name, profile, old.chunk, world.truth.current.epoch)
        required = weaker(world.survived(old), world.promised(self._with_all_machines(), profile))
        check_at_least(world.survived(new), required, f"a blob of {old.profile.text} that became {profile.text}")
        required = weaker(self._survived_after_returns(old), world.promised(self._with_all_machines(), profile))
        check_at_least(
            self._survived_after_returns(new), required, f"after all returns, a blob that became {profile.text}"
        )
        world.live[name.blob_id] = new
        world.gone[old.name.blob_id] = world.live.pop(old.name.blob_id)
        world.erase(old)
        world.rewrites["done"] += 1

    def _survived_after_returns(self, blob):
        """With the fragments on devices that are marked out for an outage."""
        world = self._world
        places = [
            (index, number)
            for number, device in world.devices.items()
            if world.counts(device) or world.truth.devices[number].silent
            for index in range(blob.profile.width)
            if blob.named(index).blob_id in device.held_by_id
        ]
        return failures_survived(world.truth, blob.profile, places)

    def _with_all_machines(self):
        state = self._world.state
        silent = tuple(number for number, device in state.placement.devices.items() if device.silent)
        return (apply(state, SetDeviceState("return", silent, IN))[0] if silent else state).placement
