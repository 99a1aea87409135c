"""Every command of `zapfs admin`: its arguments, the request it sends, and its help.

A command is a value (AdminCommand), by subject and verb. A renamed verb keeps its old name in OLD_VERBS.
"""

import argparse
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from app.cli.admin.cluster_commands import CLUSTER_COMMANDS, DISK_COMMANDS, MANAGER_COMMANDS, STATUS
from app.cli.admin.declared_commands import APPLY, CREATE_BUCKET, EXPORT
from app.cli.admin.external_commands import EXTERNAL_ARGUMENTS, MAP_GROUP, OWN_KEY_COMMANDS, TEST_SIGN_IN
from app.cli.admin.health_commands import CHECK, LOSS_COMMANDS, OK_TO_STOP
from app.cli.admin.job_commands import JOB_ARGUMENTS, JOB_COMMANDS, RESTORE_TO_TIME, SNAPSHOT_JOB_COMMANDS
from app.cli.admin.live_commands import AUDIT_COMMANDS, BUCKET_USAGE, HISTORY, REQUESTS_COMMANDS, USAGE, WORK
from app.cli.admin.migration_commands import MIGRATION_COMMANDS
from app.cli.admin.migration_run import RUN_MIGRATION
from app.cli.admin.previews import format_access, format_effects, format_key_deletion, lifecycle_rules, refused_harm
from app.cli.admin.remote_commands import REMOTE_COMMANDS
from app.cli.admin.replication_commands import REPLICATION_COMMANDS
from app.cli.admin.search_commands import DU, FIND
from app.cli.admin.snapshot_commands import SNAPSHOT_COMMANDS
from app.cli.admin.spec import (
    AdminCommand,
    Arguments,
    RequestBody,
    fixed_body,
    given_fields,
    key_value_options,
    number_field,
    policy_document,
    preview_fields,
    read_file,
    read_json_file,
    tags_field,
)
from app.cli.admin.state_restore import RESTORE
from app.cli.admin.tier_commands import TIER_COMMANDS
from app.cli.output import format_import, import_failure, parse_size
from app.core.typed_text import decode_text

# --- help for subjects and arguments


