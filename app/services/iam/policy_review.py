"""Reports stored policies with keys that never have a value. The responses of S3 and IAM cannot carry a warning."""

import math
from collections.abc import Callable, Iterator
from functools import lru_cache
from itertools import chain
from typing import Final

import gevent

from app.core.cluster import ClusterState, Group, Role, User, entity_arn
from app.core.foreign_text import inert
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.limits import DOCUMENTS_PARSED_MAX
from app.core.s3.acl import POLICY_CONFIG
from app.ports.metadata import MetadataStore
from app.services.lookups import IdleGate, configured_buckets

REVIEW_SECONDS: Final = 60
_SHOWN_MAX: Final = 3


class PolicyReview:
    """Publishes the condition. An idle server reads nothing."""

    def __init__(self, store: MetadataStore, state: Callable[[], ClusterState], now_ms: Callable[[], int]) -> None:
        self._store = store
        self._state = state
        self._now_ms = now_ms
        self._gate = IdleGate(store)
        self._version = -1
        self.conditions: list[Condition] = []

    def run(self) -> None:
        """Update `conditions`. Raises StoreError."""
        state = self._state()
        if self._gate.is_idle(self._now_ms()) and state.version == self._version:
            return
        issuers = frozenset(name for account in state.accounts.values() for name in account.oidc_providers)
        policies = chain(account_policies(state), bucket_policies(self._store))
        lines = [f"{name}, {found}" for name, text in policies if (found := _first_finding(text, issuers))]
        message = f"policies with keys that never have a value: {len(lines)}; {'; '.join(lines[:_SHOWN_MAX])}"
        self.conditions = [codes.POLICY_KEY_ABSENT(inert(message))] if lines else []
        self._version = state.version
        self._gate.rest(math.inf)


def account_policies(state: ClusterState) -> Iterator[tuple[str, str]]:
    """The place and text of each policy in the control state."""
    for account in state.accounts.values():
        yield from ((entity_arn(account.account_id, each), each.text) for each in account.policies.values())
        yield from ((entity_arn(account.account_id, each), each.trust) for each in account.roles.values())
        holders: list[User | Group | Role] = [
            *account.users.values(),
            *account.groups.values(),
            *account.roles.values(),
        ]
        for holder in holders:
            for name, text in holder.inline.items():
                yield f"policy {name} of {entity_arn(account.account_id, holder)}", text


def bucket_policies(store: MetadataStore) -> Iterator[tuple[str, str]]:
    """The place and text of each bucket policy. Raises StoreError."""
    for bucket in configured_buckets(store, POLICY_CONFIG):
        yield f"bucket {bucket.name}", bucket.configs[POLICY_CONFIG].decode("utf-8", "replace")


@lru_cache(DOCUMENTS_PARSED_MAX)
def _first_finding(text: str, issuers: frozenset[str]) -> str:
    if "Condition" not in text and "${" not in text:
        return ""
    from app.core.policy.absent_keys import absent_keys  # many servers have no such policy

    gevent.sleep(0)  # parsing takes up to 6 ms
    return next(iter(absent_keys(text, issuers)), "")
