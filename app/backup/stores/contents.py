"""The contents of backups: storing and assembling files, verifying backups, and pruning them."""

import os
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple, Protocol

from app.adapters.cluster.local import RunBlocking
from app.backup.rules.manifests import BackupManifest, KeyTree
from app.backup.rules.progress import Progress
from app.backup.stores import inventory
from app.backup.stores.blocks import BlockStore, KeyTreeWriter, encode_block, key_of
from app.backup.stores.damage import DamageFound
from app.backup.stores.files import private_opener
from app.backup.stores.repository import DestinationLock, Repository
from app.core.errors import Corrupt, StoreError
from app.core.limits import FILE_BLOCK_BYTES, FILE_BLOCKS_AT_ONCE, REPACK_PACKS_AT_ONCE
from app.runtime.telemetry.tolerated import warn_on_error


class SequentialFile(Protocol):
    """A file that is read once, from its beginning."""

    def read(self, length: int, /) -> bytes:
        """The next `length` bytes; fewer only at the end."""


def store_file(blocks: BlockStore, file: SequentialFile, run: RunBlocking, progress: Progress) -> KeyTree:
    """Store a file in blocks of a fixed size; only those that the destination lacks are compressed and written."""
    tree = KeyTreeWriter(blocks)
    while batch := run(_read_blocks, file):
        for block in run(_encode_blocks, [data for key, data in batch if not blocks.has(key)]):
            blocks.put(*block)
        for key, data in batch:
            tree.add(key)
            progress.advance(len(data))
    return tree.finish()


def _read_blocks(file: SequentialFile) -> list[tuple[bytes, bytes]]:
    batch = file.read(FILE_BLOCK_BYTES * FILE_BLOCKS_AT_ONCE)
    pieces = (batch[start : start + FILE_BLOCK_BYTES] for start in range(0, len(batch), FILE_BLOCK_BYTES))
    return [(key_of(data), data) for data in pieces]


def _encode_blocks(pieces: Sequence[bytes]) -> list[tuple[bytes, bytes, int]]:
    return [encode_block(data) for data in pieces]


def assemble_file(blocks: BlockStore, tree: KeyTree, path: Path, progress: Progress) -> None:
    """Write a stored file, durably. Raises Corrupt if a block is missing or damaged, OSError."""
    catalog, absent = blocks.catalog, 0
    catalog.want_nothing()
    for keys in blocks.walk(tree):
        catalog.want(keys)
        for key in keys:
            catalog.add_position(key, absent)
            absent += 1
    with open(path, "wb", opener=private_opener) as file:
        for found in blocks.read_wanted():
            for key, data in found:
                for number in catalog.positions(key):
                    file.seek(number * FILE_BLOCK_BYTES)
                    file.write(data)
                    absent -= 1
                    progress.advance(len(data))
        file.flush()
        os.fsync(file.fileno())
    if absent:
        raise Corrupt(f"{absent} blocks of the database are missing or damaged")


def read_small_file(blocks: BlockStore, tree: KeyTree) -> bytes:
    """A stored file that fits into memory. Raises Corrupt."""
    return b"".join(data for keys in blocks.walk(tree) for _, data in blocks.read_all(keys))


# --- verifying


def verify_backups(blocks: BlockStore, backups: Sequence[BackupManifest], progress: Progress) -> dict[str, str]:
    """Read and hash every block of these backups, each once. Returns the problem of each backup, "" for none."""
    problems = dict.fromkeys((backup.name for backup in backups), "")
    for backup in backups:
        try:
            for keys in _all_keys(blocks, backup):
                blocks.catalog.want(keys)
        except Corrupt as error:
            problems[backup.name] = f"its list of contents cannot be read: {error}"
    progress.begin("verifying", blocks.catalog.wanted_bytes())
    for found in blocks.read_wanted():
        progress.advance(sum(len(data) for _, data in found))
    return {
        backup.name: problems[backup.name] or _problem(blocks, backup, blocks.catalog.is_found) for backup in backups
    }


def _problem(blocks: BlockStore, backup: BackupManifest, is_intact: Callable[[bytes], bool]) -> str:
    trees = {
        "blocks of the database": backup.database_blocks,
        "blocks of the control state": backup.control_blocks,
        "chunks": backup.chunk_blocks,
    }
    counts = {
        what: sum(not is_intact(key) for keys in blocks.walk(tree) for key in keys) for what, tree in trees.items()
    }
    return "; ".join(f"{what} missing or damaged: {count}" for what, count in counts.items() if count)


