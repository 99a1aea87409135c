"""Simulates the access of the relevant principals to a bucket, under the current and a proposed policy.

A policy may allow some keys and not others. So each principal is asked about one key of every pattern that the policies
name, and about a key that none of them names.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from app.core import limits
from app.core.cluster import Account, ClusterState
from app.core.errors import S3Error
from app.core.model import Bucket
from app.core.policy.document import (
    BUCKET_POLICY,
    AttachedPolicy,
    Policy,
    parse_policy,
    replace_principals,
)
from app.core.policy.evaluation import is_public_policy
from app.core.policy.places import FaultPlace, fault_place, find_fault
from app.core.s3.acl import POLICY_CONFIG, public_access_block_of
from app.ports.cluster import Cluster
from app.services.auth.authentication import caller_of
from app.services.auth.principals import PrincipalTranslator
from app.services.auth.simulator import PolicySimulator, caller_of_arn
from app.services.context import ANONYMOUS_CALLER, Caller, RequestContext, RequestFacts, RequestTrace

ALL: Final = "all"
NONE: Final = "none"
ONLY: Final = "only"
EXCEPT: Final = "except"
ACTIONS: Final[Mapping[str, tuple[str, ...]]] = {
    "list": ("s3:ListBucket", "s3:ListBucketVersions"),
    "read": ("s3:GetObject", "s3:GetObjectVersion"),
    "write": ("s3:PutObject",),
    "delete": ("s3:DeleteObject", "s3:DeleteObjectVersion"),
}
"""Any one of the actions is sufficient: every object can also be addressed by its version id, which may be "null"."""
_UNNAMED_KEY: Final = "any-other-key-7f3a"
_EVERYTHING: Final = AttachedPolicy(
    "inline", "everything", '{"Version":"2012-10-17","Statement":{"Effect":"Allow","Action":"*","Resource":"*"}}'
)


class Extent(NamedTuple):
    """The keys to which a permission applies. `kind`: all, none, only (these patterns of keys) or except (these
    patterns)."""

    kind: str
    patterns: tuple[str, ...] = ()


class Access(NamedTuple):
    """A principal's access. `kind`: everybody, account, user or role. `own`: the principal is the caller. `elsewhere`:
    it also needs a permission of its own account, which is not known here. `now`, `after`: by the names in ACTIONS."""

    kind: str
    name: str
    arn: str
    own: bool
    elsewhere: bool
    now: Mapping[str, Extent]
    after: Mapping[str, Extent]


@dataclass(frozen=True, slots=True)
class AccessPreview:
    """The access that a bucket policy would grant.

    `fault`: why the policy is not valid; then nothing else is reported. `locks_out`: the caller could not change the
    policy again. `refused`: the policy is public, and the bucket's public access block refuses such policies.
    `others`: principals in the policies that were not asked about, such as sessions.
    """

    fault: FaultPlace | None = None
    locks_out: bool = False
    refused: bool = False
    access: tuple[Access, ...] = ()
    others: tuple[str, ...] = ()


class _Asked(NamedTuple):
    kind: str
    name: str
    arn: str
    caller: Caller
    elsewhere: bool = False


@dataclass(slots=True)
class _Named:
    """The principals in policies: ARNs, ids of accounts, and those that cannot be asked about."""

    arns: dict[str, None] = field(default_factory=dict)
    accounts: dict[str, None] = field(default_factory=dict)
    others: dict[str, None] = field(default_factory=dict)


class AccessPreviewer:
    """For processes with the metadata database."""

    def __init__(self, cluster: Cluster, simulator: PolicySimulator) -> None:
        self._cluster = cluster
        self._simulator = simulator
        self._principals = PrincipalTranslator(cluster)

    def preview(self, call: RequestContext, bucket: Bucket, policy: str | None, everyone: bool) -> AccessPreview:
        """The access of each principal. `policy`: instead of the bucket's own; "" for none, None for the bucket's own.
        `everyone`: about all accounts, not only the owner's and those that the policies name."""
        document = bucket.configs.get(POLICY_CONFIG)
        if policy is not None:
            document = None
            if policy:
                if fault := find_fault(policy, BUCKET_POLICY, bucket.name):
                    return AccessPreview(fault)
                try:
                    document = self._principals.names_to_ids(policy).encode()
                except S3Error as error:
                    return AccessPreview(fault_place(policy, error))
        changed = _with_policy(bucket, document)
        texts = [self._principals.ids_to_names(text) for text in _policy_texts(bucket, changed)]
        named = _named(texts)
        asked = self._asked(call.caller, bucket, named, everyone)
        patterns = _patterns([parse_policy(text, BUCKET_POLICY) for text in texts])
        context = call._replace(facts=RequestFacts(remote=call.facts.remote, secure=call.facts.secure))
        return AccessPreview(
            None,
            not self._may(context, changed, "s3:PutBucketPolicy"),
            document is not None and _is_refused(bucket, document),
            tuple(self._access(context, one, (bucket, changed), patterns) for one in asked),
            tuple(named.others),
        )

    def _access(
        self, call: RequestContext, asked: _Asked, buckets: tuple[Bucket, Bucket], patterns: tuple[str, ...]
    ) -> Access:
        own = asked.caller.identity.arn == call.caller.identity.arn
        context = call._replace(caller=asked.caller)
        now, after = ({name: self._extent(context, one, name, patterns) for name in ACTIONS} for one in buckets)
        return Access(asked.kind, asked.name, asked.arn, own, asked.elsewhere, now, after)

    def _extent(self, call: RequestContext, bucket: Bucket, name: str, patterns: tuple[str, ...]) -> Extent:
        def may(key: str = "") -> bool:
            return any(self._may(call, bucket, action, key) for action in ACTIONS[name])

        if name == "list":
            return Extent(ALL if may() else NONE)
        rest = may(_UNNAMED_KEY)
        different = tuple(each for each in patterns if may(_key_of(each, call.caller.identity.name)) is not rest)
        if not different:
            return Extent(ALL if rest else NONE)
        return Extent(EXCEPT if rest else ONLY, different)

    def _may(self, call: RequestContext, bucket: Bucket, action: str, key: str = "") -> bool:
        fresh = call._replace(stages=RequestTrace())
        return self._simulator.decide(fresh, action, bucket, key.encode()).allowed

    def _asked(self, caller: Caller, bucket: Bucket, named: _Named, everyone: bool) -> list[_Asked]:
        """Everybody, accounts, the caller, and the users and roles that the policies name."""
        state = self._cluster.state()
        owner = state.accounts.get(state.by_canonical_id.get(bucket.owner, ""))
        accounts = [owner] if owner else []
        accounts += [state.accounts[state.by_account_id[one]] for one in named.accounts if one in state.by_account_id]
        arns = [*([caller.identity.arn] if caller.identity.kind == "user" else []), *named.arns]
        found = [
            _Asked("everybody", "", "", ANONYMOUS_CALLER),
            *(_asked_account(one, everyone or one is owner) for one in accounts),
            *filter(None, (_asked_principal(state, arn, owner, everyone) for arn in arns)),
            *(_asked_account(one, True) for one in (state.accounts.values() if everyone else ())),
        ]
        return list({(one.kind, one.arn): one for one in found}.values())[: limits.ACCESS_PREVIEW_PRINCIPALS_MAX]


