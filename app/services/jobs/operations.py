"""What a job does to one key: delete, delete all versions, undelete and tag.

After a crash or a lost lease the last page is processed again, possibly by two workers at once. Every operation is
therefore idempotent, and none deletes or changes an object that was written after the job was submitted.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple, NoReturn, Protocol

from app.core import limits
from app.core.errors import Missing, Outdated, S3Error
from app.core.model import Attributes, Version
from app.core.s3.headers import TAGGING_HEADER, write_tagging_header
from app.core.s3.versions import version_ref_of
from app.ports.metadata import MetadataStore, VersionCheck
from app.services.auth.authorization import Authorizer
from app.services.context import ObjectRef, RequestContext
from app.services.events import event_tasks
from app.services.jobs.records import AlreadyDone, JobDefinition, KeySkipped
from app.services.jobs.sources import Item, KeySource, require_same_bucket
from app.services.s3.objects import DeleteRequest, ObjectDeleter

DELETED: Final = "deleted"
ABSENT: Final = "absent"
_CLOCK_SKEW_MS: Final = 900_000  # as for signatures; a later date was written by a wrong clock


class JobOperation(Protocol):
    """Changes one key with the permissions of the call."""

    def apply(self, call: RequestContext, item: Item) -> str:
        """The outcome, a past participle. Raises KeySkipped, S3Error or StoreError for this key, and JobFailed."""


class Plan(NamedTuple):
    """A job as its runner sees it. `inspect`: sees every item before anything is changed, and may raise JobFailed.
    `nothing`: the error if there is no item, "" for success."""

    source: KeySource
    operation: JobOperation
    inspect: Callable[[Item], None] = lambda item: None
    nothing: str = "No object matches the given keys, prefixes and filter."


def require_older(version: Version, job: JobDefinition, now_ms: int, subject: str = "The object") -> None:
    """Raises KeySkipped for a version that was written after the job was submitted."""
    if job.created_ms < version.modified_ms <= now_ms + _CLOCK_SKEW_MS:
        raise KeySkipped(f"{subject} was written after the job was submitted.")


def with_headers(call: RequestContext, headers: Mapping[str, str]) -> RequestContext:
    """The call with the headers that the equivalent S3 request has, because policy conditions refer to them."""
    return call._replace(facts=call.facts._replace(headers=headers)) if headers else call


class DeleteOperation:
    """Deletes the item's version permanently, or the current object if the item names none."""

    def __init__(self, job: JobDefinition, deleter: ObjectDeleter) -> None:
        self._job = job
        self._deleter = deleter

    def apply(self, call: RequestContext, item: Item) -> str:
        place = None if item.version is None else version_ref_of(item.version)
        target = ObjectRef(self._job.request.bucket, item.key, place)
        check = partial(self._check, call)
        is_deleted = delete_if_present(call, self._deleter, target, check, restorable=self._job.request.restorable)
        return DELETED if is_deleted else ABSENT

    def _check(self, call: RequestContext, found: Version | None) -> None:
        assert found is not None
        if found.bucket_id.hex() != self._job.bucket_id:
            raise KeySkipped("The bucket was deleted and created again.")
        require_older(found, self._job, call.now_ms)


def _refuse_removal(_: Version | None) -> NoReturn:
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
        deleter.delete(
            call, DeleteRequest(target, check_present, refuse_removal=_refuse_removal if restorable else None)
        )
    except AlreadyDone:
        return False
    return True


class Undeletion:
    """Removes the delete markers above the newest version of a key."""

    def __init__(self, job: JobDefinition, store: MetadataStore, deleter: ObjectDeleter) -> None:
        self._job = job
        self._store = store
        self._deletion = DeleteOperation(job, deleter)

    def apply(self, call: RequestContext, item: Item) -> str:
        bucket_id, stop = bytes.fromhex(self._job.bucket_id), item.key + b"\0"
        versions = self._store.versions_scan(bucket_id, item.key, None, stop, limits.LIST_KEYS_MAX)
        markers = next((versions[:index] for index, each in enumerate(versions) if not each.delete_marker), None)
        if markers is None:
            if len(versions) == limits.LIST_KEYS_MAX:
                raise KeySkipped(f"The key has more than {limits.LIST_KEYS_MAX - 1} consecutive delete markers.")
            raise KeySkipped("The key has only delete markers, so there is no version to restore.")
        for marker in markers:
            require_older(marker, self._job, call.now_ms, "A delete marker")
        for marker in reversed(markers):  # the key stays deleted, and so selected, until the last one is removed
            self._deletion.apply(call, Item(item.key, marker))
        return "undeleted"


class Tagging:
    """Sets and removes some tags of the current object, and keeps the others."""

    def __init__(self, job: JobDefinition, store: MetadataStore, guard: Authorizer) -> None:
        self._job = job
        self._store = store
        self._guard = guard

    def apply(self, call: RequestContext, item: Item) -> str:
        request = self._job.request
        try:
            version = self._store.current(self._guard.bucket_get(request.bucket).bucket_id, item.key)
        except Missing:
            version = None
        before = {} if version is None else version.attributes.tags
        tags = {name: value for name, value in before.items() if name not in request.remove_tags} | dict(request.tags)
        call = with_headers(call, {TAGGING_HEADER: write_tagging_header(tags)})
        call = call._replace(facts=call.facts._replace(parameters={"tagging": ""}))
        authorization = self._guard.authorize(call, request.bucket, "s3:PutObjectTagging", item.key)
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
        return "tagged"


def is_same_object(first: Version | None, second: Version | None) -> bool:
    """Whether no client has written, appended to, tagged or granted access to the object in between. Background work
    changes a version too, such as its replication status and its tier."""
    if first is None or second is None:
        return first is second
    one, other = first.attributes, second.attributes
    return (first.ref_id, first.etag, one.tags, one.acl) == (second.ref_id, second.etag, other.tags, other.acl)
