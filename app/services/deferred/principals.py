"""Records who saved a bucket's rules, and evaluates that principal's current permissions.

Unlike a job, a rule is permanent configuration. It therefore belongs to the user or role, and survives the rotation of
an access key and the end of a session. The session's policies and tags continue to apply.

A record contains the digest of its rules, because releases up to 0.3.0 replace the rules and leave the record.
"""

import json
from collections.abc import Sequence
from dataclasses import asdict, replace
from functools import lru_cache
from hashlib import sha256
from typing import Final, NamedTuple

from app.core import limits
from app.core.cluster import ClusterState, find_access_key_holder, sessions
from app.core.cluster.people import person_keys
from app.core.cluster.sessions import Party, Session
from app.core.errors import Conflict, Missing, S3Error
from app.core.foreign_text import quoted
from app.core.model import Bucket
from app.core.policy.evaluation import Effect
from app.ports.metadata import MetadataStore
from app.services.auth.authentication import AccountDirectory, caller_of
from app.services.auth.authorization import AccessEvaluator, RequestedAction
from app.services.context import ANONYMOUS_CALLER, Caller, RequestContext, RequestFacts, RequestTrace
from app.services.deferred.submitters import Submitter, find_caller, request_facts, submitter_of

PRINCIPAL_SUFFIX: Final = "-principal"
"""A record is a bucket configuration whose kind is that of its rules with this suffix."""
_LONG_TERM: Final = "long-term"  # the kind of the session that stands for a user's access keys


class RuleDenied(S3Error):
    """The principal of a rule may not do the rule's work now."""

    def __init__(self, message: str) -> None:
        super().__init__("AccessDenied", message)


def principal_record(call: RequestContext, state: ClusterState, document: bytes) -> bytes:
    """The record that makes the caller the principal of a document. It contains no secret."""
    caller = call.caller
    if caller.account_id:
        session = caller.session or Session(_LONG_TERM, "-", "-", _party(caller, state), 1, 1)
        acts, *chain = (party._replace(access_key="", key_ms=0) for party in (session.acts, *session.chain))
        caller = caller._replace(session=replace(session, acts=acts, chain=tuple(chain)))
    submitter = submitter_of(call._replace(caller=caller), state)
    return json.dumps([_digest(document), asdict(submitter)], separators=(",", ":")).encode()


def put_named_record(store: MetadataStore, bucket: Bucket, kind: str, name: str, record: bytes) -> None:
    """Store the record of a named configuration, before the configuration itself. Records of deleted configurations
    are removed only when room is needed, so that a deletion cannot strip a concurrent save of its principal."""
    bucket_id, own, most = bucket.bucket_id, kind + PRINCIPAL_SUFFIX, 2 * limits.NAMED_CONFIGS_MAX
    try:
        store.config_put(bucket_id, own, name, record, most)
    except Conflict:
        recorded, used = (dict(store.configs_scan(bucket_id, each, "", most)) for each in (own, kind))
        for unused in recorded.keys() - used.keys():
            store.config_delete(bucket_id, own, unused)
        store.config_put(bucket_id, own, name, record, most)


def _party(caller: Caller, state: ClusterState) -> Party:
    account = state.accounts[state.by_account_id[caller.account_id]]
    if caller.identity.kind == "root":
        return Party(sessions.ROOT, account.account_id, account.created_ms)
    # By the key, because the identity of a service account is its parent.
    holder = find_access_key_holder(state, caller.access_key_id)
    if holder is None or holder[1] is None:
        raise S3Error("InvalidAccessKeyId")
    return Party(sessions.USER, account.account_id, account.created_ms, holder[1].name, holder[1].unique_id)


def _digest(document: bytes) -> str:
    return sha256(document).hexdigest()[:32]


@lru_cache(limits.DOCUMENTS_PARSED_MAX)
def _submitter(record: bytes, document: bytes) -> Submitter | None:
    """None if the record belongs to another document."""
    try:
        digest, fields = json.loads(record)
        return Submitter(**fields) if digest == _digest(document) else None
    except (ValueError, TypeError):
        raise RuleDenied("The record of the rule's principal is damaged.") from None


