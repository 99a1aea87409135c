"""Notices that the other site is a primary too, as after the rollback of a virtual machine.

A site that takes over records the term of the primary that it replaces. A term is never used again, so a primary in
that term is an old copy, and is made read-only. Without such proof, both sites only warn.
"""

import json
from collections.abc import Callable
from dataclasses import replace
from typing import Final, NamedTuple

from app.core.cluster.site import FOLLOWER, FORMER, PRIMARY, Site, SiteAddress
from app.core.errors import StoreError
from app.core.site_changes import REPLACED_NOTE
from app.runtime.telemetry.tolerated import warn_on_error
from app.services.isolation import is_isolated
from app.services.lookups import read_note
from app.sites.link import LinkRefused, SiteLink
from app.sites.local_site import LocalSite
from app.sites.messages import Hello, from_fields

WATCH_SECONDS: Final = 15.0
_SILENT_MS: Final = 20_000  # a follower reports every second
_RIVAL_NOTE: Final = "site/rival"
_RIVAL_MS: Final = 120_000  # for which an observation is reported
_REPLACED_MAX: Final = 20
_LINKS_MAX: Final = 2  # an address that hangs delays the others


class ReplacedPrimary(NamedTuple):
    """An element of REPLACED_NOTE. `successor`: the term that began. The other fields are those of Site."""

    term: str
    successor: str
    complete_ms: int
    url: str
    authorities: str
    sealed_key: str  # hexadecimal


def replaced_primaries(local: LocalSite) -> list[ReplacedPrimary]:
    """Newest first. Raises StoreError."""
    found: list[dict[str, object]] = read_note(local.store, REPLACED_NOTE, json.loads, [])
    return [from_fields(ReplacedPrimary, each) for each in found]


def record_takeover(local: LocalSite, follower: Site, successor: str, complete_ms: int) -> None:
    """Call it before a follower becomes the primary. The record has no effect until then. Raises StoreError."""
    peer = follower.peer
    new = ReplacedPrimary(follower.term, successor, complete_ms, peer.url, peer.authorities, follower.sealed_key.hex())
    kept = [new, *(each for each in replaced_primaries(local) if each.term != new.term)][:_REPLACED_MAX]
    local.store.note_put(REPLACED_NOTE, json.dumps([each._asdict() for each in kept]).encode())


def note_rival(local: LocalSite, text: str) -> None:
    """For the status of all gateways. Raises StoreError."""
    local.store.note_put(_RIVAL_NOTE, json.dumps([local.site.term, local.now_ms(), text]).encode())


def rival_of(local: LocalSite) -> str:
    """Why the other site may accept writes too; "" if nothing suggests that. Raises StoreError."""
    term, seen_ms, text = json.loads(read_note(local.store, _RIVAL_NOTE, bytes, b'["", 0, ""]'))
    is_current = term == local.site.term and abs(local.now_ms() - seen_ms) < _RIVAL_MS
    return str(text) if is_current and not local.site.is_read_only else ""


class RivalWatch:
    """Every gateway runs one. `warn(event, reason)` writes to the log."""

    def __init__(self, local: LocalSite, warn: Callable[[str, str], object]) -> None:
        self._local = local
        self._warn = warn

    def step(self) -> None:
        """While no follower reports, call the other site. Raises StoreError and CommandRefused."""
        local = self._local
        site = local.site
        if site.is_read_only or site.peer_role == FORMER or local.state.origin.is_copy or is_isolated(local.store):
            return
        if site.role and abs(local.now_ms() - (local.progress(site).contact_ms or site.since_ms)) < _SILENT_MS:
            return
        replaced = replaced_primaries(local)
        current = [(site.peer, site.sealed_key)] if site.peer.url else []
        earlier = [(SiteAddress(each.url, each.authorities), bytes.fromhex(each.sealed_key)) for each in replaced]
        for peer, sealed_key in list(dict.fromkeys([*current, *earlier]))[:_LINKS_MAX]:
            try:
                link = local.link(replace(site, peer=peer, sealed_key=sealed_key))
                found = link.hello()
            except LinkRefused:
                if (peer, sealed_key) in current:
                    note_rival(local, f"{peer.url} responds, but no longer knows this site")
            except StoreError:  # `follower_lagging` reports a site that is away
                continue
            else:
                if found.role == PRIMARY and found.term != site.term:  # with this term, it is this site
                    self._confront(link, peer, found, replaced)
                return

    def _confront(self, link: SiteLink, peer: SiteAddress, found: Hello, replaced: list[ReplacedPrimary]) -> None:
        local = self._local
        local.read_barrier()
        site = local.site
        if site.is_read_only:  # it has handed over meanwhile
            return
        note_rival(local, f"{peer.url} is a primary too")
        proof = next((each for each in replaced if each.term == found.term), None)
        if proof is None:
            with warn_on_error("other primary not warned", StoreError):
                link.call("rival")
            return
        link.call("demote", FORMER, site.term, proof.complete_ms, "", "")
        self._warn("other site made read-only", f"{peer.url} was a primary again, although this site had replaced it")
        local.store.note_put(_RIVAL_NOTE, None)
        if site.peer_role == FOLLOWER:
            local.change(site, peer_role="")
