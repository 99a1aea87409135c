"""Authorizes replication for the principal that saved the rules."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from app.core.errors import Missing
from app.core.model import Bucket, Version
from app.core.policy.action_keys import ActionKeys, attribute_keys
from app.core.s3.acl import grants_of
from app.core.s3.buckets import REPLICATION
from app.core.s3.encryption import KMS_SCHEMES
from app.core.s3.replication import Destination, ReplicationRule, active_rules
from app.ports.metadata import MetadataStore
from app.ports.remotes import RemoteStore
from app.services.auth.authentication import AccountDirectory
from app.services.auth.authorization import RequestedAction, evaluate
from app.services.context import Caller
from app.services.deferred.principals import RuleDenied, RulePrincipal, RulePrincipals
from app.services.replication.config import READ_ACTIONS, remote_use
from app.services.replication.sender import RouteBlocked


class ReplicationAccess:
    """Checks versions and routes.

    `own_store_for(caller)`: this store as a remote, for writes that were authorized for the caller.
    """

    def __init__(
        self,
        store: MetadataStore,
        directory: AccountDirectory,
        now_ms: Callable[[], int],
        own_store_for: Callable[[Caller], RemoteStore],
    ) -> None:
        self._store = store
        self._principals = RulePrincipals(directory)
        self._now_ms = now_ms
        self.account_id = directory.account_id
        self.own_store_for = own_store_for

    def authorize(self, source: Bucket, to: Destination, rule: ReplicationRule | None, version: Version) -> Caller:
        """Return the principal. Raises RouteBlocked if the whole route is denied, and RuleDenied if only this version
        is, which must not hold up the others."""
        try:
            principal = self._principals.of_config(source, REPLICATION.name, self._now_ms())
            _require_source(principal, source, to, version.key, version)
            if not to.remote:
                target = self._store.bucket_get(to.bucket)
                keys = _replica_keys(version, rule, target)
                for action in _write_actions(version):
                    principal.require([RequestedAction(target, action, version.key, keys=keys)])
        except Missing:
            raise RouteBlocked(f"NoSuchBucket: the destination {to.bucket} does not exist.") from None
        except RuleDenied:
            if reason := self.stop_reason(source, to):
                raise RouteBlocked(reason) from None
            raise
        return principal.call.caller

    def stop_reason(self, source: Bucket, to: Destination) -> str:
        """Why none of the rules for a destination is authorized for any version, or ""."""
        reason = ""
        for key in sorted({rule.prefix + b"*" for rule in active_rules(source) if rule.destination == to}):
            try:
                principal = self._principals.of_config(source, REPLICATION.name, self._now_ms())
                _require_source(principal, source, to, key, None)
                if not to.remote:
                    with suppress(Missing):
                        target = self._store.bucket_get(to.bucket)
                        principal.require([RequestedAction(target, "s3:ReplicateObject", key, any_object=True)])
            except RuleDenied as denied:
                reason = f"Replication is stopped: {denied.message} Restore the access, or save the rules again."
            else:
                return ""
        return reason


def _require_source(
    principal: RulePrincipal, source: Bucket, to: Destination, key: bytes, version: Version | None
) -> None:
    if to.remote and not principal.is_implied and not evaluate(principal.call, remote_use(to.remote)).allowed:
        raise RuleDenied(f"{principal.call.caller.identity.arn} lacks admin:UseRemote for {to.remote}.")
    if not principal.controls(source):
        reads = [RequestedAction(source, action, key, version, any_object=version is None) for action in READ_ACTIONS]
        principal.require(reads, is_granted=bool(to.remote))


def _write_actions(version: Version) -> tuple[str, ...]:
    if version.delete_marker:
        return ("s3:ReplicateDelete",)
    sets_tags = version.attributes.tags or any(version.attributes.replication.changed_ms)
    return ("s3:ReplicateObject", "s3:ReplicateTags") if sets_tags else ("s3:ReplicateObject",)


def _replica_keys(version: Version, rule: ReplicationRule | None, target: Bucket) -> ActionKeys:
    """Describe the replica, whose storage class and KMS key the rule chooses."""
    attributes, encryption = version.attributes, version.attributes.encryption
    if rule is not None:
        if encryption is not None and encryption.scheme in KMS_SCHEMES:
            encryption = encryption._replace(key_id=rule.kms_key)
        storage_class = rule.storage_class or attributes.storage_class
        attributes = replace(attributes, encryption=encryption, storage_class=storage_class)
    return attribute_keys(attributes, grants_of(version, target))
