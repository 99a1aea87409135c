"""Operator commands that add, show, empty and remove tiers: storage classes whose data is stored at other S3
servers."""

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from app.core import limits
from app.core.backup_holds import HELD_MS
from app.core.cluster.commands import PutTier, RemoveTier
from app.core.cluster.remotes import Remote, Tier
from app.core.errors import CommandRefused, Missing, Unavailable
from app.core.s3.headers import STANDARD
from app.core.s3.tiers import EMPTYING_NOTE, ERROR_NOTE, MOVE_QUEUE, NEEDED, OBJECT_QUEUE
from app.ports.metadata import MetadataStore
from app.ports.remotes import RemoteRefusal, Remotes, RemoteStore
from app.services.context import CommandSubmitter, ValueRule, value_rules
from app.services.lookups import read_note
from app.services.remotes import require_formats
from app.services.tiering.remote_objects import BUCKET_FIELD
from app.services.tiering.trial import TrialFailed, try_bucket

_RULES: Final[Mapping[str, ValueRule]] = value_rules(
    storage_class=(r"[A-Z][A-Z0-9_]{0,31}", "1..32 capital letters, digits and underscores, such as COLD"),
    bucket=(
        r"[a-z0-9.-]{0,60}(\{bucket\})?[a-z0-9.-]{0,60}",
        "a bucket name, in which {bucket} can stand for the name of the local bucket",
    ),
    prefix=(r"[^\x00-\x1f\x7f]{0,256}", "up to 256 characters without control characters"),
    remote_class=(r"[A-Z0-9_]{0,32}", "a storage class such as GLACIER_IR"),
)
_ARCHIVES: Final = ("GLACIER", "DEEP_ARCHIVE")  # of AWS


@dataclass(frozen=True, slots=True)
class TierOptions:
    """What an operator says about a tier. Fields as in Tier."""

    remote: str
    bucket: str
    prefix: str = ""
    archive: bool = False
    remote_class: str = ""
    keeps_names: bool = False
    hides_size: bool = False


class TierUse(NamedTuple):
    """The usage and backlog of a tier.

    `objects`: versions whose data is at the remote. `waiting`: versions to be moved there. `unused`: objects there
    that are being uploaded or wait for deletion. All are counted up to TIER_TASKS_COUNTED. `emptying`: the objects are
    being brought back. `error`: the last failure, at `error_ms`.
    """

    tier: Tier
    objects: int
    waiting: int
    emptying: bool
    unused: int = 0
    error: str = ""
    error_ms: int = 0