def _asked_account(account: Account, by_name: bool) -> _Asked:
    shown = account.name if by_name else account.account_id
    return _Asked("account", shown, f"arn:aws:iam::{account.account_id}:root", caller_of(account, None, ""))


def _asked_principal(state: ClusterState, arn: str, owner: Account | None, everyone: bool) -> _Asked | None:
    """A user or role. The policies that another account gives it are hidden from the bucket's owner: it is asked about
    as if they allowed everything."""
    account = state.accounts.get(state.by_account_id.get(arn.split(":")[4], ""))
    found = None if account is None else caller_of_arn(account, arn)
    if found is None:
        return None
    kind, _, name = arn.split(":", 5)[5].partition("/")
    elsewhere = account is not owner and not everyone
    if elsewhere:
        allowed = replace(found.identity, identity=(_EVERYTHING,), boundary=None, session=())
        found = found._replace(principal=allowed)
    return _Asked(kind, name, arn, found, elsewhere)


def _with_policy(bucket: Bucket, document: bytes | None) -> Bucket:
    configs = {name: value for name, value in bucket.configs.items() if name != POLICY_CONFIG}
    return replace(bucket, configs=configs if document is None else {**configs, POLICY_CONFIG: document})


def _policy_texts(*buckets: Bucket) -> list[str]:
    documents = dict.fromkeys(bucket.configs.get(POLICY_CONFIG, b"") for bucket in buckets)
    return [document.decode("utf-8", "surrogateescape") for document in documents if document]


def _is_refused(bucket: Bucket, document: bytes) -> bool:
    return public_access_block_of(bucket).policy and is_public_policy(parse_policy(document.decode(), BUCKET_POLICY))


def _named(texts: Iterable[str]) -> _Named:
    named = _Named()

    def note(kind: str, principal: str) -> str:
        account = re.fullmatch(r"(?:arn:aws[a-z-]*:iam::)?(\d{12})(?::root)?", principal)
        if kind == "AWS" and account:
            named.accounts[account[1]] = None
        elif kind == "AWS" and re.match(r"arn:aws[a-z-]*:iam::\d{12}:(user|role)/", principal):
            named.arns[principal] = None
        elif principal != "*":
            named.others[principal] = None
        return principal

    for text in texts:
        replace_principals(text, note)
    return named


def _patterns(policies: Iterable[Policy]) -> tuple[str, ...]:
    """The patterns of keys in the policies' resources, without the one for all keys."""
    found: dict[str, None] = {}
    for policy in policies:
        for statement in policy.statements:
            for resource in statement.resources or ():
                _, _, pattern = resource.text.partition("/")
                if pattern.strip("*"):
                    found[pattern] = None
    return tuple(found)[: limits.ACCESS_PREVIEW_KEYS_MAX]


def _key_of(pattern: str, user: str) -> str:
    """A key that the pattern matches."""
    key = re.sub(r"\$\{([^}]*)\}", lambda found: user if found[1].lower() == "aws:username" else found[1][:1], pattern)
    return key.replace("*", "x").replace("?", "x")
