"""Who may use each route of MinIO's admin API."""

import json

import pytest

from app.api.minio.admin import BODY_BYTES_MAX, ROUTES
from app.core.cluster import Who
from app.core.policy.minio import ADMIN_CALL_ACTIONS
from app.runtime.telemetry.audit import AuditEntry, is_change
from app.services.auth.authorization import AuthorizationRequest, evaluate
from tests.support.minio.minio_admin import ROOT, TENANT, policy_of, secret_of

ALL_OF_S3 = {"Effect": "Allow", "Action": ["s3:*"], "Resource": ["arn:aws:s3:::*"]}
REQUESTS = {
    "AddUser": {"accessKey": "ann", "sealed": {"secretKey": "another-secret"}},
    "RemoveUser": {"accessKey": "ann"},
    "GetUser": {"accessKey": "ann"},
    "ListUsers": {},
    "SetUserStatus": {"accessKey": "ann", "status": "disabled"},
    "UpdateGroup": {"plain": {"group": "team", "members": ["ann"]}},
    "GetGroup": {"group": "team"},
    "ListGroups": {},
    "SetGroupStatus": {"group": "team", "status": "disabled"},
    "PutPolicy": {"name": "new", "plain": policy_of(ALL_OF_S3)},
    "RemovePolicy": {"name": "unused"},
    "GetPolicy": {"name": "ann"},
    "ListPolicies": {},
    "AttachPolicies": {"sealed": {"user": "ann", "policies": ["consoleAdmin"]}},
    "DetachPolicies": {"sealed": {"user": "ann", "policies": ["ann"]}},
    "SetPolicies": {"userOrGroup": "ann", "isGroup": "false", "policyName": "consoleAdmin"},
    "ListPolicyEntities": {},
    "AddServiceAccount": {"sealed": {"targetUser": "ann"}},
    "UpdateServiceAccount": {"accessKey": "robot", "sealed": {"newSecretKey": "another-secret"}},
    "RemoveServiceAccount": {"accessKey": "robot"},
    "GetServiceAccount": {"accessKey": "robot"},
    "GetAccessKey": {"accessKey": "robot"},
    "ListServiceAccounts": {"user": "ann"},
    "ListAccessKeys": {"users": "ann"},
    "GetServerInfo": {},
    "GetDataUsage": {},
    "GetBucketQuota": {"bucket": "photos"},
    "SetBucketQuota": {"bucket": "photos", "plain": {"quota": 1}},
}
"""A valid request for each route. A route without one fails these tests."""
every_route = pytest.mark.parametrize("route", ROUTES.values(), ids=lambda route: route.operation)


@pytest.fixture
def admin(admin):
    admin.add_user("ann", ALL_OF_S3)
    admin.add_service_account("robot", "ann")
    admin.ok("PUT update-group-members", plain={"group": "team"})
    admin.ok("PUT add-canned-policy", name="unused", plain=policy_of(ALL_OF_S3))
    return admin


def send(admin, route, key, **more):
    return admin.call(f"{route.method} {route.path}", key, **REQUESTS[route.operation], **more)


def allow(*actions):
    return {"Effect": "Allow", "Action": [f"admin:{action}" for action in actions]}


def add_native_user(admin, name, *statements):
    admin.add_user(name)
    admin.iam.put_inline(Who("owner", "user", name), "native", json.dumps(policy_of(*statements)))


@every_route
def test_caller_without_admin_permissions_changes_nothing_and_derives_no_key(admin, route):
    admin.add_service_account("of-root", ROOT, policy=policy_of(ALL_OF_S3))
    admin.add_user("denied", allow("*"), {"Effect": "Deny", "Action": ["admin:ServerTrace"]})
    issued = admin.sts.session_token(admin.context_of(ROOT), None)
    session = issued.session.access_key, {"secret": issued.session.secret, "token": issued.token}
    callers = [*((key, {}) for key in ("ann", "robot", "of-root", "denied", "", "unknown")), session]
    state, derivations = admin.cluster.state(), admin.derivations
    for key, more in [*callers, (ROOT, {"secret": "wrong-secret"})]:
        assert send(admin, route, key, **more).status == 403, key
    assert admin.cluster.state() is state
    assert admin.derivations == derivations