SUBJECTS: Final[Mapping[str, str]] = {
    "account": "accounts, which own buckets; only the root account can manage them",
    "user": "users of an account",
    "group": "groups of users that share policies",
    "role": "roles, which grant temporary permissions",
    "own-key": "your access keys, after `zapfs login`",
    "oidc-provider": "OpenID Connect providers whose tokens can be used to assume roles",
    "policy": "managed policies of an account",
    "key": "access keys of users; for an account's own keys, use `account key`",
    "kms": "encryption keys for SSE-KMS",
    "bucket": "buckets, their usage and access; in a cluster, use a gateway (--endpoint)",
    "job": "jobs that delete, copy, move or tag many objects; in a cluster, use a gateway (--endpoint)",
    "snapshot": "snapshots of buckets and their schedules; in a cluster, use a gateway (--endpoint)",
    "limit": "quotas and rate limits of accounts and buckets",
    "cluster": "nodes, devices, storage classes and repair of a cluster",
    "disk": "disks of a single server",
    "loss": "objects that cannot be read; in a cluster, use a gateway (--endpoint)",
    "remote": "connections to other S3 servers",
    "replication": "replication of objects to local and remote buckets",
    "tier": "storage classes whose data is stored on a remote; in a cluster, use a gateway (--endpoint)",
    "migrate": "bucket migration from other S3 servers; in a cluster, use a gateway (--endpoint)",
    "gc": "garbage collection of unreferenced chunks",
    "lifecycle": "results and previews of a bucket's lifecycle rules",
    "master-key": "status and rotation of the master key, which encrypts stored secrets",
    "requests": "recent requests of a node; in a cluster, query each gateway (--endpoint)",
    "audit": "the audit log of a node",
}
ARGUMENTS: Final[Mapping[str, str]] = {
    "name": (
        "name of the item; for an access key, the name of its user; for an OIDC provider, the issuer URL without "
        "https://"
    ),
    "account": "act on this account instead of your own (root account only)",
    "file": "JSON policy file; for backup and restore, the backup file; for import, the other system's export",
    "declaration": "TOML file with buckets, users, groups and policies; in a cluster, send it to a gateway",
    "object_lock": "enable object lock and versioning; neither can be disabled later",
    "rules": "file with lifecycle rules, as aws-cli JSON or as XML (default: the bucket's current rules)",
    "new_policy": "JSON file with a bucket policy (default: the bucket's current policy)",
    "policy": "name of an inline policy",
    "arn": "ARN of a managed policy, such as arn:aws:iam::aws:policy/AmazonS3FullAccess",
    "user": "name of a user",
    "version": "version of the policy, such as v2",
    "key": "access key ID; for kms, the ID, alias or ARN of the key",
    "bucket": (
        "name of the bucket; for a tier, the remote bucket, in which {bucket} is replaced by the local bucket name"
    ),
    "snapshot": "name of the snapshot: lower-case letters, digits and hyphens",
    "other": "name of the snapshot to compare with (default: the live bucket)",
    "keep": "delete the snapshot after this time, such as 12h or 30d",
    "lock": "lock the snapshot for this time, such as 30d; this cannot be undone",
    "duration": "time from now, such as 12h or 30d; this cannot be undone",
    "every": "interval of the schedule, such as 15m, 1h or 1d",
    "locked": "lock each snapshot until it expires",
    "gateway": "node_id of the gateway",
    "service": "name of a key service, such as Vault, from the server's kms_services setting",
    "service_key": "name of the key in the key service",
    "url": "http://HOST:PORT or https://HOST:PORT of an S3 server",
    "secret_key_file": "file that contains the secret key, or - for standard input",
    "region": "region for request signatures (default: us-east-1)",
    "authorities": "file with CA certificates (PEM) to trust in addition to the system's",
    "requests": "maximum number of concurrent requests (default: 16)",
    "untried": "skip the test request to the remote",
    "failed": "only versions that a destination rejected",
    "remote": "name of the remote (zapfs admin remote list)",
    "archive": "require objects to be restored before they can be read",
    "remote_class": "storage class of the objects on the remote",
    "keep_names": (
        "store objects on the remote under their original keys instead of IDs; the remote bucket needs versioning"
    ),
    "hide_size": "make HEAD report a size of 0 while the data is on the remote, as Ceph does",
    "from": "name of a remote",
    "owner": "account that will own the buckets (default: the root account)",
    "paused": "serve the buckets, but copy only the objects that clients request until `migrate resume`",
    "force": "proceed even if some versions or bucket protections cannot be migrated",
    "what": "devices by number, or nodes by name (write node=12 for a numeric node name)",
    "storage_class": "name of the storage class, such as STANDARD",
    "redundancy": "number of copies, such as 3, or DATA+PARITY fragments, such as 4+2",
    "node_id": "node_id of a manager",
    "grpc_address": "HOST:PORT of the manager's control plane (grpc_bind)",
    "raft_address": "HOST:PORT of the manager's Raft log (raft_bind)",
    "replaced": "node_id of the manager to replace",
    "kind": "scope of the limits: account, bucket, or all for the total",
    "request_id": "the x-amz-request-id of the response",
    "principal": "ARN of a user, a role or an account's root user, or anonymous",
    "action": "an action, such as s3:GetObject",
    "resource": "ARN of a resource, such as arn:aws:s3:::BUCKET/KEY",
    "context": "a condition key, such as aws:SourceIp=10.0.0.1; can be repeated",
    "resource_policy": "file with a bucket policy to use instead of the bucket's own",
    "session_policy": "file with a session policy; can be repeated",
    "access_key": "access key ID (default: generated)",
    "secret_key": "secret key (default: generated); other users of this machine can see it in the process list",
    "account_id": "12-digit account ID (default: generated)",
    "canonical_id": "canonical ID of 64 hexadecimal digits, which S3 shows as the owner ID (default: generated)",
    "display_name": "name shown in listings",
    "email": "email address that identifies the account in ACLs",
    "path": "IAM path, such as /team/dev/",
    "path_prefix": "only entries whose path begins with this prefix",
    "boundary": "ARN of a managed policy to use as the permissions boundary",
    "description": "description",
    "session_seconds": "maximum session duration of the role, in seconds",
    "tag": "a tag; can be repeated",
    "to": "new name",
    "client_id": "an accepted audience; can be repeated",
    "thumbprint": "thumbprint of the issuer's certificate; can be repeated",
    "key_id": "ID of the key (default: generated)",
    "alias": "alias/NAME",
    "days": "for kms delete, days until the key is deleted; for scrub, days for one pass over all data",
    "rate": (
        "maximum bytes per second, such as 64MiB. For repair, rebalance and scrub, the limit applies to each host, "
        "and 0 restores the host's own setting. For a remote, it can apply to a time of day, such as 08:00-18:00=5MiB"
    ),
    "pause": "pause this task until --resume",
    "resume": "continue after --pause",
    "now": "start immediately",
    "waiting": "only devices that are waiting to be added; all of them if none is specified",
    "directory": "directories on the server's machine, each on a separate disk",
    "disk": "directory of a disk, as shown by `zapfs admin disk status`",
    "lost": "abandon the data on it, even if that may be the only copy",
    "by": "number of a replacement device; can be repeated",
    "root_user": "name of MinIO's root user, whose service accounts become administrators",
    "dry_run": "show what would happen without changing anything",
    "allow": "accept these kinds of harm, separated by commas; a refusal or a dry run names them",
    "compression": "zstd or none",
    "inline": "store objects up to this size in the database, such as 4KiB",
    "after": "continue from this marker, which the previous response returned",
    "seconds": "lifetime of the token, in seconds",
    "bytes": "maximum total size of all versions, such as 10GiB",
    "objects": "maximum number of versions",
    "requests_per_s": "maximum requests per second",
    "bytes_per_s": "maximum bytes per second in both directions, such as 64MiB",
    "last": "period to show, such as 5m, 24h or 7d",
    "prefix": "only objects whose keys begin with this prefix; for a tier, the key prefix on the remote",
    "operation": "an operation, such as GetObject",
    "status": "a status such as 404, a class such as 5xx, or error for 400 and above",
    "caller": "part of the caller's ARN, or the access key",
    "slower": "only requests that took at least this many seconds, such as 0.5",
    "since": "only entries at or after this time, such as 2026-01-31T08:00:00Z",
    "before": "only entries before this time, such as 2026-01-31T08:00:00Z",
    "order": "sort order: newest first or slowest first",
    "limit": "maximum number of entries",
    "older": "show the next page; pass the value printed at the end of the previous page",
    "reason": "reason to display during the pause",
    "lifecycle": "pause lifecycle rules too",
    "orphans": (
        "confirm that the database is the correct one; quarantined blobs are then deleted when their quarantine expires"
    ),
    "clock": "confirm that the date is correct; lifecycle rules and quarantine expiry then resume",
    "release_holds": "stop holding deleted data for the existing backups, which can then no longer restore it",
    "changes": "only actions that modify something",
    **JOB_ARGUMENTS,
    **EXTERNAL_ARGUMENTS,
}
CHOICES: Final[Mapping[str, tuple[str, ...]]] = {
    "kind": ("account", "bucket", "all"),
    "compression": ("zstd", "none"),
    "order": ("newest", "slowest"),
    "sort": ("key", "largest", "newest"),
}
"""Arguments that have one of these values."""
OLD_VERBS: Final[Mapping[str, Mapping[str, str]]] = {
    "user": {"put-boundary": "boundary", "delete-boundary": "unbound"},
    "role": {"put-boundary": "boundary", "delete-boundary": "unbound", "set-description": "describe"},
    "group": {"add-user": "add", "remove-user": "remove"},
    "policy": {"create-version": "update", "set-default-version": "default"},
    "cluster": {"add-devices": "add", "drain-devices": "drain", "remove-devices": "remove"},
    "bucket": {
        "storage-class": "profile",
        "set-storage-class": "put-profile",
        "delete-storage-class": "delete-profile",
    },
}
"""Subject -> verb -> its old name, which still works."""
_OLD_OPTIONS: Final = {"resume": "--go-on"}
METAVARS: Final[Mapping[str, str]] = {
    "silence": "CODE[:SUBJECT]",
    "unsilence": "CODE[:SUBJECT]",
    "for": "DURATION",
    "tag": "KEY=VALUE",
    "to": "NAME",
    "object": "KEY",
    "untag": "KEY",
    "to_bucket": "BUCKET",
    "to_prefix": "PREFIX",
    "keys_per_s": "NUMBER",
    **dict.fromkeys(("every", "keep", "lock"), "DURATION"),
    **dict.fromkeys(("metadata", "has_tag"), "KEY=VALUE"),
    "context": "KEY=VALUE",
    "secret_key_file": "FILE",
    "token_file": "FILE",
    "authorities": "FILE",
    "resource_policy": "FILE",
    "session_policy": "FILE",
}
EXIT_CODES_HELP: Final = (
    "exit codes: 0 success; 1 rejected or failed (see standard error); 2 invalid arguments; 3 server unreachable or "
    "busy"
)