def update_inventory(repository: Repository, blocks: BlockStore, progress: Progress) -> list[str]:
    """List the packs of an encrypted destination, under its lock and before a backup is committed. Returns the names of
    its backups that lack blocks."""
    if not repository.key_id:
        return []
    lacking = _lacking_backups(repository, blocks, progress)
    blocks.record_damage()
    inventory.write_inventory(repository.files, blocks, lacking)
    return lacking


def _lacking_backups(repository: Repository, blocks: BlockStore, progress: Progress) -> list[str]:
    if inventory.is_inventory_intact(repository.files, blocks):
        return []
    return lacking_blocks(blocks, repository.list_backups().backups, progress)


def lacking_blocks(blocks: BlockStore, backups: Iterable[BackupManifest], progress: Progress) -> list[str]:
    """The names of those backups that need a block which is absent or known to be damaged. Reads only key lists."""
    return [each.name for each in backups if _lacks_blocks(blocks, each, progress)]


def damaged_backups(blocks: BlockStore, backups: Iterable[BackupManifest], progress: Progress) -> list[str]:
    """As `lacking_blocks`, but the chunks that an incomplete backup could not copy are no damage."""
    return [each.name for each in backups if _lacks_blocks(blocks, each, progress, each.counts.missing_chunks)]


def all_affected(
    blocks: BlockStore, names: Sequence[str], listed: Iterable[BackupManifest], progress: Progress
) -> list[str]:
    """Add to `names` the backups of `listed` that have damage too, as they share most of their blocks.
    `listed` must be from before `blocks` were loaded, because a later backup would seem to lack its own."""
    with warn_on_error("the other backups were not checked for damage", StoreError):
        return [*names, *damaged_backups(blocks, (each for each in listed if each.name not in names), progress)]
    return list(names)


OnDamage = Callable[[BlockStore, Sequence[str]], object]
"""Gets the blocks of a run that has found damage, and the names of the affected backups."""


@contextmanager
def noticing_damage(
    blocks: BlockStore,
    backups: Callable[[], Iterable[BackupManifest]],
    listed: Iterable[BackupManifest],
    on_damage: OnDamage,
) -> Iterator[None]:
    """Encloses the reading of `backups()`. A block that could not be read is damage if one of them has stored it.
    `listed`: see `all_affected`."""
    try:
        yield
    finally:
        with warn_on_error("the backup was not checked for damage", StoreError):
            if blocks.has_failed and (names := damaged_backups(blocks, backups(), Progress())):
                on_damage(blocks, all_affected(blocks, names, listed, Progress()))


def _lacks_blocks(blocks: BlockStore, backup: BackupManifest, progress: Progress, never_copied: int = 0) -> bool:
    absent = 0
    try:
        for keys in _all_keys(blocks, backup):
            lacking = [key for key in keys if not blocks.catalog.has(key)]
            absent += len(lacking)
            if absent > never_copied or any(map(blocks.catalog.copies, lacking)):
                return True
            blocks.before_write()  # renews the lock
            progress.advance(0)
    except Corrupt:
        return True
    return False


def _all_keys(blocks: BlockStore, backup: BackupManifest) -> Iterator[list[bytes]]:
    """The keys that a backup needs, including the blocks that list them."""
    nodes: list[bytes] = []
    for tree in (backup.database_blocks, backup.control_blocks, backup.chunk_blocks):
        for keys in blocks.walk(tree, nodes.append):
            yield [*nodes, *keys]
            nodes.clear()


# --- pruning


KeptNames = Callable[[Sequence[BackupManifest]], Collection[str]]
"""Chooses the backups to keep from all, which are given newest first."""


class PruneResult(NamedTuple):
    """Backups that were deleted, and the bytes by which the destination shrank."""

    backups: int
    freed_bytes: int


