"""Content-addressed blocks in pack files, and lists of their keys stored as trees of blocks.

A pack is immutable: its blocks, then its index. Its name has the hash and the length of the index, so a pack is
complete as soon as it exists, and an interrupted backup loses only the packs that were being written.
"""

import re
import struct
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any, Final

import gevent
import zstandard
from blake3 import blake3

from app.adapters.backup.catalog import Block, Catalog, NumberSet
from app.adapters.backup.encryption import PackEncoding, RepositoryFiles
from app.adapters.cluster.local import RunBlocking
from app.core import limits
from app.core.backup.manifests import KEY_BYTES, KeyTree
from app.core.backup.progress import Progress
from app.core.callbacks import do_nothing
from app.core.errors import Corrupt, Missing, StoreError
from app.core.partitions import is_digest_of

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


class BlockStore:
    """The blocks of one destination, for one run. Methods raise StoreError and sqlite3.Error.

    `damaged`: keys of blocks that failed verification in this run, by pack. `unreadable_packs`: those without a valid
    index. `before_write` is called before each pack is written. `removed`: the numbers of the deleted packs."""

    def __init__(
        self, files: RepositoryFiles, catalog: Catalog, run: RunBlocking, random: Callable[[int], bytes]
    ) -> None:
        self.catalog = catalog
        self.damaged: dict[str, set[bytes]] = {}
        self.unreadable_packs = 0
        self.written_bytes = 0
        self.retained_bytes = 0
        self.before_write: Callable[[], object] = do_nothing
        self.removed = NumberSet()
        self._files = files
        self._encoding = files.encoding()
        self._run = run
        self._random = random
        self._blocks: dict[bytes, Block] = {}
        self._pieces: list[bytes] = []
        self._size = 0
        self._upload: Any = None

    def load(self, progress: Progress, *, rereads_all: bool = False) -> None:
        """Make the catalog match the packs of the destination, and the damage that verifications recorded. Of the
        indexes that it has already, only a sample is read unless `rereads_all`."""
        catalog, present = self.catalog, NumberSet()
        cached = catalog.count_packs()
        for path, size in self._files.scan("packs"):
            if PACK_PATH.fullmatch(path):
                number, known_size = catalog.find_pack(path)
                is_cached = number and size == known_size and not rereads_all
                try:
                    if not is_cached or int.from_bytes(self._random(4)) % max(1, cached) < _REREAD_PACKS:
                        number = self._load_pack(path, size)
                    present.add(number)
                except (Corrupt, Missing):
                    self.unreadable_packs += 1
                progress.advance(size)
        for number, _ in catalog.packs():
            if number not in present:
                catalog.forget_pack(number)
                progress.advance(0)
        self._run(catalog.commit)
        for path, _ in self._files.scan(DAMAGE_FOLDER):
            self._load_damage(path.removeprefix(f"{DAMAGE_FOLDER}/"))
            progress.advance(0)

    def _load_damage(self, path: str) -> None:
        try:
            self.catalog.mark_damaged(path, self._recorded_damage(path))
        except Missing:
            return
        except Corrupt:  # also after a verification without the key, which cannot name the blocks
            if blocks := self.catalog.blocks_in(self.catalog.find_pack(path)[0]):
                self.read_from(path, blocks)
                self.catalog.mark_damaged(path, self.damaged.setdefault(path, set()))

    def _recorded_damage(self, path: str) -> list[bytes]:
        record = f"{DAMAGE_FOLDER}/{path}"
        return _split(self._encoding.decode_file(record, self._files.read(record)))

    def _load_pack(self, path: str, size: int) -> int:
        blocks, number = self._read_index(path, size), self.catalog.find_pack(path)[0]
        if not number:
            return self.catalog.add_pack(path, size, blocks)
        self.catalog.require_index(number, blocks)
        return number

    def _read_index(self, path: str, size: int) -> list[Block]:
        match = PACK_PATH.fullmatch(path)
        assert match is not None
        digest, length = match[1], int(match[2]) + self._encoding.index_overhead
        tail = self._files.read(path, size - length, length) if length <= size else b""
        index = self._encoding.decode_index(path, size - length, tail)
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
        """Whether the block is stored, or will be by `flush`."""
        return key in self._blocks or self.catalog.has(key)

    def put(self, key: bytes, stored: bytes, length: int) -> None:
        """Add a block unless it exists. It is durable after `flush`."""
        if not self.has(key):
            self.put_copy(key, stored, length)

    def put_copy(self, key: bytes, stored: bytes, length: int) -> None:
        """As `put`, also if another pack has the block."""
        if key in self._blocks:
            return
        self._blocks[key] = Block(key, self._size, len(stored), length)
        self._pieces.append(stored)
        self._size += len(stored) + self._encoding.block_overhead
        if self._size >= limits.PACK_BYTES or len(self._blocks) >= limits.PACK_BLOCKS_MAX:
            self._seal()

    def flush(self) -> None:
        """Make every block durable."""
        if self._blocks:
            self._seal()
        self._await_upload()

    def close(self) -> None:
        """Wait for a write in progress, whatever its result."""
        if self._upload is not None:
            self._upload.join()

    def _seal(self) -> None:
        """Start writing the open pack; the next one is filled meanwhile."""
        self._await_upload()
        self.before_write()
        entries = (_ENTRY.pack(block.key, block.stored, block.length) for block in self._blocks.values())
        index = self._random(_SALT_BYTES) + b"".join(entries)
        digest = blake3(index).hexdigest(16)
        path = f"packs/{digest[:2]}/{digest}-{len(index)}.pack"
        size = self._size + len(index) + self._encoding.index_overhead
        self.catalog.add_pack(path, size, self._blocks.values())
        self._upload = gevent.spawn(self._write, path, self._pieces, index)
        self.written_bytes += size
        self._blocks, self._pieces, self._size = {}, [], 0

    def _write(self, path: str, pieces: list[bytes], index: bytes) -> StoreError | None:
        try:
            pack = self._run(self._encoding.encode_pack, path, pieces, index)
            pieces.clear()
            self._files.write(path, pack)
        except StoreError as error:
            return error
        return None

    def _await_upload(self) -> None:
        if self._upload is not None:
            error, self._upload = self._upload.get(), None
            if error is not None:
                raise error

    def remove_pack(self, path: str) -> bool:
        """Delete a pack and its record of damage, if its index confirms the catalog. Returns whether that freed its
        space; `retained_bytes` counts the packs that the destination keeps as old versions."""
        try:
            self._load_pack(path, self.catalog.find_pack(path)[1])
        except (Corrupt, Missing):
            self.unreadable_packs += 1
            return False
        if is_retained := self._files.remove(path):
            self.retained_bytes += self.catalog.find_pack(path)[1]
        self.removed.add(self.catalog.find_pack(path)[0])
        self.damaged.pop(path, None)
        self._files.remove(f"{DAMAGE_FOLDER}/{path}")
        return not is_retained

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
        raise Corrupt(f"block {key.hex()} is missing or damaged")

    def read_wanted(self) -> Iterator[list[tuple[bytes, bytes]]]:
        """Key and verified bytes of each block that the catalog wants, once, a pack at a time. Blocks without an intact
        copy are left out."""
        for number, path in self.catalog.packs():
            if blocks := self.catalog.wanted_in(number):
                found = self.read_from(path, blocks)
                self.catalog.mark_found(key for key, _ in found)
                yield found
                found.clear()  # the caller's loop variable must not keep one pack while the next is read

    def read_from(self, path: str, blocks: Sequence[Block]) -> list[tuple[bytes, bytes]]:
        """Key and bytes of those blocks that are intact, by one request. `blocks`: of one pack, in their order."""
        start, end = blocks[0].start, blocks[-1].start + blocks[-1].stored + self._encoding.block_overhead
        try:
            span = self._files.read(path, start, end - start)
        except Missing:
            return []
        except Corrupt:
            span = b""
        found: list[tuple[bytes, bytes]] = self._run(_decode_blocks, self._encoding, path, memoryview(span), blocks)
        if len(found) < len(blocks):
            self.damaged.setdefault(path, set()).update({block.key for block in blocks} - {key for key, _ in found})
        return found

    def walk(self, tree: KeyTree, on_node: Callable[[bytes], object] = do_nothing) -> Iterator[list[bytes]]:
        """The keys of a list in their order, some at a time. `on_node` gets the key of each block of the tree itself.
        Raises Corrupt."""
        root = bytes.fromhex(tree.root)
        on_node(root)
        keys = _split(self.read(root)[1:])
        if tree.depth == 1:
            yield keys
        else:
            for key in keys:
                yield from self.walk(KeyTree(key.hex(), tree.depth - 1), on_node)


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
