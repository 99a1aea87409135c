"""Every command of `zapfs admin`: its arguments, the request it sends, and its help.

A command is a value (AdminCommand), by subject and verb. A renamed verb keeps its old name in OLD_VERBS.
"""

import argparse
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final

from app.cli.admin_command import (
    AdminCommand,
    Arguments,
    RequestBody,
    fixed_body,
    given_fields,
    key_value_options,
    number_field,
    policy_document,
    read_json_file,
    tags_field,
)
from app.cli.cluster_commands import CLUSTER_COMMANDS, DISK_COMMANDS, MANAGER_COMMANDS, STATUS
from app.cli.live_commands import AUDIT_COMMANDS, BUCKET_USAGE, HISTORY, REQUESTS_COMMANDS, USAGE, WORK
from app.cli.migration_commands import MIGRATION_COMMANDS
from app.cli.output import format_import, parse_size
from app.cli.previews import format_access, format_effects, lifecycle_rules
from app.cli.remote_commands import REMOTE_COMMANDS
from app.cli.replication_commands import REPLICATION_COMMANDS
from app.cli.tier_commands import TIER_COMMANDS

# --- help for subjects and arguments


SUBJECTS: Final[Mapping[str, str]] = {
    "account": "accounts, which own buckets; only the root account can manage them",
    "user": "users of an account",
    "group": "groups of users that share policies",
    "role": "roles, which give temporary permissions",
    "oidc-provider": "OpenID Connect issuers whose tokens roles can accept",
    "policy": "managed policies of an account",
    "key": "access keys of users; for the keys of an account itself: account key",
    "kms": "encryption keys for SSE-KMS",
    "bucket": "buckets; in a cluster, ask a gateway (--endpoint)",
    "limit": "quotas and request rates of accounts and buckets",
    "cluster": "nodes, devices, storage classes and repair of a cluster",
    "disk": "disks of a single machine",
    "remote": "other S3 servers to copy from and to",
    "replication": "copies of objects in other buckets, here and at remotes",
    "tier": "storage classes whose bytes lie at other S3 servers; in a cluster, ask a gateway (--endpoint)",
    "migrate": "buckets of other S3 servers that move in; in a cluster, ask a gateway (--endpoint)",
    "gc": "garbage collection of unreferenced chunks",
    "lifecycle": "what a bucket's lifecycle rules did, and what they or others would do now",
    "master-key": "how many secrets each master key encrypts",
    "requests": "recent requests of a node; in a cluster, ask each gateway (--endpoint)",
    "audit": "the audit log of a node",
}
ARGUMENTS: Final[Mapping[str, str]] = {
    "name": "its name; for an access key, the name of its user; for an issuer, its URL without https://",
    "account": "name of another account; only for the root account",
    "file": "JSON file with a policy; for backup and restore, the backup; for import, what the other store exported",
    "rules": "file with lifecycle rules, JSON of aws-cli or XML; without it, the rules that the bucket has",
    "new_policy": "JSON file with a bucket policy; without it, the policy that the bucket has",
    "policy": "name of an inline policy",
    "arn": "ARN of a managed policy, such as arn:aws:iam::aws:policy/AmazonS3FullAccess",
    "user": "name of a user",
    "version": "version of the policy, such as v2",
    "key": "an access key; for kms: id, alias or ARN of the key",
    "bucket": "name of the bucket; for a tier that at the remote, where {bucket} stands for the name here",
    "service": "a key service of the server's setting kms_services, such as Vault",
    "service_key": "name of the key there",
    "url": "http://HOST:PORT or https://HOST:PORT of an S3 server",
    "secret_key_file": "file with the secret key; - for standard input",
    "region": "region for signatures; us-east-1 if not given",
    "authorities": "file with certificate authorities (PEM) to trust besides the system's",
    "requests": "most requests at once; 16 if not given",
    "untried": "do not ask the remote first",
    "failed": "only versions that a destination refused",
    "remote": "name of the remote (zapfs admin remote list)",
    "archive": "objects must be restored before they can be read",
    "remote_class": "storage class of the objects at the remote",
    "keep_names": "objects have their keys there, in a bucket with versioning; without it, ids",
    "hide_size": "HEAD tells a size of 0 while the bytes are away, as Ceph does",
    "from": "name of a remote",
    "owner": "name of the account that gets the buckets; the root account if not given",
    "paused": "answer for the buckets, but copy only what is asked for, until resume",
    "force": "although some versions cannot be copied",
    "what": "devices by number, or nodes by name (node=12 for a name made of digits)",
    "storage_class": "name of the storage class, such as STANDARD",
    "redundancy": "number of copies, such as 3, or DATA+PARITY fragments, such as 4+2",
    "node_id": "node_id of a manager",
    "grpc_address": "HOST:PORT of its control plane (grpc_bind)",
    "raft_address": "HOST:PORT of its log (raft_bind)",
    "replaced": "node_id of the manager that is replaced",
    "kind": "account, bucket, or all for everything together",
    "request_id": "the x-amz-request-id of the response",
    "principal": "ARN of a user, a role or an account's root; or anonymous",
    "action": "an action, such as s3:GetObject",
    "resource": "ARN of a resource, such as arn:aws:s3:::BUCKET/KEY",
    "context": "a condition key, such as aws:SourceIp=10.0.0.1; can be repeated",
    "resource_policy": "file with a bucket policy to use instead of the bucket's own",
    "session_policy": "file with a session policy; can be repeated",
    "access_key": "access key; generated if not given",
    "secret_key": "secret key; generated if not given. Other users of this machine can see it here",
    "account_id": "account id of 12 digits; generated if not given",
    "canonical_id": "canonical id of 64 hexadecimal digits, which S3 shows as Owner ID; generated if not given",
    "display_name": "name that listings show",
    "email": "email address by which ACLs can name the account",
    "path": "IAM path, such as /team/dev/",
    "path_prefix": "only entries whose path begins with this",
    "boundary": "ARN of a managed policy that limits all permissions",
    "description": "description",
    "session_seconds": "longest time for which the role can be assumed, in seconds",
    "tag": "a tag; can be repeated",
    "to": "new name",
    "client_id": "an accepted audience; can be repeated",
    "thumbprint": "thumbprint of the issuer's certificate; can be repeated",
    "key_id": "id of the key; generated if not given",
    "alias": "alias/NAME",
    "days": "for kms delete: days until the key is deleted; for scrub: days in which all data is read once",
    "rate": "most bytes per second, such as 64MiB: for healing on each host, where 0 returns to the host's settings; "
    "for a remote also for a part of the day, such as 08:00-18:00=5MiB",
    "pause": "stop this work until --resume",
    "resume": "continue after --pause",
    "now": "start at once",
    "waiting": "only devices that wait to be added; all of them if none is named",
    "directory": "directories of the server's machine, each on a disk of its own",
    "disk": "directory of a disk, as `zapfs admin disk status` shows it",
    "lost": "remove it although it works; the data on it is given up",
    "by": "number of a device that takes the place; can be repeated",
    "dry_run": "change nothing; say what would happen",
    "compression": "zstd or none",
    "inline": "store objects up to this size in the database, such as 4KiB",
    "after": "continue from this point, which the previous answer gave",
    "seconds": "how long the token is valid",
    "bytes": "most bytes of all versions together, such as 10GiB",
    "objects": "most versions",
    "requests_per_s": "most requests per second",
    "bytes_per_s": "most bytes per second in both directions, such as 64MiB",
    "last": "how far to look back, such as 5m, 24h or 7d",
    "prefix": "only objects whose keys begin with this; for a tier what keys begin with there",
    "operation": "an operation, such as GetObject",
    "status": "a status such as 404, a class such as 5xx, or error for all of 400 and above",
    "caller": "a part of the caller's ARN, or the access key",
    "slower": "only what took at least so many seconds, such as 0.5",
    "since": "only from this time on, such as 2026-01-31T08:00:00Z",
    "before": "only before this time, such as 2026-01-31T08:00:00Z",
    "order": "newest first, or slowest first",
    "limit": "most lines",
    "older": "the next page: the value that the answer before ended with",
    "reason": "text that is shown while the pause lasts",
    "lifecycle": "pause lifecycle rules too",
    "orphans": "confirm that the database is the right one: quarantined blobs are deleted when their time is over",
    "clock": "confirm that the date is right: lifecycle rules and quarantine continue",
    "changes": "only actions that change something",
}
CHOICES: Final[Mapping[str, tuple[str, ...]]] = {
    "kind": ("account", "bucket", "all"),
    "compression": ("zstd", "none"),
    "order": ("newest", "slowest"),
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
    "tag": "KEY=VALUE",
    "to": "NAME",
    "context": "KEY=VALUE",
    "secret_key_file": "FILE",
    "authorities": "FILE",
    "resource_policy": "FILE",
    "session_policy": "FILE",
}
EXIT_CODES_HELP: Final = (
    "exit codes: 0 done; 1 refused, stderr says why; 2 wrong arguments; 3 no answer, or the server is busy"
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
            "create an access key; its secret is shown only now", "POST", path, ("name",), _KEY, given_fields(*_KEY)
        ),
        "list": make("list access keys, without their secrets", "GET", path, ("name",)),
        "activate": make("accept an access key again", "PATCH", one, ("name", "key"), (), fixed_body(active=True)),
        "deactivate": make(
            "refuse an access key until it is activated again",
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
        "refuse every credential of the account", "PATCH", _ACCOUNT, ("name",), content=fixed_body(disabled=True)
    ),
    "enable": AdminCommand(
        "accept the credentials of the account again", "PATCH", _ACCOUNT, ("name",), content=fixed_body(disabled=False)
    ),
    "delete": AdminCommand(
        "delete an account with its users, groups, roles and policies; its buckets stay", "DELETE", _ACCOUNT, ("name",)
    ),
    **_key_commands(_ACCOUNT + "/access-keys", AdminCommand, "key "),
}
KEY_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    **_key_commands("/v1/iam/users/{name}/access-keys", _user_command),
    "used": _user_command(
        "show when the access keys of an account were last used at this node", "GET", "/v1/iam/access-keys/last-used"
    ),
}


