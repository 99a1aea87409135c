"""Copies accounts, users, policies, access keys, KMS keys and limits from the primary, always as a whole.

Each site has its own master key. Secrets are encrypted again for each transfer, and once more by the follower.
"""

import os
from collections.abc import Callable, Collection, Iterator
from dataclasses import replace
from typing import Final

from gevent.lock import Semaphore

from app.adapters.cluster.backups import BackupFormat, size_in_command
from app.adapters.cluster.state_file import StateCodec, document_checksum
from app.adapters.kms.local import Sealer
from app.core.cluster import AccessKey, Account, ClusterState, KmsKey
from app.core.cluster.commands import EndFollowedImport
from app.core.cluster.site import Site
from app.core.errors import CommandRefused, Unavailable
from app.core.key_services import held_material
from app.core.limits import KMS_DELETION_DAYS_MIN
from app.services.cluster.backups import stage_restore
from app.sites.link import SiteLink
from app.sites.local_site import LocalSite

KEY_KEPT_MS: Final = KMS_DELETION_DAYS_MIN * 86_400_000
"""How long a follower keeps a KMS key after the primary has destroyed it."""


class FollowedIdentities:
    """The part of this site's control state that a follower gets."""

    def __init__(self, local: LocalSite) -> None:
        self._local = local
        self._codec = StateCodec()
        self._parts: tuple[object, ...] = ()
        self._digest = ""

    def digest(self, state: ClusterState) -> str:
        """The same in every process of this site. It is computed again only after a change."""
        parts = state.accounts, state.kms_keys, state.limits
        if not self._parts or any(new is not old for new, old in zip(parts, self._parts, strict=True)):
            self._digest = document_checksum(self._codec.encode(_followed_part(state)))[:32]
            self._parts = parts
        return self._digest

    def export(self, state: ClusterState, transfer_key: bytes) -> bytes:
        """A backup of that part, under another master key."""
        transfer = Sealer(transfer_key, os.urandom)
        contents = _resealed(_followed_part(state), self._local.sealer, transfer)
        return BackupFormat(transfer).encode(contents, self._local.now_ms())


def _followed_part(state: ClusterState) -> ClusterState:
    accounts = {
        name: _with_keys(account, lambda key: key, state.site.own_keys) if account.root else account
        for name, account in state.accounts.items()
    }
    return ClusterState(accounts=accounts, kms_keys=state.kms_keys, limits=state.limits)


def _with_keys(account: Account, convert: Callable[[AccessKey], AccessKey], omitted: Collection[str] = ()) -> Account:
    return replace(account, keys=tuple(convert(key) for key in account.keys if key.access_key not in omitted))


def _resealed(contents: ClusterState, old: Sealer, new: Sealer, omitted: Collection[str] = ()) -> ClusterState:
    """Without indices. `omitted`: access keys of accounts. Raises Corrupt."""

    def access_key(key: AccessKey) -> AccessKey:
        return replace(key, sealed_secret=new.seal(key.access_key, old.unseal(key.access_key, key.sealed_secret)))

    def account(one: Account) -> Account:
        users = {name: replace(user, keys=tuple(map(access_key, user.keys))) for name, user in one.users.items()}
        return replace(_with_keys(one, access_key, omitted), users=users)

    def material(key_id: str, number: int, sealed: bytes) -> bytes:
        if held_material(sealed) is not None:
            return sealed
        return new.seal_material(key_id, number, old.open_material(key_id, number, sealed))

    def kms_key(key: KmsKey) -> KmsKey:
        return replace(key, versions=tuple(material(key.key_id, *each) for each in enumerate(key.versions)))

    return ClusterState(
        accounts={name: account(one) for name, one in contents.accounts.items()},
        kms_keys={name: kms_key(key) for name, key in contents.kms_keys.items()},
        limits=contents.limits,
    )


def access_keys(state: ClusterState) -> Iterator[AccessKey]:
    """Of all accounts and users."""
    for account in state.accounts.values():
        yield from account.keys
        for user in account.users.values():
            yield from user.keys


def secret_of(key: AccessKey, sealer: Sealer) -> str:
    """Raises Corrupt."""
    return sealer.unseal(key.access_key, key.sealed_secret)


def fetch_identities(
    link: SiteLink, sealer: Sealer, known: str = "", omitted: Collection[str] = ()
) -> tuple[str, ClusterState | None]:
    """The primary's digest, and its identities under this site's master key; None if the digest is `known`."""
    transfer_key = os.urandom(32)
    digest, document = link.call("identities", transfer_key, known)
    if document is None:
        return digest, None
    transfer = Sealer(transfer_key, os.urandom)
    return digest, _resealed(BackupFormat(transfer).decode(document), transfer, sealer, omitted)


class IdentityCopier:
    """Puts the primary's identities in force at a follower. `omitted`: access keys whose secret is public.

    `prepare(contents)`: is called before the first import, which discards KMS material that the primary lacks."""

    def __init__(self, local: LocalSite, omitted: Collection[str], prepare: Callable[[ClusterState], object]) -> None:
        self._prepare = prepare
        self._local = local
        self._omitted = omitted
        self._turn = Semaphore()
        self._has_compared_keys = False  # an earlier release may have imported without that

    def ensure(self, link: SiteLink, site: Site, digest: str) -> None:
        """On return, the identities in force are at least as new as those of `digest`. Raises StoreError,
        CommandRefused."""
        local = self._local
        with self._turn:
            known = local.site.identities if self._has_compared_keys else ""
            if digest in ("", known):
                return
            digest, contents = fetch_identities(link, local.sealer, known, self._omitted)
            if contents is None:
                return
            if not local.site.identities:
                self._prepare(contents)
            try:
                is_shared = self._give_up_shared_keys(site, contents)
                if is_shared or digest != local.site.identities:
                    self._import(site, digest, contents)
                self._has_compared_keys = True
            except CommandRefused as error:
                if local.site.stamp == site.stamp:
                    raise
                raise Unavailable("the role of this site has changed during an import of users and keys") from error

    def _give_up_shared_keys(self, site: Site, contents: ClusterState) -> bool:
        """A key pair that the primary has too must not administer this site. Its name alone proves nothing, because an
        attacker there could disable the own keys with it. Returns whether there was one."""
        local = self._local
        state = local.state
        own = {key.access_key: key for key in access_keys(state) if key.access_key in state.site.own_keys}
        shared = [
            key.access_key
            for key in access_keys(contents)
            if key.access_key in own and secret_of(key, local.sealer) == secret_of(own[key.access_key], local.sealer)
        ]
        if shared and state.site.stamp == site.stamp:
            local.share_keys(state.site, shared)
        return bool(shared)

    def _import(self, site: Site, digest: str, contents: ClusterState) -> None:
        commands = self._local.commands
        restore_id = commands.identities.random(16).hex()
        pieces = stage_restore(commands, contents, size_in_command, restore_id, is_import=True)
        deletion_ms = commands.now_ms() + KEY_KEPT_MS
        commands.submit(
            lambda command_id: EndFollowedImport(command_id, restore_id, pieces, site.stamp, digest, deletion_ms)
        )
