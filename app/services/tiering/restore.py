"""RestoreObject: requests a local copy of a version that a tier has archived. The background process fetches it."""

from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from typing import NamedTuple

from app.core.errors import ArchivedAtRemote, Missing, S3Error
from app.core.model import FOR_GOOD, Attributes, Task, Version
from app.core.s3.headers import STANDARD
from app.core.s3.lifecycle import LifecycleClock
from app.core.s3.tiers import RESTORE_QUEUE, TierTask
from app.core.s3.versions import response_version_id
from app.ports.metadata import MetadataStore
from app.services.context import ObjectRef, RequestContext
from app.services.events import event_tasks
from app.services.s3.objects import Objects
from app.services.storage.reader import ObjectReader


class RestoreObjectResult(NamedTuple):
    """The result of RestoreObject. `was_here`: a restored copy already existed, and now has the requested lifetime."""

    was_here: bool
    response_version_id: str


class ObjectRestorer:
    """Raises S3Error; StoreError from the store passes through."""

    def __init__(self, store: MetadataStore, objects: Objects, reader: ObjectReader, clock: LifecycleClock) -> None:
        self._reader = reader
        self._store = store
        self._objects = objects
        self._clock = clock

    def restore(self, call: RequestContext, target: ObjectRef, days: int) -> RestoreObjectResult:
        """Have a copy here for `days`; FOR_GOOD takes the version out of its tier. Durably queued on return.
        A request to a snapshot acts on the version that owns the data, which may be the live one.

        Raises InvalidObjectState for a version that is not archived, RestoreAlreadyInProgress, NoSuchKey and what
        authorization raises.
        """
        bucket, version = self._objects.find(call, target, "s3:RestoreObject")
        until_ms = self._clock.due_ms(call.now_ms, max(days, 0))
        was_here, is_archived_there = False, self._is_archived_there(version)

        def amend(found: Version) -> Attributes:
            nonlocal was_here
            tier = found.attributes.tier
            if tier is None or not (tier.archive or tier.restored_ms or tier.restoring or is_archived_there):
                text = "Restore is not allowed for the object's current storage class."
                raise S3Error("InvalidObjectState", text, fields={"StorageClass": found.attributes.storage_class})
            if tier.restoring:
                raise S3Error("RestoreAlreadyInProgress")
            was_here = tier.restored_ms > 0
            if days == FOR_GOOD or not found.attributes.is_here:
                return replace(found.attributes, tier=tier._replace(restoring=days))
            return replace(found.attributes, tier=tier._replace(restored_ms=until_ms))

        event = event_tasks(call, bucket, "ObjectRestore:Post") if call.stages.snapshot is None else None

        def announce(changed: Version) -> dict[str, Sequence[Task]]:
            tier = changed.attributes.tier
            due_ms = call.now_ms if tier is None or tier.restoring else tier.restored_ms
            task = TierTask.of(changed, STANDARD if days == FOR_GOOD else "").queued(due_ms)
            return {
                **(event(changed) if event is not None else {}),
                RESTORE_QUEUE + changed.attributes.storage_class: [task],
            }

        try:
            if version.attributes.tier is not None:
                self._store.tier_repair(version, call.now_ms)  # apart, because the request may be refused
            changed = self._store.tier_amend(version, amend, announce)
        except Missing:
            raise S3Error("NoSuchKey", fields={"Key": version.key.decode("utf-8", "replace")}) from None
        return RestoreObjectResult(was_here, response_version_id(changed, bucket.versioning))

    def _is_archived_there(self, version: Version) -> bool:
        """Whether the remote of a tier that is no archive has archived the object by a rule of its own. Raises
        RemoteUnavailable when that is unknown."""
        attributes = version.attributes
        if attributes.tier is None or attributes.tier.archive or attributes.is_here or not version.size:
            return False
        try:
            with closing(self._reader.read_stored(version, 0, 1)) as pieces:
                next(iter(pieces))
        except ArchivedAtRemote:
            return True
        return False