class RulePrincipal(NamedTuple):
    """The caller for which a rule acts.

    `is_implied`: no principal was recorded, so this is the bucket's account, which only an explicit Deny stops.
    """

    call: RequestContext
    evaluator: AccessEvaluator
    is_implied: bool

    def controls(self, bucket: Bucket) -> bool:
        """Whether this is a root user who can remove any denial on the bucket."""
        caller = self.call.caller
        return caller.root or (caller.canonical_id == bucket.owner and caller.identity.kind == "root")

    def require(self, choices: Sequence[RequestedAction], *, is_granted: bool = False) -> None:
        """Raises RuleDenied if one of the actions is denied, or if none is allowed and `is_granted` is false."""
        effects = [self.evaluator.evaluate(self.call, each).effect for each in choices]
        is_denied = Effect.EXPLICIT_DENY in effects
        if is_denied or not (is_granted or self.is_implied or Effect.ALLOW in effects):
            refused = choices[effects.index(Effect.EXPLICIT_DENY) if is_denied else 0]
            name = self.call.caller.identity.arn or "An anonymous caller"
            resource = quoted(refused.arn) if refused.key else refused.arn
            raise RuleDenied(f"{name} is not authorized to perform {refused.action} on {resource}.")


class RulePrincipals:
    """Finds principals in the control state held in memory. Raises RuleDenied if one was deleted or disabled."""

    def __init__(self, directory: AccountDirectory) -> None:
        self._directory = directory
        self._evaluator = AccessEvaluator(directory)
        self._state: ClusterState | None = None
        self._callers: dict[Submitter, Caller] = {}  # in that state

    def of_config(self, bucket: Bucket, kind: str, now_ms: int) -> RulePrincipal:
        """The principal of one of the documents in `bucket.configs`."""
        record = bucket.configs.get(kind + PRINCIPAL_SUFFIX)
        return self._resolve(bucket, _submitter(record, bucket.configs.get(kind, b"")) if record else None, now_ms)

    def of_named(
        self, store: MetadataStore, bucket: Bucket, kind: str, named: tuple[str, bytes], now_ms: int
    ) -> RulePrincipal:
        """The principal of a named configuration, given as name and document."""
        try:
            submitter = _submitter(store.config_get(bucket.bucket_id, kind + PRINCIPAL_SUFFIX, named[0]), named[1])
        except Missing:
            return self._resolve(bucket, None, now_ms)
        if submitter is None:  # the two are not stored in one transaction
            raise RuleDenied("The last change of the rule was interrupted, or was made by an older release.")
        return self._resolve(bucket, submitter, now_ms)

    def _resolve(self, bucket: Bucket, submitter: Submitter | None, now_ms: int) -> RulePrincipal:
        state = self._directory.state()
        if submitter is not None:
            caller, facts = self._caller(submitter, state), request_facts(submitter)
        else:
            account = state.accounts.get(state.by_canonical_id.get(bucket.owner, ""))
            if account is None or account.disabled:
                raise RuleDenied("The account that owns the bucket was deleted or disabled.")
            caller, facts = caller_of(account, None, ""), RequestFacts(secure=True)
        call = RequestContext(caller, "", now_ms, RequestTrace(), facts)
        return RulePrincipal(call, self._evaluator, submitter is None)

    def _caller(self, submitter: Submitter, state: ClusterState) -> Caller:
        if not submitter.account_id:
            return ANONYMOUS_CALLER
        if state is not self._state or len(self._callers) >= limits.DOCUMENTS_PARSED_MAX:
            self._state, self._callers = state, {}
        if submitter not in self._callers:
            caller = find_caller(submitter, state)
            if caller is None:
                raise RuleDenied(f"{submitter.arn}, which saved the rule, was deleted or disabled.")
            if caller.session is not None and caller.session.kind == _LONG_TERM:
                caller = caller._replace(
                    session=None, principal=replace(caller.identity, keys=person_keys(caller.identity))
                )
            self._callers[submitter] = caller
        return self._callers[submitter]
