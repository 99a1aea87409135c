"""The calls of `mc admin user` and `mc admin group`."""

from typing import Final

from app.api.minio.request import AdminCall, AdminRoute, is_disabled, json_response
from app.api.wsgi import Response
from app.core.cluster import Group, User
from app.core.errors import S3Error
from app.services.iam.minio_identities import policy_names, shown_name


def authorized_user(call: AdminCall, action: str, name: str) -> User:
    """Raises AccessDenied before NoSuchUser."""
    call.require(action, call.identities.find_user(name) or f"user/{name}")
    return call.identities.user(name)


def authorized_group(call: AdminCall, action: str, name: str) -> Group:
    """Raises AccessDenied before NoSuchGroup."""
    call.require(action, call.identities.account.groups.get(name) or f"group/{name}")
    return call.identities.group(name)


def _status(entity: User | Group) -> str:
    return "disabled" if entity.disabled else "enabled"


def _user_document(user: User) -> dict[str, object]:
    members = {"policyName": ",".join(policy_names(user)), "status": _status(user), "memberOf": sorted(user.groups)}
    return {name: value for name, value in members.items() if value}


def _add_user(call: AdminCall) -> Response:
    """For an existing user this sets the secret and the status."""
    identities, name = call.identities, call.parameter("accessKey")
    user = identities.find_user(name)
    for action in ("CreateAccessKey", "CreateUser" if user is None else "DeleteAccessKey"):
        call.require(action, user or f"user/{name}")
    if user is None:
        call.require("CreateUser", f"user/{identities.local_name(name)}")
    fields = call.sealed_fields("secretKey", "status")
    secret, disabled = fields.get("secretKey", ""), is_disabled(fields.get("status", "") or "enabled")
    if user is None:
        identities.create_user(name, secret, disabled=disabled)
        return Response()
    signer = identities.find_service_account(call.context.caller.long_term_key)
    if signer is not None and signer.service.parent == user.unique_id:
        raise S3Error("AccessDenied", "A service account cannot change its parent's secret. Use the parent's key.")
    if disabled != user.disabled:
        call.require("UpdateUser", user)
    identities.set_secret(user, secret)
    if disabled != user.disabled:
        identities.set_disabled(user, disabled)
    return Response()


def _remove_user(call: AdminCall) -> Response:
    call.identities.remove_user(authorized_user(call, "DeleteUser", call.parameter("accessKey")))
    return Response()


def _get_user(call: AdminCall) -> Response:
    return json_response(_user_document(authorized_user(call, "GetUser", call.parameter("accessKey"))))


def _list_users(call: AdminCall) -> Response:
    call.require("ListUsers", "user/*")
    return call.sealed_response({shown_name(user): _user_document(user) for user in call.identities.users()})


def _set_user_status(call: AdminCall) -> Response:
    # MinIO's servers require EnableUser for both directions; DisableUser alone allows nothing.
    user = authorized_user(call, "UpdateUser", call.parameter("accessKey"))
    call.identities.set_disabled(user, is_disabled(call.parameter("status")))
    return Response()


def _update_members(call: AdminCall) -> Response:
    """Adding creates the group. Removing without members deletes it."""
    identities, fields = call.identities, call.plain_fields("group", "members", "isRemove")
    name, members = fields.get("group", ""), fields.names("members")
    if not fields.get("isRemove", False):
        call.actions = ("AddUserToGroup",)
        group = identities.account.groups.get(name)
        call.require("AddUserToGroup", group or f"group/{name}")
        if group is None:
            call.require("CreateGroup", f"group/{name}")
        identities.add_members(name, [identities.user(member) for member in members])
        return Response()
    call.actions = ("RemoveUserFromGroup",)
    if members:
        group = authorized_group(call, "RemoveUserFromGroup", name)
        identities.remove_members(group, [identities.user(member) for member in members])
    else:
        identities.remove_group(authorized_group(call, "DeleteGroup", name))
    return Response()


def _get_group(call: AdminCall) -> Response:
    group = authorized_group(call, "GetGroup", call.parameter("group"))
    members = sorted(shown_name(user) for user in call.identities.members(group))
    policies = ",".join(policy_names(group))
    return json_response({"name": group.name, "status": _status(group), "members": members, "policy": policies})


def _list_groups(call: AdminCall) -> Response:
    call.require("ListGroups", "group/*")
    return json_response(sorted(call.identities.account.groups))


def _set_group_status(call: AdminCall) -> Response:
    group = authorized_group(call, "UpdateGroup", call.parameter("group"))
    call.identities.set_disabled(group, is_disabled(call.parameter("status")))
    return Response()


ROUTES: Final = (
    AdminRoute("PUT", "add-user", "AddUser", ("CreateUser",), _add_user, ("accessKey",)),
    AdminRoute("DELETE", "remove-user", "RemoveUser", ("DeleteUser",), _remove_user, ("accessKey",)),
    AdminRoute("GET", "user-info", "GetUser", ("GetUser",), _get_user, ("accessKey",)),
    AdminRoute("GET", "list-users", "ListUsers", ("ListUsers",), _list_users),
    AdminRoute("PUT", "set-user-status", "SetUserStatus", ("EnableUser",), _set_user_status, ("accessKey", "status")),
    AdminRoute(
        "PUT", "update-group-members", "UpdateGroup", ("AddUserToGroup", "RemoveUserFromGroup"), _update_members
    ),
    AdminRoute("GET", "group", "GetGroup", ("GetGroup",), _get_group, ("group",)),
    AdminRoute("GET", "groups", "ListGroups", ("ListGroups",), _list_groups),
    AdminRoute("PUT", "set-group-status", "SetGroupStatus", ("EnableGroup",), _set_group_status, ("group", "status")),
)
