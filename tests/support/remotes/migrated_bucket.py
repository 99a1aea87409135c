"""A bucket of tests/support/remotes/migration_source.py that is being migrated into an in-process server."""

from collections.abc import Callable
from functools import partial
from typing import Any

import gevent
from gevent.pool import Pool

from app.core import limits
from app.core.checksums import NOTHING_DECLARED
from app.core.model import Bucket, Version, Versioning
from app.core.s3.acl import OBJECT_WRITER
from app.core.s3.headers import NO_WRITE_OPTIONS
from app.core.s3.listing import ListingQuery
from app.core.s3.migration import BucketProgress, MovingBucket, moving_bucket, progress_note
from app.core.s3.versions import MIGRATION_CONFIG, SHARED_CONFIG, parse_version_id
from app.runtime.telemetry.log import FIELD_NAMES
from app.services.auth.authorization import Authorizer
from app.services.auth.principals import PrincipalTranslator
from app.services.bucket_migration.admin import MigrationParts, MigrationRequest, Migrations
from app.services.bucket_migration.bucket_setup import AdoptionRules, BucketAdopter
from app.services.bucket_migration.copier import VersionCopier, Writers
from app.services.bucket_migration.read_through import ReadThrough, ReadThroughStore
from app.services.bucket_migration.room import BACKGROUND_SHARE, ON_DEMAND_SHARE, CopyRoom
from app.services.bucket_migration.scan import BucketPass, MovingPlace
from app.services.bucket_migration.source import SourceBucket
from app.services.bucket_migration.source_servers import RecognizedRemotes
from app.services.bucket_migration.verify import BucketComparer, BucketComparison
from app.services.bucket_migration.worker import MigrationJob
from app.services.context import ObjectRef, UploadBody
from app.services.placement.usable_space import usable_space
from app.services.s3.buckets import BucketDefaults, Listing
from app.services.s3.copy import ObjectCopier
from app.services.s3.objects import DeleteRequest, ObjectDeleter, Objects, ReadSelection
from app.services.storage.reader import ObjectReader
from tests.support.in_process_server import BytesBody, InProcessServer
from tests.support.remotes.migration_source import OtherStore

NAME = "photos"
TARGET = "arn:minio:sqs::hook:webhook"


def _remotes_of(there: Any) -> Any:
    """As in a server, a volume is used directly."""
    return RecognizedRemotes(there) if isinstance(there, OtherStore) else there


def migrations_of(zapfs: InProcessServer, there: OtherStore, copier: Any = None) -> Migrations:
    """The operator's commands."""
    defaults = BucketDefaults(OBJECT_WRITER, False, False)
    rules = AdoptionRules(defaults, PrincipalTranslator(zapfs.accounts), lambda name: name == "COLD", [TARGET])
    comparer = BucketComparer(zapfs.store, copier, lambda: None)
    remotes, adopter = _remotes_of(there), BucketAdopter(rules)
    parts = MigrationParts(zapfs.store, zapfs.accounts.state, remotes, adopter, comparer, zapfs.sources, "node")
    return Migrations(parts._replace(space=partial(usable_space, zapfs.chunks)))


