"""Chunks over devices as a whole: the stored form, fragments made again, and everything together under failures."""

from itertools import combinations
from random import Random

import pytest

from app.adapters.storage.codecs import codec_for
from app.core.errors import Missing, Unavailable
from app.core.placement.cluster_map import Profile, fragment_id
from app.services.placement.fragments import FragmentHolder, collect_fragments, reconstruct
from tests.support.storage.memory_cluster import MemoryCluster, placed
from tests.support.storage.placement_fixtures import (
    COPIES,
    EC,
    PROFILES,
    coded,
    copied,
    env,
    named,
    short_waits,
    tolerated,
)

__all__ = ["coded", "copied", "env", "short_waits"]


# --- stored form and fragments


def test_only_compressible_data_is_compressed(monkeypatch: pytest.MonkeyPatch) -> None:
    with placed(PROFILES[3], 3) as env:
        noise, text = Random(1).randbytes(400_000), b"the same again " * 20_000
        assert env.put(1, data=noise) == env.read(1, len(noise))
        assert env.put(2, data=text) == env.read(2, len(text))
        sizes = {name.blob_id[14]: device.store for device in env.devices.values() for name in device.store.names()}
        assert sizes
        stored = sum(device.store.stats().bytes_live for device in env.devices.values())
        assert 3 * len(noise) < stored < 3 * (len(noise) + len(text) // 50)


@pytest.mark.parametrize("profile", PROFILES, ids=named)
def test_fragments_are_made_again_exactly_as_they_were(profile: Profile) -> None:
    with placed(profile, profile.width) as env:
        env.put(1, 30_001)
        blob_id = env.name(1).blob_id
        whole = {
            index: env.devices[number].read_fragment(fragment_id(blob_id, index))
            for index, number in enumerate(env.homes(1))
        }
        for lost in combinations(range(profile.width), tolerated(profile)):
            sources = [FragmentHolder(index, env.devices[env.homes(1)[index]]) for index in range(profile.width)]
            have = collect_fragments(profile, blob_id, [source for source in sources if source.index not in lost])
            assert len(have) == profile.needed
            made = reconstruct(
                profile, codec_for(profile.data, profile.parity) if profile.erasure else None, have, lost
            )
            assert made == {index: whole[index] for index in lost}


def test_collecting_too_few_fragments_reports_reason(coded: MemoryCluster) -> None:
    coded.put(1)
    sources = [FragmentHolder(index, coded.devices[number]) for index, number in enumerate(coded.homes(1))]
    with pytest.raises(Missing):
        collect_fragments(EC, coded.name(2).blob_id, sources)
    coded.stop(*coded.homes(1)[:3])
    with pytest.raises(Unavailable):
        collect_fragments(EC, coded.name(1).blob_id, sources)


# --- everything together


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("profile", [COPIES, PROFILES[4], EC, PROFILES[6]], ids=named)
def test_acknowledged_data_stays_readable_under_tolerated_failures(profile: Profile, seed: int) -> None:
    """Between puts and reads devices stop and return; of what a put acknowledged at quorum as many devices are lost
    permanently as the quorum allows beyond what reading needs."""
    chance = Random(f"{profile.number} {seed}")
    with placed(profile, profile.width + 2) as env:
        kept: dict[int, bytes] = {}
        for blob in range(25):
            env.start()
            env.stop(*chance.sample(sorted(env.devices), chance.randrange(4)))
            data = chance.randbytes(chance.choice([1, 50, 5_000, 20_000])) * chance.choice([1, 3])
            try:
                env.store.put(env.name(blob), memoryview(data))
            except Unavailable:
                env.store.close()
                continue
            kept[blob] = data
            if chance.random() < 0.3:
                env.store.close()
        env.store.close()
        env.start()
        for blob, data in kept.items():
            holding = sorted(env.holding(blob))
            assert len(holding) >= profile.quorum
            env.stop(*chance.sample(holding, len(holding) - profile.needed))
            assert env.read(blob, len(data)) == data
            env.start()
        reported = {name.blob_id for name in env.store.names()}
        assert reported >= {env.name(blob).blob_id for blob in kept}
