"""What an operator does with a second site: start following, promote, stop, and read the status."""

import os
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final, TypeVar

from app.adapters.kms.local import Sealer
from app.core.cluster.restore_transitions import why_has_identities
from app.core.cluster.site import FOLLOWER, FORMER, PRIMARY, Site, SiteAddress
from app.core.cluster.site_status import FollowRequest, PromoteRequest, SitePreview, SiteStatus, status_of
from app.core.cluster.state import DEFAULT_KMS_ALIAS, SECOND_SITE, SSE_S3_KEY
from app.core.errors import CommandRefused, StoreError
from app.core.garbage_collection import PAUSE_NOTE, PROMOTION_PAUSE, Pause
from app.core.harm import DELETED, OUTDATED, Harm, require_consent, summarize
from app.core.model import iso_time
from app.services.background.lifecycle_pass import has_lifecycle_rules
from app.services.background.pauses import add_pause, read_pause
from app.services.isolation import is_isolated
from app.services.jobs.queue import JobQueue
from app.sites.comparisons import AUDIT, request_comparison
from app.sites.divergence import Divergence
from app.sites.identities import FollowedIdentities
from app.sites.link import LinkFailed, LinkRefused, SiteLink, checked_address
from app.sites.local_site import MASTER_TOKEN, PROBE_NOTE, LocalSite
from app.sites.messages import ATTACH_PURPOSE, Hello
from app.sites.upkeep import Upkeep

T = TypeVar("T")

SWITCH_MS: Final = 120_000
"""For how long a planned switch may keep the primary read-only."""
_SWITCH_LAG_MS_MAX: Final = 60_000
_COMMAND_MARKING_SECONDS: Final = 20.0  # the rest is left to the upkeep
_FORCE: Final = "To promote this site anyway, add --force --allow deleted."


