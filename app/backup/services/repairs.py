"""Repairs the data of damaged versions from backups, in place. No attribute changes, so locks are no obstacle.

A chunk is found by its hash, in whichever backup has it. Inline data is looked up in each backup, newest first, and is
verified against the live version.
"""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from typing import Final

from app.backup.rules.manifests import KEY_BYTES
from app.backup.rules.ports import StoredBackups
from app.backup.services.access import BackupAccess
from app.backup.services.chunks import read_chunk
from app.backup.services.objects import data_key_of, verify_live_object
from app.core.checksums import hasher
from app.core.content_checks import verify_inline
from app.core.errors import Corrupt, DataUnavailable, Missing, S3Error, Unavailable
from app.core.model import Bucket, BucketId, ChunkEntry, ContentPage, Version
from app.core.partitions import partition_digest
from app.core.placement.cluster_map import blob_id_for, chunk_id_for
from app.ports.metadata import ChunkMove
from app.ports.storage import BlobName, DiskError
from app.services.auth.authorization import AuthorizationRequest, require_allowed
from app.services.census.register import ACKNOWLEDGED, UNREADABLE, LossRegister, LostVersion
from app.services.census.suspects import VersionAddress
from app.services.context import RequestContext
from app.services.jobs.object_services import ObjectServices
from app.services.jobs.operations import KeyOutcome, Plan
from app.services.jobs.records import ABSENT, ALL_BUCKETS, UNCHANGED, UNCHECKED, JobDefinition, Position
from app.services.jobs.sources import Item, ItemPage, KeySelection, SelectedKeys, SelectedRange, ThenVerified, after_key
from app.services.lookups import all_buckets
from app.services.storage.body_hashing import CHUNK_ID_ALGORITHM
from app.services.storage.chunk_opener import ChunkOpener
from app.services.storage.content_check import ContentCheck
from app.services.storage.reader import StoredContent

_ACTION: Final = "RepairFromBackup"
_REPAIRED: Final = "repaired"
_QUEUES: Final = (UNREADABLE, ACKNOWLEDGED)
_RESTORE: Final = "Restore the object instead, without --repair."


def prepare_repair(
    call: RequestContext, job: JobDefinition, services: ObjectServices, access: BackupAccess
) -> JobDefinition:
    """Check the request. Its report names damaged objects of any account. Raises S3Error, CommandRefused."""
    require_allowed(call, AuthorizationRequest("admin:ListLosses", "arn:aws:zapfs:::losses", call.caller.account_id))
    request = job.request
    with access.for_request(call, request.destination, _ACTION):
        if request.bucket == ALL_BUCKETS:
            return job
    bucket = services.guard.bucket_get(request.bucket)
    for name in (*request.keys, *request.prefixes):
        access.require_listing(call, bucket, name, versions=True)
    return replace(job, bucket_id=bucket.bucket_id.hex())


def plan_repair(job: JobDefinition, services: ObjectServices, access: BackupAccess) -> Plan:
    """A repair covers the loss register, or reads every selected version, including those of snapshots."""
    repair = _Repair(job, services, access)
    if job.request.bucket == ALL_BUCKETS:
        return Plan(repair, repair, nothing="")
    selection = KeySelection(job.request.keys, job.request.prefixes)
    return Plan(ThenVerified(SelectedKeys(selection, repair.live), SelectedKeys(selection, repair.held)), repair)


