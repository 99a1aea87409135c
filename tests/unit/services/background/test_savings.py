"""The savings of chunks on devices, whose profiles compress."""

import time
from collections.abc import Iterator
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from app.adapters.metadata.store import SqliteStore
from app.core.errors import Unavailable
from app.core.model import ChunkEntry
from app.core.placement.cluster_map import STANDARD, ZSTD, erasure_coded_profile
from app.core.placement.savings import Savings
from app.services.background import savings
from migrations.run import migrate_sqlite
from tests.support.metadata_values import bucket, chunked, entry

PROFILE = erasure_coded_profile(1, STANDARD, 2, 1, ZSTD)


@pytest.fixture
def store(tmp_path: Path) -> Iterator[SqliteStore]:
    """Four chunks of 1,000 bytes, one of them twice in the object."""
    migrate_sqlite(tmp_path / "zapfs.db")
    opened = SqliteStore(tmp_path / "zapfs.db")
    chunks: list[ChunkEntry] = [entry(name, 1_000) for name in "abcd"]
    opened.totals_count_step(1)
    opened.bucket_create(bucket())
    opened.commit(chunked(b"key", *chunks, chunks[0]))
    yield opened
    opened.close()


def measure(store: SqliteStore, fragment_bytes: int, *, down: tuple[int, ...] = (), compression: str = ZSTD) -> Savings:
    def device(number: int) -> Any:
        if number in down:
            raise Unavailable("down")
        return SimpleNamespace(open=lambda _: nullcontext(SimpleNamespace(length=fragment_bytes)))

    placement = SimpleNamespace(profile=lambda _: replace(PROFILE, compression=compression), homes=lambda _: (1, 2, 3))
    codec = SimpleNamespace(payload_bytes=lambda length: length // 2)
    deps: Any = SimpleNamespace(
        placement=lambda: placement, device=device, is_node_up=lambda _: True, codec_of=lambda _: codec
    )
    meter = savings.SavingsMeter(store, None, deps, lambda: 0, time.monotonic)
    meter.run()
    assert meter.last is not None
    return meter.last


def test_savings_exclude_parity_and_survive_a_device_that_is_down(store: SqliteStore) -> None:
    assert measure(store, 100, down=(1,)) == Savings(5_000, 1_000, 4 * 800)


def test_chunks_that_did_not_compress_save_nothing(store: SqliteStore) -> None:
    assert measure(store, 500) == Savings(5_000, 1_000, 0)
    assert measure(store, 0, down=(1, 2, 3), compression="none") == Savings(5_000, 1_000, 0)


def test_chunks_that_are_not_measured_make_it_an_estimate(store: SqliteStore, monkeypatch: pytest.MonkeyPatch) -> None:
    assert measure(store, 100, down=(1, 2, 3)).estimated
    monkeypatch.setattr(savings, "_PROBES_MAX", 1)
    assert measure(store, 100) == Savings(5_000, 1_000, 4 * 800, estimated=True)
