"""Makes a read-only site the primary: by a planned switch, by force, or by taking the role back."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from app.core.cluster.site import FOLLOWER, FORMER, PRIMARY, Site, SiteAddress
from app.core.cluster.site_status import (
    LAG_SECONDS_MAX,
    FollowerProgress,
    PromoteRequest,
    SitePreview,
    status_of,
)
from app.core.errors import CommandRefused, StoreError
from app.core.garbage_collection import PAUSE_NOTE, PROMOTION_PAUSE, Pause
from app.core.harm import DELETED, OUTDATED, Harm, require_consent, summarize
from app.core.model import iso_time
from app.services.background.lifecycle_pass import has_lifecycle_rules
from app.services.background.pauses import add_pause, read_pause
from app.sites.fitness import Fitness
from app.sites.link import LinkUntrusted, SiteLink, checked_address, refusing
from app.sites.link_server import UPLOADS_COUNTED_MAX
from app.sites.local_site import COMMAND_MARKING_SECONDS, LocalSite
from app.sites.messages import Hello
from app.sites.rivals import record_takeover

SWITCH_MS: Final = 120_000
"""For how long a planned switch may keep the primary read-only."""
_FORCE: Final = "To promote this site anyway, add --force --allow deleted."
_UPLOADS: Final = "incomplete multipart uploads at the primary, which their clients must begin again"
_KEPT: Final = "versions and retentions that the primary has removed despite a COMPLIANCE lock, which return"


class SitePromotion:
    """Raises CommandRefused and StoreError."""

    def __init__(self, local: LocalSite, fitness: Fitness) -> None:
        self._local = local
        self._fitness = fitness

    def promote(self, request: PromoteRequest) -> SitePreview:
        """A planned switch only begins here; the status shows its end. A forced promotion is durable on return."""
        local = self._local
        local.read_barrier()
        site = local.site
        if not site.is_read_only:
            raise CommandRefused("InvalidState", "This site is not read-only, so there is nothing to promote.")
        if site.role != FOLLOWER:
            return self._reclaim(site, request)
        if local.progress(site).is_first_copy and not request.force:
            raise CommandRefused("InvalidState", f"The first copy is not complete. Wait for it. {_FORCE}")
        link = local.link(site, lambda: local.progress(site).turn)
        try:
            link.call("buckets", b"\xff" * 16)  # `hello` would not notice a restore
            found = link.hello()
        except StoreError as error:
            if isinstance(error, LinkUntrusted) and not request.force:
                step = "The primary seems to run. To add a CA, run `zapfs backup follow --site-ca-file FILE` here."
                raise CommandRefused("InvalidState", f"Nothing was changed: {error}. {step} {_FORCE}") from None
            return self._force(site, request, str(error))
        if request.force:
            return self._force(site, request, "the primary responds, but --force was given")
        return self._switch(site, request, link, found)

    def _switch(self, site: Site, request: PromoteRequest, link: SiteLink, found: Hello) -> SitePreview:
        local = self._local
        progress = local.progress(site)
        self._require_caught_up(site, progress)
        if found.unfinished:
            raise CommandRefused("InvalidState", f"At the primary, {found.unfinished}. Finish or cancel them first.")
        url = request.url or found.peer_url
        if not url:
            text = "The primary will follow this site, and needs its S3 endpoint. Add --address https://HOST:PORT."
            raise CommandRefused("InvalidInput", text)
        address = checked_address(url, request.authorities) if request.url or request.authorities else SiteAddress()
        uploads = refusing(lambda: link.call("prepare", address.url, address.authorities)) or 0
        harms = [*self._fitness.harms(found.features), *progress.clock_harms(), *_notices(progress, uploads)]
        preview = SitePreview(
            summarize(harms, request.allow),
            is_planned=True,
            evidence=f"{site.peer.url} responds",
            complete_ms=progress.complete_ms,
            is_unchecked=found.features is None,
        )
        if not request.dry_run:
            require_consent(preview.harm)
            local.change(self._require_follower(), address=address, switch_until_ms=local.now_ms() + SWITCH_MS)
        return preview

    def _require_caught_up(self, site: Site, progress: FollowerProgress) -> None:
        if progress.failing_keys:
            text = f"{progress.failing_keys} keys cannot be copied, such as {progress.failure}."
            raise CommandRefused("InvalidState", f"{text} Fix that, or delete them at the primary. {_FORCE}")
        status = status_of(site, progress, "", self._local.now_ms())
        if progress.is_behind or not status.complete_ms or status.lag_s > LAG_SECONDS_MAX:
            extent = f"complete only up to {iso_time(status.complete_ms)}" if status.complete_ms else "not complete"
            cause = f" ({status.problem})" if status.problem else ""
            raise CommandRefused("InvalidState", f"This site is {extent}{cause}. Wait until it has caught up. {_FORCE}")

    def _require_follower(self) -> Site:
        self._local.read_barrier()
        if self._local.site.role != FOLLOWER:
            raise CommandRefused("InvalidState", "This site is no longer a follower. See `zapfs backup follow`.")
        return self._local.site

    def _force(self, site: Site, request: PromoteRequest, evidence: str) -> SitePreview:
        """The faults of this site are listed, but need no consent, because there may be no other site."""
        local = self._local
        progress = local.progress(site)
        complete_ms = progress.proven_ms(local.now_ms())
        lost = f"writes at the primary after {iso_time(complete_ms)}" if complete_ms else "objects not copied yet"
        harms = [Harm(DELETED, f"{lost}, which may be missing here", 0, complete=False)]
        harms += (harm._replace(allowed=True) for harm in progress.known_harms())
        preview = SitePreview(summarize(harms, request.allow), evidence=evidence, complete_ms=complete_ms)
        if request.dry_run:
            return preview._replace(pauses_lifecycle=has_lifecycle_rules(local.store))
        require_consent(preview.harm)
        site = self._require_follower()
        record_takeover(local, site, site.term, complete_ms)
        earlier, pause = read_pause(local.store), Pause(PROMOTION_PAUSE, local.now_ms(), lifecycle=True)
        add_pause(local.store, pause)  # in any case, because rules can arrive until the marks stop the copier
        kept = Site(PRIMARY, term=site.term, sealed_key=site.sealed_key, peer=site.peer, own_keys=site.own_keys)
        try:
            local.replace(site, replace(kept, since_ms=local.now_ms(), complete_ms=complete_ms, peer_role=FORMER))
        except CommandRefused:  # after any other error, the site may have been promoted
            if local.site.role == FOLLOWER:
                local.store.note_put(PAUSE_NOTE, earlier and earlier.encode())
            raise
        if not local.apply_marks(COMMAND_MARKING_SECONDS) or has_lifecycle_rules(local.store):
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
                "The other site has taken over, or is doing so. To switch back, follow it first: "
                "zapfs backup follow URL --recovery-file FILE."
            )
            raise CommandRefused("InvalidState", f"{text} {_FORCE}")
        if not request.dry_run:
            require_consent(preview.harm)
            self._local.replace(site, Site(own_keys=site.own_keys))
            self._local.apply_marks(COMMAND_MARKING_SECONDS)
        return preview


def _notices(progress: FollowerProgress, uploads: int) -> Iterator[Harm]:
    """What every switch may do, so that it needs no consent."""
    yield Harm(DELETED, _UPLOADS, uploads, complete=uploads < UPLOADS_COUNTED_MAX, allowed=True)
    if progress.has_kept:
        yield Harm(OUTDATED, _KEPT, 0, complete=False, allowed=True)
