"""Finds the parts of a policy that ZapFS accepts and MinIO may reject, such as AWS's actions for ACLs.

The tables list what MinIO is known to accept, so anything unknown is reported.
"""

import re
from collections.abc import Iterator
from fnmatch import fnmatchcase
from typing import Any, Final

from app.core.policy.anonymous_access import Statement, as_list
from app.core.policy.document import LATEST


def _named(service: str, names: str) -> frozenset[str]:
    return frozenset(f"{service}:{name}" for name in names.split())


OBJECT_ACTIONS: Final = _named(
    "s3",
    "AbortMultipartUpload BypassGovernanceRetention DeleteObject DeleteObjectTagging DeleteObjectVersion "
    "DeleteObjectVersionTagging GetObject GetObjectAttributes GetObjectLegalHold GetObjectRetention GetObjectTagging "
    "GetObjectVersion GetObjectVersionAttributes GetObjectVersionForReplication GetObjectVersionTagging "
    "ListMultipartUploadParts PutObject PutObjectLegalHold PutObjectRetention PutObjectTagging "
    "PutObjectVersionTagging ReplicateDelete ReplicateObject ReplicateTags RestoreObject",
)
BUCKET_ACTIONS: Final = _named(
    "s3",
    "CreateBucket DeleteBucket DeleteBucketPolicy ForceDeleteBucket GetBucketLocation GetBucketNotification "
    "GetBucketObjectLockConfiguration GetBucketPolicy GetBucketPolicyStatus GetBucketTagging GetBucketVersioning "
    "GetEncryptionConfiguration GetLifecycleConfiguration GetReplicationConfiguration HeadBucket ListAllMyBuckets "
    "ListBucket ListBucketMultipartUploads ListBucketVersions ListenBucketNotification ListenNotification "
    "PutBucketNotification PutBucketObjectLockConfiguration PutBucketPolicy PutBucketTagging PutBucketVersioning "
    "PutEncryptionConfiguration PutLifecycleConfiguration PutReplicationConfiguration",
)
ADMIN_ACTIONS: Final = _named(
    "admin",
    "* AddUserToGroup AttachUserOrGroupPolicy CreatePolicy CreateServiceAccount CreateUser DataUsageInfo DeletePolicy "
    "DeleteUser DisableGroup DisableUser EnableGroup EnableUser GetBucketQuota GetGroup GetPolicy GetUser ListGroups "
    "ListServiceAccounts ListUserPolicies ListUsers Prometheus RemoveServiceAccount RemoveUserFromGroup ServerInfo "
    "SetBucketQuota StorageInfo UpdatePolicyAssociation UpdateServiceAccount",
)
_OPERATOR: Final = re.compile(
    r"(For(AllValues|AnyValue):)?String(Not)?(Equals(IgnoreCase)?|Like)|(Not)?IpAddress|Null|Bool|"
    r"(Numeric|Date)((Not)?Equals|(Less|Greater)Than(Equals)?)"
)
_COMMON_KEYS: Final = (
    _named("aws", "CurrentTime EpochTime Referer SecureTransport SourceIp UserAgent principaltype userid username")
    | _named("ldap", "groups user username")
    | _named("jwt", "aud email groups iss name preferred_username sub upn")
)
ACTIONS_BY_KEY: Final = {
    **dict.fromkeys(_named("s3", "delimiter max-keys prefix"), _named("s3", "ListBucket ListBucketVersions")),
    "s3:ExistingObjectTag": _named("s3", "DeleteObjectTagging GetObject GetObjectTagging PutObjectTagging"),
    "s3:RequestObjectTag": _named("s3", "PutObject PutObjectTagging"),
    "s3:x-amz-server-side-encryption": _named("s3", "GetObject PutObject"),
}


def doubtful_parts(document: Any, *, of_bucket: bool) -> Iterator[str]:
    """Describes each such part. `document`: one that `widening.statements_of` accepts."""
    if document.get("Version") != LATEST:
        yield f"a Version other than {LATEST}"
    if isinstance(document.get("Statement"), dict):
        yield "a Statement that is not a list"
    for statement in as_list(document.get("Statement") or []):
        actions = [str(action) for action in as_list(statement.get("Action") or statement.get("NotAction") or [])]
        resources = [str(arn) for arn in as_list(statement.get("Resource") or statement.get("NotResource") or [])]
        yield from (f"the action {action}" for action in actions if not _is_known(action, actions))
        if "*" in resources:
            yield 'the resource "*" in place of "arn:aws:s3:::*"'
        if of_bucket:
            yield from _bucket_statement_parts(statement, actions, resources)
        if "Condition" in statement:
            yield from _condition_parts(statement["Condition"], actions)


def _is_known(action: str, actions: list[str]) -> bool:
    """A statement has either administrative actions or those of S3."""
    if set(actions) <= ADMIN_ACTIONS or actions == ["kms:*"]:
        return True
    return any(fnmatchcase(known, action) for known in OBJECT_ACTIONS | BUCKET_ACTIONS)


def _bucket_statement_parts(statement: Statement, actions: list[str], resources: list[str]) -> Iterator[str]:
    if "NotAction" in statement:
        yield "NotAction"
    principal = statement.get("Principal")
    if principal != "*" and not (isinstance(principal, dict) and principal.keys() == {"AWS"} and principal["AWS"]):
        yield 'a Principal other than "*" or {"AWS": ...}'
    names_objects = any("/" in arn or "*" in arn for arn in resources)
    names_bucket = any("/" not in arn for arn in resources)
    for action in actions:
        is_on_objects = any(fnmatchcase(known, action) for known in OBJECT_ACTIONS)
        if not (names_objects if is_on_objects else names_bucket):
            yield f"{action} without a resource of its kind"


def _condition_parts(condition: Any, actions: list[str]) -> Iterator[str]:
    if not condition or not isinstance(condition, dict):
        yield "a Condition without operators"
        return
    for operator, keys in condition.items():
        if not (_OPERATOR.fullmatch(operator) and isinstance(keys, dict) and keys):
            yield f"the condition {operator}"
            continue
        for key in keys.keys() - _COMMON_KEYS:
            supported = ACTIONS_BY_KEY.get(key.partition("/")[0])
            if supported is None or not supported.issuperset(set(actions) - {"s3:*"}):
                yield f"the condition key {key} with these actions"
