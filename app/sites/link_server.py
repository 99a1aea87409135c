"""Responds to the calls of the other site, in the S3 workers.

A caller proves this site's master key, which lets it start following, or has the key of the link. A follower responds
to no call for data or keys, so the key is of no use to an attacker who takes it from the primary.
"""

import hmac
from collections.abc import Callable, Collection
from dataclasses import replace
from functools import partial
from typing import Any, Final

from app.core import limits
from app.core.cluster.site import FOLLOWER, FORMER, HANDOVER, PRIMARY, Site, SiteAddress
from app.core.cluster.site_status import FollowerProgress
from app.core.cluster.state import SECOND_SITE
from app.core.errors import CommandRefused, Corrupt, S3Error, StoreError, Unavailable
from app.core.s3.versions import MIGRATION_CONFIG
from app.services.background.lifecycle_pass import has_lifecycle_rules
from app.services.background.pauses import read_pause
from app.services.isolation import is_isolated
from app.services.jobs.queue import JobQueue
from app.services.lookups import read_note
from app.sites import messages
from app.sites.fitness import features_of
from app.sites.identities import FollowedIdentities
from app.sites.link import checked_address
from app.sites.local_site import LINK_TOKEN, MASTER_TOKEN, PROBE_NOTE, LocalSite
from app.sites.messages import ATTACH_PURPOSE, Ask, Hello, ReportResponse
from app.sites.primary_reads import PrimaryReads
from app.sites.rivals import note_rival, replaced_primaries

_TOKEN_VALID_MS: Final = 900_000  # the clock skew that signatures tolerate
UPLOADS_COUNTED_MAX: Final = 100
_UNKNOWN_LINK: Final = (
    "this site does not know the caller as its second site. It was restored or promoted, has stopped being followed, "
    "or has another follower"
)
_RESTORED: Final = "the primary's database is older than the follower's copy, because it was restored or rolled back"
Handler = Callable[..., object]


