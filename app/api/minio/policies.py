"""The calls of `mc admin policy`."""

from collections.abc import Sequence
from functools import partial
from typing import Final

from app.api.minio.request import AdminCall, AdminRoute, invalid, json_response
from app.api.wsgi import Response
from app.core.cluster import Group, ManagedPolicy, User
from app.core.errors import CommandRefused
from app.core.model import iso_time
from app.services.iam.minio_identities import policy_names, shown_name, shown_version


def _policy_resource(call: AdminCall) -> ManagedPolicy | str:
    name = call.parameter("name")
    return call.identities.account.policies.get(name) or f"policy/{name}"


def _put_policy(call: AdminCall) -> Response:
    resource = _policy_resource(call)
    call.require("CreatePolicy" if isinstance(resource, str) else "CreatePolicyVersion", resource)
    call.identities.put_policy(call.parameter("name"), call.document())
    return Response()


def _remove_policy(call: AdminCall) -> Response:
    call.require("DeletePolicy", _policy_resource(call))
    call.identities.remove_policy(call.parameter("name"))
    return Response()


def _get_policy(call: AdminCall) -> Response:
    name, policy = call.parameter("name"), _policy_resource(call)
    call.require("GetPolicy", policy)
    document = call.identities.policy_document(name)
    if call.parameter("v") != "2":
        return json_response(document)
    info = {"PolicyName": name, "Policy": document}
    if not isinstance(policy, str):
        info |= {"CreateDate": iso_time(policy.created_ms), "UpdateDate": iso_time(shown_version(policy).created_ms)}
    return json_response(info)


def _list_policies(call: AdminCall) -> Response:
    call.require("ListPolicies", "policy/*")
    return json_response({name: call.identities.policy_document(name) for name in call.identities.policies()})


def _require_some_holder(call: AdminCall, verb: str) -> None:
    """Before the holder is looked up, or is known at all: a sealed body names it."""
    call.require_any((f"{verb}UserPolicy", "user/*"), (f"{verb}GroupPolicy", "group/*"))


def _require_each(call: AdminCall, verb: str, holder: User | Group, arns: Sequence[str]) -> None:
    for arn in arns:
        call.require(f"{verb}{type(holder).__name__}Policy", holder, {"iam:policyarn": (arn,)})


def _change_attached(verb: str, call: AdminCall) -> Response:
    """Attach or detach policies. `verb`: Attach or Detach."""
    _require_some_holder(call, verb)
    identities, fields = call.identities, call.sealed_fields("policies", "user", "group")
    user, group, names = fields.get("user", ""), fields.get("group", ""), fields.names("policies")
    if bool(user) == bool(group) or not names:
        raise invalid("Name at least one policy, and either a user or a group.")
    holder = identities.user(user) if user else identities.group(group)
    arns = {name: identities.policy_arn(name, holder) for name in sorted(names)}
    _require_each(call, verb, holder, list(arns.values()))
    attaches = verb == "Attach"
    changed = {name: arn for name, arn in arns.items() if (arn in holder.attached) is not attaches}
    if not changed:
        raise CommandRefused("AlreadyApplied", f"The policies are already {verb.lower()}ed.")
    changes = list(changed.values())
    identities.change_attached(holder, changes if attaches else (), () if attaches else changes)
    return call.sealed_response({f"policies{verb}ed": list(changed), "updatedAt": iso_time(call.context.now_ms)})


def _set_attached(call: AdminCall) -> Response:
    """The call of older clients, which replaces all attached policies."""
    _require_some_holder(call, "Attach")
    identities, name, is_group = call.identities, call.parameter("userOrGroup"), call.parameter("isGroup")
    if is_group not in ("true", "false"):
        raise invalid("isGroup must be true or false.")
    holder = identities.group(name) if is_group == "true" else identities.user(name)
    names = [each.strip() for each in call.parameter("policyName").split(",") if each.strip()]
    attach = [identities.policy_arn(each, holder) for each in names]
    detach = [arn for arn in holder.attached if arn not in attach]
    _require_each(call, "Attach", holder, attach)
    _require_each(call, "Detach", holder, detach)
    if attach or detach:
        identities.change_attached(holder, attach, detach)
    return Response()


def _list_entities(call: AdminCall) -> Response:
    """Without a filter: the users and groups of every attached policy."""
    call.require("ListUsers", "user/*")
    call.require("ListGroups", "group/*")
    users = {shown_name(user): user for user in call.identities.users()}
    groups, query = call.identities.account.groups, call.query

    def of_groups(names: Sequence[str]) -> list[dict[str, object]]:
        found = (groups[name] for name in sorted(set(names)) if name in groups)
        return [{"group": group.name, "policies": policy_names(group)} for group in found if group.attached]

    of_users = [
        {"user": name, "policies": policy_names(users[name]), "memberOfMappings": of_groups(users[name].groups)}
        for name in sorted(users.keys() & query.get("user", ()))
    ]
    holders: dict[str, dict[str, list[str]]] = {}
    for kind, entities in (("users", users), ("groups", groups)):
        for name in sorted(entities):
            for policy in policy_names(entities[name]):
                holders.setdefault(policy, {"users": [], "groups": []})[kind].append(name)
    wanted = holders.keys() & query.get("policy", ()) if query else holders.keys()
    result = {
        "timestamp": iso_time(call.context.now_ms),
        "userMappings": [each for each in of_users if each["policies"] or each["memberOfMappings"]],
        "groupMappings": of_groups(query.get("group", ())),
        "policyMappings": [
            {"policy": name, **{kind: names or None for kind, names in holders[name].items()}}
            for name in sorted(wanted)
        ],
    }
    return call.sealed_response({name: value for name, value in result.items() if value})


_ASSOCIATE: Final = ("UpdatePolicyAssociation", "AttachUserOrGroupPolicy")
_SET_PARAMETERS: Final = ("policyName", "userOrGroup", "isGroup")
_FILTERS: Final = ("user", "group", "policy")
ROUTES: Final = (
    AdminRoute("PUT", "add-canned-policy", "PutPolicy", ("CreatePolicy",), _put_policy, ("name",)),
    AdminRoute("DELETE", "remove-canned-policy", "RemovePolicy", ("DeletePolicy",), _remove_policy, ("name",)),
    AdminRoute("GET", "info-canned-policy", "GetPolicy", ("GetPolicy",), _get_policy, ("name", "v")),
    AdminRoute("GET", "list-canned-policies", "ListPolicies", ("ListUserPolicies",), _list_policies),
    AdminRoute("POST", "idp/builtin/policy/attach", "AttachPolicies", _ASSOCIATE, partial(_change_attached, "Attach")),
    AdminRoute("POST", "idp/builtin/policy/detach", "DetachPolicies", _ASSOCIATE, partial(_change_attached, "Detach")),
    AdminRoute("PUT", "set-user-or-group-policy", "SetPolicies", _ASSOCIATE[1:], _set_attached, _SET_PARAMETERS),
    AdminRoute(
        "GET", "idp/builtin/policy-entities", "ListPolicyEntities", ("ListUserPolicies",), _list_entities, _FILTERS
    ),
)