# --- users, groups, roles and OpenID Connect providers


_COLUMNS: Final[Mapping[str, tuple[str, ...]]] = {
    "users": ("username", "path", "groups", "attached_policies", "inline_policies", "disabled", "created"),
    "groups": ("name", "path", "members", "attached_policies", "inline_policies", "created"),
    "roles": ("name", "path", "attached_policies", "inline_policies", "session_seconds_max", "created"),
}


def account_command(text: str, method: str, path: str, *names: str, **more: Any) -> AdminCommand:
    """A command for the caller's own account, or for the one that --account names."""
    return AdminCommand(text, method, path, names, account=True, **more)


def _user(given: Arguments) -> RequestBody:
    return {"username": given["name"], **given_fields("path", "boundary")(given), **tags_field(given)}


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
        "delete": account_command(f"delete a {one} that has no policies, keys or members left", "DELETE", path, "name"),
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
            "create a user; `key create` gives it an access key",
            "POST",
            "/v1/iam/users",
            "name",
            options=("path", "boundary", "tag*"),
            content=_user,
        ),
        **_policy_holder_commands("users", "user"),
        **_boundary_commands("users"),
        "rename": account_command(
            "change the name (--to) or the path", "PATCH", _USER, "name", options=("to", "path"), content=_user_change
        ),
        "disable": account_command(
            "refuse the access keys and sessions of a user", "PATCH", _USER, "name", content=fixed_body(disabled=True)
        ),
        "enable": account_command(
            "accept the access keys and sessions of a user again",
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
            "add an issuer",
            "POST",
            _PROVIDERS,
            "name",
            options=("client_id*", "thumbprint*"),
            content=_provider,
        ),
        "list": AdminCommand("list issuers", "GET", _PROVIDERS, account=True),
        "show": account_command("show an issuer", "GET", _PROVIDERS + "/{name}", "name"),
        "update": account_command(
            "replace its audiences and thumbprints",
            "PATCH",
            _PROVIDERS + "/{name}",
            "name",
            options=("client_id*", "thumbprint*"),
            content=_audiences,
        ),
        "delete": account_command("remove an issuer", "DELETE", _PROVIDERS + "/{name}", "name"),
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
    "show": account_command("show a policy without its text", "GET", _POLICY, "name"),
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
        "choose the version that is in force",
        "PUT",
        _POLICY + "/default",
        "name",
        "version",
        content=given_fields("version"),
    ),
    "delete-version": account_command(
        "delete a version that is not in force", "DELETE", _POLICY + "/versions/{version}", "name", "version"
    ),
    "tag": tag_command("policies"),
}


