"""Decides which parameters and results of a request the audit log may contain.

Text is recorded only under a name that is listed here, so a new or misspelled secret is withheld.
tests/unit/api/test_audit_fields.py fails for a parameter that is in neither list.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

HIDDEN: Final = "(withheld)"


def folded(name: str) -> str:
    """One spelling for `secret_key`, `SecretKey` and `secret-key`; "Tags.member.1.Key" becomes "tags"."""
    return name.partition(".")[0].lower().removeprefix("x-amz-").replace("_", "").replace("-", "")


def _names(text: str) -> frozenset[str]:
    return frozenset(map(folded, text.split()))


RECORDED: Final = _names(
    # The admin API
    "access_key account account_id after alias allow arn base boundary bucket buckets canonical_id client_ids code "
    "compression content_type description destination display_name document dry_run duration email every filter force "
    "grpc_address hosts hours keep keep_undo key key_id keys kind lock metadata modified_before modified_since name "
    "new_name new_path new_username node_id nodes operation path paths policy prefix prefixes raft_address rates "
    "reason region remote remote_class remove_tags replaced service service_key snapshot status storage_class subject "
    "tags target_bucket thumbprints time to trust url username version version_id by devices from_nodes job root_user "
    "suggestions warnings "
    "add_external external issuer joined ldap_user left provider remove_external names address "
    "login_client_id login_scopes optional_claims subject_claim "
    # IAM and STS
    "FallbackRoleArns "
    "AccessKeyId AssumeRolePolicyDocument ClientID ClientIDList DurationSeconds GroupName LDAPUsername "
    "MaxSessionDuration NewGroupName OpenIDConnectProviderArn PermissionsBoundary PolicyArn PolicyArns PolicyDocument "
    "PolicyName RoleArn RoleName RoleSessionName SetAsDefault SourceIdentity TagKeys ThumbprintList TransitiveTagKeys "
    # MinIO's admin API
    "expiration group isGroup isRemove members newDescription newExpiration newPolicy newStatus policies quota "
    "quotatype size targetUser user userOrGroup "
    # S3
    "acl bucket-object-lock-enabled bypass-governance-retention copy-source copy-source-range grant-full-control "
    "grant-read grant-read-acp grant-write grant-write-acp id metadata-directive object-lock-legal-hold "
    "object-lock-mode object-lock-retain-until-date object-ownership objects partNumber rename-source "
    "server-side-encryption server-side-encryption-aws-kms-key-id server-side-encryption-customer-algorithm tagging "
    "tagging-directive transition-default-minimum-object-size uploadId website-redirect-location write-offset-bytes"
)
WITHHELD: Final = _names(
    "master_keys secret_key newSecretKey LDAPPassword WebIdentityToken token TokenCode SerialNumber ExternalId "
    "WebIdentityAccessToken login_client_secret "
    "ContextProvider IdentityCenterInstanceArn MaxSigninSessionDuration ResetMaxSigninSessionDuration "  # unused
    "authorities "  # certificates, with which a private key is easily pasted
    "sealed token_id "  # of a join token; its ID is recorded as `id` once it is known to be one
    "sealed_storage "  # shared settings
    "state"  # a declaration can contain keys; each of its changes has a record of its own
)
_URLS: Final = _names("url destination issuer")
_URL: Final = re.compile(r"(\w*:?//|)([^?#]*)(.*)", re.DOTALL)
_RESULTS: Final = _names(
    "access_key AccessKeyId arn counts delete-marker Expiration expires id job_id key_id name state undo_snapshot "
    "version version_id"
)


def audited_parameters(given: Mapping[str, Any]) -> dict[str, Any]:
    """The parameters as JSON values. That a secret was given remains visible."""
    return {name: _audited(folded(name), value) for name, value in given.items()}


def _audited(name: str, value: Any) -> Any:
    if name not in RECORDED:
        is_harmless = not value or (isinstance(value, int | float) and name not in WITHHELD)
        return value if is_harmless else HIDDEN
    if isinstance(value, bytes):
        return value.decode(errors="replace")
    if name in _URLS and isinstance(value, str):
        return _without_credentials(value)
    return list(value) if isinstance(value, Iterator | tuple) else value


def _without_credentials(url: str) -> str:
    scheme, place, query = _URL.findall(url)[0]
    if "@" in query:  # of a password with "?" or of a token with "@", so either side can be secret
        return f"{scheme}{HIDDEN}"
    user, _, host = place.rpartition("@")
    return f"{scheme}{user and HIDDEN + '@'}{host}{query and '?' + HIDDEN}"


def audited_result(response: Mapping[str, Any]) -> dict[str, Any]:
    """What identifies the things that a request created, from a response and the objects directly in it."""
    nested = [value for name, value in response.items() if isinstance(value, Mapping) and name != "tags"]
    return {
        name: value
        for values in (*nested, response)
        for name, value in values.items()
        if value and folded(name) in _RESULTS and (isinstance(value, str | int) or name == "counts")
    }
