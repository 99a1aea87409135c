"""Finds the users, keys and limits that a site would lose by following another one."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from app.core.cluster import AccessKey, ClusterState, User
from app.core.cluster.site import FOLLOWER
from app.core.cluster.state import ENTITY_FIELDS
from app.core.harm import DELETED, OUTDATED, UNREADABLE, UNRESTRICTED, Harm
from app.sites.identities import FollowedIdentities, access_keys, fetch_identities, secret_of
from app.sites.key_material import diverged_keys
from app.sites.link import SiteLink
from app.sites.local_site import LocalSite

_KEYS: Final = "access keys that the other site does not have"
_REVOKED: Final = "access keys that work at the other site, but were revoked here or never existed here"
_ENTITIES: Final = "accounts, users, groups, roles, policies, keys and limits that are different at the other site"
_KMS_KEYS: Final = "KMS keys that only this site has, so that their objects cannot be decrypted"
_MATERIAL: Final = (
    "KMS keys with a rotation that the other site lacks, so that objects written here since cannot be decrypted"
)


class IdentityDivergence:
    """Raises StoreError."""

    def __init__(self, local: LocalSite, link: SiteLink) -> None:
        self._local = local
        self._ours = local.state
        self._digest, theirs = fetch_identities(link, local.sealer)
        self._theirs = theirs or ClusterState()

    def harms(self) -> Iterator[Harm]:
        """If this site has changed nothing that the other lacks, the differences are the other's, and are allowed."""
        site = self._ours.site
        if site.role == FOLLOWER and site.identities == self._digest:
            return
        delivered = self._local.progress(site).identities
        is_unchanged = site.role != FOLLOWER and delivered == FollowedIdentities(self._local).digest(self._ours)
        ours = {key.access_key: key for key in access_keys(self._ours) if key.access_key not in site.own_keys}
        theirs = {key.access_key: key for key in access_keys(self._theirs) if key.access_key not in site.own_keys}
        for name in sorted(ours.keys() - theirs.keys()):
            yield Harm(DELETED, _KEYS, 1, (name,))
        for key in sorted(theirs.values(), key=lambda key: key.created_ms):  # the revoked before the new
            if key.active and not self._works_as(ours.get(key.access_key), key):
                yield Harm(UNRESTRICTED, _REVOKED, 1, (key.access_key,), allowed=is_unchanged)
        here = _entities(self._ours)
        there = _entities(self._theirs)
        differing = [name for name in here.keys() | there.keys() if here.get(name) != there.get(name)]
        differing += (
            f"access key {name}" for name in ours if name in theirs and ours[name].active > theirs[name].active
        )
        for name in sorted(differing):
            yield Harm(OUTDATED, _ENTITIES, 1, (name,), allowed=is_unchanged)
        for key_id, shared in diverged_keys(self._ours, self._theirs, self._local.sealer).items():
            yield Harm(UNREADABLE, _MATERIAL if shared else _KMS_KEYS, 1, (key_id,))

    def _works_as(self, ours: AccessKey | None, theirs: AccessKey) -> bool:
        sealer = self._local.sealer
        return ours is not None and ours.active and secret_of(ours, sealer) == secret_of(theirs, sealer)


def _entities(state: ClusterState) -> dict[str, object]:
    """By a name for the operator, and without what is sealed."""
    found: dict[str, object] = {f"limits of {scope}": limits for scope, limits in state.limits.items()}
    found |= {f"KMS key {key_id}": key.aliases for key_id, key in state.kms_keys.items() if key.enabled}
    for account in state.accounts.values():
        found[f"account {account.name}"] = account.canonical_id, account.email, account.display_name, account.disabled
        for kind, field_name in ENTITY_FIELDS.items():
            for name, entity in getattr(account, field_name).items():
                found[f"{kind} {account.name}/{name}"] = (
                    replace(entity, keys=()) if isinstance(entity, User) else entity
                )
    return found
