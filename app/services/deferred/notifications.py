"""Decides whether the events of a bucket may be sent to a target."""

from collections.abc import Callable, Collection
from typing import NamedTuple

from app.core.cluster.restrictions import Restrictions
from app.core.errors import Missing
from app.core.model import Bucket
from app.core.s3.notifications import (
    EVENT_BRIDGE_TARGET,
    NOTIFICATION_CONFIG,
    NOTIFICATION_GRAMMAR,
    is_event_bridge,
    notification_rules,
    notification_targets,
)
from app.ports.metadata import MetadataStore
from app.services.auth.authentication import AccountDirectory
from app.services.auth.authorization import RequestedAction
from app.services.deferred.principals import RuleDenied, RulePrincipals


class NotificationAccess(NamedTuple):
    """Authorizes deliveries. `arns`: of the configured targets."""

    store: MetadataStore
    directory: AccountDirectory
    arns: Collection[str]
    restrictions: Restrictions
    now_ms: Callable[[], int]

    def denial(self, arn: str, name: str, owner: str, was_denied: bool = False) -> str:
        """Why events of the bucket with this name and owner must wait, or "". Raises StoreError.

        The last events of a removed rule or a deleted bucket are still delivered, unless they were denied before.
        """
        named, without_rule = arn, "The rule was removed while it was stopped." if was_denied else ""
        if arn == EVENT_BRIDGE_TARGET:
            arn = next(filter(is_event_bridge, self.arns), arn)
        if not self.restrictions.allows_target(self.directory.state(), arn, owner):
            return f"The bucket's account may not use {arn} (notification_target_accounts)."
        try:
            bucket = self.store.bucket_get(name)
        except Missing:
            return without_rule
        if bucket.owner != owner or (was_denied and named not in notification_targets(bucket)):
            return without_rule
        try:
            principal = RulePrincipals(self.directory).of_config(bucket, NOTIFICATION_CONFIG, self.now_ms())
            if not principal.controls(bucket):
                principal.require([RequestedAction(bucket, "s3:PutBucketNotification")])
        except RuleDenied as denied:
            return denied.message
        return ""

    def stop_reasons(self, bucket: Bucket) -> list[str]:
        """The denial for each target of the bucket. Raises StoreError."""
        rules = notification_rules(NOTIFICATION_GRAMMAR.parse_stored(bucket.configs[NOTIFICATION_CONFIG]))
        return [self.denial(arn, bucket.name, bucket.owner) for arn in sorted({rule.arn for rule in rules})]
