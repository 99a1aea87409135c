"""The interface of a job's operation on one key, helpers for all operations, and tagging.

After a crash or a lost lease the last page is processed again, possibly by two workers at once. Every operation is
therefore idempotent, and none deletes or changes an object that was written after the job was submitted.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Final, NamedTuple, NoReturn, Protocol

from app.core import limits
from app.core.errors import Missing, Outdated, S3Error
from app.core.harm import Harm
from app.core.model import Attributes, Version
from app.core.policy.action_keys import object_tag_keys
from app.ports.metadata import MetadataStore, VersionCheck
from app.services.auth.authorization import Authorizer
from app.services.context import ObjectRef, RequestContext
from app.services.events import event_tasks
from app.services.jobs.guards import require_older
from app.services.jobs.records import AlreadyDone, JobDefinition, KeySkipped
from app.services.jobs.sources import Item, KeySource, require_same_bucket
from app.services.s3.objects import DeleteRequest, ObjectDeleter

DELETED: Final = "deleted"


class KeyOutcome(NamedTuple):
    """The result for one key. `name`: a past participle. `reason`: why it was skipped or failed, or a warning."""

    name: str
    harms: tuple[Harm, ...] = ()
    reason: str = ""


class JobOperation(Protocol):
    """Changes one key with the permissions of the call."""

    def apply(self, call: RequestContext, item: Item) -> KeyOutcome:
        """Raises KeySkipped, S3Error or StoreError for this key, and JobFailed."""


class Plan(NamedTuple):
    """A job as its runner sees it. `inspect`: sees every item before anything is changed, and may raise JobFailed.
    `nothing`: the error if there is no item, "" for success. `counted`: the items to count, if not `source`."""

    source: KeySource
    operation: JobOperation
    inspect: Callable[[Item], None] = lambda item: None
    nothing: str = "No object matches the given keys, prefixes and filter."
    counted: KeySource | None = None


def refuse_removal(_: Version | None) -> NoReturn:
    """The check of a deletion that must be restorable."""
    raise KeySkipped("Versioning is not enabled, so the deletion would be permanent.")


def delete_if_present(
    call: RequestContext, deleter: ObjectDeleter, target: ObjectRef, check: VersionCheck, *, restorable: bool = False
) -> bool:
    """As DeleteObject, but an absent object gets no further delete marker. `check` never gets None. Returns whether
    the object existed. `restorable`: raise KeySkipped instead of removing a version permanently."""

    def check_present(found: Version | None) -> None:
        if found is None:
            raise AlreadyDone
        check(found)

    try:
        deleter.delete_for_job(
            call, DeleteRequest(target, check_present, refuse_removal=refuse_removal if restorable else None)
        )
    except AlreadyDone:
        return False
    return True


class Tagging:
    """Sets and removes some tags of the current object, and keeps the others."""

    def __init__(self, job: JobDefinition, store: MetadataStore, guard: Authorizer) -> None:
        self._job = job
        self._store = store
        self._guard = guard

    def apply(self, call: RequestContext, item: Item) -> KeyOutcome:
        request = self._job.request
        try:
            version = self._store.current(self._guard.bucket_get(request.bucket).bucket_id, item.key)
        except Missing:
            version = None
        before = {} if version is None else version.attributes.tags
        tags = {name: value for name, value in before.items() if name not in request.remove_tags} | dict(request.tags)
        keys = object_tag_keys(tags)
        authorization = self._guard.authorize(call, request.bucket, "s3:PutObjectTagging", item.key, keys=keys)
        require_same_bucket(authorization.bucket, self._job.bucket_id)
        authorization.check_object(version)
        if version is None:
            raise S3Error("NoSuchKey")
        require_older(version, self._job, call.now_ms)
        if len(tags) > limits.OBJECT_TAGS_MAX:
            raise S3Error("InvalidTag", f"The object would have more than {limits.OBJECT_TAGS_MAX} tags.")

        def amend(found: Version) -> Attributes:
            if not is_same_object(found, version):
                raise Outdated("the object was changed concurrently")
            return replace(found.attributes, tags=tags)

        if tags != before:
            announce = event_tasks(call, authorization.bucket, "ObjectTagging:Put" if tags else "ObjectTagging:Delete")
            self._store.version_amend(version.bucket_id, item.key, None, amend, announce)
        return KeyOutcome("tagged")


def is_same_object(first: Version | None, second: Version | None) -> bool:
    """Whether no client has written, appended to, tagged or granted access to the object in between. Background work
    changes a version too, such as its replication status and its tier."""
    if first is None or second is None:
        return first is second
    one, other = first.attributes, second.attributes
    return (first.ref_id, first.etag, one.tags, one.acl) == (second.ref_id, second.etag, other.tags, other.acl)
