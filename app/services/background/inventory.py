"""Writes S3 inventories by schedule: gzipped CSV files, a manifest and its checksum.

Each step writes one file and stores the position of the run, so that an interrupted run continues after its last file.
https://docs.aws.amazon.com/AmazonS3/latest/userguide/storage-inventory.html
"""

import gzip
import io
import json
import math
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator
from hashlib import md5, sha256
from typing import Any, Final, NamedTuple

from app.core import limits
from app.core.checksums import NOTHING_DECLARED
from app.core.errors import Corrupt, Missing, S3Error, describe_error
from app.core.model import Bucket, Version
from app.core.policy.action_keys import CREATION, ActionKeys, encryption_keys
from app.core.policy.document import S3_SERVICE
from app.core.policy.evaluation import Effect
from app.core.s3 import inventory
from app.core.s3.headers import WriteOptions
from app.core.s3.inventory import InventoryConfig, InventoryFile
from app.core.s3.lifecycle import DAY_MS, LifecycleClock
from app.core.s3.listing import end_of_prefix
from app.core.trusted_date import is_pending
from app.ports.metadata import MetadataStore
from app.services.auth.authorization import RequestedAction
from app.services.background.access_logs import BytesBody, ServiceWrite, same_bucket
from app.services.backoff import Backoff
from app.services.context import Caller, ClockAndIds, ObjectRef, UploadBody
from app.services.deferred.principals import RuleDenied, RulePrincipal, RulePrincipals
from app.services.leases import Lease
from app.services.lookups import IdleGate, configured_buckets, notes_below, pace_scan
from app.services.s3.objects import Objects

CONFIG_KIND: Final = "inventory"
NOTE_PREFIX: Final = "inventory/"
_BATCH_PREFIX: Final = "inventory-files/"
LEASE: Final = "inventory"
LEASE_MS: Final = 120_000
_WEEK: Final = 7
_BATCH_FILES: Final = 16  # in the note of a run; about 2 KB
_STEP_VERSIONS: Final = 100_000  # read for one file, if few of them are listed; five seconds at the pace of a scan


class _Run(NamedTuple):
    """The stored state of one inventory configuration. `begun_ms`: the start of the running run, 0 = none. `next_ms`:
    when the next one begins. `key`, `seq`: the last version written; `files`: the latest files. `batches`: the number
    of notes that have the earlier ones.

    `batches` is stored only if there are any. 0.5.0 then rejects the note and begins the run again, instead of writing
    a manifest that lacks those files."""

    begun_ms: int = 0
    next_ms: int = 0
    key: str = ""
    seq: int = 0
    files: tuple[InventoryFile, ...] = ()
    batches: int = 0


class _Part(NamedTuple):
    """What one step has read."""

    data: bytes  # the compressed file; empty if it would have no row
    place: tuple[bytes, int] | None  # the key and seq after which the next part begins; None at the end


