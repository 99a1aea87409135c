"""Content-addressed blocks in pack files, and lists of their keys stored as trees of blocks.

A pack is immutable: its blocks, then its index. Its name has the hash and the length of the index, so a pack is
complete as soon as it exists, and an interrupted backup loses only the packs that were being written.
"""

import re
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final, NamedTuple, TypeVar, cast

import zstandard
from blake3 import blake3

from app.adapters.cluster.local import RunBlocking
from app.backup.rules.manifests import KEY_BYTES, KeyTree
from app.backup.rules.progress import Progress
from app.backup.stores import combined_indexes
from app.backup.stores.catalog import Block, Catalog, NumberSet
from app.backup.stores.combined_indexes import CombinedIndexes, pack_path, read_if_intact
from app.backup.stores.deletions import BATCH_PACKS, Deletions
from app.backup.stores.encryption import PackEncoding, RepositoryFiles
from app.backup.stores.transfers import ConcurrentRequests
from app.core import limits
from app.core.callbacks import do_nothing
from app.core.errors import Corrupt, Missing, Unavailable
from app.core.partitions import is_digest_of
from app.runtime.telemetry.tolerated import warn_on_error

Item = TypeVar("Item")
PACK_PATH: Final = re.compile(r"packs/[0-9a-f]{2}/([0-9a-f]{32})-([1-9]\d{0,8})\.pack")
_ENTRY: Final = struct.Struct(f">{KEY_BYTES}sII")  # key, stored length, length
_SALT_BYTES: Final = 16  # two packs with the same blocks get different names
DAMAGE_FOLDER: Final = "damaged"
_REREAD_PACKS: Final = 256  # cached indexes that a run reads again, at random, to notice a failing destination


def key_of(data: bytes | memoryview) -> bytes:
    """The key of a block."""
    return blake3(data).digest()[:KEY_BYTES]


def encode_block(data: bytes) -> tuple[bytes, bytes, int]:
    """The arguments of `BlockStore.put` for compressible data."""
    compressed = zstandard.ZstdCompressor(level=1).compress(data)
    return key_of(data), compressed if len(compressed) < len(data) else data, len(data)


class _Span(NamedTuple):
    """Blocks of one pack, in their order, that are read by one request."""

    path: str
    blocks: Sequence[Block]

    @property
    def size(self) -> int:
        """Without the overhead of the last block."""
        return self.blocks[-1].start + self.blocks[-1].stored - self.blocks[0].start if self.blocks else 0


