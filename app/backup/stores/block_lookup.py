"""Reads single blocks and parts of stored files without the destination's lock.

Every block is verified against its key, so a stale index, a backup or a prune can cause a miss but never wrong bytes.
"""

import sqlite3
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from functools import lru_cache
from pathlib import Path
from typing import Any, Final

import gevent

from app.backup.rules.manifests import KEY_BYTES, KeyTree
from app.backup.rules.progress import Progress
from app.backup.stores.blocks import BlockStore
from app.backup.stores.catalog import Block, find_copies
from app.backup.stores.snapshot import read_only_uri, translating_sqlite_errors
from app.core.backup_destination import INDEXING
from app.core.errors import Corrupt, Overloaded, StoreError
from app.core.limits import FILE_BLOCK_BYTES

_PATIENCE_SECONDS: Final = 8.0  # of one call; well below the lease of a job
_LOADS_MAX: Final = 3  # for one block
_CACHED_BLOCKS: Final = 64  # of one file, about 2 MiB


class BlockLookup:
    """Finds blocks through the index caches of earlier backups, and loads the catalog of `blocks` only if those fail.

    `is_settled`: the catalog has every block of the known backups. `progress` may raise to stop a load.
    """

    def __init__(self, blocks: BlockStore, caches: Sequence[Path], progress: Progress) -> None:
        self.is_settled = False
        self._blocks = blocks
        self._caches = caches
        self._progress = progress
        self._loading: Any = None

    def read(self, key: bytes) -> bytes:
        """Raises Corrupt if no intact copy exists, Overloaded while indexes are being read, StoreError."""
        with translating_sqlite_errors("the index of the backup"):
            for _ in range(_LOADS_MAX + 1):
                for path, block in self._candidates(key):
                    for _, data in self._blocks.read_from(path, [block]):
                        return data
                if self._is_lost(key):
                    raise Corrupt(f"block {key.hex()} is missing or damaged at the backup destination, or was pruned")
                self._await_load()
        raise Overloaded(INDEXING)

    def close(self) -> None:
        """Stop loading."""
        if self._loading is not None:
            self._loading.kill()

    def _candidates(self, key: bytes) -> Iterator[tuple[str, Block]]:
        if self._loading is None:
            yield from self._blocks.catalog.copies(key)
        for cache in self._caches:
            yield from _cached_copies(cache, key)

    def _is_lost(self, key: bytes) -> bool:
        """A copy that failed without being damaged was in a pack that a prune has rewritten."""
        if self._loading is not None or not self.is_settled:
            return False
        return all(key in self._blocks.damaged.get(path, ()) for path, _ in self._blocks.catalog.copies(key))

    def _await_load(self) -> None:
        if self._loading is None:
            self._loading = gevent.spawn(self._load)
        loading = self._loading
        if not gevent.wait([loading], timeout=_PATIENCE_SECONDS):
            raise Overloaded(INDEXING)
        if self._loading is loading:
            self._loading = None
        if (error := loading.get()) is not None:
            raise error

    def _load(self) -> Exception | None:
        """A listing during a prune can miss both copies of a block, so only one that lost no pack is final."""
        catalog, self.is_settled = self._blocks.catalog, False
        try:
            known, last = catalog.count_packs(), catalog.last_pack()
            self._blocks.load(self._progress, only_reads=True)
            remaining = catalog.count_packs() - sum(1 for _ in catalog.packs(last)) if known else catalog.count_packs()
        except (StoreError, sqlite3.Error) as error:
            return error
        self.is_settled = remaining == known
        return None


def _cached_copies(cache: Path, key: bytes) -> list[tuple[str, Block]]:
    """Takes no lock, because a backup may be writing the cache. An error is therefore only a miss."""
    try:
        with closing(sqlite3.connect(f"{read_only_uri(cache)}&immutable=1", uri=True)) as db:
            return find_copies(db, key)
    except sqlite3.Error:
        return []


class StoredFile:
    """A file of a backup, for one greenlet at a time. `read_block`: as BlockLookup.read, whose errors pass through."""

    def __init__(
        self, read_block: Callable[[bytes], bytes], tree: KeyTree, size: int, monotonic: Callable[[], float]
    ) -> None:
        self._monotonic = monotonic
        self.size = size
        self._read_block = lru_cache(_CACHED_BLOCKS)(read_block)
        self._nodes, self._depth = [bytes.fromhex(tree.root)], tree.depth
        self._starts = [0]  # the number of the first block of each leaf, as far as it is known

    def read(self, start: int, length: int) -> bytes:
        """Fewer than `length` bytes only at the end."""
        first, lead = divmod(start, FILE_BLOCK_BYTES)
        end = -(-min(start + length, self.size) // FILE_BLOCK_BYTES)
        return b"".join(self._read_block(self._key(number)) for number in range(first, end))[lead : lead + length]

    def _key(self, number: int) -> bytes:
        """Nodes record no counts, so all earlier leaves are read once. They are a thousandth of the file."""
        until_s = self._monotonic() + _PATIENCE_SECONDS
        while self._depth > 1:
            self._nodes = [self._child(node, index) for node in self._nodes for index in range(self._count(node))]
            self._depth -= 1
        while self._starts[-1] <= number:
            if len(self._starts) > len(self._nodes):
                raise Corrupt("the database of the backup is shorter than its manifest says")
            if self._monotonic() > until_s:
                raise Overloaded(INDEXING)
            self._starts.append(self._starts[-1] + self._count(self._nodes[len(self._starts) - 1]))
        leaf = bisect_right(self._starts, number) - 1
        return self._child(self._nodes[leaf], number - self._starts[leaf])

    def _count(self, node: bytes) -> int:
        return len(self._read_block(node)) // KEY_BYTES

    def _child(self, node: bytes, index: int) -> bytes:
        return self._read_block(node)[1 + index * KEY_BYTES : 1 + (index + 1) * KEY_BYTES]
