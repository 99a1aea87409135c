"""The calls of `mc admin user svcacct` and `mc admin accesskey`.

A service account is authorized as an access key of its parent. The parent None is the account itself.
"""

import json
from dataclasses import replace
from datetime import datetime
from typing import Any, Final

from app.api.minio.request import AdminCall, AdminRoute, Fields, invalid, is_disabled, system_arn
from app.api.wsgi import Response
from app.core.cluster import User
from app.core.cluster.state import ServiceTerms, find_user, parent_user
from app.core.errors import CommandRefused, S3Error
from app.core.model import iso_time
from app.services.iam.minio_identities import shown_name, translate

_LAST_YEAR: Final = 9_000  # leaves room for every time zone


def _permission(call: AdminCall, verb: str, parent: User | str | None) -> tuple[str, User | str]:
    """Action and resource. `parent`: as in AdminCall.require."""
    plural = "s" if verb == "List" else ""
    if parent is None:
        return f"{verb}AccountKey{plural}", system_arn(f"accounts/{call.identities.account.name}/access-keys")
    return f"{verb}AccessKey{plural}", parent


def _own_parent(call: AdminCall) -> User | str | None:
    """The caller as a parent. For the session of a role, which is none: a resource that no user has."""
    account, key = call.identities.account, call.context.caller.long_term_key
    user = call.identities.key_holder(key) or find_user(account, call.context.caller.identity.unique_id)
    if user is not None:
        return parent_user(account, user) if user.service.parent else user
    return None if any(each.access_key == key for each in account.keys) else "user/"


def _authorized_parent(call: AdminCall, verb: str, name: str) -> User | None:
    """The user with this name, the caller for "". The account is named by one of its access keys."""
    parent: User | str | None = None
    if not name:
        parent = _own_parent(call)
    elif all(key.access_key != name for key in call.identities.account.keys):
        parent = call.identities.find_user(name) or f"user/{name}"
    call.require(*_permission(call, verb, parent))
    if isinstance(parent, str):
        raise CommandRefused("NoSuchUser", f"The user {name} does not exist." if name else "Name the parent user.")
    return parent


def _authorized_service_account(call: AdminCall, verb: str) -> User:
    access_key = call.parameter("accessKey")
    user = call.identities.find_service_account(access_key)
    call.require(*_permission(call, verb, "user/*" if user is None else parent_user(call.identities.account, user)))
    if user is None:
        raise CommandRefused("NoSuchServiceAccount", f"The service account {access_key} does not exist.")
    return user


def _parent_name(call: AdminCall, parent: User | None) -> str:
    account = call.identities.account
    return next((key.access_key for key in account.keys), account.name) if parent is None else shown_name(parent)


def _expiration_ms(text: str) -> int:
    """Clients write "never" as the start of 1970 or of the year 1."""
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        moment = None
    if moment is None or moment.tzinfo is None or moment.year > _LAST_YEAR:
        raise invalid("The expiration must be a time with a zone, such as 2030-01-31T00:00:00Z.")
    return 0 if moment.year == 1 else int(moment.timestamp()) * 1000


def _with_fields(terms: ServiceTerms, fields: Fields, names: tuple[str, str, str, str]) -> ServiceTerms:
    """Apply the fields of a request to a service account.

    `names`: of the members with the policy, name, description and expiration. Absent ones change nothing.
    """
    policy, name, description, expiration = names
    if fields.has(policy):
        document: dict[str, Any] = fields.get(policy, {})
        text, source = translate(document) if any(document.values()) else ("", "")
        terms = replace(terms, policy=text, source=source)
    if fields.has(expiration):
        terms = replace(terms, expires_ms=_expiration_ms(fields.get(expiration, "")))
    return replace(
        terms, name=fields.get(name, "") or terms.name, description=fields.get(description, "") or terms.description
    )


def _summary(user: User, parent_name: str) -> dict[str, object]:
    terms = user.service
    return {
        "parentUser": parent_name,
        "accountStatus": "off" if user.disabled or not user.keys[0].active else "on",
        "impliedPolicy": not terms.policy,
        "accessKey": user.keys[0].access_key,
        **{name: value for name, value in (("name", terms.name), ("description", terms.description)) if value},
        "expiration": iso_time(terms.expires_ms),
    }


