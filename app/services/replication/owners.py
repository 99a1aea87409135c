"""Binds each local destination of a bucket to the account that owned it when the rules were saved.

Any account can take the name of a deleted bucket, and grant the rule's principal access to it.

The bindings are the value of ACTIVE_CONFIG: a JSON object from bucket names to canonical ids. Releases up to 0.3.0
ignore that value, and store `1` when they save rules.
"""

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any

from app.core import limits
from app.core.cluster.remotes import Remote
from app.core.errors import Missing
from app.core.model import Bucket, VersionRef
from app.core.s3.buckets import REPLICATION
from app.core.s3.replication import ACTIVE_CONFIG, Destination, active_rules, known_id, outcome_at
from app.ports.metadata import MetadataStore
from app.ports.remotes import NO_HEADERS, RemoteStore

AccountIdOf = Callable[[str], str]
"""The 12-digit id of the account with a canonical id; "" if there is none."""


def encode_owners(owners: Mapping[str, str]) -> bytes:
    """The value of ACTIVE_CONFIG for these canonical ids by bucket name."""
    return json.dumps(dict(owners), sort_keys=True).encode()


def bound_owners(source: Bucket) -> dict[str, str]:
    """The canonical ids by destination name. Empty if an earlier release saved the rules."""
    found = json.loads(source.configs.get(ACTIVE_CONFIG, b"1"))
    return found if isinstance(found, dict) else {}


def stop_reason(store: MetadataStore, source: Bucket, destination: Destination) -> str:
    """Why a bound local destination must receive nothing, or "". Raises StoreError."""
    owner = None if destination.remote else bound_owners(source).get(destination.bucket)
    target = None if owner is None else _find_bucket(store, destination.bucket)
    if target is None or target.owner == owner:
        return ""
    return (
        f"Replication is stopped: {target.name} does not belong to the account to which the rule is bound. Change the "
        f"destination, or set Destination.Account in the rule of {source.name} to accept the current owner."
    )


def bind_owners(store: MetadataStore, source: Bucket, account_id: AccountIdOf) -> Bucket:
    """Bind the rules that an earlier release saved, durably, and return the current bucket. Raises StoreError."""
    local = {rule.destination for rule in active_rules(source) if not rule.destination.remote}
    bound = bound_owners(source)
    new = {to.bucket: _intended_owner(store, source, to, account_id) for to in local if to.bucket not in bound}
    if not new:
        return source

    def amend(current: Bucket) -> Bucket:
        if any(current.configs.get(kind) != source.configs[kind] for kind in (REPLICATION.name, ACTIVE_CONFIG)):
            return current
        return replace(current, configs={**current.configs, ACTIVE_CONFIG: encode_owners(bound | new)})

    store.bucket_amend(source.bucket_id, amend)
    return store.bucket_get(source.name)


def _intended_owner(store: MetadataStore, source: Bucket, to: Destination, account_id: AccountIdOf) -> str:
    """The destination's owner if there is evidence that the rule was meant for that account, else the source's. The
    name may have changed hands before the upgrade."""
    target = _find_bucket(store, to.bucket)
    if target is None or target.owner == source.owner:
        return source.owner
    named = {rule.account for rule in active_rules(source) if rule.destination == to and rule.account}
    if target.created_ms < source.created_ms:  # and so it is older than the rule
        is_intended = True
    elif named:
        is_intended = named == {account_id(target.owner)}
    else:
        policy = target.configs.get("policy", b"")
        names_source = any(name and name.encode() in policy for name in (account_id(source.owner), source.owner))
        is_intended = names_source and not _had_predecessor(store, source, target)
    return target.owner if is_intended else source.owner


def _had_predecessor(store: MetadataStore, source: Bucket, target: Bucket) -> bool:
    """Whether one of the source's first versions appears to have been sent to an earlier bucket of that name."""
    for version in store.versions_scan(source.bucket_id, b"", None, None, limits.LIST_KEYS_MAX):
        if version.modified_ms < target.created_ms and known_id(outcome_at(version, Destination("", target.name))):
            try:
                store.version(target.bucket_id, version.key, VersionRef(version.seq, version.version_id))
            except Missing:
                return True
    return False


def _find_bucket(store: MetadataStore, name: str) -> Bucket | None:
    try:
        return store.bucket_get(name)
    except Missing:
        return None


@dataclass(frozen=True, slots=True)
class ExpectingOwner:
    """A RemoteStore whose calls fail unless their bucket belongs to one account when they arrive."""

    store: RemoteStore
    account_id: str

    @property
    def remote(self) -> Remote:
        return self.store.remote

    def call(self, operation: str, headers: Mapping[str, str] = NO_HEADERS, /, **parameters: Any) -> dict[str, Any]:
        """See RemoteStore.call."""
        return self.store.call(operation, {**headers, "x-amz-expected-bucket-owner": self.account_id}, **parameters)

    def open(self, **parameters: str) -> dict[str, Any]:
        """See RemoteStore.open. Reads are not restricted."""
        return self.store.open(**parameters)
