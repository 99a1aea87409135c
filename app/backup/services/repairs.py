"""Repairs the data of damaged versions from backups, in place.

A chunk is found by its hash, in whichever backup has it. Inline data is looked up in each backup, newest first, and is
verified against the live version.
"""

from collections.abc import Iterator
from dataclasses import replace
from functools import cached_property
from typing import Final, NamedTuple

from app.backup.rules.manifests import KEY_BYTES
from app.backup.rules.ports import StoredBackups
from app.backup.services.access import BackupAccess
from app.backup.services.content_repair import REPAIRED, RESTORE_INSTEAD, ContentRepair, beyond_repair
from app.core.errors import Corrupt, Missing, Unavailable
from app.core.model import Bucket, BucketId, ChunkEntry
from app.services.auth.authorization import AuthorizationRequest, require_allowed
from app.services.census.register import ACKNOWLEDGED, UNREADABLE, LossRegister, LostVersion
from app.services.census.suspects import VersionAddress
from app.services.context import RequestContext
from app.services.jobs.object_services import ObjectServices
from app.services.jobs.operations import KeyOutcome, Plan
from app.services.jobs.records import ABSENT, ALL_BUCKETS, UNCHANGED, UNCHECKED, JobDefinition, Position
from app.services.jobs.sources import Item, ItemPage, KeySelection, SelectedKeys, SelectedRange, ThenVerified, after_key
from app.services.lookups import all_buckets
from app.services.storage.reader import StoredContent

_ACTION: Final = "RepairFromBackup"
_QUEUES: Final = (UNREADABLE, ACKNOWLEDGED)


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
        self._contents = ContentRepair(self._here, services.reader, services.new_objects, dry_run=job.request.dry_run)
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
            if not version.attributes.is_here:
                services.new_objects.sealing.require_key(version)
                return KeyOutcome(UNCHECKED)
            if self._names is None:
                self._names = [each.name for each in backups.manifests()]
            bucket = self._buckets[version.bucket_id]
            outcomes = self._contents.repair(bucket, version, _BackedUpData(backups, self._names))
        if not self._request.dry_run and UNCHECKED not in outcomes:
            self._clear_loss(LostVersion(address, 0, ""))
        return KeyOutcome(next((each for each in (REPAIRED, UNCHECKED) if each in outcomes), UNCHANGED))

    def _clear_loss(self, lost: LostVersion) -> None:
        for queue in _QUEUES:
            if self._store.tasks_get(queue, [lost.position]):
                self._register.remove_versions(queue, [lost])


class _BackedUpData(NamedTuple):
    """A RepairSource. `names`: of the backups, newest first."""

    backups: StoredBackups
    names: list[str]

    def chunk(self, entry: ChunkEntry, _: int) -> bytes:
        try:
            return self.backups.block(entry.chunk_id[:KEY_BYTES])
        except Corrupt as error:
            raise beyond_repair("No backup at this destination has an intact copy of its data.") from error

    def inline(self, content: StoredContent) -> Iterator[bytes]:
        for name in self.names:
            try:
                saved = self.backups.backup(name).store.content_page(content.ref_id, 0).inline
            # An older backup may have it; otherwise the version is reported as beyond repair.
            except (Missing, Corrupt):
                continue
            if saved is not None:
                yield saved
        raise beyond_repair(f"No backup has data that matches the version's checksum. {RESTORE_INSTEAD}")
