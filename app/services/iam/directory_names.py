"""Finds the DNs that policies and mappings name, and the people whom a DN that no longer exists may have meant.

A group gets another DN when it is renamed or moved. A Deny that names the old DN must not stop applying.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cache, lru_cache
from typing import Final, NamedTuple

from app.core.cluster import Account, ClusterState, entity_arn
from app.core.cluster.state import policies_of_group
from app.core.errors import StoreError
from app.core.limits import DOCUMENTS_PARSED_MAX
from app.core.policy.claims import CHECKED_CLAIM, DN_CLAIMS, DN_KEYS, Claims, normal_ldap_value
from app.core.policy.conditions import canonical_key
from app.core.policy.inspection import denials_of, parse_any
from app.ports.identity import DirectorySearch, DirectoryUser
from app.services.iam.policy_review import account_policies

_PATTERN_MARKS: Final = ("*", "?", "${")


class NamedDn(NamedTuple):
    """A DN as a policy or mapping spells it. `claim`: groups or user."""

    claim: str
    dn: str


class Mention(NamedTuple):
    """The use of a DN. `restricts`: a person who no longer matches it could gain access."""

    name: NamedDn
    place: str
    restricts: bool


class Restricting(NamedTuple):
    """The DNs that restrict access. `is_complete`: the bucket policies could be read."""

    names: frozenset[NamedDn]
    is_complete: bool


class DirectoryNames:
    """The DNs in use. `bucket_policies()`: the name and text of each, from the database."""

    def __init__(
        self, state: Callable[[], ClusterState], bucket_policies: Callable[[], Iterable[tuple[str, str]]]
    ) -> None:
        self._state = state
        self._bucket_policies = bucket_policies
        self._in_state: tuple[ClusterState, list[Mention]] | None = None
        self._in_buckets: list[Mention] = []
        self.problem: str | None = None  # why the last call could not read the bucket policies

    def mentions(self) -> list[Mention]:
        """While the database is unreachable, the bucket policies that were read last are used, so that administrators
        can still sign in."""
        state = self._state()
        if self._in_state is None or self._in_state[0] is not state:
            self._in_state = state, [*_in_policies(account_policies(state)), *_in_mappings(state)]
        try:
            self._in_buckets = list(_in_policies(self._bucket_policies()))
            self.problem = None
        except StoreError as error:
            self.problem = f"the bucket policies cannot be read: {error}"
        return [*self._in_state[1], *self._in_buckets]

    def restricting(self) -> Restricting:
        """The DNs whose loss could widen access."""
        names = frozenset(mention.name for mention in self.mentions() if mention.restricts)
        return Restricting(names, self.problem is None)


def _in_policies(policies: Iterable[tuple[str, str]]) -> Iterator[Mention]:
    for place, text in policies:
        if "ldap:" in text.lower():  # parsing takes up to 6 ms
            yield from (Mention(name, place, restricts) for name, restricts in _in_policy(text))


@lru_cache(DOCUMENTS_PARSED_MAX)
def _in_policy(text: str) -> tuple[tuple[NamedDn, bool], ...]:
    policy = parse_any(text)
    return tuple(
        (NamedDn(condition.key.removeprefix("ldap:"), value), statement.allows is condition.negated)
        for statement in (policy.statements if policy else ())
        for condition in statement.conditions
        for value in (condition.values if condition.key in DN_KEYS else ())
        if "=" in value and not any(mark in value for mark in _PATTERN_MARKS)
    )


def _in_mappings(state: ClusterState) -> Iterator[Mention]:
    for account in state.accounts.values():
        for group in account.groups.values():
            for rule in group.external:
                written, _, dn = rule.partition("=")
                key = canonical_key(written.strip())
                if key in DN_KEYS and "=" in dn:
                    restricts = any(denials_of(policy.text) for policy in policies_of_group(account, group))
                    place = entity_arn(account.account_id, group)
                    yield Mention(NamedDn(key.removeprefix("ldap:"), dn.strip()), place, restricts)


def dn_lookup(search: DirectorySearch) -> Callable[[NamedDn], bool]:
    """Whether a DN exists. The directory is asked once for each."""
    return cache(lambda name: search.has_dn(name.dn, is_group=name.claim == "groups"))


def former_dns(
    entry: DirectoryUser,
    before: Claims,
    account: Account,
    restricting: Callable[[], Restricting],
    exists: Callable[[NamedDn], bool],
) -> dict[str, tuple[str, ...]]:
    """The claims that list missing DNs which may be former names of the person's groups or entry.

    `before`: the stored claims, empty for a person without a user.
    """
    now = {"groups": _by_normal_form(entry.groups), "user": _by_normal_form([entry.dn])}
    has_unknown_past = bool(before) and CHECKED_CLAIM not in before
    claims: dict[str, tuple[str, ...]] = {}
    for claim, missing_claim in DN_CLAIMS.items():
        had = _by_normal_form((*before.get(claim, ()), *before.get(missing_claim, ())))
        if had.keys() == now[claim].keys() and not has_unknown_past:
            continue
        names, is_complete = restricting()
        named = _by_normal_form(sorted(name.dn for name in names if name.claim == claim))
        others = {normal: dn for normal, dn in named.items() if normal not in now[claim]}
        suspects = _suspects(claim, others, now[claim].keys() - had.keys(), had)
        if has_unknown_past and now[claim]:
            unclaimed = {normal: dn for normal, dn in others.items() if not exists(NamedDn(claim, dn))}
            suspects |= _without_known_people(unclaimed, account) if claim == "user" else unclaimed
        if not is_complete:
            suspects = {normal: dn for normal, dn in had.items() if normal not in now[claim]} | suspects
        if missing := sorted(dn for dn in suspects.values() if not exists(NamedDn(claim, dn))):
            claims[missing_claim] = tuple(missing)
    if CHECKED_CLAIM in before or restricting().is_complete:
        claims[CHECKED_CLAIM] = ("true",)
    return claims


def _suspects(claim: str, named: Mapping[str, str], gained: set[str], had: Mapping[str, str]) -> dict[str, str]:
    """The named DNs that the person had. A group that is new for the person can have had any name, and a new entry can
    have had its name in another place."""
    first_parts = {normal.partition(",")[0] for normal in gained}
    return {
        normal: dn
        for normal, dn in named.items()
        if normal in had or (gained and claim == "groups") or normal.partition(",")[0] in first_parts
    }


def _without_known_people(dns: Mapping[str, str], account: Account) -> Mapping[str, str]:
    """Omit the DNs of suspended users, which cannot be the former DN of another user."""
    if not dns:
        return dns
    removed = (user.external for user in account.users.values() if user.external.removed)
    taken = _by_normal_form(dn for identity in removed for dn in identity.claims.get("user", ()))
    return {normal: dn for normal, dn in dns.items() if normal not in taken}


def _by_normal_form(dns: Iterable[str]) -> dict[str, str]:
    return {normal_ldap_value(dn): dn for dn in dns}