# --- accounts and access keys


_KEY: Final = ("access_key", "secret_key")
_IDENTITY: Final = ("account_id", "canonical_id", "display_name", "email")
_ACCOUNT: Final = "/v1/accounts/{name}"


def _key_commands(path: str, make: Callable[..., AdminCommand], prefix: str = "") -> dict[str, AdminCommand]:
    """Commands for the access keys below a path."""
    one = path + "/{key}"
    commands = {
        "create": make(
            "create an access key; its secret is shown only once", "POST", path, ("name",), _KEY, given_fields(*_KEY)
        ),
        "list": make("list access keys, without their secrets", "GET", path, ("name",)),
        "activate": make("activate an access key", "PATCH", one, ("name", "key"), (), fixed_body(active=True)),
        "deactivate": make(
            "deactivate an access key; requests signed with it are rejected",
            "PATCH",
            one,
            ("name", "key"),
            (),
            fixed_body(active=False),
        ),
        "delete": make("delete an access key", "DELETE", one, ("name", "key")),
    }
    return {prefix + verb: command for verb, command in commands.items()}


_user_command: Final = partial(AdminCommand, account=True)


ACCOUNT_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "create": AdminCommand(
        "create an account with an access key",
        "POST",
        "/v1/accounts",
        ("name",),
        (*_KEY, *_IDENTITY),
        given_fields("name", *_KEY, *_IDENTITY),
    ),
    "list": AdminCommand(
        "list accounts",
        "GET",
        "/v1/accounts",
        columns=("name", "account_id", "canonical_id", "display_name", "email", "disabled", "created"),
    ),
    "show": AdminCommand("show an account with its own access keys", "GET", _ACCOUNT, ("name",)),
    "disable": AdminCommand(
        "disable an account; all its credentials are rejected",
        "PATCH",
        _ACCOUNT,
        ("name",),
        content=fixed_body(disabled=True),
    ),
    "enable": AdminCommand(
        "enable a disabled account", "PATCH", _ACCOUNT, ("name",), content=fixed_body(disabled=False)
    ),
    "delete": AdminCommand(
        "delete an account with its users, groups, roles and policies; its buckets are kept",
        "DELETE",
        _ACCOUNT,
        ("name",),
    ),
    **_key_commands(_ACCOUNT + "/access-keys", AdminCommand, "key "),
}
KEY_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    **_key_commands("/v1/iam/users/{name}/access-keys", _user_command),
    "used": _user_command(
        "show when the access keys of an account were last used on this node", "GET", "/v1/iam/access-keys/last-used"
    ),
}


