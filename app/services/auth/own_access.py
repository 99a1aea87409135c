"""Tells callers which S3 actions their policies allow, so that a client can offer only those.

No object is read, so the result reveals nothing about objects. It is advice: each request is authorized again.
"""

from collections.abc import Sequence
from typing import Final

from app.core.errors import Missing, S3Error
from app.core.model import Bucket
from app.core.policy.action_keys import NO_KEYS, listing_keys
from app.core.policy.document import OBJECT_ACTIONS
from app.core.policy.evaluation import Effect
from app.core.s3.acl import BUCKET_OWNER_ENFORCED, OBJECT_PERMISSION, ownership_of
from app.services.auth.authentication import AccountDirectory
from app.services.auth.authorization import (
    AccessEvaluator,
    Authorizer,
    BucketLookup,
    RequestedAction,
    applicable_policies,
    asks_for_object_tags,
    canonical_action,
)
from app.services.context import RequestContext

_LISTINGS: Final = ("s3:ListBucket", "s3:ListBucketVersions")
_NAMES_MAX: Final = 16  # tried in one folder


class OwnAccess:
    """For processes with the metadata database."""

    def __init__(self, store: BucketLookup, directory: AccountDirectory) -> None:
        self._store = store
        self._guard = Authorizer(store, directory)
        self._evaluator = AccessEvaluator(directory)

    def allowed(self, call: RequestContext, actions: Sequence[str], paths: Sequence[str]) -> list[list[str]]:
        """For each path, BUCKET/KEY or BUCKET/FOLDER/, the allowed actions. A missing bucket allows none."""
        places = [path.partition("/")[::2] for path in paths]
        buckets = {name: self._bucket(name) for name in {name for name, _ in places}}
        return [
            [action for action in actions if bucket and self._allows(call, bucket, canonical_action(action), key)]
            for bucket, key in ((buckets[name], key) for name, key in places)
        ]

    def _bucket(self, name: str) -> Bucket | None:
        try:
            return self._store.bucket_get(name) if name.isascii() else None
        except Missing:
            return None

    def _allows(self, call: RequestContext, bucket: Bucket, action: str, key: str) -> bool:
        if action.lower() not in OBJECT_ACTIONS:
            stated = listing_keys(key, "/") if action in _LISTINGS else NO_KEYS
            return self._guard.is_allowed(call, bucket, action, keys=stated)
        keys = [key] if key.rpartition("/")[2] else [key + name for name in _example_names(call, bucket)]
        if any(self._guard.is_allowed(call, bucket, action, each.encode()) for each in keys):
            return True
        return self._depends_on_object(call, RequestedAction(bucket, action, keys[0].encode())) and self._allows(
            call, bucket, "s3:ListBucket", key[: key.rfind("/") + 1]
        )

    def _depends_on_object(self, call: RequestContext, requested: RequestedAction) -> bool:
        """Whether the tags or the ACL of an object could allow what is denied without them."""
        has_acl = requested.action in OBJECT_PERMISSION
        if (has_acl or requested.action.endswith("Tagging")) and asks_for_object_tags(call, requested.bucket):
            return True
        if not has_acl or ownership_of(requested.bucket) == BUCKET_OWNER_ENFORCED:
            return False
        return self._evaluator.evaluate(call, requested).effect is Effect.IMPLICIT_DENY


def _example_names(call: RequestContext, bucket: Bucket) -> list[str]:
    """Names that stand for the objects of a folder: any name, and those that policies allow, such as *.jpg."""
    try:
        allowing = [each for policy in applicable_policies(call, bucket) for each in policy.statements if each.allows]
    except S3Error:
        allowing = []  # an unreadable policy denies everything
    names = [one.text.rpartition("/")[2] for each in allowing for one in each.resources or () if "/" in one.text]
    return list(dict.fromkeys(["*", *filter(None, names)]))[:_NAMES_MAX]
