"""Runs `mc admin` and `mc quota` as calls of MinIO's admin API."""

import json
import os
import re
import time
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final
from urllib.parse import quote, urlencode

from app.cli.mc.aliases import key_pair, why_rejected
from app.cli.mc.call import ANY, START_SECONDS_MAX, Call, Failed, McCommand, Server
from app.cli.mc.migrated_data import Change, check_change, read_policy
from app.cli.output import format_json
from app.core.foreign_text import Verbatim
from app.core.policy.anonymous_access import Statement
from app.core.policy.widening import statements_of
from app.core.typed_text import parse_json

_SEALED_REQUESTS: Final = ("add-user", "add-service-account", "idp/builtin/policy/attach", "idp/builtin/policy/detach")
_SEALED_RESPONSES: Final = ("list-users", "add-service-account", "info-service-account", "list-service-accounts")
_MINIO_KEY_RULES: Final = {
    "access-key": (rb".{,20}", "at most 20 characters"),
    "secret-key": (rb".{,40}", "at most 40 characters"),
    "name": (rb"[A-Za-z].{,31}", "at most 32 characters, beginning with a letter"),
    "description": (rb".{,256}", "at most 256 characters"),
}
"""MinIO rejects a service account with other values."""


def _send(call: Call, route: str, content: object = None, **query: str) -> Any:
    """The JSON of the response. `route`: the method and the path."""
    from app.api.minio import sealing

    (method, path), server = route.split(), call.remote().server
    body = b"" if content is None else json.dumps(content).encode()
    if path in _SEALED_REQUESTS:
        body = sealing.seal_message(server.keys.secret, body, os.urandom)
    target = f"/minio/admin/v3/{path}?{urlencode(query, quote_via=quote)}".removesuffix("?")
    status, response = server.request(method, target, body)
    deadline = time.monotonic() + START_SECONDS_MAX
    while status == 503 and time.monotonic() < deadline:  # a starting server serves S3 before it can change users
        time.sleep(1)
        status, response = server.request(method, target, body)
    if status >= 300:
        error = json.loads(response) if response.startswith(b"{") else {}
        hint = f"{server.url} returned HTTP {status}; check that it is an S3 port with minio_compatibility"
        raise Failed(error.get("Message", hint), error.get("Code", ""))
    if path in _SEALED_RESPONSES:
        return json.loads(sealing.open_message(server.keys.secret, response))
    return json.loads(response) if method == "GET" else None


def _by_name(route: str, parameter: str, call: Call, **query: str) -> None:
    """A call whose only input is the argument after the alias."""
    found = _send(call, route, **dict(zip([parameter], call.arguments[1:], strict=False)), **query)
    call.say("Done." if found is None else format_json(found), **(found or {}))


def _list(route: str, field: str, call: Call) -> None:
    for name in sorted(_send(call, route) or ()):
        call.say(name, **{field: name})


def _list_users(call: Call) -> None:
    for name, user in sorted(_send(call, "GET list-users").items()):
        status, policies = user["status"], user.get("policyName", "")
        call.say(f"{status:10} {name:21} {policies}", accessKey=name, policyName=policies, userStatus=status)


def _show_user(call: Call) -> None:
    name = call.arguments[1]
    user = _send(call, "GET user-info", accessKey=name)
    status, policies, groups = user["status"], user.get("policyName", ""), " ".join(user.get("memberOf", ()))
    text = Verbatim.of_lines(
        [f"AccessKey: {name}", f"Status: {status}", f"PolicyName: {policies}", f"MemberOf: [{groups}]"]
    )
    call.say(text, accessKey=name, policyName=policies, userStatus=status)


# The statements that a command changes, for migrated_data.py. A failed lookup fails the command.


def _check(call: Call, change: Callable[[], Change]) -> None:
    check_change(call, call.remote().server, change)


def _find(call: Call, route: str, **query: str) -> Any:
    """{} if there is no such user, group or policy."""
    try:
        return _send(call, route, **query)
    except Failed as error:
        if not error.code.startswith("XMinioAdminNoSuch"):
            raise
        return {}


def _statements(call: Call, policies: Iterable[str]) -> list[Statement]:
    found = (_find(call, "GET info-canned-policy", name=name, v="2") for name in policies if name)
    return [statement for policy in found for statement in statements_of(policy.get("Policy", {}))]


def _attached(call: Call, kind: str, name: str) -> list[str]:
    """The policies of a user or group."""
    if kind == "group":
        return _names(_find(call, "GET group", group=name).get("policy", ""))
    return _names(_find(call, "GET user-info", accessKey=name).get("policyName", ""))