# --- users, groups, roles and OpenID Connect providers


_COLUMNS: Final[Mapping[str, tuple[str, ...]]] = {
    "users": ("username", "path", "groups", "attached_policies", "inline_policies", "disabled", "created"),
    "groups": ("name", "path", "members", "attached_policies", "inline_policies", "disabled", "created", "external"),
    "roles": ("name", "path", "attached_policies", "inline_policies", "session_seconds_max", "created"),
}


def account_command(text: str, method: str, path: str, *names: str, **more: Any) -> AdminCommand:
    """A command for the caller's own account, or for the one that --account names."""
    return AdminCommand(text, method, path, names, account=True, **more)


def _user(given: Arguments) -> RequestBody:
    subject = {"subject": given["subject_id"]} if given["subject_id"] else {}
    return {
        "username": given["name"],
        **given_fields("path", "boundary", "provider")(given),
        **subject,
        **tags_field(given),
    }


def _user_change(given: Arguments) -> RequestBody:
    return {f"new_{field}": given[option] for option, field in (("to", "username"), ("path", "path")) if given[option]}


def _group_change(given: Arguments) -> RequestBody:
    return {f"new_{field}": given[option] for option, field in (("to", "name"), ("path", "path")) if given[option]}


def _role(given: Arguments) -> RequestBody:
    seconds = number_field(given, "session_seconds", "session_seconds_max")
    given_so = given_fields("name", "path", "boundary", "description")(given)
    return {**given_so, **tags_field(given), **seconds, "trust": read_json_file(given["file"])}


def _trust(given: Arguments) -> RequestBody:
    return {**policy_document(given), **number_field(given, "session_seconds", "session_seconds_max")}


def _provider(given: Arguments) -> RequestBody:
    lists = {"client_ids": given.get("client_id"), "thumbprints": given.get("thumbprint")}
    return {**given_fields("name")(given), **{name: found for name, found in lists.items() if found}}


def _audiences(given: Arguments) -> RequestBody:
    return {"client_ids": given.get("client_id") or [], "thumbprints": given.get("thumbprint") or []}


def _policy_holder_commands(plural: str, one: str) -> dict[str, AdminCommand]:
    """The commands that users, groups and roles have in common. `plural`: as in the path, such as users."""
    path = f"/v1/iam/{plural}/{{name}}"
    inline, attached = path + "/inline-policies", path + "/attached-policies/{arn}"
    blockers = {"users": "policies or access keys", "groups": "policies or members"}.get(plural, "policies")
    listed = AdminCommand(
        f"list {plural}",
        "GET",
        f"/v1/iam/{plural}",
        options=("path_prefix",),
        account=True,
        query=("path_prefix",),
        columns=_COLUMNS[plural],
    )
    return {
        "list": listed,
        "show": account_command(f"show a {one}", "GET", path, "name"),
        "delete": account_command(f"delete a {one} that has no {blockers}", "DELETE", path, "name"),
        "attach": account_command("attach a managed policy", "PUT", attached, "name", "arn"),
        "detach": account_command("detach a managed policy", "DELETE", attached, "name", "arn"),
        "policies": account_command("show all inline policies", "GET", inline, "name"),
        "show-policy": account_command("show an inline policy", "GET", inline + "/{policy}", "name", "policy"),
        "put-policy": account_command(
            "create or replace an inline policy",
            "PUT",
            inline + "/{policy}",
            "name",
            "policy",
            "file",
            content=policy_document,
        ),
        "delete-policy": account_command("delete an inline policy", "DELETE", inline + "/{policy}", "name", "policy"),
    }


def tag_command(plural: str) -> AdminCommand:
    """The command that replaces all tags."""
    path = f"/v1/iam/{plural}/{{name}}/tags"
    options = {"options": ("tag*",), "content": lambda given: {"tags": {}, **tags_field(given)}}
    return account_command("replace all tags", "PUT", path, "name", **options)


