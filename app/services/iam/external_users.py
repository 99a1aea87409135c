"""Signs people in as users, and keeps what their provider states about them in the control state.

A sign-in writes only if the statement has changed, so people can sign in while the managers are unreachable or the disk
is full. Manual: docs/reference/external-identity.md.
"""

import re
from dataclasses import replace
from typing import Final

from app.core import limits
from app.core.cluster import Account, ClusterState, User
from app.core.cluster.commands import PutExternalUser
from app.core.cluster.identity_names import digest
from app.core.cluster.people import EXTERNAL_PATH, ExternalIdentity, Person
from app.core.cluster.sessions import USER, Party
from app.core.cluster.state import (
    EXTERNAL_USERS,
    find_user,
    group_names,
    is_identity_disabled,
    principal_of_user,
    why_not_admitted,
)
from app.core.errors import S3Error, Unavailable
from app.core.policy.claims import Claims
from app.core.policy.document import ACCOUNT_ARN
from app.services.context import CommandSubmitter
from app.services.iam.sts import SessionGrant, SessionOptions, seconds_of

_NOT_IN_NAMES: Final = re.compile(r"[^\w+=,.@-]+", re.ASCII)
_NAME_CHARS_MAX: Final = 64


def is_role_arn(role_arn: str) -> bool:
    """Whether a sign-in asks for a role. Without an ARN, or with that of an account, it asks for a user."""
    return bool(role_arn) and not ACCOUNT_ARN.fullmatch(role_arn)


def local_name(person: Person) -> str:
    """The person's name, if IAM's rules allow it for users and sessions; otherwise one that only this person gets."""
    is_valid = 1 < len(person.name) <= _NAME_CHARS_MAX and not _NOT_IN_NAMES.search(person.name)
    # Browsers remove ".." from a URL, so the console could not open or disable that user.
    return person.name if is_valid and person.name != ".." else _distinct_name(person)


def _distinct_name(person: Person) -> str:
    suffix = f"-{digest(person.key)}"
    return (_NOT_IN_NAMES.sub("-", person.name).strip("-") or "user")[: _NAME_CHARS_MAX - len(suffix)] + suffix


def refuse_disabled(state: ClusterState, account: Account, identity: ExternalIdentity) -> None:
    """Raises AccessDenied."""
    if is_identity_disabled(state, account, identity):
        raise S3Error("AccessDenied", f"The user {identity.name} is disabled. Ask an administrator to enable it.")


def user_grant(kind: str, account: Account, user: User, options: SessionOptions) -> SessionGrant:
    """The session of a sign-in. A longer duration than a working day is shortened."""
    most = limits.CONSOLE_SESSION_SECONDS
    party = Party(USER, account.account_id, account.created_ms, user.name, user.unique_id)
    return SessionGrant(kind, party, (), "", seconds_of(options.seconds and min(options.seconds, most), most, most))


class ExternalUsers:
    """Creates and updates external users. Raises CommandRefused, Unavailable, Full."""

    def __init__(self, commands: CommandSubmitter) -> None:
        self.cluster = commands.cluster
        self._commands = commands

    def account_of(self, account_arn: str) -> Account:
        """The account that a sign-in names by ID or name, and the operator's for "". The person chooses it, so no
        other account can attract a sign-in by mapping a group. Raises AccessDenied."""
        state, named = self.cluster.state(), ACCOUNT_ARN.fullmatch(account_arn)
        account = state.accounts.get(state.by_account_id.get(named[1], named[1])) if named else state.operator
        if account is None or account.disabled:
            raise S3Error("AccessDenied", "The account does not exist or is disabled.")
        return account

    def admit(self, account: Account, identity: ExternalIdentity) -> User | None:
        """The user of a verified person; None if no group admits the person. Raises AccessDenied for a disabled one.

        The statement must be complete. It is stored even if no group admits the person any more, which ends their keys.
        """
        refuse_disabled(self.cluster.state(), account, identity)
        key = identity.person.key
        user = find_user(account, key)
        if user is not None:
            self.update(account, user, identity)
        elif why_not_admitted(account, identity) or not self.cluster.state().all_nodes_read(EXTERNAL_USERS):
            return None
        else:
            self._create(account, identity)
        account = self.cluster.state().accounts.get(account.name, account)
        user = find_user(account, key)
        if user is None or _is_news(identity, user.external):
            raise Unavailable("this node has not yet received the user from the managers")
        refuse_disabled(self.cluster.state(), account, identity)
        return None if why_not_admitted(account, user.external) else user

    def admit_unstored(self, account: Account, identity: ExternalIdentity) -> tuple[User, Claims] | None:
        """At a read-only site, for a newer statement that changes no group or policy: the user, and the condition keys
        that the session must carry in place of the stored ones. Otherwise None."""
        user = find_user(account, identity.person.key)
        if not self.cluster.state().site.is_read_only or user is None or not _is_news(identity, user.external):
            return None
        stated = replace(user, external=identity)
        old, new = (principal_of_user(account, each) for each in (user, stated))
        if old.identity != new.identity or old.keys.keys() != new.keys.keys() or why_not_admitted(account, identity):
            return None
        if why_not_admitted(account, user.external) or group_names(account, user) != group_names(account, stated):
            return None
        return user, {key: values for key, values in new.keys.items() if values != old.keys[key]}

    def update(self, account: Account, user: User, identity: ExternalIdentity) -> bool:
        """Store a newer, different statement. Returns whether it was one."""
        if not _is_news(identity, user.external):
            return False
        changed = User(user.name, user.unique_id, user.created_ms, external=identity)
        self._commands.submit(lambda command_id: PutExternalUser(command_id, account.name, changed, ()))
        return True

    def _create(self, account: Account, identity: ExternalIdentity) -> None:
        unique_id = self._commands.unique_id("AIDA")
        user = User("", unique_id, self._commands.now_ms(), EXTERNAL_PATH, external=identity)
        names = (local_name(identity.person), _distinct_name(identity.person), unique_id)
        self._commands.submit(lambda command_id: PutExternalUser(command_id, account.name, user, names))


def _is_news(new: ExternalIdentity, old: ExternalIdentity) -> bool:
    """A token that is older than the stored statement must not bring back a membership."""
    return new.stated_ms >= old.stated_ms and replace(new, stated_ms=old.stated_ms) != old
