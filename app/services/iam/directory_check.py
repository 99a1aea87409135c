"""Reads the entries of LDAP users again, so that their keys and sessions follow the directory.

Only a complete response changes a user. A removal deletes nothing, and is undone when the entry returns.
"""

from collections.abc import Callable
from dataclasses import replace

from app.core.cluster import Account, User
from app.core.cluster.people import ExternalIdentity
from app.core.cluster.state import find_user
from app.core.errors import CommandRefused, StoreError, Unavailable
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.policy.claims import LDAP_PROVIDER
from app.ports.identity import DirectorySearch, IncompleteEntry, UserDirectory
from app.services.iam.directory_login import directory_identity
from app.services.iam.external_users import ExternalUsers


class DirectoryCheck:
    """Compares all LDAP users with the directory. `report` gets each user before a change, and the new statement."""

    def __init__(
        self,
        users: ExternalUsers,
        directory: UserDirectory | None,
        now_ms: Callable[[], int],
        report: Callable[[Account, User, ExternalIdentity], object],
    ) -> None:
        self._users = users
        self._directory = directory
        self._now_ms = now_ms
        self._report = report
        self.conditions: list[Condition] = []

    def run(self) -> None:
        """Make two searches for each user who is not disabled, and update `conditions`."""
        due = [
            (account.name, user.unique_id)
            for account in self._users.cluster.state().accounts.values()
            for user in account.users.values()
            if user.external.provider == LDAP_PROVIDER and user.external.claims and not user.disabled
        ]
        try:
            problem = self._check_all(due) if due else ""
        except (StoreError, CommandRefused) as error:
            problem = str(error)
        text = f"LDAP users keep their last known groups: {problem}"
        self.conditions = [codes.DIRECTORY_UNCHECKED(text)] if problem else []

    def _check_all(self, due: list[tuple[str, str]]) -> str:
        if self._directory is None:
            return "ldap_url is not set on this node"
        problems = []
        with self._directory.searching() as search:
            for account_name, unique_id in due:
                account = self._users.cluster.state().accounts.get(account_name)
                if account is None or (user := find_user(account, unique_id)) is None:
                    continue
                try:
                    self._check(search, account, user)
                except IncompleteEntry as error:
                    problems.append(f"{user.name}: {error}")
        return f"{len(problems)} cannot be checked, such as {problems[0]}" if problems else ""

    def _check(self, search: DirectorySearch, account: Account, user: User) -> None:
        old, asked_ms = user.external, self._now_ms()
        entry = search.find(old.name, old.subject)
        if entry is not None and not entry.is_disabled:
            identity = directory_identity(entry, account, asked_ms)
        else:
            identity = replace(old, removed=True, stated_ms=max(asked_ms, old.stated_ms + 1))
        # A directory that is being loaded, or that hides its entries from ldap_bind_dn, also finds nothing.
        if entry is None and not old.removed and not search.has_users():
            raise Unavailable("the directory shows no user at all; check ldap_user_base and the rights of ldap_bind_dn")
        if self._users.update(account, user, identity):
            self._report(account, user, identity)
