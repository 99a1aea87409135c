"""Writes S3 inventories by schedule: gzipped CSV files, a manifest and its checksum.

Each step writes one file and stores the position of the run, so that an interrupted run continues after its last file.
https://docs.aws.amazon.com/AmazonS3/latest/userguide/storage-inventory.html
"""

import gzip
import json
import math
from base64 import b64decode, b64encode
from collections.abc import Callable
from hashlib import md5
from typing import Any, Final, NamedTuple

from app.core import limits
from app.core.checksums import NOTHING_DECLARED
from app.core.errors import Corrupt, Missing, S3Error, describe_error
from app.core.model import Bucket, Version
from app.core.policy.document import SERVICE
from app.core.s3 import inventory
from app.core.s3.headers import WriteOptions
from app.core.s3.inventory import InventoryConfig, InventoryFile
from app.core.s3.lifecycle import DAY_MS, LifecycleClock
from app.ports.metadata import MetadataStore
from app.services.background.access_logs import BytesBody, same_bucket
from app.services.backoff import Backoff
from app.services.context import Caller, ClockAndIds, ObjectRef, RequestContext, RequestTrace, UploadBody
from app.services.leases import Lease
from app.services.lookups import IdleGate, configured_buckets
from app.services.s3.objects import Objects

CONFIG_KIND: Final = "inventory"
NOTE_PREFIX: Final = "inventory/"
LEASE: Final = "inventory"
LEASE_MS: Final = 120_000
_WEEK: Final = 7


class _Run(NamedTuple):
    """The stored state of one inventory configuration. `begun_ms`: the start of the running run, 0 = none. `next_ms`:
    when the next one begins. `key`, `seq`: the last version written; `files`: the files so far."""

    begun_ms: int = 0
    next_ms: int = 0
    key: str = ""
    seq: int = 0
    files: tuple[InventoryFile, ...] = ()