def _boundary_commands(plural: str) -> dict[str, AdminCommand]:
    """The commands that users and roles have in common."""
    path = f"/v1/iam/{plural}/{{name}}/boundary"
    return {
        "put-boundary": account_command(
            "set the permissions boundary", "PUT", path, "name", "arn", content=given_fields("arn")
        ),
        "delete-boundary": account_command("remove the permissions boundary", "DELETE", path, "name"),
        "tag": tag_command(plural),
    }


_USER: Final = "/v1/iam/users/{name}"
_MEMBER: Final = "/v1/iam/groups/{name}/members/{user}"
_PROVIDERS: Final = "/v1/iam/oidc-providers"

IDENTITY_COMMANDS: Final[Mapping[str, Mapping[str, AdminCommand]]] = {
    "user": {
        "create": account_command(
            "create a user; use `key create` to give it an access key",
            "POST",
            "/v1/iam/users",
            "name",
            options=("path", "boundary", "tag*", "provider", "subject_id"),
            content=_user,
        ),
        **_policy_holder_commands("users", "user"),
        **_boundary_commands("users"),
        "rename": account_command(
            "change the name (--to) or the path", "PATCH", _USER, "name", options=("to", "path"), content=_user_change
        ),
        "disable": account_command(
            "disable a user; its access keys and sessions are rejected",
            "PATCH",
            _USER,
            "name",
            content=fixed_body(disabled=True),
        ),
        "enable": account_command(
            "enable a disabled user",
            "PATCH",
            _USER,
            "name",
            content=fixed_body(disabled=False),
        ),
    },
    "group": {
        "create": account_command(
            "create a group", "POST", "/v1/iam/groups", "name", options=("path",), content=given_fields("name", "path")
        ),
        **_policy_holder_commands("groups", "group"),
        "rename": account_command(
            "change the name (--to) or the path",
            "PATCH",
            "/v1/iam/groups/{name}",
            "name",
            options=("to", "path"),
            content=_group_change,
        ),
        "disable": account_command(
            "disable a group; its members are denied everything",
            "PATCH",
            "/v1/iam/groups/{name}",
            "name",
            content=fixed_body(disabled=True),
        ),
        "enable": account_command(
            "enable a disabled group", "PATCH", "/v1/iam/groups/{name}", "name", content=fixed_body(disabled=False)
        ),
        "map": MAP_GROUP,
        "add-user": account_command("add a user to a group", "PUT", _MEMBER, "name", "user"),
        "remove-user": account_command("remove a user from a group", "DELETE", _MEMBER, "name", "user"),
    },
    "role": {
        "create": account_command(
            "create a role; FILE is its trust policy",
            "POST",
            "/v1/iam/roles",
            "name",
            "file",
            options=("path", "boundary", "description", "session_seconds", "tag*"),
            content=_role,
        ),
        **_policy_holder_commands("roles", "role"),
        **_boundary_commands("roles"),
        "trust": account_command(
            "replace the trust policy",
            "PUT",
            "/v1/iam/roles/{name}/trust",
            "name",
            "file",
            options=("session_seconds",),
            content=_trust,
        ),
        "set-description": account_command(
            "change the description",
            "PATCH",
            "/v1/iam/roles/{name}",
            "name",
            "description",
            content=given_fields("description"),
        ),
    },
    "oidc-provider": {
        "create": account_command(
            "add an OIDC provider",
            "POST",
            _PROVIDERS,
            "name",
            options=("client_id*", "thumbprint*"),
            content=_provider,
        ),
        "list": AdminCommand("list OIDC providers", "GET", _PROVIDERS, account=True),
        "show": account_command("show an OIDC provider", "GET", _PROVIDERS + "/{name}", "name"),
        "update": account_command(
            "replace the audiences and thumbprints of an OIDC provider",
            "PATCH",
            _PROVIDERS + "/{name}",
            "name",
            options=("client_id*", "thumbprint*"),
            content=_audiences,
        ),
        "delete": account_command("remove an OIDC provider", "DELETE", _PROVIDERS + "/{name}", "name"),
    },
}


# --- managed policies


_POLICIES: Final = "/v1/iam/policies"
_POLICY: Final = _POLICIES + "/{name}"


def _policy(given: Arguments) -> RequestBody:
    return {**given_fields("name", "path", "description")(given), **policy_document(given)}


POLICY_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "create": account_command(
        "create a managed policy",
        "POST",
        _POLICIES,
        "name",
        "file",
        options=("path", "description"),
        content=_policy,
    ),
    "list": AdminCommand(
        "list managed policies",
        "GET",
        _POLICIES,
        options=("path_prefix",),
        account=True,
        query=("path_prefix",),
        columns=("name", "arn", "default_version", "versions", "attached_to", "created"),
    ),
    "show": account_command("show a policy without its document", "GET", _POLICY, "name"),
    "delete": account_command("delete a policy that is not attached", "DELETE", _POLICY, "name"),
    "versions": account_command("show all versions of a policy", "GET", _POLICY + "/versions", "name"),
    "show-version": account_command(
        "show a version of a policy", "GET", _POLICY + "/versions/{version}", "name", "version"
    ),
    "create-version": account_command(
        "create a new version of a policy and make it the default",
        "POST",
        _POLICY + "/versions",
        "name",
        "file",
        content=lambda given: {**policy_document(given), "default": True},
    ),
    "set-default-version": account_command(
        "set the default version of a policy",
        "PUT",
        _POLICY + "/default",
        "name",
        "version",
        content=given_fields("version"),
    ),
    "delete-version": account_command(
        "delete a version other than the default", "DELETE", _POLICY + "/versions/{version}", "name", "version"
    ),
    "tag": tag_command("policies"),
}


