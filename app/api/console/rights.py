"""What the signed-in user may do in S3 and IAM. Pages ask before they show a link or a button."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

from app.core.errors import S3Error
from app.core.policy.conditions import fill_template, parse_template
from app.core.policy.document import IDENTITY_POLICY, parse_policy
from app.core.policy.evaluation import Decision, Effect
from app.core.policy.s3_context import ResourceFacts, S3Context
from app.services.auth.authorization import AuthorizationRequest, evaluate
from app.services.context import RequestContext

_CONFIGURATIONS: Final = {
    "abac": "BucketAbac",
    "accelerate": "AccelerateConfiguration",
    "acl": "BucketAcl",
    "analytics": "AnalyticsConfiguration",
    "cors": "BucketCORS",
    "encryption": "EncryptionConfiguration",
    "intelligent-tiering": "IntelligentTieringConfiguration",
    "inventory": "InventoryConfiguration",
    "lifecycle": "LifecycleConfiguration",
    "logging": "BucketLogging",
    "metrics": "MetricsConfiguration",
    "notification": "BucketNotification",
    "object-lock": "BucketObjectLockConfiguration",
    "ownershipControls": "BucketOwnershipControls",
    "policy": "BucketPolicy",
    "publicAccessBlock": "BucketPublicAccessBlock",
    "replication": "ReplicationConfiguration",
    "requestPayment": "BucketRequestPayment",
    "tagging": "BucketTagging",
    "versioning": "BucketVersioning",
    "website": "BucketWebsite",
}
"""S3's subresource -> its actions, without Get or Put."""
_OF_SETTINGS: Final = ("DeleteBucket", *(verb + name for name in _CONFIGURATIONS.values() for verb in ("Get", "Put")))
_ACTIONS: Final = (
    *("ListBucket", "ListBucketVersions", "ListBucketMultipartUploads", "GetObject", "GetObjectVersion"),
    *("PutObject", "PutObjectTagging", "PutObjectVersionTagging", "PutObjectRetention", "PutObjectLegalHold"),
    *("DeleteObject", "DeleteObjectVersion", *_OF_SETTINGS),
)
_PATHS_AT_ONCE: Final = 250
_SCANS: Final = {"search": "admin:SearchObjects", "folder-sizes": "admin:GetFolderSizes"}


class Rights:
    """For one request. `ask(actions, paths)`: the allowed actions for each path, see GetOwnAccess."""

    def __init__(self, call: RequestContext, ask: Callable[[list[str], Sequence[str]], list[list[str]]]) -> None:
        self._call = call
        self._ask = ask
        self._known: dict[str, dict[str, bool]] = {}

    def at(self, bucket: str, key: str = "") -> dict[str, bool]:
        """Whether each action, such as "PutObject", is allowed on an object or in a folder."""
        path = f"{bucket}/{key}"
        if path not in self._known:
            (allowed,) = self._ask([f"s3:{action}" for action in _ACTIONS], [path])
            self._known[path] = {action: f"s3:{action}" in allowed for action in _ACTIONS}
        return self._known[path]

    def among(self, action: str, paths: Sequence[str], bucket: str = "") -> set[str]:
        """The paths on which an action is allowed. With `bucket`, they are its keys or folders."""
        found = set()
        for first in range(0, len(paths), _PATHS_AT_ONCE):
            some = paths[first : first + _PATHS_AT_ONCE]
            answers = self._ask([f"s3:{action}"], [f"{bucket}/{each}" if bucket else each for each in some])
            found |= {path for path, allowed in zip(some, answers, strict=True) if allowed}
        return found

    def setting(self, verb: str, bucket: str, subresource: str) -> bool:
        """Whether the user may Get or Put a configuration. `bucket`: "" for a new one. True for settings that are not
        part of S3."""
        if subresource not in _CONFIGURATIONS:
            return True
        action = verb + _CONFIGURATIONS[subresource]
        return self.at(bucket)[action] if bucket else self.anywhere(action)

    def has_settings(self, bucket: str, folder: str) -> bool:
        """Whether the Settings tab would show more than the versioning state."""
        return any(self.at(bucket, folder)[action] for action in _OF_SETTINGS if action != "GetBucketVersioning")

    def may_open(self, bucket: str, folder: str = "") -> bool:
        """Whether the user may list a folder, or one below it that their policies name."""
        if self.at(bucket, folder)["ListBucket"]:
            return True
        below = [path.partition("*")[0] for path in self.named_paths() if path.startswith(f"{bucket}/{folder}")]
        return bool(self.among("ListBucket", [path[: path.rfind("/") + 1] for path in below]))

    def may_scan(self, scan: str, bucket: str, folder: str) -> bool:
        """Whether the user may run "search" or "folder-sizes" in a folder."""
        is_denied = self.is_denied(_SCANS[scan], f"arn:aws:zapfs:::buckets/{bucket}/{scan}")
        return not is_denied and self.at(bucket, folder)["ListBucket"]

    def is_denied(self, action: str, resource: str, keys: Mapping[str, tuple[str, ...]] | None = None) -> bool:
        """For actions that need no Allow: whether a policy denies one. `keys`: its condition keys."""
        request = AuthorizationRequest(action, resource, self._call.caller.account_id, keys or {})
        return evaluate(self._call, request).effect is Effect.EXPLICIT_DENY

    def may_copy(self, bucket: str, key: str) -> bool:
        """Whether the user may read here, and write here or in a place that their policies name."""
        here = self.at(bucket, key)
        return here["GetObject"] and (here["PutObject"] or self.anywhere("PutObject"))

    def anywhere(self, action: str) -> bool:
        """Whether the user's own policies allow an S3 action on any resource that they name."""
        paths = ("*", *self.named_paths())  # a wildcard matches itself
        return any(self._decide(f"s3:{action}", f"arn:aws:s3:::{path}").allowed for path in paths)

    def on_self(self, action: str) -> bool:
        """Whether the user may call an IAM action, such as "CreateAccessKey", for their own user."""
        identity = self._call.caller.identity
        return identity.kind != "role" and self._decide(f"iam:{action}", identity.arn).allowed

    def named_paths(self) -> Iterator[str]:
        """The S3 resources in the user's Allow statements, as BUCKET/PATTERN with the values of variables."""
        principal = self._call.caller.identity
        context = S3Context(self._call.facts, principal, self._call.now_ms, ResourceFacts())
        for attached in (*principal.identity, *principal.session):
            try:
                statements = parse_policy(attached.text, IDENTITY_POLICY).statements
                named = [one.text for each in statements if each.allows for one in each.resources or ()]
                templates = [parse_template(text.partition(":s3:::")[2], True, False) for text in named]
            except (S3Error, ValueError):
                continue  # a policy that cannot be read allows nothing
            for template in templates:
                if path := "".join(map(str, fill_template(template, context) or ())):
                    yield path

    def _decide(self, action: str, resource: str) -> Decision:
        caller = self._call.caller
        return evaluate(self._call, AuthorizationRequest(action, resource, caller.account_id))
