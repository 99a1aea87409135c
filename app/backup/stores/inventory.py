"""The unencrypted list of an encrypted destination's packs, with which `zapfs backup verify` works without a key.

Nothing is restored or deleted on the evidence of this list. Functions raise StoreError.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, Final, NamedTuple

from app.adapters.cluster.local import RunBlocking
from app.backup.rules.manifests import decode_document, encode_document
from app.backup.rules.progress import Progress
from app.backup.stores.blocks import DAMAGE_FOLDER, PACK_PATH, BlockStore
from app.backup.stores.encryption import ENCRYPTED_FORMAT, matches_checksums
from app.backup.stores.files import BackupFiles
from app.backup.stores.transfers import ConcurrentRequests
from app.core import limits
from app.core.errors import Corrupt, Missing, Unavailable

_HEAD: Final = "inventory/head.json"
_PAGE: Final = "inventory/{}.json"
_PAGE_PACKS: Final = 10_000  # 640 kB


class PackCheck(NamedTuple):
    """The result of a verification without a key. `damaged`: paths of packs. `lacking`: names of backups that the
    server found to lack blocks. `skipped`: packs with damage that the server has dealt with."""

    missing: int
    damaged: list[str]
    lacking: list[str]
    skipped: int


def is_inventory_intact(files: BackupFiles, blocks: BlockStore) -> bool:
    """Whether no backup lacked a block when the list was written, and no pack was lost or damaged since."""
    with suppress(Corrupt):  # the caller then checks the backups themselves
        head, damaged = _read(files, _HEAD), blocks.catalog.damaged_packs()
        return not (head["lacking"] or head["changing"]) and all(
            (number := blocks.catalog.find_pack(path)[0]) and damaged.get(number, 0) == known
            for path, known in _listed(files, head)
        )
    return False


def lacking_backups(files: BackupFiles) -> list[str]:
    """The names of the backups that the last backup or prune found to lack blocks."""
    try:
        return list(_read(files, _HEAD)["lacking"])
    except Corrupt:  # also at a destination that is not encrypted
        return []


def suspend_inventory(files: BackupFiles, lacking: Sequence[str]) -> None:
    """Mark the list as outdated, before packs are deleted."""
    _write(files, _HEAD, {"pages": 0, "lacking": list(lacking), "changing": True})


def write_inventory(files: BackupFiles, blocks: BlockStore, lacking: Sequence[str]) -> None:
    """List the packs of the catalog, each with its number of damaged blocks. Unchanged files are not written."""
    damaged, pages = blocks.catalog.damaged_packs(), 0
    packs = ((path, damaged.get(number, 0)) for number, path in blocks.catalog.packs() if number not in blocks.removed)
    if lacking:  # an interruption must not remove the evidence of a loss
        suspend_inventory(files, lacking)
    while page := dict(islice(packs, _PAGE_PACKS)):
        _write(files, _PAGE.format(pages), page)
        pages += 1
    _write(files, _HEAD, {"pages": pages, "lacking": list(lacking), "changing": False})


def check_packs(files: BackupFiles, run: RunBlocking, progress: Progress) -> PackCheck:
    """Read every listed pack, and compare its checksums."""
    head = _read(files, _HEAD)
    if head["changing"]:
        raise Unavailable(
            f"a prune of {files.name} is running or was interrupted, so the needed packs are unknown. Verify with "
            "--recovery-file or --master-key-file, or after the next backup"
        )
    missing, damaged, skipped = 0, [], 0
    progress.begin("verifying", sum(size for _, size in files.scan("packs")))
    packs = ConcurrentRequests(files.name).read(
        partial(_read_pack, files), _listed(files, head), lambda _: limits.PACK_BYTES
    )
    for (path, known_damage), pack in packs:
        match = PACK_PATH.fullmatch(path)
        assert match is not None
        if pack is None:
            missing += 1
            continue
        if known_damage:
            skipped += 1
        elif not run(matches_checksums, path, pack, int(match[2])):
            damaged.append(path)
        progress.advance(len(pack))
    return PackCheck(missing, damaged, head["lacking"], skipped)


def _read_pack(files: BackupFiles, entry: tuple[str, int]) -> bytes | None:
    """None if the pack is missing."""
    if not PACK_PATH.fullmatch(entry[0]):
        raise Corrupt(f"the inventory of {files.name} has an invalid entry; the next backup rewrites it")
    try:
        return files.read(entry[0])
    except Missing:
        return None
    except Corrupt:
        return b""


def report_packs(files: BackupFiles, paths: Sequence[str]) -> None:
    """Make the next backup examine these packs."""
    for path in paths:
        files.write(f"{DAMAGE_FOLDER}/{path}", b"")


def _listed(files: BackupFiles, head: dict[str, Any]) -> Iterator[tuple[str, int]]:
    for number in range(head["pages"]):
        yield from _read(files, _PAGE.format(number)).items()


def _read(files: BackupFiles, path: str) -> dict[str, Any]:
    try:
        content = decode_document(files.read(path), ENCRYPTED_FORMAT)
        if path == _HEAD and [type(content.get(name)) for name in ("pages", "lacking", "changing")] != [
            int,
            list,
            bool,
        ]:
            raise Corrupt("it has unexpected fields")
    except (Missing, Corrupt) as error:
        raise Corrupt(f"{files.name}/{path} cannot be used ({error}); the next backup rewrites it") from error
    return content


def _write(files: BackupFiles, path: str, content: dict[str, Any]) -> None:
    with suppress(Corrupt):  # a missing or damaged file is replaced
        if _read(files, path) == content:
            return
    files.write(path, encode_document(content, ENCRYPTED_FORMAT))
