"""The pages of one user, group or role: access keys, memberships, and policies."""

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any, Final

from flask import request

from app.api.console import edits
from app.api.console.buckets.policy_editor import policy_fault
from app.api.console.context import ApiError, ConsoleContext
from app.api.console.formats import span
from app.api.console.people.bucket_access import bucket_access, bucket_names, posted_access
from app.api.console.people.index import KINDS, People, check_kind, iam, people_of, posted_policy, steps
from app.api.console.texts import say
from app.core.cluster.state import BUILT_IN_POLICIES
from app.core.policy.document import IDENTITY_POLICY, TRUST_POLICY

_Change = tuple[str, list[str], object]
"""Method, steps of the path below the entity's own, and content."""
_CHANGES: Final[Mapping[str, Callable[[str], _Change]]] = {
    "attach": lambda arn: ("PUT", ["attached-policies", arn], None),
    "detach": lambda arn: ("DELETE", ["attached-policies", arn], None),
    "drop_policy": lambda name: ("DELETE", ["inline-policies", name], None),
    "set_boundary": lambda arn: ("PUT", ["boundary"], {"arn": arn}),
    "drop_boundary": lambda _: ("DELETE", ["boundary"], None),
    "disable": lambda _: ("PATCH", [], {"disabled": True}),
    "enable": lambda _: ("PATCH", [], {"disabled": False}),
    "map": lambda value: ("PATCH", [], {"add_external": [_member_rule(value)]}),
    "unmap": lambda _: ("PATCH", [], {"remove_external": [request.form["which"]]}),
    "disable_key": lambda key: ("PATCH", ["access-keys", key], {"active": False}),
    "enable_key": lambda key: ("PATCH", ["access-keys", key], {"active": True}),
    "drop_key": lambda key: ("DELETE", ["access-keys", key], None),
}
"""What the buttons of a page do. The argument is the form's field `which`."""


def show_holder(console: ConsoleContext, kind: str, name: str, error: str = "") -> Any:
    """A user, group or role. `error`: why a change was refused."""
    people = people_of(console)
    check_kind(kind)
    entity = people.ask("GET", iam(kind, name))
    edits.remember({"boundary": entity.get("boundary")})  # every other form of the page adds or removes one item
    keys = [key["access_key"] for key in entity.get("access_keys", [])]
    used = people.last_used() if keys else {}
    return people.page(
        "holder.html",
        entity=entity,
        kind=kind,
        name=name,
        word=KINDS[kind],
        error=error,
        policies=list(_policies(people, kind, entity)),
        known_policies=[*people.names("policies"), *(arn.rpartition("/")[2] for arn in BUILT_IN_POLICIES)],
        others=people.names("groups" if kind == "users" else "users") if kind != "roles" else [],
        buckets=bucket_names(people),
        trust=json.dumps(entity.get("trust"), indent=2, ensure_ascii=False),
        used=used,
        ends=say("people.ends.external") if entity.get("external") else _what_ends(console, keys, used),
        own_keys=_own_keys(people, entity),
        claims=_member_claims(people) if kind == "groups" else [],
    )


def _own_keys(people: People, entity: Mapping[str, Any]) -> list[dict[str, str]] | None:
    """The keys of an external user, each with its service account as `user`. None for other entities, or if unknown."""
    if not ("username" in entity and entity["external"] and people.console.may("ListUsers")):
        return None
    found = people.search(name=entity["username"])["users"]
    return [key | {"user": name} for user in found for name, key in user["own_keys"].items()]


def _member_claims(people: People) -> list[tuple[str, str]]:
    """(the start of a rule, its label) for the usual kinds of external members."""
    claims = [
        (f"{name}:groups=", say("people.external.oidc_group", name=name)) for name in people.names("oidc-providers")
    ]
    if people.console.parts.nodes.directory():
        claims += [
            ("ldap:groups=", say("people.external.ldap_group")),
            ("ldap:user=", say("people.external.ldap_user")),
        ]
    return [*claims, ("", say("people.external.any_claim"))]


def _member_rule(value: str) -> str:
    """The value for the chosen claim, unless it is a whole rule that was copied from a person's claims."""
    claim = request.form.get("claim", "")
    return value if value.startswith(("ldap:", f"{claim.rpartition(':')[0]}:")) else claim + value


def _what_ends(console: ConsoleContext, keys: Sequence[str], used: Mapping[str, str]) -> str:
    """What a person should know before a user is disabled or deleted."""
    if not keys:
        return say("people.ends.none")
    last = max((used.get(key, "") for key in keys), default="")
    ended = say("people.ends.keys", count=len(keys)) if len(keys) > 1 else say("people.ends.key")
    if not last:
        return ended
    seconds = console.parts.now_ms() / 1000 - datetime.fromisoformat(last).timestamp()
    return f"{ended} {say('people.ends.used', ago=span(max(seconds, 0)))}"


def _policies(people: People, kind: str, entity: Mapping[str, Any]) -> Iterator[dict[str, str]]:
    """The policies that say what the entity may do. `group`: through which a user has it, "" for its own."""
    for name in entity["inline_policies"]:
        yield {"name": name, "arn": "", "group": ""}
    for arn in entity["attached_policies"]:
        yield {"name": arn.rpartition("/")[2], "arn": arn, "group": ""}
    if kind == "users" and people.console.may("GetGroup"):
        for group in (entity["external"] or entity)["groups"]:
            for policy in _policies(people, "groups", people.ask("GET", iam("groups", group))):
                yield policy | {"group": group}


