"""Keeps the COMPLIANCE versions that a former primary must give up in order to follow.

Such a version is copied with its id and lock to a retired bucket, `locked-ID-NAME`. The copy shares its chunks. Release
0.6.0 also keeps a retired bucket until the last retention in it has ended.
"""

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from hashlib import blake2b
from itertools import count
from typing import Final

from app.core import limits
from app.core.callbacks import do_nothing
from app.core.cluster import ClusterState
from app.core.cluster.state import DEFAULT_KMS_ALIAS, SSE_S3_KEY
from app.core.encryption import wrapping_version
from app.core.errors import Corrupt, Missing, PlaceTaken, S3Error, Unavailable
from app.core.foreign_text import quoted
from app.core.model import Bucket, BucketId, Version, Versioning
from app.core.partitions import beside
from app.core.s3.inheritance import REPLICATE
from app.core.s3.retired_buckets import retired
from app.core.site_changes import MARK_CONFIG, RETIRED_CONFIG, RETIRED_MARK, BucketMark
from app.ports.sites import KeyWrite
from app.runtime.tasks import take_turn
from app.services.census.register import ACKNOWLEDGED, LostVersion
from app.services.census.suspects import VersionAddress
from app.services.context import SYSTEM
from app.services.jobs.duplicates import Duplicate, Duplicator
from app.services.lookups import all_buckets
from app.services.s3.objects import NewObjectBuilder
from app.services.storage.reader import ObjectReader
from app.services.storage.writer import ObjectWriter
from app.sites.bucket_copies import KEPT_MS, is_compliance_locked
from app.sites.key_material import diverged_keys
from app.sites.key_plans import followed_attributes
from app.sites.local_site import LocalSite

_REQUEST_ID: Final = "locked-version"
_PREFIX: Final = "locked-"
_STEPS: Final = (
    "Enable its key with `zapfs admin kms enable`. If the version is lost, run `zapfs fsck`, and then "
    "`zapfs admin loss acknowledge`"
)


class LockedVersions:
    """Methods raise StoreError, and may be repeated."""

    def __init__(self, local: LocalSite, reader: ObjectReader, writer: ObjectWriter, builder: NewObjectBuilder) -> None:
        self._local = local
        self._duplicator = Duplicator(local.store, reader, writer, builder)
        self._sources = writer.sources
        self._sealing = builder.sealing

    def keep(self, bucket: Bucket, version: Version) -> None:
        """On return, the version may be removed from its bucket."""
        self._unless_lost(bucket, version, partial(self._keep, bucket, version))

    def rewrap(self, mark: BucketMark, theirs: ClusterState) -> None:
        """Give each locked version key material that the primary has too, before this site discards its own. That
        reads all versions of the buckets with Object Lock, but only if some material differs."""
        local = self._local
        state = local.state
        diverged = diverged_keys(state, theirs, local.sealer)
        for bucket, version in self._locked_versions() if diverged else ():
            encryption = version.attributes.encryption
            key = None if encryption is None or encryption.key_md5 else state.kms_key(encryption.key_id or SSE_S3_KEY)
            if not (key and encryption and key.key_id in diverged):
                continue
            if wrapping_version(encryption.wrapped) >= diverged[key.key_id]:
                new_key = key if diverged[key.key_id] else state.kms_keys[state.kms_aliases[DEFAULT_KMS_ALIAS]]
                own_mark = RETIRED_MARK if RETIRED_CONFIG in bucket.configs else mark
                self._unless_lost(bucket, version, partial(self._rewrap, version, new_key.arn, own_mark))

    def _unless_lost(self, bucket: Bucket, version: Version, action: Callable[[], object]) -> None:
        """Only an operator decides that a locked version is beyond saving."""
        try:
            action()
        except (Corrupt, Missing, S3Error) as error:
            if not self._local.store.tasks_get(ACKNOWLEDGED, [LostVersion(VersionAddress.of(version), 0, "").position]):
                name = quoted(f"{bucket.name}/{version.key.decode(errors='replace')}")
                reason = getattr(error, "message", str(error))
                raise Unavailable(f"the locked version of {name} cannot be kept ({reason}). {_STEPS}") from error

    def _locked_versions(self) -> Iterator[tuple[Bucket, Version]]:
        store = self._local.store
        for bucket in [each for each in all_buckets(store) if each.object_lock]:
            page = store.versions_scan(bucket.bucket_id, b"", None, None, limits.SWEEP_ROWS)
            while page:
                take_turn(len(page))
                date = self._local.commands.date()
                yield from ((bucket, version) for version in page if is_compliance_locked(version, date))
                page = store.versions_scan(bucket.bucket_id, page[-1].key, page[-1].seq, None, limits.SWEEP_ROWS)

    def _rewrap(self, version: Version, key_name: str, mark: BucketMark) -> None:
        attributes = replace(version.attributes, encryption=self._sealing.under_first_material(version, key_name))
        write = KeyWrite(version.key, amended=[version._replace(attributes=attributes)])
        self._local.rows.write(version.bucket_id, mark, [write], do_nothing)

    def _keep(self, bucket: Bucket, version: Version) -> None:
        """An earlier failback may have left another version with the same number, so several buckets may be needed."""
        for number in count():
            digest = blake2b(b"%d" % number, key=bucket.bucket_id, digest_size=len(bucket.bucket_id)).digest()
            keeper = self._keeper(beside(digest, bucket.bucket_id), bucket)
            if keeper.configs.get(MARK_CONFIG) != RETIRED_MARK.encode() or not keeper.name.startswith(_PREFIX):
                continue  # the primary has sent a bucket with this id
            if self._copy_in(keeper.bucket_id, version) is None:
                self._duplicate(replace(keeper, owner=bucket.owner), version)  # that owner may use the KMS key
            copy = self._copy_in(keeper.bucket_id, version)
            if copy is not None and _protects(copy, version):
                return

    def _keeper(self, keeper_id: BucketId, bucket: Bucket) -> Bucket:
        local = self._local
        keeper = local.rows.bucket(keeper_id)
        if keeper is None:
            new = Bucket(keeper_id, bucket.name, "", local.now_ms(), bucket.region, Versioning.ENABLED, True)
            keeper = retired(new, _PREFIX + local.new_name()[:6], local.commands.date(), KEPT_MS)
            local.rows.bucket_put(keeper, [], RETIRED_MARK)
        return keeper

    def _copy_in(self, keeper_id: BucketId, version: Version) -> Version | None:
        (state,) = self._local.rows.key_states({(keeper_id, version.key): {version.seq}}, with_data=False)
        return next((each for each, _ in state.versions if each.seq == version.seq), None)

    def _duplicate(self, keeper: Bucket, version: Version) -> None:
        """Does nothing if that bucket has another null version of the key."""
        wanted = Duplicate(
            keeper,
            version.key,
            version.owner,
            followed_attributes(version.attributes, None),
            REPLICATE,
            _refuse_replacement,
            ignores_quota=True,
            is_verified=True,  # damaged chunks are kept too, since a backup may repair them
            placed=True,
            site_mark=RETIRED_MARK.encode(),
        )
        try:
            self._duplicator.duplicate(self._sources.call(SYSTEM, _REQUEST_ID), version, wanted)
        except PlaceTaken:
            return


def _refuse_replacement(replaced: Version | None) -> None:
    if replaced is not None:
        raise PlaceTaken("the key has another null version")


def _protects(copy: Version, version: Version) -> bool:
    is_same = all(getattr(copy, name) == getattr(version, name) for name in ("version_id", "etag", "modified_ms"))
    return is_same and copy.attributes.lock.until_ms >= version.attributes.lock.until_ms
