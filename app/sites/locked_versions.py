"""Keeps the COMPLIANCE versions that a former primary must give up in order to follow.

Such a version is copied with its id and lock to a retired bucket, `locked-ID-NAME`. The copy shares its chunks. Release
0.6.0 also keeps a retired bucket until the last retention in it has ended.
"""

from dataclasses import replace
from hashlib import blake2b
from itertools import count
from typing import Final

from app.core.callbacks import do_nothing
from app.core.errors import Corrupt, PlaceTaken, S3Error
from app.core.model import Bucket, BucketId, Version, Versioning
from app.core.partitions import beside
from app.core.s3.inheritance import REPLICATE
from app.core.s3.retired_buckets import retired
from app.core.site_changes import RETIRED_MARK
from app.ports.sites import KeyWrite
from app.services.context import SYSTEM
from app.services.jobs.duplicates import Duplicate, Duplicator
from app.services.s3.objects import NewObjectBuilder
from app.services.storage.reader import ObjectReader
from app.services.storage.writer import ObjectWriter
from app.sites.bucket_copies import KEPT_MS
from app.sites.key_plans import followed_attributes
from app.sites.local_site import LocalSite

_REQUEST_ID: Final = "locked-version"


class LockedVersions:
    """Methods raise StoreError and S3Error, and may be repeated."""

    def __init__(self, local: LocalSite, reader: ObjectReader, writer: ObjectWriter, builder: NewObjectBuilder) -> None:
        self._local = local
        self._duplicator = Duplicator(local.store, reader, writer, builder)
        self._sources = writer.sources
        self._sealing = builder.sealing

    def keep(self, bucket: Bucket, version: Version) -> Version | None:
        """On return, the version may be removed from its bucket. Returns its copy; None if its key no longer exists.

        An earlier failback may have left another version with the same number, so a bucket can need several others."""
        for number in count():
            digest = blake2b(b"%d" % number, key=bucket.bucket_id, digest_size=len(bucket.bucket_id)).digest()
            keeper_id = beside(digest, bucket.bucket_id)
            if self._copy_in(keeper_id, version) is None:
                if self._has_lost_its_key(version):
                    break
                self._duplicate(bucket, keeper_id, version)
            copy = self._copy_in(keeper_id, version)
            if copy is not None and _protects(copy, version):
                return copy
        return None

    def keep_under_key(self, bucket: Bucket, version: Version, key_name: str) -> None:
        """As `keep`, for a version whose key material this site is about to lose. `key_name`: a KMS key whose first
        material the other site has too."""
        if (copy := self.keep(bucket, version)) is not None:
            encryption = self._sealing.under_first_material(copy, key_name)
            amended = copy._replace(attributes=replace(copy.attributes, encryption=encryption))
            self._local.rows.write(copy.bucket_id, RETIRED_MARK, [KeyWrite(copy.key, amended=[amended])], do_nothing)

    def _copy_in(self, keeper_id: BucketId, version: Version) -> Version | None:
        (state,) = self._local.rows.key_states({(keeper_id, version.key): {version.seq}}, with_data=False)
        return next((each for each, _ in state.versions if each.seq == version.seq), None)

    def _has_lost_its_key(self, version: Version) -> bool:
        encryption = version.attributes.encryption
        if encryption is None or encryption.key_md5:
            return False
        try:
            self._sealing.stored_data_key(version)
        except Corrupt:
            return True
        except S3Error:
            key = self._local.state.kms_key(encryption.key_id)
            if encryption.key_id and (key is None or not key.versions):
                return True
            raise
        return False

    def _duplicate(self, bucket: Bucket, keeper_id: BucketId, version: Version) -> None:
        """Does nothing if that bucket has another null version of the key."""
        local = self._local
        keeper = local.rows.bucket(keeper_id)
        if keeper is None:
            new = Bucket(keeper_id, bucket.name, "", local.now_ms(), bucket.region, Versioning.ENABLED, True)
            keeper = retired(new, f"locked-{local.new_name()[:6]}", local.commands.date(), KEPT_MS)
            local.rows.bucket_put(keeper, [], RETIRED_MARK)
        wanted = Duplicate(
            replace(keeper, owner=bucket.owner),  # whose KMS keys may be used
            version.key,
            version.owner,
            followed_attributes(version.attributes, None),
            REPLICATE,
            _refuse_replacement,
            ignores_quota=True,
            is_verified=True,  # a damaged version is kept too, since a backup may repair it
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