def change_holder(console: ConsoleContext, kind: str, name: str) -> Any:
    """Do what a button of the page says (`do`), with the field `which`."""
    people, action, which = people_of(console), request.form.get("do", ""), request.form.get("which", "").strip()
    check_kind(kind)
    path = iam(kind, name)
    try:
        if action == "new_key":
            return people.page("key.html", key=people.ask("POST", f"{path}/access-keys"), holder=name, kind=kind)
        if action == "delete":
            _delete(people, kind, name)
            return console.go(people.at(kind), "people_deleted")
        if action in ("join", "leave"):
            group, user = (which, name) if kind == "users" else (name, which)
            method = "PUT" if action == "join" else "DELETE"
            people.ask(method, iam("groups", group, "members", user))
        elif action == "drop_own_key":
            _delete(people, "users", which)
        elif action == "give_access":
            _give_access(people, path)
        elif action in _CHANGES:
            if action in ("set_boundary", "drop_boundary"):
                edits.require_unchanged({"boundary": people.ask("GET", path).get("boundary")})
            value = policy_arn(people, which) if action in ("attach", "set_boundary") else which
            method, below, content = _CHANGES[action](value)
            people.ask(method, path + steps(*below), content)
    except ApiError as refused:
        return show_holder(console, kind, name, refused.message)
    return console.go(people.at(kind, name), "people_changed")


def _give_access(people: People, path: str) -> None:
    """Add a policy for one bucket, named after it."""
    policy, document = posted_access()
    people.ask("PUT", path + steps("inline-policies", policy), {"document": document})


def _delete(people: People, kind: str, name: str) -> None:
    """Delete an entity after what it holds: the API deletes only what is unused."""
    path = iam(kind, name)
    entity = people.ask("GET", path)
    groups = [(group, name) for group in entity.get("groups", [])]
    members = [(name, member) for member in entity.get("members", [])]
    held = [
        *(["access-keys", key["access_key"]] for key in entity.get("access_keys", [])),
        *(["attached-policies", arn] for arn in entity["attached_policies"]),
        *(["inline-policies", policy] for policy in entity["inline_policies"]),
    ]
    for below in held:
        people.ask("DELETE", path + steps(*below))
    if kind == "groups" and entity["external"]:
        people.ask("PATCH", path, {"external": []})
    for group, user in groups + members:
        people.ask("DELETE", iam("groups", group, "members", user))
    people.ask("DELETE", path)


def policy_arn(people: People, text: str) -> str:
    """The ARN of the managed policy that a person named: the account's own, or a built-in one."""
    built_in = f"arn:aws:iam::aws:policy/{text}"
    if text.startswith("arn:"):
        return text
    try:
        return str(people.ask("GET", iam("policies", text))["arn"])
    except ApiError:
        if built_in in BUILT_IN_POLICIES:
            return built_in
        raise


# Policies written for one user, group or role, and the trust policy of a role.


def show_inline_policy(console: ConsoleContext, kind: str, name: str) -> Any:
    """The editor of an inline policy, or of a new one."""
    people, policy = people_of(console), request.args.get("policy", "")
    check_kind(kind)
    document: object = bucket_access("BUCKET", "read")
    if policy:
        document = people.ask("GET", iam(kind, name, "inline-policies", policy))["document"]
    edits.remember(document if policy else "")
    return _editor(people, kind, name, policy, json.dumps(document, indent=2, ensure_ascii=False))


def save_inline_policy(console: ConsoleContext, kind: str, name: str) -> Any:
    """Save the policy, or show the editor again with what is wrong."""
    people, policy, document = people_of(console), request.form["policy"].strip(), posted_policy()
    check_kind(kind)
    path = iam(kind, name, "inline-policies", policy)
    try:
        edits.require_unchanged(_stored_policy(people, path))
        people.ask("PUT", path, {"document": document})
    except ApiError as refused:
        return _editor(people, kind, name, policy, document, refused.message)
    return console.go(people.at(kind, name), "people_changed")


def _stored_policy(people: People, path: str) -> Any:
    """An empty text if there is none. A person who may not read it can only have opened the form for a new policy."""
    try:
        return people.ask("GET", path)["document"]
    except ApiError as error:
        if error.status not in (403, 404):
            raise
        return ""


def _editor(people: People, kind: str, name: str, policy: str, document: str, error: str = "") -> Any:
    fault = policy_fault(document, IDENTITY_POLICY) if error else None
    return people.page(
        "inline_policy.html", kind=kind, name=name, policy=policy, document=document, error=error, fault=fault
    )


def show_trust(console: ConsoleContext, name: str) -> Any:
    """The editor of a role's trust policy."""
    people = people_of(console)
    role = people.ask("GET", iam("roles", name))
    edits.remember(_trust_of(role))
    return _trust_editor(
        people, name, json.dumps(role["trust"], indent=2, ensure_ascii=False), role["session_seconds_max"] // 3600
    )


def save_trust(console: ConsoleContext, name: str) -> Any:
    """Save who may use a role, and for how many hours."""
    people, document = people_of(console), posted_policy()
    hours = int(request.form["hours"]) if request.form["hours"].isdecimal() else 0
    role = people.ask("GET", iam("roles", name))
    seconds = role["session_seconds_max"] if hours == role["session_seconds_max"] // 3600 else hours * 3600
    try:
        edits.require_unchanged(_trust_of(role))
        people.ask("PUT", iam("roles", name, "trust"), {"document": document, "session_seconds_max": seconds})
    except ApiError as refused:
        return _trust_editor(people, name, document, hours, refused.message)
    return console.go(people.at("roles", name), "people_changed")


def _trust_of(role: Mapping[str, Any]) -> dict[str, Any]:
    return {name: role[name] for name in ("trust", "session_seconds_max")}


def _trust_editor(people: People, name: str, document: str, hours: int, error: str = "") -> Any:
    fault = policy_fault(document, TRUST_POLICY) if error else None
    return people.page("trust.html", name=name, document=document, hours=hours, error=error, fault=fault)