def _names(text: str) -> list[str]:
    return [name.strip() for name in text.split(",")]


def _user_statements(call: Call, user: Any) -> list[Statement]:
    of_groups = (policy for group in user.get("memberOf", ()) for policy in _attached(call, "group", group))
    return _statements(call, [*_names(user.get("policyName", "")), *of_groups])


def _enabling(call: Call, name: str, secret: str | None) -> Change:
    """A new secret gives its holder the permissions of an existing user."""
    user = _find(call, "GET user-info", accessKey=name)
    keys = {"url": call.remote().server.url, "accessKey": name, "secretKey": secret or ""}
    is_unchanged = user.get("status") == "enabled" and (secret is None or not why_rejected(Server(keys, call)))
    return [], [] if is_unchanged else _user_statements(call, user)


def _attaching(call: Call, holder: dict[str, str], change: Callable[[list[str]], Iterable[str]]) -> Change:
    """For a user or group. `holder`: its name by its kind. `change`: returns its policies afterwards."""
    attached = [policy for kind, name in holder.items() for policy in _attached(call, kind, name)]
    return _statements(call, attached), _statements(call, change(attached))


def _joining(call: Call, name: str, users: list[str], *, removes: bool) -> Change:
    group = _find(call, "GET group", group=name)
    members = set(group.get("members") or ())
    statements = _statements(call, _names(group.get("policy", "")))
    if removes:
        return statements if members.intersection(users) else [], []
    return [], [] if members.issuperset(users) else statements


def _delegating(call: Call, parent: str, policy: Any) -> Change:
    """A service account gets at most its own policy, and at most the permissions of its parent."""
    if policy and (statements := statements_of(policy)):
        return [], statements
    user = _find(call, "GET user-info", accessKey=parent) if parent else {}
    return [], _user_statements(call, user) if user else [{"Effect": "Allow"}]  # the parent may be root


# The commands that change permissions.


def _enable_user(call: Call) -> None:
    _check(call, lambda: _enabling(call, call.arguments[1], None))
    _by_name("PUT set-user-status", "accessKey", call, status="enabled")


def _add_user(call: Call) -> None:
    name, secret = key_pair(call.arguments[1:])
    _check(call, lambda: _enabling(call, name, secret))
    _send(call, "PUT add-user", {"secretKey": secret, "status": "enabled"}, accessKey=name)
    call.say(f"Added user `{name}` successfully.", accessKey=name)


def _change_members(call: Call, *, removes: bool) -> None:
    _, group, *members = call.arguments
    _note_name(call, group)
    _check(call, lambda: _joining(call, group, members, removes=removes))
    _send(call, "PUT update-group-members", {"group": group, "members": members, "isRemove": removes})
    call.say(f"Updated group `{group}` successfully.", groupName=group)


def _read_policy(call: Call, path: str) -> Any:
    return parse_json(read_policy(call, path, of_bucket=False))


def _note_name(call: Call, name: str) -> None:
    """MinIO rejects these names of groups and policies."""
    if "," in name or "=" in name:
        call.legacy_forms.append(f'use a name without "," and "=" in place of {name}')


def _create_policy(call: Call) -> None:
    _, name, path = call.arguments
    policy = _read_policy(call, path)
    _note_name(call, name)
    _check(call, lambda: (_statements(call, [name]), statements_of(policy)))  # also a new one: it may be attached next
    _send(call, "PUT add-canned-policy", policy, name=name)
    call.say(f"Created policy `{name}` successfully.", policy=name)


def _change_attached(verb: str, call: Call) -> None:
    holder: dict[str, str] = {kind: call.flags[kind] for kind in ("user", "group") if kind in call.flags}
    named = set(call.arguments[1:])
    _note_name(call, holder.get("group", ""))
    _check(call, lambda: _attaching(call, holder, named.union if verb == "attach" else lambda old: set(old) - named))
    try:
        _send(call, f"POST idp/builtin/policy/{verb}", {"policies": call.arguments[1:], **holder})
    except Failed as error:
        if error.code != "XMinioAdminPolicyChangeAlreadyApplied":
            raise
    call.say(f"{verb.title()}ed Policies: [{' '.join(call.arguments[1:])}]", **holder)