# --- buckets: in a cluster, gateways serve these


_PROFILE: Final = "/v1/buckets/{bucket}/profile"

BUCKET_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "create": CREATE_BUCKET,
    "list": AdminCommand(
        "list buckets with the number and size of their objects",
        "GET",
        "/v1/buckets",
        columns=("name", "owner", "objects", "bytes", "part_bytes", "snapshot_bytes", "created"),
    ),
    "show": AdminCommand("show a bucket with its usage and limits", "GET", "/v1/buckets/{bucket}", ("bucket",)),
    "access": AdminCommand(
        "show the effective access to a bucket, with its current policy or a proposed one",
        "POST",
        "/v1/buckets/{bucket}/access-preview",
        ("bucket", "new_policy?"),
        content=lambda given: (
            {"policy": read_file(given["new_policy"], decode_text)} if given.get("new_policy") else {}
        ),
        shown=format_access,
    ),
    "usage": BUCKET_USAGE,
    "storage-class": AdminCommand(
        "show the storage class that the bucket uses for STANDARD", "GET", _PROFILE, ("bucket",)
    ),
    "set-storage-class": AdminCommand(
        "set the storage class that the bucket uses for STANDARD",
        "PUT",
        _PROFILE,
        ("bucket", "storage_class"),
        content=given_fields("storage_class"),
    ),
    "delete-storage-class": AdminCommand(
        "stop mapping STANDARD to another storage class in the bucket", "DELETE", _PROFILE, ("bucket",)
    ),
}


# --- encryption keys, limits, backups, configuration and tokens


_KMS: Final = "/v1/kms/keys"
_KMS_KEY: Final = _KMS + "/{key}"
_LIMIT: Final = "/v1/limits/{kind}/{name}"  # of all together there is one, without a name
_SIZES: Final = ("bytes", "bytes_per_s")
_COUNTS: Final = ("objects", "requests_per_s")


def _limits(given: Arguments) -> RequestBody:
    """All four limits; 0 is none."""
    counts = {name: number_field(given, name, name).get(name, 0) for name in _COUNTS}
    return {**counts, **{name: parse_size(given[name]) if given.get(name) else 0 for name in _SIZES}}


def _check_scope(given: Arguments) -> None:
    """Raises ValueError for a missing or needless name."""
    if bool(given["name"]) == (given["kind"] == "all"):
        raise ValueError(
            "the scope `all` does not take a name" if given["name"] else f"the name of the {given['kind']} is missing"
        )


