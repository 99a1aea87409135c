"""The redundancy profile of a new object, and whether its bytes go to a tier, by its storage class.

A bucket may set the storage class whose profile its STANDARD objects get. A single machine has no profiles: every
chunk is stored under profile number 0.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Final, NamedTuple

from app.core.callbacks import do_nothing, empty_dict
from app.core.cluster.remotes import Tier
from app.core.errors import Missing, S3Error, Unavailable
from app.core.limits import INLINE_BYTES_MAX
from app.core.model import Bucket, ChunkEntry, TierState, Version
from app.core.partitions import partition_of
from app.core.placement.cluster_map import EMPTY_PLACEMENT, Placement, profile_number_of
from app.core.s3.headers import STANDARD
from app.ports.metadata import MetadataStore

CONFIG_KIND: Final = "profile"  # the bucket configuration whose document is a storage class


class ContentOptions(NamedTuple):
    """The options that determine how content is stored.

    `profile`: number of the redundancy profile, 0 on a single machine. `inline_bytes`: contents up to this size
    are stored in the metadata database. `partition`: that of the bucket.
    """

    profile: int = 0
    inline_bytes: int = INLINE_BYTES_MAX
    partition: int = 0

    def is_satisfied_by(self, source: Version, contents: Iterable[ChunkEntry | bytes]) -> bool:
        """Whether all these chunks of a version are stored in this partition and under this profile. The blob ids of a
        single machine contain no profile number."""
        if partition_of(source.bucket_id) != self.partition:
            return False
        if not self.profile:
            return True
        return all(profile_number_of(each.blob_id) == self.profile for each in contents if isinstance(each, ChunkEntry))


SINGLE_MACHINE_OPTIONS: Final = ContentOptions()
"""The options of every object on a single machine."""


class ProfileSelector:
    """One per worker process. `placement` and `tiers` return the newest that this process knows; they are called for
    every object. `tiers`: by storage class. `catch_up()`: waits shortly for newer ones, for a class that was added a
    moment ago."""

    def __init__(
        self,
        placement: Callable[[], Placement],
        tiers: Callable[[], Mapping[str, Tier]] = empty_dict,
        catch_up: Callable[[], object] = do_nothing,
    ) -> None:
        self._placement = placement
        self.tiers = tiers
        self._catch_up = catch_up

    def options_for(self, bucket: Bucket, storage_class: str) -> ContentOptions:
        """The storage options of a new object of this class. A class without a profile gets that of STANDARD, which
        the bucket may have set. Raises Unavailable while the cluster has no such profile."""
        placement = self._placement()
        partition = partition_of(bucket.bucket_id)
        if not placement.profiles:
            return ContentOptions(partition=partition) if partition else SINGLE_MACHINE_OPTIONS
        number = placement.classes.get(storage_class) if storage_class != STANDARD else None
        if number is None:
            number = self._default(placement, bucket)
        profile = None if number is None else placement.profiles.get(number)
        if profile is None:
            raise Unavailable(f"the cluster has no redundancy profile for storage class {storage_class}")
        return ContentOptions(profile.number, min(profile.inline_bytes, INLINE_BYTES_MAX), partition)

    def knows(self, storage_class: str) -> bool:
        """Whether the cluster has a profile or a tier for this storage class."""
        return self._finds(lambda: storage_class in self._placement().classes or storage_class in self.tiers())

    def knows_tier(self, storage_class: str) -> bool:
        """Whether this storage class is a tier."""
        return self._finds(lambda: storage_class in self.tiers())

    def _finds(self, is_known: Callable[[], bool]) -> bool:
        if not is_known():
            self._catch_up()
        return is_known()

    def tier(self, storage_class: str) -> TierState | None:
        """Of a new object of this class, whose bytes are still here; None for a class without a tier."""
        tier = self.tiers().get(storage_class)
        return None if tier is None else TierState(tier.archive, tier.hides_size)

    @staticmethod
    def _default(placement: Placement, bucket: Bucket) -> int | None:
        storage_class = bucket.configs.get(CONFIG_KIND)
        number = None if storage_class is None else placement.classes.get(storage_class.decode("ascii", "replace"))
        return placement.classes.get(STANDARD) if number is None else number


class TransitionClasses:
    """The storage classes that lifecycle rules may move objects to: `configured` ones, and those of tiers."""

    def __init__(self, configured: Iterable[str], profiles: ProfileSelector) -> None:
        self._configured = frozenset(configured)
        self._profiles = profiles

    def __contains__(self, storage_class: object) -> bool:
        return storage_class in self._configured or self._profiles.knows_tier(str(storage_class))


NO_PROFILES: Final = ProfileSelector(lambda: EMPTY_PLACEMENT)
"""The selector of a single machine."""


# The storage class whose profile a bucket's STANDARD objects get.


class BucketProfiles:
    """Reads and changes it. Raises S3Error; StoreError from the store passes through."""

    def __init__(self, store: MetadataStore, placement: Callable[[], Placement]) -> None:
        self._store = store
        self._placement = placement

    def get(self, name: str) -> str:
        """The storage class, "" when the bucket sets none. Raises NoSuchBucket."""
        return self._bucket(name).configs.get(CONFIG_KIND, b"").decode("ascii", "replace")

    def put(self, name: str, storage_class: str) -> None:
        """Set it; durable on return. Raises NoSuchBucket, InvalidStorageClass for a class without a profile."""
        if storage_class not in self._placement().classes:
            raise S3Error("InvalidStorageClass", fields={"StorageClassRequested": storage_class})
        document = storage_class.encode("ascii")
        self._amend(name, lambda bucket: replace(bucket, configs={**bucket.configs, CONFIG_KIND: document}))

    def delete(self, name: str) -> None:
        """Remove the setting, if there is one; durable on return. Raises NoSuchBucket."""
        self._amend(name, _without)

    def _bucket(self, name: str) -> Bucket:
        try:
            return self._store.bucket_get(name)
        except Missing:
            raise S3Error("NoSuchBucket", fields={"BucketName": name}) from None

    def _amend(self, name: str, amend: Callable[[Bucket], Bucket]) -> None:
        try:
            self._store.bucket_amend(self._bucket(name).bucket_id, amend)
        except Missing:
            raise S3Error("NoSuchBucket", fields={"BucketName": name}) from None


def _without(bucket: Bucket) -> Bucket:
    return replace(bucket, configs={kind: each for kind, each in bucket.configs.items() if kind != CONFIG_KIND})