class BlockStore:
    """The blocks of one destination, for one run. Methods raise StoreError and sqlite3.Error.

    `damaged`: keys of blocks that failed verification in this run, by pack. `unreadable_packs`: those without a valid
    index. `before_write` is called before each pack is written, and during long transfers. `removed`: the numbers of
    the deleted packs. `has_new_damage`: something failed that the catalog had vouched for. `has_failed`: a block was
    requested that has no intact copy."""

    def __init__(
        self, files: RepositoryFiles, catalog: Catalog, run: RunBlocking, random: Callable[[int], bytes]
    ) -> None:
        self.catalog = catalog
        self.damaged: dict[str, set[bytes]] = {}
        self.has_new_damage = False
        self.has_failed = False
        self.unreadable_packs = 0
        self.written_bytes = 0
        self.retained_bytes = 0
        self.before_write: Callable[[], object] = do_nothing
        self.removed = NumberSet()
        self._files = files
        self._encoding = files.encoding()
        self._deletions = Deletions(files)
        self._run = run
        self._random = random
        self._blocks: dict[bytes, Block] = {}
        self._pack = bytearray()  # the open pack in its final layout, not yet encoded
        self._size = 0  # the used part of it
        self._progress = Progress()
        self._transfers = ConcurrentRequests(files.name, self._on_transfer)

    def _on_transfer(self) -> None:
        self.before_write()
        self._progress.advance(0)

    def load(
        self, progress: Progress, *, rereads_all: bool = False, only_reads: bool = False, reported: Iterable[str] = ()
    ) -> None:
        """Make the catalog match the packs of the destination, and the damage that verifications recorded. Of the
        indexes that it has already, only a sample is read unless `rereads_all`. `progress` also learns of the activity
        of later transfers.

        `only_reads`: the caller does not vouch for the packs, so copies of their indexes are sufficient.
        `reported`: packs with a record of damage, which a listing may not show yet."""
        self._progress = progress
        catalog = self.catalog
        if not only_reads:
            self._deletions.read()
        present = self._list_packs(rereads_all=rereads_all)
        if only_reads:
            with warn_on_error("combined indexes not read; reading those of the packs", Unavailable):
                self._load_combined(present)
        for path, size, stored in self._stored_indexes(catalog.take_unread()):
            if number := self._load_pack(path, size, stored):
                present.add(number)
            elif not self._deletions.was_announced(path):
                self.unreadable_packs += 1
                self.has_new_damage |= bool(catalog.find_pack(path)[0])
            progress.advance(size)
        for number, _ in catalog.packs():
            if number not in present:
                catalog.forget_pack(number)
                progress.advance(0)
        self._run(catalog.commit)
        for path in self._deletions.unfinished:
            catalog.mark_deleting(path)
        listed = [path.removeprefix(f"{DAMAGE_FOLDER}/") for path, _ in self._files.scan(DAMAGE_FOLDER)]
        for path in dict.fromkeys([*listed, *filter(PACK_PATH.fullmatch, reported)]):
            self._load_damage(path)
            progress.advance(0)

    def _list_packs(self, *, rereads_all: bool) -> NumberSet:
        """Queue the packs whose indexes must be read. Returns the numbers of the others."""
        present = NumberSet()
        cached = self.catalog.count_packs()
        self.catalog.clear_unread()
        for path, size in self._files.scan("packs"):
            if PACK_PATH.fullmatch(path):
                number, known_size = self.catalog.find_pack(path)
                is_announced = self._deletions.note_listed(path)  # a listing may show a pack that is gone
                is_cached = number and size == known_size and not (rereads_all or is_announced)
                if is_cached and int.from_bytes(self._random(4)) % max(1, cached) >= _REREAD_PACKS:
                    present.add(number)
                    self._progress.advance(size)
                else:
                    self.catalog.add_unread(path, size)
                    self._progress.advance(0)
        return present

    def _load_combined(self, present: NumberSet) -> None:
        """Only packs that were listed count. A pack whose copy fails verification stays in the queue."""
        for path, stored in self._combined().read(self.catalog.unread_size):
            if (size := self.catalog.unread_size(path)) and (number := self._load_pack(path, size, stored)):
                present.add(number)
                self.catalog.remove_unread(path)
                self._progress.advance(size)

    def _combined(self) -> CombinedIndexes:
        return CombinedIndexes(self._files, self._transfers, self._progress)

    def _load_damage(self, path: str) -> None:
        try:
            self.catalog.mark_damaged(path, self._recorded_damage(path))
        except Missing:
            return
        except Corrupt:  # also after a verification without the key, which cannot name the blocks
            if blocks := self.catalog.blocks_in(self.catalog.find_pack(path)[0]):
                self.read_from(path, blocks)
                self.damaged.setdefault(path, set())

    def _recorded_damage(self, path: str) -> list[bytes]:
        record = f"{DAMAGE_FOLDER}/{path}"
        return _split(self._encoding.decode_file(record, self._files.read(record)))

    def _load_pack(self, path: str, size: int, stored_index: bytes) -> int:
        """Add a pack to the catalog, or compare it. Returns its number, or 0 if the index is not valid."""
        try:
            blocks = self._decode_index(path, size, stored_index)
        except Corrupt:
            return 0
        number = self.catalog.find_pack(path)[0]
        if not number:
            return self.catalog.add_pack(path, size, blocks)
        self.catalog.require_index(number, blocks)
        return number

    def _stored_indexes(self, packs: Iterable[tuple[str, int]]) -> Iterator[tuple[str, int, bytes]]:
        """Path, size and the unverified end of each pack."""

        def fetch(pack: tuple[str, int]) -> bytes:
            path, size = pack
            length = _parse_path(path)[1] + self._encoding.index_overhead
            return read_if_intact(self._files, path, size - length, length) if length <= size else b""

        for (path, size), stored in self._transfers.read(fetch, packs):
            self.before_write()
            yield path, size, stored

    def _decode_index(self, path: str, size: int, stored_index: bytes) -> list[Block]:
        digest, length = _parse_path(path)
        length += self._encoding.index_overhead
        if not len(stored_index) == length <= size:
            raise Corrupt(f"the index of {path} is incomplete")
        index = self._encoding.decode_index(path, size - length, stored_index)
        if blake3(index).hexdigest(16) != digest:
            raise Corrupt(f"the index of {path} is damaged")
        blocks, start = [], 0
        for key, stored, block_length in _ENTRY.iter_unpack(index[_SALT_BYTES:]):
            blocks.append(Block(key, start, stored, block_length))
            start += stored + self._encoding.block_overhead
        if start + length != size:
            raise Corrupt(f"{path} has the wrong size")
        return blocks

    # --- writing

    def has(self, key: bytes) -> bool:
        """Whether a new backup can rely on the block: it is stored, or will be by `flush`."""
        return key in self._blocks or self.catalog.is_reusable(key)

    def put(self, key: bytes, stored: bytes, length: int) -> None:
        """Add a block unless it exists. It is durable after `flush`."""
        if not self.has(key):
            self.put_copy(key, stored, length)

    def put_copy(self, key: bytes, stored: bytes, length: int) -> None:
        """As `put`, also if another pack has the block."""
        if key in self._blocks:
            return
        self._blocks[key] = Block(key, self._size, len(stored), length)
        # Copied, because a result of zstandard keeps the memory of its uncompressed size.
        self._append(stored)
        self._append(bytes(self._encoding.block_overhead))
        if self._size >= self._transfers.pack_bytes or len(self._blocks) >= limits.PACK_BLOCKS_MAX:
            self._seal()

    def _append(self, data: bytes) -> None:
        if not self._pack and self.written_bytes >= self._transfers.pack_bytes:
            # More full packs are likely. Growing each of them would leave holes in the heap.
            self._pack = bytearray(self._transfers.pack_bytes * 17 // 16)  # with room for the index
        with memoryview(self._pack)[self._size : self._size + len(data)] as room:
            fitting = len(room)  # an assignment to the bytearray itself would make a temporary copy
            room[:] = memoryview(data)[:fitting]
        self._pack += memoryview(data)[fitting:]
        self._size += len(data)

    def flush(self) -> None:
        """Make every block durable."""
        if self._blocks:
            self._seal()
        self._transfers.flush()

    def close(self) -> None:
        """Wait for the writes in progress, whatever their results."""
        self._transfers.close()

    def _seal(self) -> None:
        """Start writing the open pack; the next one is filled meanwhile."""
        entries = (_ENTRY.pack(block.key, block.stored, block.length) for block in self._blocks.values())
        index = self._random(_SALT_BYTES) + b"".join(entries)
        path = pack_path(blake3(index).hexdigest(16), len(index))
        size = self._size + len(index) + self._encoding.index_overhead
        self.before_write()
        del self._pack[self._size :]
        lengths = [block.stored for block in self._blocks.values()]
        self._transfers.write(partial(self._write, path, self._pack, lengths, index))
        self.catalog.add_pack(path, size, self._blocks.values())
        self.written_bytes += size
        self._blocks = {}
        self._pack = bytearray()
        self._size = 0

    def _write(self, path: str, pack: bytearray, lengths: Sequence[int], index: bytes) -> None:
        self._run(self._encoding.encode_pack, path, pack, lengths, index)
        self._files.write(path, cast("bytes", pack))  # every writer accepts a bytearray, and a conversion would copy it

    def combine_indexes(self) -> list[str]:
        """Copy the indexes that no combined file has, if there are many. Only adds files. Returns the paths of the
        combined files that are obsolete. All blocks must be durable."""
        combined = self._combined()
        covered, obsolete = combined.survey(self._number_if_present)

        def uncovered() -> Iterator[tuple[str, int]]:
            for number, path in self.catalog.packs():
                if number not in covered and number not in self.removed:
                    yield path, self.catalog.find_pack(path)[1]

        def verified() -> Iterator[tuple[str, bytes]]:
            for path, size, stored in self._stored_indexes(uncovered()):
                self._progress.advance(0)
                if self._load_pack(path, size, stored):
                    yield path, stored
                else:
                    self._note_unreadable(path)

        if sum(1 for _ in uncovered()) >= combined_indexes.PACKS_MIN:
            combined.write(verified())
        return obsolete

    def _number_if_present(self, path: str) -> int:
        number = self.catalog.find_pack(path)[0]
        return 0 if number in self.removed else number

    def remove_packs(self, packs: Iterable[tuple[str, int]], confirm: Callable[[], object]) -> int:
        """Delete packs and their records of damage, if their indexes confirm the catalog. `confirm` precedes each
        deletion, and may raise. Each path comes with a number of bytes; returns their sum for the packs whose space was
        freed. `retained_bytes` counts the packs that the destination keeps as old versions."""
        remaining, freed = iter(packs), 0

        def remove(path: str, gain: int, number: int, size: int) -> None:
            nonlocal freed
            confirm()
            if self._files.remove(path):
                self.retained_bytes += size
            else:
                freed += gain
            self.removed.add(number)
            self.damaged.pop(path, None)
            self._files.remove(f"{DAMAGE_FOLDER}/{path}")

        while gains := dict(islice(remaining, BATCH_PACKS)):
            if paths := list(self._with_intact_index(gains)):
                confirm()
                self._deletions.announce(paths)
            for path in paths:
                self._transfers.write(partial(remove, path, gains[path], *self.catalog.find_pack(path)), is_large=False)
            self._transfers.flush()
        return freed

    def _with_intact_index(self, paths: Iterable[str]) -> Iterator[str]:
        for path, size, stored in self._stored_indexes((path, self.catalog.find_pack(path)[1]) for path in paths):
            if self._load_pack(path, size, stored):
                yield path
            else:
                self._note_unreadable(path)

    def _note_unreadable(self, path: str) -> None:
        """A restore has no cache, so it finds no block of a pack without its index."""
        self.unreadable_packs += 1
        self._note_damage(path, {block.key for block in self.catalog.blocks_in(self.catalog.find_pack(path)[0])})

    def _note_damage(self, path: str, keys: set[bytes]) -> None:
        self.damaged.setdefault(path, set()).update(keys)
        self.has_new_damage |= self.catalog.mark_damaged(path, keys)

    def record_damage(self) -> None:
        """Record `damaged` at the destination, so that the next backup copies these blocks again."""
        for path, keys in self.damaged.items():
            with suppress(Missing, Corrupt):  # for an unreadable record, `load` has checked the whole pack
                keys.update(self._recorded_damage(path))
            record = f"{DAMAGE_FOLDER}/{path}"
            self._files.write(record, self._encoding.encode_file(record, b"".join(sorted(keys))))

    # --- reading

    def read(self, key: bytes) -> bytes:
        """One verified block. Raises Corrupt if no intact copy exists."""
        for path, block in self.catalog.copies(key):
            for _, data in self.read_from(path, [block]):
                return data
        self.has_failed = True
        raise Corrupt(f"block {key.hex()} is missing or damaged")

    def read_each(self, items: Iterable[Item], key_for: Callable[[Item], bytes]) -> Iterator[tuple[Item, bytes | None]]:
        """Each item with its verified block, in order; None if no intact copy exists, or the key is empty."""

        def located() -> Iterator[tuple[Item, list[_Span]]]:
            for item in items:
                copies = [_Span(path, [block]) for path, block in self.catalog.copies(key_for(item))]
                yield item, copies or [_Span("", ())]

        fetched = self._transfers.read(
            lambda entry: self._fetch(entry[1][0]), located(), lambda entry: entry[1][0].size
        )
        for (item, (first, *others)), stored in fetched:
            found = self._decode(first, stored)
            for span in others:
                found = found or self.read_from(*span)
            self.has_failed |= not found and bool(key_for(item))
            yield item, found[0][1] if found else None

    def read_all(self, keys: Iterable[bytes]) -> Iterator[tuple[bytes, bytes]]:
        """Each key with its verified block, in order. Raises Corrupt if one has no intact copy."""
        for key, data in self.read_each(keys, bytes):
            if data is None:
                raise Corrupt(f"block {key.hex()} is missing or damaged")
            yield key, data

    def read_wanted(self) -> Iterator[list[tuple[bytes, bytes]]]:
        """Key and verified bytes of each block that the catalog wants, once, a pack at a time. Blocks without an intact
        copy are left out."""
        wanted = ((path, blocks) for number, path in self.catalog.packs() if (blocks := self.catalog.wanted_in(number)))
        for _, _, found in self.read_packs(wanted):
            found[:] = [(key, data) for key, data in found if not self.catalog.is_found(key)]  # by an earlier request
            self.catalog.mark_found(key for key, _ in found)
            yield found
        self.has_failed |= not self.catalog.has_found_all()

    def read_packs(
        self, packs: Iterable[tuple[str, Sequence[Block]]]
    ) -> Iterator[tuple[str, Sequence[Block], list[tuple[bytes, bytes]]]]:
        """The arguments of `read_from`, each with its result, which is valid until the next one is requested."""
        for span, stored in self._transfers.read(self._fetch, map(_Span._make, packs), lambda span: span.size):
            found = self._decode(span, stored)
            del stored
            yield span.path, span.blocks, found
            found.clear()  # the caller's loop variable must not keep one pack while the next is read

    def read_from(self, path: str, blocks: Sequence[Block]) -> list[tuple[bytes, bytes]]:
        """Key and bytes of those blocks that are intact, by one request. `blocks`: of one pack, in their order."""
        span = _Span(path, blocks)
        return self._decode(span, self._fetch(span))

    def _fetch(self, span: _Span) -> bytes | None:
        """None if the pack does not exist."""
        if not span.blocks:
            return None
        try:
            return self._files.read(span.path, span.blocks[0].start, span.size + self._encoding.block_overhead)
        except Missing:
            return None
        except Corrupt:
            return b""

    def _decode(self, span: _Span, stored: bytes | None) -> list[tuple[bytes, bytes]]:
        path, blocks = span
        if stored is None:  # it needs no record, because the next listing lacks it
            self.has_new_damage |= bool(blocks) and self.catalog.mark_damaged(path, (block.key for block in blocks))
            return []
        found: list[tuple[bytes, bytes]] = self._run(_decode_blocks, self._encoding, path, memoryview(stored), blocks)
        if len(found) < len(blocks):
            self._note_damage(path, {block.key for block in blocks} - {key for key, _ in found})
        return found

    def walk(self, tree: KeyTree, on_node: Callable[[bytes], object] = do_nothing) -> Iterator[list[bytes]]:
        """The keys of a list in their order, some at a time. `on_node` gets the key of each block of the tree itself.
        Raises Corrupt."""
        return self._walk([bytes.fromhex(tree.root)], tree.depth, on_node)

    def _walk(self, nodes: list[bytes], depth: int, on_node: Callable[[bytes], object]) -> Iterator[list[bytes]]:
        for key, node in self.read_all(nodes):
            on_node(key)
            if depth == 1:
                yield _split(node[1:])
            else:
                yield from self._walk(_split(node[1:]), depth - 1, on_node)


class KeyTreeWriter:
    """Stores a list of keys. A node ends where a key says so, so that a changed list shares most of its nodes."""

    def __init__(self, blocks: BlockStore) -> None:
        self._blocks = blocks
        self._levels: list[list[bytes]] = [[]]

    def add(self, key: bytes, level: int = 0) -> None:
        """Append a key."""
        if level == len(self._levels):
            self._levels.append([])
        node = self._levels[level]
        node.append(key)
        is_boundary = len(node) > 1 and int.from_bytes(key[-4:], "big") % limits.TREE_NODE_KEYS == 0
        if is_boundary or len(node) == 4 * limits.TREE_NODE_KEYS:
            self.add(self._store(level), level + 1)

    def finish(self) -> KeyTree:
        """Store the open nodes."""
        level = 0
        while level < len(self._levels) - 1:
            if self._levels[level]:
                self.add(self._store(level), level + 1)
            level += 1
        return KeyTree(self._store(level).hex(), level + 1)

    def _store(self, level: int) -> bytes:
        node, self._levels[level] = bytes([level]) + b"".join(self._levels[level]), []
        key = key_of(node)
        self._blocks.put(key, node, len(node))
        return key


def _parse_path(path: str) -> tuple[str, int]:
    """The hash and the length of a pack's index."""
    match = PACK_PATH.fullmatch(path)
    assert match is not None
    return match[1], int(match[2])


def _split(keys: bytes) -> list[bytes]:
    return [keys[start : start + KEY_BYTES] for start in range(0, len(keys) - KEY_BYTES + 1, KEY_BYTES)]


def _decode_blocks(
    encoding: PackEncoding, path: str, span: memoryview, blocks: Sequence[Block]
) -> list[tuple[bytes, bytes]]:
    found, decode = [], encoding.block_decoder(path)
    for block in blocks:
        start = block.start - blocks[0].start
        with suppress(Corrupt, zstandard.ZstdError):  # the caller records the blocks that are not returned as damaged
            data = decode(block.start, span[start : start + block.stored + encoding.block_overhead])
            if block.stored < block.length:
                data = zstandard.ZstdDecompressor().stream_reader(data).read(block.length)
            if is_digest_of(block.key, key_of(data)):  # the key of a chunk also has its partition
                found.append((block.key, data))
    return found