def _add(call: AdminCall) -> Response:
    # The sealed body names the parent, so the exact permission is checked after it has been opened.
    call.require_any(_permission(call, "Create", "user/*"), _permission(call, "Create", _own_parent(call)))
    names = ("policy", "name", "description", "expiration")
    fields = call.sealed_fields("targetUser", "accessKey", "secretKey", "status", *names)
    parent = _authorized_parent(call, "Create", fields.get("targetUser", ""))
    if is_disabled(fields.get("status", "") or "enabled"):
        raise S3Error("NotImplemented", "A service account cannot be created disabled: disable it afterwards.")
    terms = _with_fields(ServiceTerms(call.identities.parent_id(parent)), fields, names)
    key = call.identities.create_service_account(terms, fields.get("accessKey", ""), fields.get("secretKey", ""))
    credentials = {"accessKey": key.access_key, "secretKey": key.secret_key, "expiration": iso_time(terms.expires_ms)}
    return call.sealed_response({"credentials": credentials})


def _update(call: AdminCall) -> Response:
    user = _authorized_service_account(call, "Update")
    names = ("newPolicy", "newName", "newDescription", "newExpiration")
    fields = call.sealed_fields("newSecretKey", "newStatus", *names)
    secret, status = fields.get("newSecretKey", ""), fields.get("newStatus", "")
    terms = _with_fields(user.service, fields, names)
    if secret or (terms.policy, terms.expires_ms) != (user.service.policy, user.service.expires_ms):
        _authorized_service_account(call, "Create")  # any of these can give as much as a new key
    call.identities.update_service_account(user, terms, secret, is_disabled(status) if status else None)
    return Response(204)


def _remove(call: AdminCall) -> Response:
    call.identities.remove_user(_authorized_service_account(call, "Delete"))
    return Response(204)


def _get(call: AdminCall) -> Response:
    user = _authorized_service_account(call, "List")
    parent = parent_user(call.identities.account, user)
    policy = user.service.source or json.dumps(call.identities.combined_policy(parent))
    kind = {"userType": "Service Account", "userProvider": "builtin"}
    info = {**_summary(user, _parent_name(call, parent)), "policy": policy, **kind}
    return call.sealed_response(info if user.service.expires_ms else {**info, "expiration": None})


def _list(call: AdminCall) -> Response:
    parent = _authorized_parent(call, "List", call.parameter("user"))
    users = call.identities.service_accounts().get(call.identities.parent_id(parent), ())
    return call.sealed_response({"accounts": [_summary(user, _parent_name(call, parent)) for user in users] or None})


def _list_by_user(call: AdminCall) -> Response:
    identities, kind = call.identities, call.parameter("listType") or "all"
    if call.parameter("all") == "true":
        call.require(*_permission(call, "List", "user/*"))
        parents = [each for each in (None, *identities.users()) if call.allows(*_permission(call, "List", each))]
        call.actions = ("ListUsers",)
        call.require("ListUsers", "user/*")
    else:
        parents = [_authorized_parent(call, "List", name) for name in call.query.get("users", [""])]
    if kind not in ("all", "users-only", "svcacc-only"):
        raise S3Error("NotImplemented", "ZapFS does not store temporary credentials, so it cannot list them.")
    owned, result = {} if kind == "users-only" else identities.service_accounts(), {}
    for parent in parents:
        name = _parent_name(call, parent)
        found = [_summary(user, name) for user in owned.get(identities.parent_id(parent), ())]
        if found or kind != "svcacc-only":
            result[name] = {"serviceAccounts": found or None, "stsKeys": None}
    return call.sealed_response(result)


_KEY: Final = ("accessKey",)
_LIST: Final = ("ListServiceAccounts",)
ROUTES: Final = (
    AdminRoute("PUT", "add-service-account", "AddServiceAccount", ("CreateServiceAccount",), _add),
    AdminRoute("POST", "update-service-account", "UpdateServiceAccount", ("UpdateServiceAccount",), _update, _KEY),
    AdminRoute("DELETE", "delete-service-account", "RemoveServiceAccount", ("RemoveServiceAccount",), _remove, _KEY),
    AdminRoute("GET", "info-service-account", "GetServiceAccount", _LIST, _get, _KEY),
    AdminRoute("GET", "info-access-key", "GetAccessKey", _LIST, _get, _KEY),
    AdminRoute("GET", "list-service-accounts", "ListServiceAccounts", _LIST, _list, ("user",)),
    AdminRoute("GET", "list-access-keys-bulk", "ListAccessKeys", _LIST, _list_by_user, ("users", "all", "listType")),
)
