"""Records who submitted a job or rule, and finds that caller, with its current permissions, in the control state."""

from dataclasses import dataclass, replace
from typing import Final

from app.core.cluster import AccessKey, ClusterState, find_access_key_holder, sessions
from app.core.cluster.people import person_of
from app.core.cluster.state import is_user_enabled
from app.services.auth.authentication import caller_of, caller_of_session
from app.services.context import Caller, RequestContext, RequestFacts

_NO_SECRET: Final = "-"  # noqa: S105 -- a session's document cannot omit the field


@dataclass(frozen=True, slots=True)
class Submitter:
    """Identifies the credentials that submitted a job; contains no secret.

    `owner`: identifies the user, or the role and session name, within the account. `session`: the document of temporary
    credentials without their secret, "" for a long-term key. `key_ms`: when a long-term key was created. `version`: of
    the control state. `remote` and the fields after it: as in RequestFacts, for policy conditions.
    """

    account_id: str
    owner: str
    arn: str
    access_key: str
    key_ms: int = 0
    session: str = ""
    version: int = 0
    remote: str = ""
    secure: bool = False
    auth_type: str = ""
    signature_version: str = ""


def submitter_of(call: RequestContext, state: ClusterState) -> Submitter:
    """The caller of a request."""
    caller, facts = call.caller, call.facts
    key = _long_term_key(state, caller.access_key_id) if caller.session is None else None
    return Submitter(
        account_id=caller.account_id,
        owner=owner_of(caller, state),
        arn=caller.identity.arn,
        access_key=caller.access_key_id,
        key_ms=0 if key is None else key.created_ms,
        session="" if caller.session is None else sessions.encode(replace(caller.session, secret=_NO_SECRET)).decode(),
        version=state.version,
        remote=facts.remote,
        secure=facts.secure,
        auth_type=facts.auth_type,
        signature_version=facts.signature_version,
    )


def owner_of(caller: Caller, state: ClusterState) -> str:
    """The same for all keys and sessions of a user; "" for the account's root user. A service account is distinct from
    its parent, and so is each external person, or else each session name, of a role."""
    if caller.session is not None:
        acts = caller.session.acts
        person = person_of(caller.identity)
        return (
            f"{acts.unique_id}:{person.key if person else caller.session.name}"
            if acts.kind == sessions.ROLE
            else acts.unique_id
        )
    _, user = find_access_key_holder(state, caller.access_key_id) or (None, None)
    if user is not None:
        return user.unique_id
    return "" if caller.principal is None else caller.principal.unique_id


def request_facts(submitter: Submitter) -> RequestFacts:
    """What policy conditions know of the job's requests: the address and transport of its submission."""
    return RequestFacts({}, submitter.remote, submitter.secure, submitter.auth_type, submitter.signature_version)


def find_caller(submitter: Submitter, state: ClusterState) -> Caller | None:
    """The submitter with the permissions that it has in `state`; None if it was deleted or disabled."""
    if submitter.session:
        return caller_of_session(state, sessions.decode(submitter.session.encode()))
    holder, key = find_access_key_holder(state, submitter.access_key), _long_term_key(state, submitter.access_key)
    if holder is None or key is None or not key.active or key.created_ms != submitter.key_ms:
        return None
    account, user = holder
    caller = caller_of(account, user, submitter.access_key)
    is_same = (account.account_id, owner_of(caller, state)) == (submitter.account_id, submitter.owner)
    if not is_same or account.disabled or (user is not None and not is_user_enabled(state, account, user)):
        return None
    return caller


def _long_term_key(state: ClusterState, access_key: str) -> AccessKey | None:
    holder = find_access_key_holder(state, access_key)
    if holder is None:
        return None
    account, user = holder
    return next((key for key in (user or account).keys if key.access_key == access_key), None)