class TierAdmin:
    """Changes are durable on return. Raises CommandRefused, Unavailable, Full."""

    def __init__(self, commands: CommandSubmitter, store: MetadataStore, remotes: Remotes) -> None:
        self._commands = commands
        self._store = store
        self._remotes = remotes

    def list_tiers(self) -> list[TierUse]:
        """All of them, by storage class."""
        return [self._use(tier) for _, tier in sorted(self._commands.cluster.state().tiers.items())]

    def find(self, storage_class: str) -> TierUse:
        """Raises NoSuchEntity."""
        found = self._commands.cluster.state().tiers.get(storage_class)
        if found is None:
            raise CommandRefused("NoSuchEntity", f"The tier with name {storage_class} cannot be found.")
        return self._use(found)

    def add(self, storage_class: str, options: TierOptions, *, untried: bool = False) -> TierUse:
        """Add a tier whose bucket can be written and read; `untried`: without trying it."""
        require_formats(self._commands)
        _RULES["storage_class"].check("storage_class", storage_class)
        for field in ("bucket", "prefix", "remote_class"):
            _RULES[field].check(field, getattr(options, field))
        if storage_class == STANDARD or not options.bucket:
            raise CommandRefused("InvalidInput", "a tier requires a bucket and a storage class other than STANDARD")
        flags = options.remote_class, options.keeps_names, options.hides_size
        place = options.remote, options.bucket, options.prefix
        tier = Tier(storage_class, *place, options.archive, self._commands.now_ms(), *flags)
        try:
            self._remotes.get(tier.remote)
        except Missing as error:
            raise CommandRefused("NoSuchEntity", f"The remote with name {tier.remote} cannot be found.") from error
        if tier.remote_class in _ARCHIVES and not tier.archive:
            raise CommandRefused(
                "InvalidInput", f"objects of the class {tier.remote_class} are archived: add --archive"
            )
        _refuse_shared_place(tier, self._commands.cluster.state().tiers.values())
        if not untried and BUCKET_FIELD not in tier.bucket:
            _try(self._remotes, tier)
        self._commands.submit(lambda command_id: PutTier(command_id, tier))
        return TierUse(tier, 0, 0, False)

    def empty(self, storage_class: str) -> None:
        """Bring every object back, to the class STANDARD. The background process does it."""
        self.find(storage_class)
        self._store.note_put(EMPTYING_NOTE + storage_class, b"")

    def remove(self, storage_class: str) -> None:
        """Remove a tier at which no object is stored."""
        confirm_reads = self._store.begin_reads()
        use = self.find(storage_class)
        objects = use.objects + use.waiting
        if objects:
            count = f"{objects} objects are" if objects > 1 else "1 object is"
            text = f"{count} stored in or being moved to the tier {storage_class}. Empty the tier first: "
            text += f"zapfs admin tier empty {storage_class}"
            raise CommandRefused("DeleteConflict", text)
        if use.unused and not self._store.tasks_due(OBJECT_QUEUE + storage_class, HELD_MS - 1, 1):
            raise CommandRefused(
                "DeleteConflict",
                f"Backups need {use.unused} deleted objects of the tier {storage_class}. Wait until those backups are "
                "pruned, or give up that data: zapfs admin gc resume --release-holds",
            )
        if use.unused:
            text = (
                f"{use.unused} objects of the tier {storage_class} have not been deleted from the remote yet. Try "
                "again later, "
            )
            raise CommandRefused("DeleteConflict", text + f"or see the error: zapfs admin tier show {storage_class}")
        confirm_reads()
        for note in (EMPTYING_NOTE, ERROR_NOTE):
            self._store.note_put(note + storage_class, None)
        self._commands.submit(lambda command_id: RemoveTier(command_id, storage_class))

    def _use(self, tier: Tier) -> TierUse:
        store, name, most = self._store, tier.storage_class, limits.TIER_TASKS_COUNTED
        unused = len(store.tasks_due(OBJECT_QUEUE + name, NEEDED - 1, most))
        objects = max(0, store.tasks_count(OBJECT_QUEUE + name, most + unused) - unused)
        emptying = EMPTYING_NOTE + name in dict(store.notes_scan(EMPTYING_NOTE + name, "", 1))
        error_ms, error = read_note(store, ERROR_NOTE + name, json.loads, (0, ""))
        return TierUse(tier, objects, store.tasks_count(MOVE_QUEUE + name, most), emptying, unused, error, error_ms)


def _refuse_shared_place(tier: Tier, others: Iterable[Tier]) -> None:
    """Each tier has the keys below its prefix for itself, so that `zapfs fsck` can attribute each object."""
    for other in others:
        begins = tier.prefix.startswith(other.prefix) or other.prefix.startswith(tier.prefix)
        if (tier.remote, tier.bucket) == (other.remote, other.bucket) and begins:
            text = (
                f"The tier {other.storage_class} already uses this location. Use another bucket, or give both tiers "
                "prefixes that do not overlap"
            )
            raise CommandRefused("InvalidInput", text)


class _OneRemote(NamedTuple):
    """Remotes, for settings that are not stored yet."""

    store: RemoteStore

    def get(self, name: str) -> RemoteStore:
        return self.store

    def of(self, remote: Remote) -> RemoteStore:
        return self.store


def try_changed_remote(store: RemoteStore, tier: Tier) -> None:
    """Raises CommandRefused unless the tier passes its trial with the new settings of its remote."""
    if BUCKET_FIELD in tier.bucket:
        return
    try:
        try_bucket(_OneRemote(store), tier, tier.bucket)
    except (RemoteRefusal, Unavailable) as error:
        text = f"The remote was not changed, because the tier {tier.storage_class} would fail: {error}"
        raise CommandRefused("RemoteRefused", text) from error


def _try(remotes: Remotes, tier: Tier) -> None:
    """Raises CommandRefused unless objects can be written to the bucket, read and deleted."""
    try:
        try_bucket(remotes, tier, tier.bucket)
    except (TrialFailed, RemoteRefusal) as error:
        raise CommandRefused("RemoteRefused", str(error)) from error
    except Unavailable as error:
        raise CommandRefused("RemoteUnavailable", str(error)) from error