def _set_attached(call: Call) -> None:
    policies = call.arguments[1]
    kind, _, name = call.arguments[2].partition("=")
    if kind not in ("user", "group"):
        raise Failed("expected ALIAS POLICY user=NAME, or group=NAME")
    call.legacy_forms.append(f"use `mc admin policy attach ALIAS POLICY --{kind} NAME`")
    _check(call, lambda: _attaching(call, {str(kind): name}, lambda _: _names(policies)))
    is_group = json.dumps(kind == "group")
    _send(call, "PUT set-user-or-group-policy", policyName=policies, userOrGroup=name, isGroup=is_group)
    call.say(f"Policy `{policies}` is set on {kind} `{name}`")


def _add_service_account(call: Call) -> None:
    names = {"access-key": "accessKey", "secret-key": "secretKey", "name": "name", "description": "description"}
    fields = {name: call.flags[flag] for flag, name in names.items() if flag in call.flags}
    if "policy" in call.flags:
        fields["policy"] = _read_policy(call, call.flags["policy"])
    parent = "".join(call.arguments[1:])
    if "svcacct" in call.name and not parent:
        call.legacy_forms.append("name the parent user")
    for flag, (pattern, rule) in _MINIO_KEY_RULES.items():
        if call.flags.get(flag) and not re.fullmatch(pattern, call.flags[flag].encode(), re.DOTALL):
            call.legacy_forms.append(f"give --{flag} {rule}")
    _check(call, lambda: _delegating(call, parent, fields.get("policy")))
    keys = _send(call, "PUT add-service-account", {"targetUser": parent, **fields})["credentials"]
    call.say(Verbatim.of_lines([f"Access Key: {keys['accessKey']}", f"Secret Key: {keys['secretKey']}"]), **keys)


def _set_quota(call: Call) -> None:
    """Unlike in ZapFS's own commands, GB is a power of 1,000."""
    if not (parts := re.fullmatch(r"(\d+(?:\.\d+)?) ?(?:([kmgtp])(i?))?b?", call.flags.get("size", "").lower())):
        raise Failed("--size must be a size such as 10GiB")
    size = int(float(parts[1]) * (1024 if parts[3] else 1000) ** " kmgtp".index(parts[2] or " "))
    _send(call, "PUT set-bucket-quota", {"quota": size, "size": size, "quotatype": "hard"}, bucket=call.remote().bucket)
    call.say(f"The quota of `{call.arguments[0]}` is {size} bytes.", quota=size)


def _named(names: str, route: str, parameter: str = "accessKey", **query: str) -> McCommand:
    return McCommand(names, lambda call: _by_name(route, parameter, call, **query), 2, 2)


_KEY_FLAGS: Final = "access-key= secret-key= policy= name= description,comment="
COMMANDS: Final = (
    McCommand("admin info", partial(_by_name, "GET info", "")),
    McCommand("admin user add", _add_user, 1, 3),
    McCommand("admin user ls", _list_users),
    McCommand("admin user info", _show_user, 2, 2),
    _named("admin user rm", "DELETE remove-user"),
    McCommand("admin user enable", _enable_user, 2, 2),
    _named("admin user disable", "PUT set-user-status", status="disabled"),
    McCommand("admin user svcacct add", _add_service_account, 1, 2, _KEY_FLAGS),
    McCommand("admin accesskey create", _add_service_account, 1, 2, _KEY_FLAGS, legacy="--comment"),
    McCommand("admin user svcacct ls|admin accesskey ls", partial(_by_name, "GET list-service-accounts", "user"), 1, 2),
    _named("admin user svcacct info|admin accesskey info", "GET info-service-account"),
    _named("admin user svcacct rm|admin accesskey rm", "DELETE delete-service-account"),
    McCommand("admin group add", partial(_change_members, removes=False), 3, ANY),
    McCommand("admin group rm", partial(_change_members, removes=True), 2, ANY),
    McCommand("admin group ls", partial(_list, "GET groups", "group")),
    _named("admin group info", "GET group", "group"),
    McCommand("admin policy create|admin policy add", _create_policy, 3, 3, legacy="admin policy add"),
    McCommand("admin policy attach", partial(_change_attached, "attach"), 2, ANY, "user,u= group,g="),
    McCommand("admin policy detach", partial(_change_attached, "detach"), 2, ANY, "user,u= group,g="),
    McCommand("admin policy set", _set_attached, 3, 3),
    McCommand("admin policy ls", partial(_list, "GET list-canned-policies", "policy")),
    _named("admin policy info", "GET info-canned-policy", "name", v="2"),
    _named("admin policy rm", "DELETE remove-canned-policy", "name"),
    McCommand("quota set|admin bucket quota", _set_quota, flags="size,hard=", legacy="admin bucket quota|--hard"),
)
