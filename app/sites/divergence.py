"""Finds what a site would lose by following another one that it shares a history with."""

from collections.abc import Iterator, Sequence
from time import monotonic
from typing import Final

from app.core.cluster import ClusterState, KmsKey, build_state
from app.core.errors import CommandRefused
from app.core.harm import DELETED, UNREADABLE, Harm
from app.core.key_services import held_material
from app.core.model import BucketId, Version
from app.core.s3.versions import version_text
from app.core.site_changes import RETIRED_CONFIG
from app.ports.sites import Place
from app.runtime.tasks import take_turn
from app.sites import messages
from app.sites.bucket_copies import is_compliance_locked
from app.sites.identities import fetch_identities
from app.sites.link import SiteLink
from app.sites.local_site import LocalSite
from app.sites.primary_reads import CHANGES_PAGE

_SECONDS_MAX: Final = 20.0  # well below the time for which the command waits
_ONLY_HERE: Final = "versions that only this site has; a snapshot keeps the current ones for two days"
_SUPERSEDED: Final = "older versions that the other site has deleted or replaced since its promotion"
_KEYS: Final = "access keys that the other site does not have"
_MATERIAL: Final = (
    "KMS keys with a rotation that the other site lacks, so that objects written here since cannot be decrypted"
)


class Divergence:
    """One preview. `copied_ms`: the other site got every write before this time; 0 if that is unknown."""

    def __init__(self, local: LocalSite, link: SiteLink, copied_ms: int) -> None:
        self._local = local
        self._link = link
        self._copied_ms = copied_ms
        self._names: dict[BucketId, str] = {}

    def harms(self) -> Iterator[Harm]:
        """Raises StoreError, and CommandRefused if this site cannot follow."""
        yield from self._identity_harms()
        deadline_s = monotonic() + _SECONDS_MAX
        queued: set[tuple[BucketId, bytes, int]] = set()
        for page in self._queued_versions():  # first, because a large store cannot be walked in time
            fresh = [version for version in page if _place(version) not in queued]
            queued.update(map(_place, fresh))
            yield from self._lacking(fresh, is_queued=True)
            if monotonic() > deadline_s:
                break
        after = None
        while page := self._local.store.versions_walk(after, CHANGES_PAGE):
            if monotonic() > deadline_s:
                yield Harm(DELETED, _ONLY_HERE, 0, complete=False)
                return
            take_turn(len(page))
            yield from self._lacking([version for version in page if _place(version) not in queued], is_queued=False)
            after = _place(page[-1])

    def _queued_versions(self) -> Iterator[list[Version]]:
        """Those that the former follower has not confirmed."""
        rows = self._local.rows
        queue = self._local.site.queue
        after = -1, b""
        until_ms = rows.newest_change_ms(queue)
        while changes := rows.changes(queue, after, until_ms, CHANGES_PAGE):
            wanted: dict[Place, set[int]] = {}
            for change in changes:
                wanted.setdefault((change.bucket_id, change.key), set()).update(change.seqs)
            states = rows.key_states(wanted, with_data=False)
            yield [each for state in states for each, _ in state.versions if each.seq in wanted[state[0], state[1]]]
            after = changes[-1].made_ms, changes[-1].change_id

    def _lacking(self, versions: Sequence[Version], *, is_queued: bool) -> Iterator[Harm]:
        versions = [version for version in versions if self._bucket_name(version.bucket_id)]
        found = self._link.call("compare", [_place(version) for version in versions]) if versions else ()
        date = self._local.commands.date()
        for version, theirs in zip(versions, found, strict=True):
            if theirs == messages.identity(version):
                continue
            name = f"{self._bucket_name(version.bucket_id)}/{version.key.decode(errors='replace')}"
            if theirs is not None and is_compliance_locked(version, date):
                raise CommandRefused(
                    "ObjectLocked",
                    f"This site cannot follow: both sites have written {name}, and its version here has a COMPLIANCE "
                    "lock. Wait until the retention ends, or start a follower on an empty installation.",
                )
            was_copied = not is_queued and version.modified_ms < self._copied_ms
            example = f"{name} (version {version_text(version)})"
            yield Harm(DELETED, _SUPERSEDED if was_copied else _ONLY_HERE, 1, (example,), allowed=was_copied)

    def _bucket_name(self, bucket_id: BucketId) -> str:
        """The name, or an empty string for a bucket that following does not change."""
        if bucket_id not in self._names:
            bucket = self._local.rows.bucket(bucket_id)
            self._names[bucket_id] = "" if bucket is None or RETIRED_CONFIG in bucket.configs else bucket.name
        return self._names[bucket_id]

    def _identity_harms(self) -> Iterator[Harm]:
        state = self._local.state
        theirs = fetch_identities(self._link, self._local.sealer)[1] or ClusterState()
        kept = {*build_state(0, theirs.accounts.values(), (), {}).by_access_key, *state.site.own_keys}
        for access_key in sorted(state.by_access_key.keys() - kept):
            yield Harm(DELETED, _KEYS, 1, (access_key,))
        for key_id, key in sorted(state.kms_keys.items()):
            other = theirs.kms_keys.get(key_id)
            if (
                other is not None
                and other.versions
                and self._materials(other)[: len(key.versions)] != self._materials(key)
            ):
                yield Harm(UNREADABLE, _MATERIAL, 1, (key_id,))

    def _materials(self, key: KmsKey) -> list[bytes]:
        opened = self._local.sealer.open_material
        return [
            sealed if held_material(sealed) else opened(key.key_id, number, sealed)
            for number, sealed in enumerate(key.versions)
        ]


def _place(version: Version) -> tuple[BucketId, bytes, int]:
    return version.bucket_id, version.key, version.seq