KMS_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "create": AdminCommand(
        "create an encryption key",
        "POST",
        _KMS,
        (),
        ("key_id", "alias", "description", "service", "service_key"),
        given_fields("key_id", "alias", "description", "service", "service_key"),
    ),
    "list": AdminCommand(
        "list encryption keys",
        "GET",
        _KMS,
        columns=("key_id", "aliases", "state", "versions", "created", "service", "description"),
    ),
    "show": AdminCommand("show an encryption key", "GET", _KMS_KEY, ("key",)),
    "rotate": AdminCommand("rotate the key: new objects use new key material", "POST", _KMS_KEY + "/rotate", ("key",)),
    "move": AdminCommand(
        "rotate the key and protect the new key material with a key service, or with the master key if --service is "
        "omitted",
        "PUT",
        _KMS_KEY + "/holder",
        ("key",),
        ("service", "service_key"),
        given_fields("service", "service_key"),
    ),
    "enable": AdminCommand(
        "allow encryption and decryption with the key again",
        "PATCH",
        _KMS_KEY,
        ("key",),
        content=fixed_body(enabled=True),
    ),
    "disable": AdminCommand(
        "reject encryption and decryption with the key", "PATCH", _KMS_KEY, ("key",), content=fixed_body(enabled=False)
    ),
    "delete": AdminCommand(
        "disable the key and destroy it after a waiting period; its objects then become permanently unreadable",
        "DELETE",
        _KMS_KEY,
        ("key",),
        ("days", "dry_run!", "allow*"),
        lambda given: {**number_field(given, "days", "days"), **preview_fields(given)},
        format_key_deletion,
        failure=refused_harm,
    ),
}
LIMIT_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "list": AdminCommand("list quotas and rate limits", "GET", "/v1/limits"),
    "show": AdminCommand(
        "show the limits of an account, a bucket or the total", "GET", _LIMIT, ("kind", "name?"), check=_check_scope
    ),
    "set": AdminCommand(
        "replace the limits of an account, a bucket or the total; omitted limits become unlimited",
        "PUT",
        _LIMIT,
        ("kind", "name?"),
        (*_SIZES, *_COUNTS),
        _limits,
        check=_check_scope,
        bucket=lambda given: given["name"] if given["kind"] == "bucket" else "",
    ),
    "delete": AdminCommand("remove the limits", "DELETE", _LIMIT, ("kind", "name?"), check=_check_scope),
}
MASTER_KEY_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "status": AdminCommand("show how many secrets each master key encrypts", "GET", "/v1/master-key"),
    "reseal": AdminCommand(
        "re-encrypt secrets with the current master key; repeat until none are left", "POST", "/v1/master-key/reseal"
    ),
}
GC_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "status": AdminCommand("show pending garbage, the quarantine and any pauses", "GET", "/v1/gc"),
    "pause": AdminCommand(
        "stop deleting data until `gc resume`; deleted objects continue to use space",
        "POST",
        "/v1/gc/pause",
        options=("reason", "lifecycle!"),
        content=given_fields("reason", "lifecycle"),
    ),
    "resume": AdminCommand(
        "resume garbage collection; an automatic pause requires --orphans or --clock",
        "POST",
        "/v1/gc/resume",
        options=("orphans!", "clock!", "release_holds!"),
        content=given_fields("orphans", "clock", "release_holds"),
    ),
    "run": AdminCommand(
        "collect garbage now without waiting for gc_grace_s; data released in the last few seconds is kept",
        "POST",
        "/v1/gc",
    ),
}
LIFECYCLE_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "status": AdminCommand("show what each rule did in the last pass", "GET", "/v1/lifecycle/{bucket}", ("bucket",)),
    "dry-run": AdminCommand("show what the rules would do now", "POST", "/v1/lifecycle/{bucket}/dry-run", ("bucket",)),
    "preview": AdminCommand(
        "count the objects that a set of rules would affect, before you apply it",
        "POST",
        "/v1/buckets/{bucket}/lifecycle-preview",
        ("bucket", "rules?"),
        content=lifecycle_rules,
        shown=format_effects,
    ),
}
BACKUP: Final = AdminCommand(
    "save an encrypted backup of accounts, policies and the cluster layout to a new file",
    "POST",
    "/v1/backup",
    ("file",),
    saves="file",
)
BACKUPS: Final = AdminCommand("list scheduled control state backups", "GET", "/v1/backups")
IMPORT: Final = AdminCommand(
    "import users, groups, policies and keys from a MinIO, SeaweedFS or AWS export",
    "POST",
    "/v1/iam/import",
    ("file",),
    ("dry_run!", "root_user"),
    shown=format_import,
    failure=import_failure,
    account=True,
    query=("dry_run", "root_user"),
    sends="file",
)
CONFIG: Final = AdminCommand("show the settings of the server, without secrets", "GET", "/v1/config")
API: Final = AdminCommand("show the OpenAPI document of the admin API", "GET", "/v1/openapi.json")
TOKEN: Final = AdminCommand(
    "create a bearer token for the admin API, for ZAPFS_TOKEN or an Authorization header",
    "POST",
    "/v1/tokens",
    (),
    ("seconds",),
    lambda given: number_field(given, "seconds", "seconds"),
    shown=lambda answer: [answer["token"]],
)


# --- explanations of access decisions


def _question(given: Arguments) -> RequestBody:
    content: dict[str, Any] = dict(given_fields("principal", "action", "resource")(given))
    if context := key_value_options(given, "context"):
        content["context"] = context
    if given.get("resource_policy"):
        content["resource_policy"] = read_json_file(given["resource_policy"])
    if given.get("session_policy"):
        content["session_policies"] = [read_json_file(file) for file in given["session_policy"]]
    return content


SIMULATE: Final = AdminCommand(
    "show whether a request would be allowed, and by which policy",
    "POST",
    "/v1/iam/simulate",
    ("principal", "action", "resource"),
    ("context*", "resource_policy", "session_policy*"),
    _question,
    account=True,
)
REQUEST: Final = AdminCommand(
    "show the caller, access decision and timing of a recent request; in a cluster, use the gateway that served it",
    "GET",
    "/v1/requests/{request_id}",
    ("request_id",),
)


