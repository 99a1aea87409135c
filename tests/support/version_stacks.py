"""What the suites about stacks of versions do to a store, in few words."""

from collections.abc import Callable
from dataclasses import replace

from app.core.errors import S3Error
from app.core.model import Task, Version, Versioning
from app.core.s3.versions import version_ref_of
from app.ports.metadata import EVENT_QUEUE, Commit, Deletion, MetadataStore
from tests.support.metadata_values import BUCKET, inline, marker, new_id

K = b"k"


def switch(store: MetadataStore, versioning: Versioning) -> None:
    store.bucket_amend(BUCKET, lambda one: replace(one, versioning=versioning))


def put(store: MetadataStore, data: bytes = b"data", key: bytes = K) -> Version:
    return store.commit(fresh(data, key))


def fresh(data: bytes = b"data", key: bytes = K) -> Commit:
    ask = inline(key, data)
    return ask._replace(version=ask.version._replace(version_id=new_id()))


def delete(store: MetadataStore, key: bytes = K) -> Deletion:
    return store.delete_current(BUCKET, key, marker(key))


def remove(store: MetadataStore, one: Version) -> Version | None:
    return store.delete_version(BUCKET, one.key, version_ref_of(one))


def stack(store: MetadataStore, key: bytes = K) -> list[Version]:
    return store.versions_scan(BUCKET, key, None, key + b"\x00", 1_000)


def data_of(store: MetadataStore, one: Version) -> bytes | None:
    found, page = store.version_with_content(BUCKET, one.key, version_ref_of(one))
    assert found == one == store.version(BUCKET, one.key, version_ref_of(one))
    return None if page is None else page.inline


def refuse(_: Version | None) -> None:
    raise S3Error("AccessDenied")


def announcer(name: bytes) -> Callable[[Version], dict[str, list[Task]]]:
    return lambda one: {EVENT_QUEUE: [Task(name + one.key, 1, one.version_id)]}


def queued(store: MetadataStore) -> list[bytes]:
    return [task.task_id for task in store.tasks_due(EVENT_QUEUE, 10, 100)]