class InventoryWriter:
    """Writes the inventories of all buckets. `failed` is called with the text of each error; that inventory then
    backs off."""

    def __init__(
        self,
        store: MetadataStore,
        objects: Objects,
        sources: ClockAndIds,
        holder: str,
        clock: LifecycleClock,
        failed: Callable[[str], object],
    ) -> None:
        self._store = store
        self._objects = objects
        self._sources = sources
        self._lease = Lease(store, LEASE, holder, sources.now_ms, LEASE_MS)
        self._clock = clock
        self._gate = IdleGate(store)
        self._due_ms = math.inf  # the earliest work that the current run has found
        self._failed = failed
        self._backoff = Backoff(sources.now_ms, limits.BACKOFF_MS_FIRST, limits.BUCKET_BACKOFF_MS_MAX)

    def run(self) -> int:
        """Take one step of each inventory that is due; returns the number of steps."""
        if self._gate.is_idle(self._sources.now_ms()):
            return 0
        steps, self._due_ms = 0, math.inf
        for bucket in configured_buckets(self._store, CONFIG_KIND):
            if not self._lease.hold():
                return steps
            steps += self._run_bucket(bucket)
        self._gate.rest(self._due_ms)
        return steps

    def _run_bucket(self, bucket: Bucket) -> int:
        steps = 0
        for name, document in self._store.configs_scan(bucket.bucket_id, CONFIG_KIND, "", limits.NAMED_CONFIGS_MAX):
            item = bucket.bucket_id, name, document
            if self._backoff.is_waiting(item) or not self._lease.hold():
                self._due_ms = 0
                continue
            try:
                steps += self._step(bucket, inventory.parse_inventory_config(document))
                self._backoff.succeed(item)
            except Exception as error:  # noqa: BLE001 -- the other inventories continue
                self._backoff.fail(item)
                self._due_ms = 0
                self._failed(f"inventory {name} of {bucket.name}: {describe_error(error)}")
        return steps

    def _step(self, bucket: Bucket, config: InventoryConfig) -> bool:
        note, now_ms = f"{NOTE_PREFIX}{bucket.bucket_id.hex()}/{config.inventory_id}", self._sources.now_ms()
        run = self._read(note)
        if not config.enabled or config.file_format != inventory.CSV:
            return False
        self._due_ms = min(self._due_ms, run.next_ms)
        if not run.begun_ms and now_ms < run.next_ms:
            return False
        if not run.begun_ms:
            run = _Run(begun_ms=now_ms)
        target = self._target(bucket, config)
        rows, place = self._rows(bucket, config, run)
        if rows:
            run = run._replace(files=(*run.files, self._write_file(bucket, target, config, b"".join(rows))))
        if place is None:
            self._write_manifest(bucket, target, config, run)
            self._write(note, _Run(next_ms=self._next_ms(config, now_ms)))
        else:
            self._write(note, run._replace(key=b64encode(place[0]).decode(), seq=place[1]))
        return True

    def _next_ms(self, config: InventoryConfig, now_ms: int) -> int:
        """The start of the next run: a day or a week later, at midnight UTC unless days are shortened for tests."""
        days = _WEEK if config.weekly else 1
        return self._clock.due_ms(now_ms, days) if self._clock.day_ms else (now_ms // DAY_MS + days) * DAY_MS

    def _target(self, bucket: Bucket, config: InventoryConfig) -> Bucket:
        """The destination bucket. Raises Missing when it was deleted, and S3Error when it has another owner."""
        target = self._store.bucket_get(config.target)
        if target.owner != bucket.owner:
            raise S3Error("AccessDenied", reason="the target bucket belongs to another account")
        return target

    def _rows(self, bucket: Bucket, config: InventoryConfig, run: _Run) -> tuple[list[bytes], tuple[bytes, int] | None]:
        """The rows of the next file, and the (key, seq) after which the following one begins; None at the end."""
        rows: list[bytes] = []
        begun, stop = bool(run.key), _prefix_end(config.filter_prefix)
        start, after = (b64decode(run.key), run.seq) if begun else (config.filter_prefix, None)
        while len(rows) < limits.INVENTORY_FILE_ROWS:
            page = self._store.versions_scan(bucket.bucket_id, start, after, stop, limits.SWEEP_STEP_ROWS)
            for version in page:
                latest = not begun or version.key != start
                rows += self._row(bucket, version, latest, config)
                start, after, begun = version.key, version.seq, True
            if len(page) < limits.SWEEP_STEP_ROWS:
                return rows, None
        return rows, (start, after or 0)

    def _row(self, bucket: Bucket, version: Version, latest: bool, config: InventoryConfig) -> list[bytes]:
        if not config.all_versions and (not latest or version.delete_marker):
            return []
        return [inventory.csv_row(bucket, version, latest, config)]

    def _write_file(self, bucket: Bucket, target: Bucket, config: InventoryConfig, rows: bytes) -> InventoryFile:
        data = gzip.compress(rows, mtime=0)
        key = f"{inventory.folder(bucket, config)}/data/{self._sources.new_id().hex()}.csv.gz"
        self._put(target, config, key, data)
        return InventoryFile(key, len(data), md5(data, usedforsecurity=False).hexdigest())

    def _write_manifest(self, bucket: Bucket, target: Bucket, config: InventoryConfig, run: _Run) -> None:
        where = inventory.manifest_folder(bucket, config, run.begun_ms)
        data = inventory.manifest(bucket, config, run.begun_ms, run.files)
        self._put(target, config, f"{where}/manifest.json", data)
        self._put(target, config, f"{where}/manifest.checksum", md5(data, usedforsecurity=False).hexdigest().encode())

    def _put(self, target: Bucket, config: InventoryConfig, key: str, data: bytes) -> None:
        caller = Caller("", target.owner, "", "", root=True, principal=SERVICE)
        call = RequestContext(caller, "", self._sources.now_ms(), RequestTrace())
        incoming = UploadBody(BytesBody(data), NOTHING_DECLARED)
        options = WriteOptions(encryption=config.encryption)
        self._objects.put(call, ObjectRef(target.name, key.encode()), options, incoming, same_bucket(call, target))

    def _read(self, note: str) -> _Run:
        try:
            plain: dict[str, Any] = json.loads(self._store.note_get(note))
            return _Run(**{**plain, "files": tuple(InventoryFile(*file) for file in plain["files"])})
        except (Missing, Corrupt, ValueError, KeyError, TypeError):
            return _Run()

    def _write(self, note: str, run: _Run) -> None:
        self._store.note_put(note, json.dumps(run._asdict()).encode())


def _prefix_end(prefix: bytes) -> bytes | None:
    """The first key after all keys that begin with `prefix`; None when there is none."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else None