# --- buckets: in a cluster, gateways answer these


_PROFILE: Final = "/v1/buckets/{bucket}/profile"

BUCKET_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "list": AdminCommand(
        "list buckets with the number and size of their objects",
        "GET",
        "/v1/buckets",
        columns=("name", "owner", "objects", "bytes", "part_bytes", "created"),
    ),
    "show": AdminCommand("show a bucket with its usage and limits", "GET", "/v1/buckets/{bucket}", ("bucket",)),
    "access": AdminCommand(
        "show who may do what in a bucket, now and with another bucket policy",
        "POST",
        "/v1/buckets/{bucket}/access-preview",
        ("bucket", "new_policy?"),
        content=lambda given: {"policy": Path(given["new_policy"]).read_text()} if given.get("new_policy") else {},
        shown=format_access,
    ),
    "usage": BUCKET_USAGE,
    "storage-class": AdminCommand(
        "show the storage class that the bucket uses for STANDARD", "GET", _PROFILE, ("bucket",)
    ),
    "set-storage-class": AdminCommand(
        "choose the storage class that the bucket uses for STANDARD",
        "PUT",
        _PROFILE,
        ("bucket", "storage_class"),
        content=given_fields("storage_class"),
    ),
    "delete-storage-class": AdminCommand(
        "store STANDARD objects of the bucket as STANDARD again", "DELETE", _PROFILE, ("bucket",)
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
        raise ValueError("all has no name" if given["name"] else f"the name of the {given['kind']} is missing")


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
        "rotate the key, and have a key service hold the new key material; without --service the master key",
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
        "refuse encryption and decryption with the key", "PATCH", _KMS_KEY, ("key",), content=fixed_body(enabled=False)
    ),
    "delete": AdminCommand(
        "schedule the deletion of the key",
        "DELETE",
        _KMS_KEY,
        ("key",),
        ("days",),
        lambda given: number_field(given, "days", "days"),
    ),
}
LIMIT_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "list": AdminCommand("list quotas and rates", "GET", "/v1/limits"),
    "show": AdminCommand(
        "show the limits of an account, of a bucket or of all", "GET", _LIMIT, ("kind", "name?"), check=_check_scope
    ),
    "set": AdminCommand(
        "set all limits of an account, of a bucket or of all; what is not given is unlimited",
        "PUT",
        _LIMIT,
        ("kind", "name?"),
        (*_SIZES, *_COUNTS),
        _limits,
        check=_check_scope,
    ),
    "delete": AdminCommand("remove the limits", "DELETE", _LIMIT, ("kind", "name?"), check=_check_scope),
}
MASTER_KEY_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "status": AdminCommand("show how many secrets each master key encrypts", "GET", "/v1/master-key"),
    "reseal": AdminCommand(
        "encrypt secrets anew with the current master key; repeat until 0 are left", "POST", "/v1/master-key/reseal"
    ),
}
GC_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "status": AdminCommand("show what waits to be collected, the quarantine, and pauses", "GET", "/v1/gc"),
    "pause": AdminCommand(
        "delete nothing until resume; deleted objects keep their space",
        "POST",
        "/v1/gc/pause",
        options=("reason", "lifecycle!"),
        content=given_fields("reason", "lifecycle"),
    ),
    "resume": AdminCommand(
        "end a pause; automatic pauses need --orphans or --clock",
        "POST",
        "/v1/gc/resume",
        options=("orphans!", "clock!"),
        content=given_fields("orphans", "clock"),
    ),
    "run": AdminCommand(
        "collect garbage now, without waiting for gc_grace_s; what the last seconds released stays", "POST", "/v1/gc"
    ),
}
LIFECYCLE_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "status": AdminCommand("show what each rule did in the last pass", "GET", "/v1/lifecycle/{bucket}", ("bucket",)),
    "dry-run": AdminCommand("show what the rules would do now", "POST", "/v1/lifecycle/{bucket}/dry-run", ("bucket",)),
    "preview": AdminCommand(
        "count what rules would do now, before they are set",
        "POST",
        "/v1/buckets/{bucket}/lifecycle-preview",
        ("bucket", "rules?"),
        content=lifecycle_rules,
        shown=format_effects,
    ),
}
BACKUP: Final = AdminCommand(
    "save an encrypted backup of accounts, policies and cluster layout in a new file",
    "POST",
    "/v1/backup",
    ("file",),
    saves="file",
)
BACKUPS: Final = AdminCommand("list scheduled backups", "GET", "/v1/backups")
RESTORE: Final = AdminCommand(
    "restore a backup into a new server or cluster", "POST", "/v1/restore", ("file",), sends="file"
)
IMPORT: Final = AdminCommand(
    "create the users, groups, policies and keys that MinIO, SeaweedFS or AWS exported",
    "POST",
    "/v1/iam/import",
    ("file",),
    ("dry_run!",),
    shown=format_import,
    account=True,
    query=("dry_run",),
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
    "explain a recent request: caller, access decision, time spent; ask the gateway that served it",
    "GET",
    "/v1/requests/{request_id}",
    ("request_id",),
)


