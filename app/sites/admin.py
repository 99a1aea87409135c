"""What an operator does with a second site: start following, change the link, promote, stop, and read the status."""

import os
from collections.abc import Sequence
from dataclasses import replace

from app.adapters.kms.local import Sealer
from app.core.cluster.restore_transitions import why_has_identities
from app.core.cluster.site import FOLLOWER, FORMER, PRIMARY, Site, SiteAddress
from app.core.cluster.site_status import FollowRequest, PromoteRequest, SitePreview, SiteStatus, status_of
from app.core.cluster.state import DEFAULT_KMS_ALIAS, SECOND_SITE, SSE_S3_KEY
from app.core.errors import CommandRefused
from app.core.harm import OUTDATED, Harm, require_consent, summarize
from app.core.site_changes import REPLACED_NOTE
from app.services.isolation import is_isolated
from app.services.jobs.queue import JobQueue
from app.sites.comparisons import AUDIT, request_comparison
from app.sites.divergence import Divergence
from app.sites.fitness import Fitness
from app.sites.identities import FollowedIdentities
from app.sites.link import LinkFailed, LinkRefused, SiteLink, checked_address, refusing
from app.sites.local_site import COMMAND_MARKING_SECONDS, MASTER_TOKEN, PROBE_NOTE, LocalSite
from app.sites.messages import ATTACH_PURPOSE, Hello
from app.sites.promotion import SitePromotion
from app.sites.rivals import replaced_primaries, rival_of
from app.sites.upkeep import Upkeep


class SiteAdmin:
    """Methods raise CommandRefused and StoreError."""

    def __init__(self, local: LocalSite, upkeep: Upkeep, fitness: Fitness) -> None:
        self._local = local
        self._upkeep = upkeep
        self._identities = FollowedIdentities(local)
        self._promotion = SitePromotion(local, fitness)

    def status(self, *, is_detailed: bool = False) -> SiteStatus:
        """The status of both sites. `is_detailed`: with what needs a scan of the buckets."""
        local = self._local
        state = local.state
        site = state.site
        digest = self._identities.digest(state) if site.role == PRIMARY else ""
        status = status_of(site, local.progress(site), digest, local.now_ms())._replace(rival=rival_of(local))
        if site.peer_role:
            status = status._replace(problem=self._upkeep.peer_problem)
        if not site.role:
            status = status._replace(other_site=next((each.url for each in replaced_primaries(local)), ""))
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
        divergence = Divergence(local, link, found, self._copied_ms(found))
        harms = list(refusing(lambda: summarize(divergence.harms())) if is_related else self._require_empty())
        if found.has_follower and site.term not in (found.term, found.replaced_term or found.term):
            harms.append(Harm(OUTDATED, "followers that the other site has now, which would stop following it"))
        preview = SitePreview(summarize(harms, request.allow), unfollowed_keys=found.own_keys)
        if request.dry_run:
            return preview
        require_consent(preview.harm)
        key = os.urandom(32)
        term = local.new_name()
        refusing(lambda: link.call("attach", key, term))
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
        # A provider admits nobody without a group or role, and the setting oidc_create_provider adds one at each start.
        accounts = {name: replace(account, oidc_providers={}) for name, account in state.accounts.items()}
        reason = why_has_identities(replace(state, site=Site(), accounts=accounts))
        if self._local.store.buckets_scan("", "", "", 1):
            reason = "it has buckets"
        elif state.kms_keys.keys() - defaults:
            reason = "it has KMS keys"
        if reason:
            text = f"This installation is in use ({reason}). A follower starts on an empty server or cluster."
            raise CommandRefused("NotEmpty", text)
        return ()

    def _copied_ms(self, found: Hello) -> int:
        """The other site got every write of this one before this time; 0 if that is unknown."""
        site = self._local.site
        if site.role == FORMER:
            return site.complete_ms
        is_unaware = site.role == PRIMARY and site.term in (found.term, found.replaced_term)  # of the other's promotion
        return found.complete_ms if is_unaware else 0

    def set_address(self, url: str, authorities: str | None) -> None:
        """Change how this follower reaches the primary. What is not given stays as it is.

        Whoever responds there gets the key of the link. A primary's root user must not be able to obtain it."""
        local = self._local
        local.read_barrier()
        site = local.site
        if site.role != FOLLOWER:
            text = "This site is not a follower. To make it one, give the other site's URL and its --recovery-file."
            raise CommandRefused("InvalidState", text)
        address = checked_address(url or site.peer.url, site.peer.authorities if authorities is None else authorities)
        try:
            found = local.link(site, address=address).hello()
        except LinkRefused as error:
            text = f"Nothing was changed: {error}. To start following it, add its --recovery-file."
            raise CommandRefused("InvalidState", text) from None
        except LinkFailed as error:
            raise CommandRefused("InvalidInput", f"Nothing was changed: {error}.") from None
        if (found.role, found.term) == (site.role, site.term):
            raise CommandRefused("InvalidInput", f"{address.url} is this site. Give the address of the other one.")
        local.change(site, peer=address)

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

    def promote(self, request: PromoteRequest) -> SitePreview:
        """See SitePromotion."""
        return self._promotion.promote(request)

    def stop(self) -> None:
        """At a primary: forget the other site, which keeps its copy."""
        local = self._local
        local.read_barrier()
        site = local.site
        if site.is_read_only:
            text = "This site is read-only. Run the command at the primary, or `zapfs backup promote` here."
            raise CommandRefused("InvalidState", text)
        local.store.note_put(REPLACED_NOTE, None)
        local.replace(site, Site(own_keys=site.own_keys))
        local.apply_marks(COMMAND_MARKING_SECONDS)
