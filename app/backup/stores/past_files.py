"""The files of a versioned bucket as they were at an earlier time."""

import sqlite3
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, NamedTuple

from app.backup.stores.bucket_files import BucketFiles
from app.core.errors import Conflict, Missing
from app.core.model import iso_time


class FileVersion(NamedTuple):
    """A version of a file, or a delete marker."""

    path: str
    version_id: str
    written_ms: int  # by the destination's clock, which a client cannot set
    size: int
    is_latest: bool
    is_delete_marker: bool


def list_versions(files: BucketFiles, prefix: str, call: Callable[..., Any]) -> Iterator[FileVersion]:
    """The versions of the paths that begin with `prefix`, by path, and newest first. Raises StoreError."""
    position: dict[str, str] = {}
    while True:
        page = call(partial(files.list_page, "list_object_versions", prefix, **position))
        versions = [_version(files, entry, is_delete_marker=False) for entry in page.get("Versions", ())]
        versions += [_version(files, entry, is_delete_marker=True) for entry in page.get("DeleteMarkers", ())]
        # Times may have whole seconds. The sort is stable, so on a tie a version counts as newer than a marker.
        yield from sorted(versions, key=lambda version: (version.path, not version.is_latest, -version.written_ms))
        if not page.get("IsTruncated"):
            return
        position = {"KeyMarker": page["NextKeyMarker"]}
        if page.get("NextVersionIdMarker"):
            position["VersionIdMarker"] = page["NextVersionIdMarker"]


def _version(files: BucketFiles, entry: dict[str, Any], *, is_delete_marker: bool) -> FileVersion:
    written_ms = int(entry["LastModified"].timestamp() * 1000)
    path = files.path_of(entry["Key"])
    size = entry.get("Size", 0)
    return FileVersion(path, entry["VersionId"], written_ms, size, entry["IsLatest"], is_delete_marker)


class PastFiles:
    """BackupFiles that can only be read. The versions that were found are kept in a temporary file."""

    def __init__(self, files: BucketFiles, at_ms: int) -> None:
        self.name = files.name
        self._files = files
        self._at_ms = at_ms
        self._db = sqlite3.connect("", isolation_level=None, check_same_thread=False)
        self._db.execute("CREATE TABLE version (path TEXT PRIMARY KEY, id TEXT) WITHOUT ROWID")

    def read(self, path: str, start: int = 0, length: int = 0) -> bytes:
        """See BackupFiles."""
        return self._files.read_version(path, self._version_id(path), start, length)

    def scan(self, folder: str) -> Iterator[tuple[str, int]]:
        """See BackupFiles."""
        for version in self._existing(f"{folder}/" if folder else ""):
            self._db.execute("INSERT OR REPLACE INTO version VALUES (?, ?)", (version.path, version.version_id))
            yield version.path, version.size

    def write(self, path: str, data: bytes) -> bool:
        """Raises Conflict."""
        raise self._read_only()

    def remove(self, path: str) -> bool:
        """Raises Conflict."""
        raise self._read_only()

    def remove_partial_files(self) -> None:
        """Raises Conflict."""
        raise self._read_only()

    def _version_id(self, path: str) -> str:
        for (version_id,) in self._db.execute("SELECT id FROM version WHERE path = ?", (path,)).fetchall():
            return str(version_id)
        for version in self._existing(path):
            if version.path == path:
                return version.version_id
        raise Missing(f"{self.name}/{path} did not exist at {iso_time(self._at_ms)}")

    def _existing(self, prefix: str) -> Iterator[FileVersion]:
        decided_path = None
        for version in list_versions(self._files, prefix, lambda request: request()):
            if version.path != decided_path and version.written_ms <= self._at_ms:
                decided_path = version.path
                if not (version.is_delete_marker or version.path.endswith("/")):
                    yield version

    def _read_only(self) -> Conflict:
        return Conflict(f"{self.name} was opened as of {iso_time(self._at_ms)}, so it cannot be changed")