@every_route
def test_route_is_allowed_by_its_minio_action_and_by_no_other(admin, route):
    admin.add_user("others", allow(*(ADMIN_CALL_ACTIONS - set(route.actions))))
    admin.add_user("exact", allow(route.actions[0]))
    # At MinIO, either kind of listing is sufficient for this one.
    assert send(admin, route, "others").status == (200 if route.operation == "ListPolicyEntities" else 403)
    assert send(admin, route, "exact").status in (200, 204)


@every_route
def test_audit_log_records_caller_and_distinguishes_changes_from_reads(admin, route):
    assert send(admin, route, ROOT).status in (200, 204)
    operation, identity, error = admin.outcomes[-1]
    assert (identity.caller.access_key_id, error) == (ROOT, None)
    entry = AuditEntry("query", 0, "", operation, "", "", "", "", "", 200, "")
    assert is_change(entry) is (route.method != "GET")


@every_route
def test_another_account_neither_sees_nor_changes_the_operators_entities(admin, route):
    before = admin.cluster.state()
    reply = send(admin, route, TENANT)
    after = admin.cluster.state()
    assert (after.accounts["owner"], after.limits) == (before.accounts["owner"], before.limits)
    if reply.status == 200:
        assert not any(f'"{name}"' in json.dumps(reply.document) for name in ("ann", "robot", "photos", "team"))
    assert route.operation != "GetServerInfo" or reply.status == 403


def test_translator_knows_exactly_the_actions_of_the_routes():
    assert {action for route in ROUTES.values() for action in route.actions} == ADMIN_CALL_ACTIONS


def test_minio_action_grants_nothing_in_the_native_admin_api(admin):
    admin.add_user("creator", allow("CreateUser", "CreateServiceAccount"))
    for action in ("admin:CreateUser", "admin:CreateAccessKey", "admin:CreateAccountKey", "iam:CreateUser"):
        assert not evaluate(admin.context_of("creator"), AuthorizationRequest(action, "*")).allowed


def test_native_deny_applies_to_the_same_operation_of_minio(admin):
    everything = {"Effect": "Allow", "Action": "admin:*", "Resource": "*"}
    add_native_user(admin, "operator", everything, {**everything, "Effect": "Deny", "Action": "admin:CreateAccessKey"})
    for route in ROUTES.values():
        if route.operation in ("AddUser", "AddServiceAccount", "UpdateServiceAccount"):
            assert send(admin, route, "operator").status == 403
    assert admin.call("GET list-users", "operator").status == 200


def test_permission_for_own_keys_does_not_reach_other_parents(admin):
    own = {"Effect": "Allow", "Action": "admin:*AccessKey*", "Resource": "arn:aws:iam::*:user/${aws:username}"}
    add_native_user(admin, "bob", own)
    created = admin.ok("PUT add-service-account", "bob", sealed={})["credentials"]
    assert admin.context_of(created["accessKey"]).caller.identity.name == "bob"
    for target in ("ann", ROOT):
        assert admin.call("PUT add-service-account", "bob", sealed={"targetUser": target}).status == 403
    assert admin.call("DELETE delete-service-account", "bob", accessKey="robot").status == 403
    assert admin.call("GET list-access-keys-bulk", "bob", all="true").status == 403


def test_policy_arn_condition_limits_attachable_policies(admin):
    attach = {"Effect": "Allow", "Action": "admin:AttachUserPolicy", "Resource": "*"}
    condition = {"ArnLike": {"iam:PolicyARN": "arn:aws:iam::*:policy/consoleAdmin"}}
    add_native_user(admin, "helpdesk", attach, {**attach, "Effect": "Deny", "Condition": condition})
    for policy, status in (("consoleAdmin", 403), ("readonly", 200)):
        body = {"user": "ann", "policies": [policy]}
        assert admin.call("POST idp/builtin/policy/attach", "helpdesk", sealed=body).status == status


def test_oversized_body_is_rejected_before_a_key_is_derived(admin):
    derivations = admin.derivations
    reply = admin.call("PUT add-user", accessKey="new", raw=bytes(BODY_BYTES_MAX + 1))
    assert (reply.document["Code"], admin.derivations) == ("MaxMessageLengthExceeded", derivations)


def test_secrets_appear_in_no_listing_or_outcome(admin):
    shown = [send(admin, route, ROOT) for route in ROUTES.values() if route.method == "GET"]
    assert secret_of("") not in repr((shown, admin.outcomes))