ADMIN_COMMANDS: Final[Mapping[str, Mapping[str, AdminCommand]]] = {
    "account": ACCOUNT_COMMANDS,
    **IDENTITY_COMMANDS,
    "policy": POLICY_COMMANDS,
    "key": KEY_COMMANDS,
    "kms": KMS_COMMANDS,
    "bucket": BUCKET_COMMANDS,
    "limit": LIMIT_COMMANDS,
    "cluster": {**CLUSTER_COMMANDS, **MANAGER_COMMANDS},
    "disk": DISK_COMMANDS,
    "remote": REMOTE_COMMANDS,
    "replication": REPLICATION_COMMANDS,
    "tier": TIER_COMMANDS,
    "migrate": MIGRATION_COMMANDS,
    "lifecycle": LIFECYCLE_COMMANDS,
    "gc": GC_COMMANDS,
    "master-key": MASTER_KEY_COMMANDS,
    "requests": REQUESTS_COMMANDS,
    "audit": AUDIT_COMMANDS,
}
SINGLE_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "status": STATUS,
    "backup": BACKUP,
    "backups": BACKUPS,
    "restore": RESTORE,
    "import": IMPORT,
    "config": CONFIG,
    "api": API,
    "token": TOKEN,
    "request": REQUEST,
    "simulate": SIMULATE,
    "history": HISTORY,
    "usage": USAGE,
    "work": WORK,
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
                found = verbs.add_parser(
                    group,
                    help="managers of the cluster" if subject == "cluster" else "access keys of the account itself",
                )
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
        epilog=f"request: {command.method} {command.path}\n\n{EXIT_CODES_HELP}",
        formatter_class=_FORM,
    )
    for argument in command.names:
        plain = argument.rstrip("?*")
        many = argument[-1] if argument[-1] in "?*" else None
        parser.add_argument(plain, nargs=many, metavar=plain.upper(), choices=CHOICES.get(plain), help=ARGUMENTS[plain])
    for option in command.options:
        _add_option(parser, option)
    if command.account:
        parser.add_argument("--account", metavar="NAME", help=ARGUMENTS["account"])
    if command.settled is not None:
        parser.add_argument("--wait", action="store_true", help="wait until the work is done; Ctrl-C stops the waiting")
    return parser


def _add_option(parser: argparse.ArgumentParser, option: str) -> None:
    plain = option.rstrip("*!")
    flag, text = "--" + plain.replace("_", "-"), ARGUMENTS[plain]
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
