"""Reads the entries of LDAP users again, so that their keys and sessions follow the directory.

Only a complete response changes a user. An entry that is gone, disabled, expired or of unknown state suspends its user.
That deletes nothing, and is undone when the entry is in order again.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import cache
from typing import Final

from app.core.cluster import Account, User
from app.core.cluster.people import ExternalIdentity
from app.core.cluster.state import find_user
from app.core.errors import CommandRefused, StoreError, Unavailable
from app.core.foreign_text import inert
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.policy.claims import DN_CLAIMS, LDAP_PROVIDER
from app.ports.identity import DirectorySearch, IncompleteEntry, UserDirectory
from app.services.iam.directory_login import DirectoryRole, directory_identity
from app.services.iam.directory_names import DirectoryNames, Mention, NamedDn, Restricting, dn_lookup
from app.services.iam.external_users import ExternalUsers

_SHOWN_MAX: Final = 3


class DirectoryCheck:
    """Compares all LDAP users, and the DNs in policies and mappings, with the directory. `report` gets each user before
    a change, and the new statement."""

    def __init__(
        self,
        users: ExternalUsers,
        directory: UserDirectory | None,
        now_ms: Callable[[], int],
        report: Callable[[Account, User, ExternalIdentity], object],
        names: DirectoryNames,
        roles: tuple[DirectoryRole, ...] = (),
    ) -> None:
        self._users = users
        self._directory = directory
        self._now_ms = now_ms
        self._report = report
        self._names = names
        self._roles = roles
        self._missing: list[str] = []  # kept while the directory is unreachable
        self.conditions: list[Condition] = []

    def run(self) -> None:
        """Make two or three searches for each user who is not disabled and one for each DN, and update `conditions`."""
        due = [
            (account.name, user.unique_id)
            for account in self._users.cluster.state().accounts.values()
            for user in account.users.values()
            if user.external.provider == LDAP_PROVIDER and user.external.claims and not user.disabled
        ]
        try:
            problem = self._check_all(due)
        except (StoreError, CommandRefused) as error:
            problem = f"LDAP users keep their last known groups: {error}"
        conditions = [codes.DIRECTORY_UNCHECKED(inert(problem))] if problem else []
        if self._missing:
            text = (
                f"DNs that the directory does not have: {len(self._missing)}; {'; '.join(self._missing[:_SHOWN_MAX])}"
            )
            conditions.append(codes.DIRECTORY_DN_MISSING(inert(text)))
        self.conditions = conditions

    def _check_all(self, due: list[tuple[str, str]]) -> str | None:
        if self._directory is None:
            if due:
                raise Unavailable("ldap_url is not set on this node")
            return None
        mentions = self._names.mentions()
        if not (due or mentions or self._roles):
            self._missing = []
            return self._names.problem
        problems = []
        restricting = cache(self._names.restricting)
        with self._directory.searching() as search:
            for account_name, unique_id in due:
                account = self._users.cluster.state().accounts.get(account_name)
                if account is None or (user := find_user(account, unique_id)) is None:
                    continue
                try:
                    self._check(search, account, user, restricting)
                except IncompleteEntry as error:
                    problems.append(f"{user.name}: {error}")
            self._missing = self._missing_dns(search, mentions)
        if problems:
            return f"of the LDAP users, {len(problems)} cannot be checked, such as {problems[0]}"
        return self._names.problem

    def _missing_dns(self, search: DirectorySearch, mentions: list[Mention]) -> list[str]:
        exists = dn_lookup(search)
        lines = [f"{mention.name.dn} in {mention.place}" for mention in mentions if not exists(mention.name)]
        unmapped = (role.dn for role in self._roles if not any(exists(NamedDn(claim, role.dn)) for claim in DN_CLAIMS))
        return list(dict.fromkeys((*lines, *(f"{dn} in ldap_role_map" for dn in unmapped))))

    def _check(
        self, search: DirectorySearch, account: Account, user: User, restricting: Callable[[], Restricting]
    ) -> None:
        old = user.external
        asked_ms = self._now_ms()
        entry = search.find(old.name, old.subject)
        if entry is not None and not entry.refusal(asked_ms):
            # A lookup from before the entry was read could miss a renaming.
            identity = directory_identity(entry, account, asked_ms, restricting, dn_lookup(search))
        else:
            identity = replace(old, removed=True, stated_ms=max(asked_ms, old.stated_ms + 1))
        # A directory that is being loaded, or that hides its entries from ldap_bind_dn, also finds nothing.
        if entry is None and not old.removed and not search.has_users():
            raise Unavailable("the directory shows no user at all; check ldap_user_base and the rights of ldap_bind_dn")
        is_changed = identity.removed != old.removed or identity.condition_keys("") != old.condition_keys("")
        if self._users.update(account, user, identity) and is_changed:
            self._report(account, user, identity)
        if entry is not None and entry.unreadable:
            raise IncompleteEntry(f"access is suspended, because {entry.unreadable}")
