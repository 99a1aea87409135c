"""The role of this site in the control state, and the marks of its buckets, which must agree with it."""

import json
from base64 import b64decode, b64encode
from collections.abc import Callable, Collection
from dataclasses import replace
from typing import Any, Final

from app.adapters.kms.local import Sealer
from app.core.callbacks import always_zero
from app.core.cluster import AccessKey, ClusterState
from app.core.cluster.commands import SetSite
from app.core.cluster.database import era_of
from app.core.cluster.site import FOLLOWER, SEALED_AS, Site, SiteAddress
from app.core.cluster.site_status import FollowerProgress
from app.ports.metadata import MetadataStore
from app.ports.nodes import NodeHttp
from app.services.context import CommandSubmitter
from app.services.lookups import read_note
from app.sites.link import SiteLink
from app.sites.messages import from_fields

_MARKING_SECONDS: Final = 5.0  # in one call; later calls mark the remaining buckets
COMMAND_MARKING_SECONDS: Final = 20.0  # the rest is left to the upkeep
PROGRESS_NOTE: Final = "site/progress"
"""At a follower, its progress. At a primary, the one that it last reported."""
PROBE_NOTE: Final = "site/probe"
LINK_TOKEN: Final = "link."  # noqa: S105 -- a prefix
MASTER_TOKEN: Final = "master."  # noqa: S105 -- a prefix


class LocalSite:
    """Methods raise StoreError and CommandRefused. `read_barrier()`: brings the control state up to date."""

    def __init__(
        self,
        store: MetadataStore,
        commands: CommandSubmitter,
        sealer: Sealer,
        read_barrier: Callable[[], object],
        http: NodeHttp,
        monotonic: Callable[[], float],
    ) -> None:
        self.store = store
        self.rows = store.sites()
        self.commands = commands
        self.sealer = sealer
        self.read_barrier = read_barrier
        self.http = http
        self.monotonic = monotonic
        self.now_ms = commands.now_ms

    @property
    def state(self) -> ClusterState:
        """The newest control state of this process."""
        return self.commands.cluster.state()

    @property
    def site(self) -> Site:
        """The role in that state."""
        return self.state.site

    @property
    def era(self) -> int:
        """Changes when a restored database is accepted."""
        return era_of(self.state.database_position)

    def new_name(self) -> str:
        """For a term, a queue or a stamp."""
        return self.commands.identities.random(8).hex()

    # --- the role

    def change(self, old: Site, **fields: Any) -> None:
        """Change fields of the site, unless it has changed since `old`. The marks follow with `apply_marks`."""
        self.replace(old, replace(old, **fields))

    def replace(self, old: Site, new: Site, root_keys: tuple[AccessKey, ...] = ()) -> None:
        """As `change`, with a whole value."""
        if (new.role, new.queue, new.copier) != (old.role, old.queue, old.copier) and new.role:
            new = replace(new, stamp=self.new_name())
        self.commands.submit(lambda command_id: SetSite(command_id, old, new, root_keys))

    def begin_following(self, old: Site, new: Site) -> None:
        """Become a follower. Without a root key that the other site lacks, one is generated."""
        own_keys, generated = self._own_keys_among(new.own_keys)
        following = replace(new, role=FOLLOWER, since_ms=self.now_ms(), queue=self.new_name(), own_keys=own_keys)
        self.replace(old, following, generated)

    def share_keys(self, old: Site, shared: Collection[str]) -> None:
        """These root keys no longer belong to this follower alone. If no other does, one is generated."""
        own_keys, generated = self._own_keys_among(set(old.own_keys).difference(shared))
        self.replace(old, replace(old, own_keys=own_keys), generated)

    def _own_keys_among(self, names: Collection[str]) -> tuple[tuple[str, ...], tuple[AccessKey, ...]]:
        """The value of Site.own_keys, and the keys that were generated for it."""
        root = self.state.operator
        keys = [key for key in root.keys if key.access_key in names] if root else []
        own_keys = tuple(key.access_key for key in keys)
        if any(key.active for key in keys):
            return own_keys, ()
        name = self.commands.identities.access_key()
        sealed = self.sealer.seal(name, self.commands.identities.secret_key())
        return (name, *own_keys), (AccessKey(name, sealed, created_ms=self.now_ms()),)

    def apply_marks(self, seconds: float = _MARKING_SECONDS) -> bool:
        """Give the buckets the mark of this site's role. False if that is not certain yet for all that existed before.

        Marks are read before the control state, and are replaced only if they are unchanged. So a process that is
        paused or outdated cannot undo a later role."""
        deadline_s = self.monotonic() + seconds
        site = self.site
        differing = self.rows.marks_other_than(site.mark)
        if not differing:
            return True
        self.read_barrier()
        if self.site.mark != site.mark:
            return False
        is_certain = True
        for seen in differing:
            if self.monotonic() > deadline_s:
                return False
            is_certain &= self.rows.mark_replace(seen, site.mark, is_source=site.role != FOLLOWER)
        return is_certain

    # --- the link

    def seal_key(self, key: bytes) -> bytes:
        """The value of Site.sealed_key."""
        return self.sealer.seal(SEALED_AS, b64encode(key).decode())

    def link_token(self, site: Site) -> str:
        """The bearer token that both sites accept."""
        return LINK_TOKEN + b64decode(self.sealer.unseal(SEALED_AS, site.sealed_key)).hex()

    def link(self, site: Site, turn: Callable[[], int] = always_zero, address: SiteAddress | None = None) -> SiteLink:
        """To the other site."""
        return SiteLink(self.http, address or site.peer, self.link_token(site), site.term, turn)

    # --- the progress of the follower

    def progress(self, site: Site) -> FollowerProgress:
        """Of the present term."""
        found = read_note(
            self.store, PROGRESS_NOTE, lambda note: from_fields(FollowerProgress, json.loads(note)), FollowerProgress()
        )
        if found.term == site.term:
            return found
        return FollowerProgress(site.term, queue=site.term, era=self.era, complete_ms=site.complete_ms)

    def save_progress(self, progress: FollowerProgress) -> None:
        """Durable on return."""
        self.store.note_put(PROGRESS_NOTE, json.dumps(progress._asdict()).encode())