def prune_backups(
    repository: Repository,
    blocks: BlockStore,
    lock: DestinationLock,
    choose: KeptNames,
    progress: Progress,
    after: str = "",
) -> PruneResult:
    """Delete expired backups, then the blocks that no remaining backup lists. Raises Corrupt before anything is deleted
    unless the contents of every remaining backup are known and the newest complete one has all its blocks. Damage that
    is found later is raised at the end. Call it within `reporting_damage`.

    `after`: the backup that this run has made. Damage that it knew and could not repair is no DamageFound, because
    each report makes another backup due."""

    def failure(text: str, names: Sequence[str]) -> Corrupt:
        is_known = after and after not in names and not blocks.has_new_damage
        return Corrupt(text) if is_known else DamageFound(text, names)

    unsettled = repository.unsettled_backups(lock.now_ms())
    backups, unreadable = repository.list_backups()
    if unreadable:
        raise failure(f"nothing was pruned: {unreadable[0]}. Restore the file, or delete it to discard that backup", [])
    settled = [backup for backup in backups if backup.name not in {each.name for each in unsettled}]
    names = {*choose(backups), *choose(settled)}  # one that may be withdrawn displaces no other
    kept = [backup for backup in backups if backup.name in names or backup not in settled]
    newest = next((backup for backup in kept if backup.is_complete), None)
    for backup in kept:
        try:
            _keep(blocks, backup, lock, progress)
            if backup == newest and (problem := _problem(blocks, backup, blocks.catalog.has)):
                raise Corrupt(problem)
        except Corrupt as error:
            text = f"nothing was pruned: backup {backup.name} is damaged ({error})"
            if backup != newest:
                text += f". If the next backup does not repair it, delete {repository.manifest_path(backup)}"
            raise failure(text, lacking_blocks(blocks, backups, progress)) from error
    for backup in unsettled:
        with suppress(Corrupt):  # its blocks were pruned before it was recorded, so its commit went no further
            _keep(blocks, backup, lock, progress)
    for backup in backups:
        if backup not in kept:
            lock.confirm()
            repository.remove(backup)
    result = PruneResult(len(backups) - len(kept), _free_space(repository, blocks, lock, progress))
    if blocks.has_new_damage and (damaged := lacking_blocks(blocks, kept, progress)):
        raise DamageFound(f"pruned {result.backups} backups, but found damage in {', '.join(damaged)}", damaged)
    blocks.record_damage()
    return result


def _keep(blocks: BlockStore, backup: BackupManifest, lock: DestinationLock, progress: Progress) -> None:
    for keys in _all_keys(blocks, backup):
        blocks.catalog.keep(keys)
        lock.renew()
        progress.advance(0)


def _free_space(repository: Repository, blocks: BlockStore, lock: DestinationLock, progress: Progress) -> int:
    with _changing_packs(repository, blocks, lock, progress):
        freed = _remove_unused(blocks, lock, progress)
        obsolete = blocks.combine_indexes()
    for path in obsolete:
        lock.confirm()
        repository.files.remove(path)
    return freed


@contextmanager
def _changing_packs(
    repository: Repository, blocks: BlockStore, lock: DestinationLock, progress: Progress
) -> Iterator[None]:
    if not repository.key_id:
        yield
        return
    lacking = _lacking_backups(repository, blocks, progress)
    lock.confirm()
    inventory.suspend_inventory(repository.files, lacking)
    yield
    if blocks.has_new_damage:
        lacking = _lacking_backups(repository, blocks, progress)
    lock.confirm()
    inventory.write_inventory(repository.files, blocks, lacking)


def _remove_unused(blocks: BlockStore, lock: DestinationLock, progress: Progress) -> int:
    """Delete packs without wanted blocks first, which frees space for rewriting those that are less than half used."""
    sparse = []

    def unused_packs() -> Iterator[tuple[str, int]]:
        for number, path in blocks.catalog.packs():
            used = sum(block.stored for block in blocks.catalog.kept_in(number))
            size = blocks.catalog.stored_bytes(number)
            progress.advance(size)
            if not used:
                yield path, size
            elif used * 2 < size:
                sparse.append((number, path, size - used))

    freed = blocks.remove_packs(unused_packs(), lock.confirm)
    for start in range(0, len(sparse), REPACK_PACKS_AT_ONCE):
        progress.advance(0)
        freed += _rewrite(blocks, lock, sparse[start : start + REPACK_PACKS_AT_ONCE])
    return freed


def _rewrite(blocks: BlockStore, lock: DestinationLock, packs: Sequence[tuple[int, str, int]]) -> int:
    """Move the wanted blocks of these packs into new ones, and read those back before the old ones are deleted."""
    catalog = blocks.catalog
    known = catalog.last_pack()
    emptied = set()
    for path, wanted, found in blocks.read_packs((path, catalog.kept_in(number)) for number, path, _ in packs):
        if len(found) == len(wanted):
            for block, (key, data) in zip(wanted, found, strict=True):
                blocks.put_copy(*(encode_block(data) if block.stored < block.length else (key, data, len(data))))
            emptied.add(path)
    blocks.flush()
    written = ((path, catalog.blocks_in(number)) for number, path in catalog.packs(after=known))
    for path, wanted, found in blocks.read_packs(written):
        if len(found) != len(wanted):
            raise Corrupt(f"checksum mismatch after writing {path}; the packs that it should replace were kept")
    return blocks.remove_packs([(path, unused) for _, path, unused in packs if path in emptied], lock.confirm)