class SiteAdmin:
    """Methods raise CommandRefused and StoreError."""

    def __init__(self, local: LocalSite, upkeep: Upkeep) -> None:
        self._local = local
        self._upkeep = upkeep
        self._identities = FollowedIdentities(local)

    def status(self, *, is_detailed: bool = False) -> SiteStatus:
        """The status of both sites. `is_detailed`: with what needs a scan of the buckets."""
        local = self._local
        state = local.state
        site = state.site
        digest = self._identities.digest(state) if site.role == PRIMARY else ""
        status = status_of(site, local.progress(site), digest, local.now_ms())
        if site.peer_role:
            status = status._replace(problem=self._upkeep.peer_problem)
        if not is_detailed:
            return status
        usage = local.rows.usage()
        is_marking = any(each.mark is not None for each in local.rows.marks_other_than(site.mark))
        return status._replace(
            versions=usage.objects, stored_bytes=usage.bytes, is_changing=status.is_changing or is_marking
        )

    # --- following

    def follow(self, request: FollowRequest) -> SitePreview:
        """Make this site the follower of another, or of the same one again."""
        local = self._local
        address = checked_address(request.url, request.authorities)
        self._require_ready()
        site = local.site
        probe = os.urandom(16)
        local.store.note_put(PROBE_NOTE, probe)
        link, found = self._connect(address, request.master_keys)
        if found.probe == probe:
            raise CommandRefused("InvalidInput", f"{address.url} is this site. Run the command at the other one.")
        is_related = found.root_id in local.state.by_canonical_id
        harms = list(self._divergence(link, found) if is_related else self._require_empty())
        if found.has_follower and found.term != site.term:
            harms.append(Harm(OUTDATED, "followers that the other site has now, which would stop following it"))
        preview = SitePreview(summarize(harms, request.allow), unfollowed_keys=found.own_keys)
        if request.dry_run:
            return preview
        require_consent(preview.harm)
        key = os.urandom(32)
        term = local.new_name()
        _refusing(lambda: link.call("attach", key, term))
        root = local.state.operator
        own_keys = site.own_keys
        if root and not is_related:
            own_keys = tuple(each.access_key for each in root.keys if each.access_key not in found.root_keys)
        following = Site(term=term, sealed_key=local.seal_key(key), peer=address, own_keys=own_keys)
        local.begin_following(site, replace(following, bytes_per_s=request.bytes_per_s))
        return preview._replace(generated_key=next((name for name in local.site.own_keys if name not in own_keys), ""))

    def _require_ready(self) -> None:
        local = self._local
        local.read_barrier()
        state = local.state
        if not state.all_nodes_read(SECOND_SITE):
            raise CommandRefused("UpgradeInProgress", "A node of this site runs an older release. Upgrade it first.")
        if not state.is_single_server and not state.placement.profiles:
            raise CommandRefused("InvalidState", "This cluster has no devices yet. Add them first.")
        if state.origin.is_copy or is_isolated(local.store):
            raise CommandRefused("InvalidState", "This site is a restored copy. Run `zapfs backup promote` first.")
        if JobQueue(local.store).unfinished():
            raise CommandRefused("InvalidState", "This site has unfinished jobs. Cancel them: `zapfs admin job list`.")

    def _connect(self, address: SiteAddress, master_keys: Sequence[bytes]) -> tuple[SiteLink, Hello]:
        """A recovery file has the master keys of older backups too."""
        refusal = "no master key was given"
        for key in master_keys:
            proof = Sealer(key, os.urandom).box(ATTACH_PURPOSE).seal(b"%d" % self._local.now_ms())
            link = SiteLink(self._local.http, address, MASTER_TOKEN + proof.hex())
            try:
                found = link.hello()
            except LinkRefused as error:
                refusal = str(error)
                continue
            except LinkFailed as error:
                raise CommandRefused("InvalidInput", f"Nothing was changed: {error}.") from None
            if found.role not in ("", PRIMARY):
                raise CommandRefused("InvalidState", f"{address.url} is read-only. Only a primary can be followed.")
            return link, found
        raise CommandRefused("InvalidInput", f"{refusal}. Use the current recovery file of that site.")

    def _require_empty(self) -> Sequence[Harm]:
        state = self._local.state
        defaults = {SSE_S3_KEY, state.kms_aliases.get(DEFAULT_KMS_ALIAS)}
        reason = why_has_identities(replace(state, site=Site()))
        if self._local.store.buckets_scan("", "", "", 1):
            reason = "it has buckets"
        elif state.kms_keys.keys() - defaults:
            reason = "it has KMS keys"
        if reason:
            text = f"This installation is in use ({reason}). A follower starts on an empty server or cluster."
            raise CommandRefused("NotEmpty", text)
        return ()

    def _divergence(self, link: SiteLink, found: Hello) -> Sequence[Harm]:
        site = self._local.site
        copied_ms = 0
        if site.role == FORMER:
            copied_ms = site.complete_ms
        elif site.role == PRIMARY and found.term == site.term:  # the other site has not reached this one yet
            copied_ms = found.complete_ms
        return _refusing(lambda: summarize(Divergence(self._local, link, copied_ms).harms()))

    def set_rate(self, bytes_per_s: int) -> None:
        """0 removes the limit."""
        self._local.change(self._require_follower(), bytes_per_s=bytes_per_s)

    def compare(self) -> None:
        """Begin an audit now."""
        self._require_follower()
        request_comparison(self._local.store, AUDIT)

    def _require_follower(self) -> Site:
        self._local.read_barrier()
        if self._local.site.role != FOLLOWER:
            raise CommandRefused("InvalidState", "This site is not a follower. Run the command at the follower.")
        return self._local.site

    def stop(self) -> None:
        """At a primary: forget the other site, which keeps its copy."""
        local = self._local
        local.read_barrier()
        site = local.site
        if site.is_read_only:
            text = "This site is read-only. Run the command at the primary, or `zapfs backup promote` here."
            raise CommandRefused("InvalidState", text)
        local.replace(site, Site(own_keys=site.own_keys))
        local.apply_marks(_COMMAND_MARKING_SECONDS)

    # --- promotion

    def promote(self, request: PromoteRequest) -> SitePreview:
        """A planned switch only begins here; the status shows its end. A forced promotion is durable on return."""
        local = self._local
        local.read_barrier()
        site = local.site
        if not site.is_read_only:
            raise CommandRefused("InvalidState", "This site is not read-only, so there is nothing to promote.")
        if site.role != FOLLOWER:
            return self._reclaim(site, request)
        complete_ms = local.progress(site).complete_ms
        if not complete_ms and not request.force:
            raise CommandRefused("InvalidState", f"The first copy is not complete. Wait for it. {_FORCE}")
        link = local.link(site, lambda: local.progress(site).turn)
        try:
            link.call("buckets", b"\xff" * 16)  # `hello` would not notice a restore
            found = link.hello()
        except StoreError as error:
            return self._force(site, request, str(error))
        if request.force:
            return self._force(site, request, "the primary responds, but --force was given")
        return self._switch(site, request, link, found)

    def _switch(self, site: Site, request: PromoteRequest, link: SiteLink, found: Hello) -> SitePreview:
        local = self._local
        progress = local.progress(site)
        if progress.failing_keys:
            text = f"{progress.failing_keys} keys cannot be copied, such as {progress.failure}."
            raise CommandRefused("InvalidState", f"{text} Repair or delete them at the primary. {_FORCE}")
        if progress.is_behind or local.now_ms() - progress.complete_ms > _SWITCH_LAG_MS_MAX:
            text = f"This site is complete only up to {iso_time(progress.complete_ms)}. Wait until it has caught up."
            raise CommandRefused("InvalidState", f"{text} {_FORCE}")
        if found.unfinished:
            raise CommandRefused("InvalidState", f"At the primary, {found.unfinished}. Finish or cancel them first.")
        if not (request.url or found.peer_url):
            text = "The primary will follow this site, and needs its S3 endpoint. Add --address https://HOST:PORT."
            raise CommandRefused("InvalidInput", text)
        address = checked_address(request.url, request.authorities) if request.url else SiteAddress()
        _refusing(lambda: link.call("prepare", address.url, address.authorities))
        if not request.dry_run:
            local.change(local.site, address=address, switch_until_ms=local.now_ms() + SWITCH_MS)
        return SitePreview((), is_planned=True, evidence=f"{site.peer.url} responds", complete_ms=progress.complete_ms)

    def _force(self, site: Site, request: PromoteRequest, evidence: str) -> SitePreview:
        local = self._local
        complete_ms = local.progress(site).complete_ms
        lost = f"writes at the primary after {iso_time(complete_ms)}" if complete_ms else "objects not copied yet"
        harm = Harm(DELETED, f"{lost}, which may be missing here", 0, complete=False)
        preview = SitePreview(summarize([harm], request.allow), evidence=evidence, complete_ms=complete_ms)
        if request.dry_run:
            return preview._replace(pauses_lifecycle=has_lifecycle_rules(local.store))
        require_consent(preview.harm)
        site = self._require_follower()
        earlier, pause = read_pause(local.store), Pause(PROMOTION_PAUSE, local.now_ms(), lifecycle=True)
        add_pause(local.store, pause)  # in any case, because rules can arrive until the marks stop the copier
        kept = Site(PRIMARY, term=site.term, sealed_key=site.sealed_key, peer=site.peer, own_keys=site.own_keys)
        try:
            local.replace(site, replace(kept, since_ms=local.now_ms(), complete_ms=complete_ms, peer_role=FORMER))
        except CommandRefused:  # after any other error, the site may have been promoted
            if local.site.role == FOLLOWER:
                local.store.note_put(PAUSE_NOTE, earlier and earlier.encode())
            raise
        if not local.apply_marks(_COMMAND_MARKING_SECONDS) or has_lifecycle_rules(local.store):
            return preview._replace(pauses_lifecycle=True)
        local.store.note_put(PAUSE_NOTE, earlier and earlier.encode())
        return preview

    def _reclaim(self, site: Site, request: PromoteRequest) -> SitePreview:
        """A primary that was made read-only, and whose successor is lost."""
        harm = Harm(DELETED, "writes at the other site since it took over, which are missing here", 0, complete=False)
        evidence = "the other site is the primary, or about to be. If it runs, both sites will accept writes"
        preview = SitePreview(summarize([harm], request.allow), evidence=evidence)
        if not request.force:
            text = (
                "The other site has taken over, or is doing so. To switch back, follow it first: zapfs backup follow."
            )
            raise CommandRefused("InvalidState", f"{text} {_FORCE}")
        if not request.dry_run:
            require_consent(preview.harm)
            self._local.replace(site, Site(own_keys=site.own_keys))
            self._local.apply_marks(_COMMAND_MARKING_SECONDS)
        return preview


def _refusing(call: Callable[[], T]) -> T:
    """A refusal of the other site is one of this command, and is not worth a retry."""
    try:
        return call()
    except LinkRefused as error:
        raise CommandRefused("InvalidState", f"Nothing was changed: {error}.") from None
