"""Restricts notification targets and KMS keys to the buckets of some accounts."""

from collections.abc import Iterable

from app.core.cluster.state import ClusterState


class Restrictions:
    """Entries have the form "RESOURCE ACCOUNT...", with names or ids of accounts. A resource without an entry is
    available to all. `owner` is always the canonical id of a bucket's owner."""

    def __init__(self, entries: Iterable[str] = ()) -> None:
        self._entries = [(resource, accounts) for resource, *accounts in map(str.split, entries)]

    def allows_target(self, state: ClusterState, arn: str, owner: str) -> bool:
        """Whether the account may use a notification target."""
        return _is_listed(state, owner, [accounts for name, accounts in self._entries if name == arn])

    def allows_key(self, state: ClusterState, key_name: str, owner: str) -> bool:
        """Whether the account may use a KMS key, by whichever of its names."""
        key = state.kms_key(key_name)
        return _is_listed(state, owner, [accounts for name, accounts in self._entries if state.kms_key(name) is key])


UNRESTRICTED = Restrictions()


def _is_listed(state: ClusterState, owner: str, lists: list[list[str]]) -> bool:
    if not lists:
        return True
    account = state.accounts.get(state.by_canonical_id.get(owner, ""))
    return account is not None and any(account.name in each or account.account_id in each for each in lists)
