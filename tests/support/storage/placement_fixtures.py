"""Fixtures for tests of placement: profiles, clusters in memory, short timeouts. Import a fixture to use it."""

from collections.abc import Iterator
from dataclasses import replace

import pytest

from app.core import limits
from app.core.placement.cluster_map import ZSTD, Profile, erasure_coded_profile, replicated_profile
from tests.support.storage.memory_cluster import MemoryCluster, placed

PROFILES = [
    replicated_profile(1, "ONE", 1),
    replicated_profile(2, "TWO", 2),
    replicated_profile(3, "STANDARD", 3),
    replicated_profile(4, "THIN", 3, ZSTD),
    erasure_coded_profile(5, "E21", 2, 1),
    erasure_coded_profile(6, "E42", 4, 2),
    erasure_coded_profile(7, "E42Z", 4, 2, ZSTD),
]
EC = PROFILES[5]
COPIES = PROFILES[2]
KIB = 1024


def named(profile: Profile) -> str:
    return profile.storage_class


@pytest.fixture(params=PROFILES, ids=named)
def env(request: pytest.FixtureRequest) -> Iterator[MemoryCluster]:
    with placed(request.param, request.param.width + 2) as made:
        yield made


@pytest.fixture
def coded() -> Iterator[MemoryCluster]:
    with placed(EC, 9) as made:
        yield made


@pytest.fixture
def copied() -> Iterator[MemoryCluster]:
    with placed(COPIES, 5) as made:
        yield made


@pytest.fixture(autouse=True)
def short_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "PUT_HANDOFF_S", 0.05)
    monkeypatch.setattr(limits, "READ_HEDGE_S", 0.05)


def tolerated(profile: Profile) -> int:
    return profile.width - profile.needed


def set_state(env: MemoryCluster, number: int, state: str) -> None:
    device = replace(env.placement.devices[number], state=state)
    env.placement = replace(env.placement, devices={**env.placement.devices, number: device})


def fields(placement: object) -> dict[str, object]:
    return {name: getattr(placement, name) for name in type(placement).__dataclass_fields__}  # type: ignore[attr-defined]