class _Destination(NamedTuple):
    """The bucket that receives an inventory, and the principal that writes to it."""

    bucket: Bucket
    principal: RulePrincipal
    keys: ActionKeys  # of each write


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
        self._directory = objects.directory
        self._principals = RulePrincipals(objects.directory)
        self._refusals: dict[tuple[bytes, str], str] = {}  # by bucket id and name: why the last write was refused
        self._sources = sources
        self._lease = Lease(store, LEASE, holder, sources.now_ms, LEASE_MS)
        self._clock = clock
        self._gate = IdleGate(store)
        self._due_ms = math.inf  # the earliest work that the current run has found
        self._has_more = False
        self._failed = failed
        self._backoff = Backoff(sources.now_ms, limits.BACKOFF_MS_FIRST, limits.BUCKET_BACKOFF_MS_MAX)

    def turn(self) -> bool:
        """As `run`; returns whether an inventory is unfinished, so that the next turn has work."""
        self.run()
        return self._has_more

    def run(self) -> int:
        """Take one step of each inventory that is due; returns the number of steps."""
        self._has_more = False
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
                steps += self._step(bucket, document)
                self._refusals.pop(item[:2], None)
                self._backoff.succeed(item)
            except Exception as error:  # noqa: BLE001 -- the other inventories continue
                if isinstance(error, S3Error) and error.status == 403:
                    self._refusals[item[:2]] = error.message
                self._backoff.fail(item)
                self._due_ms = 0
                self._failed(f"inventory {name} of {bucket.name}: {describe_error(error)}")
        return steps

    def stop_reasons(self, bucket: Bucket) -> Iterator[str]:
        """For each inventory of a bucket, the permission or quota that it lacks, or ""."""
        for name, document in self._store.configs_scan(bucket.bucket_id, CONFIG_KIND, "", limits.NAMED_CONFIGS_MAX):
            config = inventory.parse_inventory_config(document)
            if config.enabled and config.file_format == inventory.CSV:
                try:
                    self._target(bucket, config, document)
                except Missing:
                    yield f"the destination {config.target} does not exist"
                except S3Error as error:
                    yield error.reason or error.message
                refusal = self._refusals.get((bucket.bucket_id, name))
                if refusal and self._read(_note(bucket, config)).next_ms <= self._sources.now_ms():
                    yield refusal  # unless another node has completed the run since

    def _step(self, bucket: Bucket, document: bytes) -> bool:
        config = inventory.parse_inventory_config(document)
        note, now_ms = _note(bucket, config), self._sources.now_ms()
        run = self._read(note)
        if not config.enabled or config.file_format != inventory.CSV:
            return False
        self._due_ms = min(self._due_ms, run.next_ms)
        if not run.begun_ms and is_pending(run.next_ms, now_ms, (_WEEK + 1) * DAY_MS):
            return False
        if not run.begun_ms:
            run = _Run(begun_ms=now_ms)
        target = self._target(bucket, config, document)
        part = self._next_part(bucket, config, run)
        if not self._lease.hold():  # another node may have continued the run
            return False
        if len(run.files) >= _BATCH_FILES:
            self._store.note_put(_batch_note(note, run, run.batches), json.dumps(run.files).encode())
            run = run._replace(files=(), batches=run.batches + 1)
        if part.data:
            run = run._replace(files=(*run.files, self._write_file(bucket, target, config, part.data)))
        if part.place is None:
            self._finish(bucket, target, config, run)
        else:
            self._write(note, run._replace(key=b64encode(part.place[0]).decode(), seq=part.place[1]))
            self._has_more = True
        return True

    def _finish(self, bucket: Bucket, target: _Destination, config: InventoryConfig, run: _Run) -> None:
        """Write the manifest, and schedule the next run. Raises Corrupt if the list of files is incomplete."""
        note = _note(bucket, config)
        try:
            batches = [json.loads(self._store.note_get(_batch_note(note, run, at))) for at in range(run.batches)]
            earlier = [InventoryFile(*file) for batch in batches for file in batch]
        except (Missing, ValueError, TypeError) as error:
            if self._read(note).begun_ms == run.begun_ms:  # otherwise another node has finished it
                self._write(note, _Run())
            raise Corrupt("the list of its files is incomplete, so the inventory begins again") from error
        self._write_manifest(bucket, target, config, run._replace(files=(*earlier, *run.files)))
        self._write(note, _Run(next_ms=self._next_ms(config, self._sources.now_ms())))
        for rest in notes_below(self._store, _batch_prefix(note)):  # also those of runs that began again
            self._store.note_put(_batch_prefix(note) + rest, None)

    def _next_ms(self, config: InventoryConfig, now_ms: int) -> int:
        """The start of the next run: a day or a week later, at midnight UTC unless days are shortened for tests."""
        days = _WEEK if config.weekly else 1
        return self._clock.due_ms(now_ms, days) if self._clock.day_ms else (now_ms // DAY_MS + days) * DAY_MS

    def _target(self, bucket: Bucket, config: InventoryConfig, document: bytes) -> _Destination:
        """Authorize a step. Raises Missing when the destination was deleted, and AccessDenied."""
        target = self._store.bucket_get(config.target)
        if target.owner != bucket.owner:
            raise S3Error("AccessDenied", reason="the target bucket belongs to another account")
        named = config.inventory_id, document
        principal = self._principals.of_named(self._store, bucket, CONFIG_KIND, named, self._sources.now_ms())
        if not principal.controls(bucket):
            action = "s3:ListBucketVersions" if config.all_versions else "s3:ListBucket"
            principal.require([RequestedAction(bucket, action, config.filter_prefix, listed=True)])
        headers = {} if config.encryption is None else config.encryption.headers
        destination = _Destination(target, principal, {**CREATION, **encryption_keys(headers)})
        # All of them now: if only the manifest were denied, each attempt would leave another data file.
        where = inventory.manifest_folder(bucket, config, self._sources.now_ms())
        data = f"{inventory.folder(bucket, config)}/data/*.csv.gz"
        for key in (data, f"{where}/manifest.json", f"{where}/manifest.checksum"):
            self._authorize_write(bucket, destination, key)
        return destination

    def _authorize_write(self, bucket: Bucket, target: _Destination, key: str) -> None:
        """As on S3, the destination's policy may grant the write to the service instead of the principal, or deny it
        to the service. A Deny of everybody is judged for the principal, whom its conditions may exempt."""
        service = ServiceWrite(S3_SERVICE, bucket, target.bucket, key, self._sources.now_ms(), target.keys)
        if service.effect(self._directory, by_name=True) is Effect.EXPLICIT_DENY:
            raise RuleDenied(f"The policy of {target.bucket.name} denies s3:PutObject to {S3_SERVICE.name}.")
        write = RequestedAction(target.bucket, "s3:PutObject", key.encode(), keys=target.keys)
        target.principal.require([write], is_granted=service.effect(self._directory) is Effect.ALLOW)

    def _next_part(self, bucket: Bucket, config: InventoryConfig, run: _Run) -> _Part:
        """Pages are compressed as they are read, so that other work never waits long."""
        begun, stop = bool(run.key), end_of_prefix(config.filter_prefix)
        start, after = (b64decode(run.key), run.seq) if begun else (config.filter_prefix, None)
        written = read = 0
        has_ended = False
        data = io.BytesIO()
        with gzip.GzipFile(fileobj=data, mode="wb", compresslevel=6, mtime=0) as file:
            while not has_ended and written < limits.INVENTORY_FILE_ROWS and read < _STEP_VERSIONS:
                page = self._store.versions_scan(bucket.bucket_id, start, after, stop, limits.SWEEP_STEP_ROWS)
                rows: list[bytes] = []
                for version in page:
                    latest = not begun or version.key != start
                    rows += self._row(bucket, version, latest, config)
                    start, after, begun = version.key, version.seq, True
                file.write(b"".join(rows))
                written += len(rows)
                read += len(page)
                has_ended = len(page) < limits.SWEEP_STEP_ROWS
                pace_scan(len(page))
        return _Part(data.getvalue() if written else b"", None if has_ended else (start, after or 0))

    def _row(self, bucket: Bucket, version: Version, latest: bool, config: InventoryConfig) -> list[bytes]:
        if not config.all_versions and (not latest or version.delete_marker):
            return []
        return [inventory.csv_row(bucket, version, latest, config)]

    def _write_file(self, bucket: Bucket, target: _Destination, config: InventoryConfig, data: bytes) -> InventoryFile:
        key = f"{inventory.folder(bucket, config)}/data/{self._sources.new_id().hex()}.csv.gz"
        self._put(bucket, target, config, key, data)
        return InventoryFile(key, len(data), md5(data, usedforsecurity=False).hexdigest())

    def _write_manifest(self, bucket: Bucket, target: _Destination, config: InventoryConfig, run: _Run) -> None:
        where = inventory.manifest_folder(bucket, config, run.begun_ms)
        data = inventory.manifest(bucket, config, run.begun_ms, run.files)
        self._put(bucket, target, config, f"{where}/manifest.json", data)
        self._put(
            bucket, target, config, f"{where}/manifest.checksum", md5(data, usedforsecurity=False).hexdigest().encode()
        )

    def _put(self, bucket: Bucket, destination: _Destination, config: InventoryConfig, key: str, data: bytes) -> None:
        self._authorize_write(bucket, destination, key)
        target = destination.bucket
        caller = Caller("", target.owner, "", "", root=True, principal=S3_SERVICE)
        call = self._sources.call(caller)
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
        plain = {name: value for name, value in run._asdict().items() if name != "batches" or value}
        self._store.note_put(note, json.dumps(plain).encode())


def _note(bucket: Bucket, config: InventoryConfig) -> str:
    return f"{NOTE_PREFIX}{bucket.bucket_id.hex()}/{config.inventory_id}"


def _batch_prefix(note: str) -> str:
    """A digest, because the id of one inventory may begin with that of another."""
    return f"{_BATCH_PREFIX}{sha256(note.encode()).hexdigest()[:32]}/"


def _batch_note(note: str, run: _Run, number: int) -> str:
    return f"{_batch_prefix(note)}{run.begun_ms}/{number}"
