"""Commands for accounts, access keys, users, groups, roles, OpenID Connect providers and managed policies, and
those that explain access decisions.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from app.cli.admin.external_commands import MAP_GROUP, RULE_OPTIONS, rule_fields
from app.cli.admin.spec import (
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
    unreachable_nodes,
)
from app.cli.output import Row, format_table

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


def _format_key_use(response: Row) -> list[str]:
    if not response.get("nodes"):
        return format_table([{"access_key": key, "last_used": time} for key, time in response["last_used"].items()])
    nodes = response["last_used_on"]
    rows = [{"access_key": key, "last_used": time, "node": nodes[key]} for key, time in response["last_used"].items()]
    return format_table(rows) if rows or not response["unreachable"] else []


def _key_use_failure(response: Row) -> str:
    reason = unreachable_nodes(response)
    return reason and f"{reason}. Any key may have been used more recently, even one that is not listed"


KEY_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    **_key_commands("/v1/iam/users/{name}/access-keys", _user_command),
    "used": AdminCommand(
        "show when the access keys of an account were last used",
        "GET",
        "/v1/iam/access-keys/last-used?partial=true",
        options=("node",),
        query=("node",),
        account=True,
        shown=_format_key_use,
        failure=_key_use_failure,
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


_PROVIDER_COLUMNS: Final = ("name", "arn", "created", "client_ids", "thumbprints", "tags")


def _provider(given: Arguments) -> RequestBody:
    lists = {"client_ids": given.get("client_id"), "thumbprints": given.get("thumbprint")}
    return {
        **given_fields("name")(given),
        **{name: found for name, found in lists.items() if found},
        **rule_fields(given),
    }


def _audiences(given: Arguments) -> RequestBody:
    rules = rule_fields(given)
    client_ids = {} if rules and not given.get("client_id") else {"client_ids": given.get("client_id") or []}
    return {**client_ids, "thumbprints": given.get("thumbprint") or [], **rules}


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
            options=("client_id*", "thumbprint*", *RULE_OPTIONS),
            content=_provider,
        ),
        "list": AdminCommand("list OIDC providers", "GET", _PROVIDERS, account=True, columns=_PROVIDER_COLUMNS),
        "show": account_command("show an OIDC provider", "GET", _PROVIDERS + "/{name}", "name"),
        "update": account_command(
            "replace the audiences and thumbprints of an OIDC provider, or change its options",
            "PATCH",
            _PROVIDERS + "/{name}",
            "name",
            options=("client_id*", "thumbprint*", *RULE_OPTIONS),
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
    "show the caller, access decision and timing of a recent request",
    "GET",
    "/v1/requests/{request_id}",
    ("request_id",),
    options=("node",),
    query=("node",),
)