class LinkServer:
    """One per worker process. `configured`: the features of this site's settings."""

    def __init__(
        self, local: LocalSite, reads: PrimaryReads, identities: FollowedIdentities, configured: Collection[str]
    ) -> None:
        self._configured = configured
        self._local = local
        self._reads = reads
        self._identities = identities

    def accept(self, name: str, token: str) -> Callable[[bytes], bytes]:
        """A function from the body of a request to that of its response. Both raise StoreError, CommandRefused, and
        S3Error AccessDenied."""
        if token.startswith(MASTER_TOKEN):
            self._require_master_key(token.removeprefix(MASTER_TOKEN))
            return partial(self._respond, partial(self._call_with_master_key, name))
        if not self._is_link_token(token):
            if token.startswith(LINK_TOKEN):
                self._local.read_barrier()  # another worker may have accepted the follower a moment ago
            if not self._is_link_token(token):
                raise S3Error("AccessDenied", _UNKNOWN_LINK)
        return partial(self._respond, partial(self._call_with_link_key, name))

    @staticmethod
    def _respond(call: Callable[[Ask], object], body: bytes) -> bytes:
        return messages.pack(call(messages.from_fields(Ask, messages.unpack(body))))

    def _require_master_key(self, token: str) -> None:
        try:
            sent_ms = int(self._local.sealer.box(ATTACH_PURPOSE).open(bytes.fromhex(token)))
        except (Corrupt, ValueError):
            raise S3Error("AccessDenied", "the master key is not one of this site") from None
        if abs(self._local.now_ms() - sent_ms) > _TOKEN_VALID_MS:
            raise S3Error("AccessDenied", "the clocks of the two sites differ by more than 15 minutes")

    def _is_link_token(self, token: str) -> bool:
        site = self._local.site
        if not site.sealed_key or site.peer_role == FORMER:  # a forced promotion may follow a break-in there
            return False
        return hmac.compare_digest(token.encode(errors="replace"), self._local.link_token(site).encode())

    def _call_with_master_key(self, name: str, ask: Ask) -> object:
        self._local.read_barrier()
        if name != "hello":
            self._require_followable()
        handlers: dict[str, Handler] = {
            "hello": self._hello,
            "attach": self._attach,
            "identities": self._export,
            "compare": self._reads.compare,
            "states": self._reads.states,
            "settings": self._reads.settings,
        }
        return _handler(handlers, name)(*ask.arguments)

    def _call_with_link_key(self, name: str, ask: Ask) -> object:
        of_any_role: dict[str, Handler] = {"hello": self._hello, "demote": self._demote, "rival": self._note_rival}
        if name in of_any_role:
            self._local.read_barrier()
            return of_any_role[name](*ask.arguments)
        if not self._is_source_of(ask.term):
            self._local.read_barrier()
            if not self._is_source_of(ask.term):
                raise S3Error("AccessDenied", "this site is not the caller's primary")
        site = self._local.site
        stored_turn = self._reads.turn(site)
        if stored_turn < ask.turn or site.era != self._local.era:
            raise S3Error("AccessDenied", _RESTORED)
        handlers: dict[str, Handler] = {
            **self._reads.handlers(),
            "changes": partial(self._reads.changes, stored_turn, ask.turn),
            "identities": self._export,
            "prepare": self._prepare,
            "report": self._report,
        }
        return _handler(handlers, name)(*ask.arguments)

    def _is_source_of(self, term: str) -> bool:
        site = self._local.site
        return site.role in (PRIMARY, HANDOVER) and site.term == term

    def _require_followable(self) -> None:
        state = self._local.state
        if state.site.is_read_only:
            raise CommandRefused("InvalidState", "this site is read-only; only a primary can be followed")
        if not state.all_nodes_read(SECOND_SITE):
            raise CommandRefused("UpgradeInProgress", "a node of this site runs an older release; upgrade it first")
        if state.origin.is_copy or is_isolated(self._local.store):
            raise CommandRefused("InvalidState", "this site is a restored copy; run `zapfs backup promote` there first")

    # --- the calls

    def _hello(self) -> Hello:
        local = self._local
        site = local.site
        root = local.state.operator
        if root is None:
            raise Unavailable("this site is not bootstrapped yet")
        keys = [key.access_key for key in root.keys]
        usage = local.rows.usage()
        return Hello(
            role=site.role,
            term=site.term,
            root_id=root.canonical_id,
            probe=read_note(local.store, PROBE_NOTE, bytes, b""),
            root_keys=tuple(key for key in keys if key not in site.own_keys),
            own_keys=tuple(key for key in keys if key in site.own_keys),
            has_follower=site.role == PRIMARY and bool(local.progress(site).contact_ms),
            peer_url=site.peer.url,
            complete_ms=site.complete_ms,
            versions=usage.objects,
            stored_bytes=usage.bytes,
            unfinished=unfinished_work(local),
            features=features_of(local.state, self._configured),
            replaced_term=next((each.term for each in replaced_primaries(local) if each.successor == site.term), ""),
        )

    def _attach(self, key: bytes, term: str) -> None:
        """Replace the follower. Its first pass creates the queue."""
        local = self._local
        old = local.site
        sealed_key = local.seal_key(key)
        new = Site(PRIMARY, term=term, since_ms=local.now_ms(), sealed_key=sealed_key, own_keys=old.own_keys)
        local.replace(old, replace(new, era=local.era))

    def _export(self, transfer_key: bytes, known: str) -> tuple[str, bytes | None]:
        self._local.read_barrier()  # an outdated gateway would bring revoked keys back
        state = self._local.state
        digest = self._identities.digest(state)
        return digest, None if digest == known else self._identities.export(state, transfer_key)

    def _prepare(self, url: str, authorities: str) -> int:
        """Before a planned switch: this site must be able to follow the caller. Returns its incomplete uploads."""
        local = self._local
        site = local.site
        if (pause := read_pause(local.store)) and pause.lifecycle and has_lifecycle_rules(local.store):
            raise CommandRefused(
                "InvalidState",
                "lifecycle rules are paused at the primary, and a switch would start them. Review them there, and run "
                "`zapfs admin gc resume`",
            )
        address = checked_address(url, authorities) if url else site.peer
        try:
            found = local.link(site, address=address).hello()
        except StoreError as error:
            raise CommandRefused("InvalidInput", f"the primary cannot reach the follower: {error}") from None
        if (found.role, found.term) != (FOLLOWER, site.term):
            raise CommandRefused("InvalidInput", f"{address.url} is not the address of the follower")
        return len(local.store.uploads_walk(b"", UPLOADS_COUNTED_MAX))

    def _report(self, fields: dict[str, Any], revision: int, wants_handover: bool) -> ReportResponse:
        """Store the progress, and begin or end a handover.

        `revision`: of the follower's site, so that a delayed report cannot end a later handover."""
        local = self._local
        site = local.site
        if wants_handover and revision > site.peer_revision:
            local.change(site, role=HANDOVER, peer_revision=revision)
        elif not wants_handover and site.role == HANDOVER and revision > site.peer_revision:
            local.change(site, role=PRIMARY, peer_revision=revision)
        digest = self._identities.digest(local.state)
        reported = messages.from_fields(FollowerProgress, fields)
        matched_ms = local.now_ms() if reported.identities == digest else local.progress(site).identities_ms
        local.save_progress(reported._replace(term=site.term, contact_ms=local.now_ms(), identities_ms=matched_ms))
        has_changed = local.site.role != site.role
        site = local.site
        if has_changed or site.role == HANDOVER:
            local.apply_marks()
        is_asked = wants_handover and (site.role, site.peer_revision) == (HANDOVER, revision)
        settle_s = 0.0 if local.state.is_single_server else limits.CONTROL_LAG_SECONDS_MAX
        is_handed_over = is_asked and not local.rows.marks_other_than(site.mark)
        return ReportResponse(digest, is_handed_over, settle_s, features_of(local.state, self._configured))

    def _note_rival(self) -> None:
        """The caller is a primary too, and has no proof that it has replaced this one."""
        if self._local.site.role == PRIMARY:
            note_rival(self._local, "the other site is a primary too")

    def _demote(self, role: str, term: str, complete_ms: int, url: str, authorities: str) -> None:
        """The caller has been promoted."""
        local = self._local
        site = local.site
        if role == FORMER and site.role in (PRIMARY, HANDOVER):
            local.change(site, role=FORMER, since_ms=local.now_ms(), complete_ms=complete_ms, peer_role="")
        elif role == FOLLOWER and site.role == HANDOVER:
            peer = SiteAddress(url, authorities) if url else site.peer
            kept = Site(term=term, sealed_key=site.sealed_key, own_keys=site.own_keys, complete_ms=complete_ms)
            local.begin_following(site, replace(kept, peer=peer, identities="handed over"))
        elif site.role != role:
            raise CommandRefused("InvalidState", "this site has taken another role meanwhile")
        local.apply_marks()


def _handler(handlers: dict[str, Handler], name: str) -> Handler:
    if name not in handlers:
        raise CommandRefused("InvalidAction", "this site does not support the call; upgrade it")
    return handlers[name]


def unfinished_work(local: LocalSite) -> str:
    """Work that a read-only site could not finish; "" for none. Raises StoreError."""
    if JobQueue(local.store).unfinished():
        return "jobs are running (zapfs admin job list)"
    if local.store.buckets_configured(MIGRATION_CONFIG, "", 1):
        return "buckets are being migrated (zapfs admin migration list)"
    return ""