class Move:
    """A bucket migration under test.

    `started`: created by `migrate start` with the source's settings, and not directly. `forced`: with `--force`.
    """

    def __init__(
        self,
        zapfs: InProcessServer,
        there: OtherStore,
        *,
        started: bool = False,
        forced: bool = False,
        remote: str = "old",
    ) -> None:
        self.zapfs, self.there = zapfs, there
        writers = Writers(zapfs.objects, zapfs.multipart, zapfs.drafts, lambda name: name == "STANDARD")
        space, now_s = partial(usable_space, zapfs.chunks), lambda: zapfs.now_ms / 1000
        room = CopyRoom(space, BACKGROUND_SHARE, now_s, self._pause)
        self.copier = VersionCopier(zapfs.store, writers, zapfs.sources, room)
        on_demand = VersionCopier(zapfs.store, writers, zapfs.sources, CopyRoom(space, ON_DEMAND_SHARE, now_s))
        self.admin = migrations_of(zapfs, there, self.copier)
        self.logged: list[dict[str, Any]] = []
        remotes = _remotes_of(there)
        self.job = MigrationJob(zapfs.store, self.copier, remotes, zapfs.sources, "node", self._log)
        if started:
            self.admin.start(MigrationRequest("m", remote, "owner", force=forced), dry_run=False)
        else:
            moving = MovingBucket("m", remote, NAME, zapfs.now_ms, not there.versioned)
            state = Versioning.ENABLED if there.versioned else Versioning.SUSPENDED
            configs = {MIGRATION_CONFIG: moving.document(), SHARED_CONFIG: b"{}"}
            owner = zapfs.call().caller.canonical_id
            zapfs.store.bucket_create(Bucket(b"b" * 16, NAME, owner, zapfs.now_ms, versioning=state, configs=configs))
        through = ReadThrough(zapfs.store, lambda: on_demand, lambda: remotes)
        self.store = ReadThroughStore(zapfs.store, through)
        guard = Authorizer(self.store, zapfs.guard.directory)  # type: ignore[arg-type]
        self.objects = Objects(self.store, zapfs.blobs, zapfs.reading, guard, zapfs.drafts, limits.INLINE_BYTES_MAX)  # type: ignore[arg-type]
        reading = ObjectReader(self.store, zapfs.chunks, zapfs.sources)  # type: ignore[arg-type]
        self.copying = ObjectCopier(self.objects, zapfs.blobs, reading, guard, zapfs.drafts)
        self.deleting = ObjectDeleter(self.store, guard, zapfs.sources)  # type: ignore[arg-type]
        self.listing = Listing(self.store, guard)  # type: ignore[arg-type]
        self.progress = BucketProgress()

    def _pause(self, _seconds: float) -> None:
        self.zapfs.later(1)
        gevent.idle()

    def _log(self, level: str, event: str, **fields: Any) -> None:
        assert fields.keys() <= FIELD_NAMES
        self.logged.append(fields)

    def turns(self, seconds: int = 61) -> BucketProgress:
        """Let time pass, and run the worker until nothing is due."""
        self.zapfs.later(seconds)
        for _ in range(4):
            self.job.turn()
            gevent.joinall([work for _, work in self.job._work.values()], raise_error=True)
        return self.admin.find("m").progress[NAME]

    def finish(self, *, force: bool = False) -> str:
        """The state of the migration afterwards."""
        self.admin.finish("m", force=force)
        self.turns(1)
        return self.admin.find("m").migration.state

    def verify(self) -> BucketComparison:
        """As `migrate verify`."""
        return next(BucketComparison(**row) for row in self.admin.verify("m")["buckets"] if row["bucket"] == NAME)

    @property
    def moving(self) -> MovingBucket:
        found = moving_bucket(self.bucket)
        assert found is not None
        return found

    def run(self) -> BucketProgress:
        """One pass over everything."""
        place = MovingPlace(self.bucket, self.moving, SourceBucket(self.there, NAME, versioned=self.there.versioned))
        note = progress_note("m", NAME)
        save = lambda: self.zapfs.store.note_put(note, self.progress.document())  # noqa: E731
        BucketPass(self.zapfs.store, self.copier, place, self.progress, Pool(4), save).run()
        save()
        return self.progress

    def compare(self) -> BucketComparison:
        found = BucketComparison(NAME)
        source = SourceBucket(self.there, NAME, versioned=self.there.versioned)
        comparer = BucketComparer(self.zapfs.store, self.copier, lambda: None)
        comparer.compare(self.bucket, self.moving, source, found)
        return found

    @property
    def bucket(self) -> Bucket:
        return self.zapfs.store.bucket_get(NAME)

    def get(self, key: str, version: str = "") -> bytes:
        target = ObjectRef(NAME, key.encode(), parse_version_id(version) if version else None)
        read = self.objects.get(self.zapfs.call(), target, ReadSelection())
        assert read.pieces is not None
        try:
            return b"".join(bytes(piece) for piece in read.pieces)
        finally:
            read.pieces.close()

    def put(self, key: str, data: bytes, check: Callable[[Version | None], None] | None = None) -> None:
        body = UploadBody(BytesBody(data), NOTHING_DECLARED)
        self.objects.put(self.zapfs.call(), ObjectRef(NAME, key.encode()), NO_WRITE_OPTIONS, body, check)

    def delete(self, key: str, version: str = "") -> None:
        target = ObjectRef(NAME, key.encode(), parse_version_id(version) if version else None)
        self.deleting.delete(self.zapfs.call(), DeleteRequest(target))

    def listed(self, **query: object) -> list[str]:
        page = self.listing.objects(self.zapfs.call(), NAME, "", ListingQuery(**query))  # type: ignore[arg-type]
        return [version.key.decode() for version in page.items] + [prefix.decode() for prefix in page.prefixes]

    def stack(self, key: str) -> list[Version]:
        return self.copier.versions_here(self.bucket, key.encode())