class _Repair:
    def __init__(self, job: JobDefinition, services: ObjectServices, access: BackupAccess) -> None:
        self._request = job.request
        self._bucket_id = bytes.fromhex(job.bucket_id)
        self._services = services
        self._access = access
        self._here = self._access.here
        self._store = self._here.store
        self._register = LossRegister(self._store)
        self._names: list[str] | None = None

    @cached_property
    def _buckets(self) -> dict[BucketId, Bucket]:
        return {bucket.bucket_id: bucket for bucket in all_buckets(self._store)}

    # --- sources

    def page(self, call: RequestContext, position: Position, limit: int) -> ItemPage:
        """The versions of the loss register. `seq` of a position is the index of a queue."""
        if position == Position() and self._register.is_identifying():
            raise Unavailable("the damaged objects are being identified; a repair with --bucket does not wait for that")
        lost = self._register.versions(_QUEUES[position.seq], position.key)[:limit]
        if not lost:
            return ItemPage([], None if position.seq else Position(b"", 1))
        versions = [holder.version for each in lost if (holder := each.address.find(self._store))]
        items = [
            Item(f"{self._buckets[each.bucket_id].name}/".encode() + each.key, each)
            for each in versions
            if each.bucket_id in self._buckets
        ]
        return ItemPage(items, Position(lost[-1].position, position.seq))

    def live(self, _: RequestContext, keys: SelectedRange, seq: int, limit: int) -> ItemPage:
        found = self._store.versions_scan(self._bucket_id, keys.start, seq or None, keys.stop, limit)
        items = [Item(each.key, each) for each in found if not each.delete_marker]
        return ItemPage(items, Position(found[-1].key, found[-1].seq) if len(found) == limit else None)

    def held(self, _: RequestContext, keys: SelectedRange, __: int, limit: int) -> ItemPage:
        """A position cannot divide a key, so the last key of a page is completed."""
        walked = (each.version for each in self._store.holders_walk((self._bucket_id, keys.start, b""), limit))
        found = [each for each in walked if each.bucket_id == self._bucket_id and each.key in keys]
        last = found[-1].key if len(found) == limit else b""
        if last:
            found = [each for each in found if each.key != last] + self._store.held_versions(self._bucket_id, last)
        return ItemPage([Item(each.key, each) for each in found], after_key(last) if last else None)

    # --- the operation

    def apply(self, call: RequestContext, item: Item) -> KeyOutcome:
        assert item.version is not None
        services, address = self._services, VersionAddress.of(item.version)
        with services.duplicator.transfers, self._access.for_job(call, self._request.destination, _ACTION) as backups:
            if (holder := address.find(self._store)) is None:
                return KeyOutcome(ABSENT)
            version = holder.version
            services.new_objects.sealing.require_key(version)
            if not version.attributes.is_here:
                return KeyOutcome(UNCHECKED)
            if self._names is None:
                self._names = [each.name for each in backups.manifests()]
            outcomes = {
                outcome
                for content in services.reader.stored_contents(version)
                for outcome in self._repair_content(backups, version, content)
            }
            if _REPAIRED in outcomes and not self._request.dry_run:
                verify_live_object(services.reader, services.new_objects.sealing, version, self._here)
        if not self._request.dry_run and UNCHECKED not in outcomes:
            self._clear_loss(LostVersion(address, 0, ""))
        return KeyOutcome(next((each for each in (_REPAIRED, UNCHECKED) if each in outcomes), UNCHANGED))

    def _clear_loss(self, lost: LostVersion) -> None:
        for queue in _QUEUES:
            if self._store.tasks_get(queue, [lost.position]):
                self._register.remove_versions(queue, [lost])

    def _repair_content(self, backups: StoredBackups, version: Version, content: StoredContent) -> Iterator[str]:
        page = self._store.content_page(content.ref_id, 0)
        if page.inline is not None:
            yield self._repair_inline(backups, version, content, page.inline)
            return
        try:
            self._services.reader.stored_entries(version, content)
        except Corrupt as error:
            raise _beyond_repair(f"Its record in the database is damaged ({error}). {_RESTORE}") from error
        while True:
            yield from (self._repair_chunk(backups, version, page, entry) for entry in dict.fromkeys(page.chunks))
            if not page.more:
                return
            page = self._store.content_page(content.ref_id, page.page + 1)

    def _repair_inline(self, backups: StoredBackups, version: Version, content: StoredContent, data: bytes) -> str:
        key, is_plain = data_key_of(self._services.new_objects.sealing, version), version.attributes.encryption is None
        if key is None and not is_plain:
            return UNCHECKED

        def is_intact(candidate: bytes) -> bool:
            with suppress(Corrupt):  # a mismatch is the result
                if is_plain:
                    verify_inline(candidate, content.size, content.checksum, content.etag)
                else:
                    verify_inline(candidate, content.stored_size, None, "")
                    ContentCheck(version, content, key).update(candidate)
                return True
            return False

        if is_intact(data):
            return UNCHANGED
        for name in self._names or ():
            try:
                saved = backups.backup(name).store.content_page(content.ref_id, 0).inline
            # An older backup may have it; otherwise the version is reported as beyond repair.
            except (Missing, Corrupt):
                continue
            if saved is not None and is_intact(saved):
                if not self._request.dry_run:
                    self._store.inline_replace(content.ref_id, saved)
                return _REPAIRED
        raise _beyond_repair(f"No backup has data that matches the version's checksum. {_RESTORE}")

    def _repair_chunk(self, backups: StoredBackups, version: Version, page: ContentPage, entry: ChunkEntry) -> str:
        blob_id = self._store.chunks_live([entry.chunk_id], page.ref_id).get(entry.chunk_id)
        if blob_id is None:
            raise Missing(f"The database has no record of one of its chunks. {_RESTORE}")
        if self._is_intact(entry._replace(blob_id=blob_id)):
            return UNCHANGED
        try:
            data = backups.block(entry.chunk_id[:KEY_BYTES])
        except Corrupt as error:
            raise _beyond_repair("No backup at this destination has an intact copy of its data.") from error
        if self._request.dry_run:
            return _REPAIRED
        new = self._put(version, page, data)
        if new.chunk_id != entry.chunk_id:  # its profile is not the one that the object would get now
            now_ms = self._here.sources.now_ms()
            self._store.chunk_move(ChunkMove(page.ref_id, page.page, entry, new, uploaded=True, not_before_ms=now_ms))
        elif self._store.chunk_replace(entry.chunk_id, blob_id, new.blob_id, page.ref_id) is None:
            self._here.chunks.delete(new.blob_id)
        return _REPAIRED

    def _put(self, version: Version, page: ContentPage, data: bytes) -> ChunkEntry:
        """Store a chunk and read it back. The orphan scan removes a blob that is never published."""
        profiles, hashing = self._services.new_objects.profiles, hasher(CHUNK_ID_ALGORITHM)
        profile = profiles.options_for(self._buckets[version.bucket_id], version.attributes.storage_class).profile
        self._here.offload.call(hashing.update, memoryview(data))
        blob_id = blob_id_for(profile, self._here.sources.new_id())
        new = ChunkEntry(chunk_id_for(profile, partition_digest(hashing.digest(), page.ref_id)), blob_id, len(data))
        self._here.chunks.put(BlobName(blob_id, new.chunk_id, page.ref_id), memoryview(data))
        if not self._is_intact(new):
            raise DataUnavailable("the repaired data cannot be read back; check the disks")
        return new

    def _is_intact(self, entry: ChunkEntry) -> bool:
        try:
            read_chunk(ChunkOpener(self._store, self._here.chunks), entry, self._here.offload)
        except (Missing, Corrupt, DataUnavailable, DiskError):
            return False
        return True


def _beyond_repair(text: str) -> S3Error:
    return S3Error("InvalidObjectState", text)