ADMIN_COMMANDS: Final[Mapping[str, Mapping[str, AdminCommand]]] = {
    "account": ACCOUNT_COMMANDS,
    **IDENTITY_COMMANDS,
    "policy": POLICY_COMMANDS,
    "key": KEY_COMMANDS,
    "own-key": OWN_KEY_COMMANDS,
    "kms": KMS_COMMANDS,
    "bucket": {**BUCKET_COMMANDS, "restore": RESTORE_TO_TIME},
    "snapshot": {**SNAPSHOT_COMMANDS, **SNAPSHOT_JOB_COMMANDS},
    "job": JOB_COMMANDS,
    "limit": LIMIT_COMMANDS,
    "cluster": {**CLUSTER_COMMANDS, "ok-to-stop": OK_TO_STOP, **MANAGER_COMMANDS},
    "disk": DISK_COMMANDS,
    "loss": LOSS_COMMANDS,
    "remote": REMOTE_COMMANDS,
    "replication": REPLICATION_COMMANDS,
    "tier": TIER_COMMANDS,
    "migrate": {"run": RUN_MIGRATION, **MIGRATION_COMMANDS},
    "lifecycle": LIFECYCLE_COMMANDS,
    "gc": GC_COMMANDS,
    "master-key": MASTER_KEY_COMMANDS,
    "requests": REQUESTS_COMMANDS,
    "audit": AUDIT_COMMANDS,
}
SINGLE_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "check": CHECK,
    "status": STATUS,
    "backup": BACKUP,
    "backups": BACKUPS,
    "restore": RESTORE,
    "import": IMPORT,
    "apply": APPLY,
    "export": EXPORT,
    "config": CONFIG,
    "api": API,
    "token": TOKEN,
    "request": REQUEST,
    "simulate": SIMULATE,
    "test-sign-in": TEST_SIGN_IN,
    "history": HISTORY,
    "usage": USAGE,
    "work": WORK,
    "find": FIND,
    "du": DU,
}
_GROUPS: Final = {
    "key": "access keys of the account itself",
    "manager": "managers of the cluster",
    "schedule": "schedules that take and delete snapshots",
}
_FORM: Final = argparse.RawDescriptionHelpFormatter


def find_command(given: argparse.Namespace) -> AdminCommand:
    """The command that was given."""
    return ADMIN_COMMANDS[given.subject][given.verb] if given.verb else SINGLE_COMMANDS[given.subject]


def add_commands(
    subjects: "argparse._SubParsersAction[argparse.ArgumentParser]", common: argparse.ArgumentParser
) -> None:
    """Add a parser for every command; "manager add" is the verb add of the group manager."""
    for subject, commands in ADMIN_COMMANDS.items():
        parser = subjects.add_parser(subject, help=SUBJECTS[subject], description=SUBJECTS[subject])
        verbs = parser.add_subparsers(dest="verb", required=True, metavar="VERB")
        groups: dict[str, Any] = {}
        for verb, command in commands.items():
            group, _, last = verb.rpartition(" ")
            if group and group not in groups:
                found = verbs.add_parser(group, help=_GROUPS[group])
                groups[group] = found.add_subparsers(required=True, metavar="VERB")
            names = [last, *filter(None, [OLD_VERBS.get(subject, {}).get(verb)])]
            _add_command(groups.get(group, verbs), names, command, common).set_defaults(verb=verb)
    for subject, command in SINGLE_COMMANDS.items():
        _add_command(subjects, [subject], command, common).set_defaults(verb="")


def _add_command(
    verbs: "argparse._SubParsersAction[argparse.ArgumentParser]",
    names: list[str],
    command: AdminCommand,
    common: argparse.ArgumentParser,
) -> argparse.ArgumentParser:
    """The parser of one command. `names`: its name, then old ones."""
    parser = verbs.add_parser(
        names[0],
        aliases=names[1:],
        parents=[common],
        help=command.text,
        description=f"{command.text[0].upper()}{command.text[1:]}.",
        epilog=f"request: {command.method} {command.path}\n\n{command.exit_codes or EXIT_CODES_HELP}",
        formatter_class=_FORM,
    )
    helps = {**ARGUMENTS, **command.helps}
    for argument in command.names:
        plain = argument.rstrip("?*")
        many = argument[-1] if argument[-1] in "?*" else None
        parser.add_argument(plain, nargs=many, metavar=plain.upper(), choices=CHOICES.get(plain), help=helps[plain])
    for option in command.options:
        _add_option(parser, option, helps)
    if command.account:
        parser.add_argument("--account", metavar="NAME", help=ARGUMENTS["account"])
    if command.settled is not None:
        parser.add_argument(
            "--wait",
            action="store_true",
            help=("wait until the operation finishes; Ctrl-C stops waiting but not the operation"),
        )
    return parser


def _add_option(parser: argparse.ArgumentParser, option: str, helps: Mapping[str, str]) -> None:
    plain = option.rstrip("*!")
    flag, text = "--" + plain.replace("_", "-"), helps[plain]
    if option.endswith("!"):
        parser.add_argument(flag, action="store_true", help=text)
    else:
        action = "append" if option.endswith("*") else "store"
        metavar = METAVARS.get(plain, plain.upper())
        parser.add_argument(flag, action=action, metavar=metavar, choices=CHOICES.get(plain), help=text)
    if plain in _OLD_OPTIONS:
        parser.add_argument(
            _OLD_OPTIONS[plain], dest=plain, action="store_true", default=argparse.SUPPRESS, help=argparse.SUPPRESS
        )
