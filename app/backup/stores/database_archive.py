"""The database backups at a destination: encrypted parts, and a manifest that is written last.

A backup is a stream of lines (app/adapters/metadata/mysql_dump.py). Only one part is in memory at a time. The format is
in docs/internals/backup.md.
"""

import json
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from typing import Any, Final

import zstandard

from app.adapters.kms.local import Sealer, sealing_key_id
from app.backup.rules.database_backups import DatabaseManifest
from app.backup.rules.retention import Retention, retained
from app.backup.stores.commits import HeldLock, commit_manifest, exists, manifest_names, pending_names
from app.backup.stores.files import BackupFiles
from app.backup.stores.repository import BackupListing, read_manifests
from app.core.callbacks import do_nothing
from app.core.errors import Corrupt, Missing, Unavailable
from app.core.limits import DATABASE_BACKUP_PART_BYTES

_PURPOSE: Final = "database backup"
_PART: Final = re.compile(r"parts/([\w-]+)\.\d+")


def list_database_backups(files: BackupFiles) -> BackupListing[DatabaseManifest]:
    """Read every manifest. Needs no key. Raises StoreError."""
    return read_manifests(files, "database", DatabaseManifest.decode)


class DatabaseArchive:
    """Methods raise StoreError. `run(function, *arguments)`: calls it in a native thread. `on_part()`: called before
    each part is written or read. `is_retaining`: the destination has kept the data of a deleted part."""

    def __init__(
        self, files: BackupFiles, sealer: Sealer, run: Callable[..., Any], on_part: Callable[[], object] = do_nothing
    ) -> None:
        self.is_retaining = False
        self._files = files
        self._sealer = sealer
        self._box = sealer.box(_PURPOSE)
        self._run = run
        self._on_part = on_part

    def write(self, begun: DatabaseManifest, lines: Iterable[bytes]) -> DatabaseManifest:
        """Store the parts of a backup, and return its complete manifest. The backup is not visible before `commit`."""
        manifest, rows = replace(begun, master_key=self._sealer.key_ids[0]), Counter[str]()
        plain = bytearray()
        for line in _counting(lines, rows):
            plain += line
            if len(plain) >= DATABASE_BACKUP_PART_BYTES:
                manifest = self._add_part(manifest, plain, is_last=False)
                plain.clear()
        return replace(self._add_part(manifest, plain, is_last=True), rows=dict(rows))

    def commit(self, manifest: DatabaseManifest, lock: HeldLock) -> None:
        """Make a backup visible. See `commit_manifest`."""
        commit_manifest(self._files, "database", manifest.name, manifest.encode(), lock)

    def lines(self, manifest: DatabaseManifest) -> Iterator[bytes]:
        """The lines of a backup. Raises Corrupt if it is damaged, and Unavailable without its master key."""
        if manifest.master_key not in self._sealer.key_ids:
            raise Unavailable(
                f"backup {manifest.name} is encrypted with master key {manifest.master_key}, but the available keys "
                f"are {', '.join(self._sealer.key_ids)}. Add it to iam_master_keys_decrypt_only or to the key file"
            )
        rows = Counter[str]()
        parts = (self._read_part(manifest, number) for number in range(manifest.parts))
        yield from _counting((line for part in parts for line in part.splitlines(keepends=True)), rows)
        if not rows or dict(rows) != manifest.rows:
            raise Corrupt(f"the rows of backup {manifest.name} do not match its manifest")

    def verify(self, manifest: DatabaseManifest) -> None:
        """Read, decrypt and count the whole backup. Raises as `lines`."""
        for _ in self.lines(manifest):
            pass

    def prune(self, verified: DatabaseManifest, retention: Retention, lock: HeldLock) -> None:
        """Delete the backups outside `retention`. `verified`: a backup that was just read back; it always stays."""
        backups = [verified, *(one for one in list_database_backups(self._files).backups if one.name != verified.name)]
        kept = retained([backup.created_ms for backup in backups], retention)
        for index, backup in enumerate(backups):
            if index not in kept:
                lock.confirm()
                self._files.remove(_manifest_path(backup.name))
        self.remove_unused_parts(lock)

    def remove_unused_parts(self, lock: HeldLock) -> None:
        """Delete the parts of interrupted and deleted backups. Those of an unreadable manifest stay, and those of
        one that may yet appear."""
        names = {*manifest_names(self._files, "database"), *pending_names(self._files, lock.now_ms())}
        for path, _ in list(self._files.scan("parts")):  # deletions would keep a listing from resuming
            if (match := _PART.fullmatch(path)) and match[1] not in names and not self.exists(match[1]):
                lock.confirm()
                self.is_retaining = self._files.remove(path) or self.is_retaining

    def exists(self, name: str) -> bool:
        """Whether a backup has a manifest, even a damaged one."""
        return exists(self._files, _manifest_path(name))

    def _add_part(self, manifest: DatabaseManifest, plain: bytearray, *, is_last: bool) -> DatabaseManifest:
        self._on_part()
        bound_to = _associated_data(manifest, manifest.parts, is_last=is_last)
        sealed = self._run(lambda: self._box.seal(zstandard.ZstdCompressor(level=3).compress(plain), bound_to))
        if sealing_key_id(sealed) != manifest.master_key:
            raise Unavailable("the master key was rotated during the backup; the next backup uses the new key")
        self._files.write(_part_path(manifest, manifest.parts), sealed)
        return replace(manifest, parts=manifest.parts + 1, stored_bytes=manifest.stored_bytes + len(sealed))

    def _read_part(self, manifest: DatabaseManifest, number: int) -> bytes:
        self._on_part()
        path = _part_path(manifest, number)
        try:
            sealed = self._files.read(path)
        except Missing as error:
            raise Corrupt(f"{self._files.name}/{path} is missing") from error
        bound_to = _associated_data(manifest, number, is_last=number == manifest.parts - 1)
        try:
            plain: bytes = self._run(lambda: zstandard.ZstdDecompressor().decompress(self._box.open(sealed, bound_to)))
        except (Corrupt, zstandard.ZstdError) as error:
            raise Corrupt(f"{self._files.name}/{path} is damaged: checksum mismatch") from error
        return plain


def _counting(lines: Iterable[bytes], rows: Counter[str]) -> Iterator[bytes]:
    table = ""
    for line in lines:
        if line.startswith(b"{"):
            table = json.loads(line)["table"]
            rows[table] = 0
        else:
            rows[table] += 1
        yield line


def _manifest_path(name: str) -> str:
    return f"database/{name}.json"


def _part_path(manifest: DatabaseManifest, number: int) -> str:
    return f"parts/{manifest.name}.{number:08}"


def _associated_data(manifest: DatabaseManifest, number: int, *, is_last: bool) -> bytes:
    return f"{manifest.backup_id}/{manifest.schema}/{number}/{int(is_last)}".encode()
