"""Object Lock at a backup destination. Every time is taken from the destination's clock, never from the local one."""

from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final, NamedTuple

from gevent.pool import Pool

from app.backup.stores.bucket_files import BucketFiles
from app.backup.stores.past_files import FileVersion, list_versions
from app.core.backup_destination import PROBE_PREFIX
from app.core.errors import DestinationRefusal, Missing, StoreError, result_or_error

_REQUESTS_AT_ONCE: Final = 16
_IMMUTABLE: Final = ("packs/", "backups/")


class Lock(NamedTuple):
    """The retention of one version of a file."""

    mode: str  # GOVERNANCE or COMPLIANCE
    until_ms: int
    written_ms: int

    @property
    def period_ms(self) -> int:
        """Of a new file, this is the bucket's default retention."""
        return self.until_ms - self.written_ms


class DestinationObjectLocks:
    """The locks of a bucket destination. `call(function)` waits out outages. Methods raise StoreError."""

    def __init__(self, files: BucketFiles, call: Callable[..., Any]) -> None:
        self._files = files
        self._call = call

    def of(self, path: str) -> Lock | None:
        """The lock of a file; None if it has none. Raises DestinationRefusal if the key may not read it."""
        head = self._request("head_object", path)
        version_id = head.get("VersionId", "null")
        if version_id == "null":  # the bucket has no versions
            return None
        return self._lock_of(path, version_id, int(head["LastModified"].timestamp() * 1000))

    def extend_all(self, lock: Lock, last_path: str, on_file: Callable[[FileVersion], object]) -> int:
        """Extend the lock of every file to at least `lock`. Returns the number of versions.

        `last_path` is extended last, so its lock shows whether a renewal has finished."""
        pool = Pool(_REQUESTS_AT_ONCE)
        last: list[FileVersion] = []
        errors: list[StoreError] = []
        count = 0

        def extend(version: FileVersion) -> None:
            if isinstance(error := result_or_error(partial(self._extend, version, lock)), StoreError):
                errors.append(error)

        try:
            for version in self._needed_versions():
                on_file(version)
                count += 1
                if errors:
                    break
                if version.path == last_path:
                    last.append(version)
                else:
                    pool.spawn(extend, version)
            pool.join(raise_error=True)
        finally:
            pool.kill()
        if errors:
            raise errors[0]
        for version in last:
            self._extend(version, lock)
        return count

    def _needed_versions(self) -> Iterator[FileVersion]:
        """Packs and manifests are written once. If one was overwritten, an older version of it is the good one."""
        present_path = ""
        for version in list_versions(self._files, "", self._call):
            if version.is_latest:
                present_path = "" if version.is_delete_marker else version.path
            is_current = version.is_latest or version.path.startswith(_IMMUTABLE)
            is_needed = is_current and version.path == present_path and not version.path.startswith(PROBE_PREFIX)
            if is_needed and not version.is_delete_marker:
                yield version

    def _extend(self, version: FileVersion, lock: Lock) -> None:
        try:
            self._put(version, lock)
        except DestinationRefusal:  # a lock cannot be shortened, and its mode may not be changed
            present = self._lock_of(version.path, version.version_id, version.written_ms)
            if present is None or (present.mode == lock.mode and present.until_ms < lock.until_ms):
                raise
            if present.until_ms < lock.until_ms:
                self._put(version, lock._replace(mode=present.mode))

    def _put(self, version: FileVersion, lock: Lock) -> None:
        retention = {"Mode": lock.mode, "RetainUntilDate": datetime.fromtimestamp(lock.until_ms / 1000, UTC)}
        self._request("put_object_retention", version.path, VersionId=version.version_id, Retention=retention)

    def _lock_of(self, path: str, version_id: str, written_ms: int) -> Lock | None:
        """The headers of HEAD cannot be used: they are also absent if the key may not read them."""
        try:
            retention = self._request("get_object_retention", path, VersionId=version_id).get("Retention", {})
        except DestinationRefusal as refusal:
            if refusal.is_denied:
                raise
            return None  # servers use various codes for a file or bucket without locks
        except Missing:
            return None
        if "RetainUntilDate" not in retention:
            return None
        return Lock(retention["Mode"], int(retention["RetainUntilDate"].timestamp()) * 1000, written_ms)

    def _request(self, operation: str, path: str, **parameters: Any) -> dict[str, Any]:
        response: dict[str, Any] = self._call(partial(self._files.request, operation, path, **parameters))
        return response
