"""Finds the person behind a credential, for the audit log."""

from app.core.cluster import ClusterState, sessions
from app.core.cluster.people import Person, person_of
from app.core.cluster.state import parent_user
from app.core.policy.claims import PERSON_KEY
from app.services.context import Caller

NO_PERSON = Person("", "", "")


def origin_of(caller: Caller, state: ClusterState) -> Person:
    """A user of ZapFS has the provider "iam:ACCOUNT", and its unique id as the subject."""
    identity, session = caller.identity, caller.session
    if session is not None and session.kind == sessions.REPLICATOR:
        return Person(*session.keys.get(PERSON_KEY, NO_PERSON))
    if person := person_of(identity):
        return person
    if not caller.account_id or identity.kind == "service":
        return NO_PERSON
    first = identity if session is None or identity.kind == "user" else (*session.chain, session.acts)[0]
    provider = f"iam:{first.account_id}"
    if first.kind not in (sessions.USER, sessions.ROOT):
        return NO_PERSON
    if first.kind == sessions.USER:
        account = state.accounts.get(state.by_account_id.get(first.account_id, ""))
        user = account.users.get(first.name) if account else None
        if account is None or user is None or user.unique_id != first.unique_id or not user.service.parent:
            return Person(provider, first.unique_id, first.name)
        if parent := parent_user(account, user):
            return Person(provider, parent.unique_id, parent.name)
    return Person(provider, first.account_id, "root")
