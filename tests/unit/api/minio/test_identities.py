"""Users, groups, policies and service accounts through MinIO's admin API, and their effect on S3 requests."""

import json
from dataclasses import replace

import pytest

from app.adapters.cluster.state_file import StateCodec
from app.core.cluster import Holder, Who
from app.core.cluster.state import MINIO_IDENTITIES, Limits, Scope
from app.core.errors import CommandRefused, S3Error
from app.core.model import Bucket, iso_time
from app.services.auth.authentication import AccountDirectory
from app.services.auth.authorization import AccessEvaluator, RequestedAction
from app.services.iam.sts import SessionOptions
from tests.support.in_process_server import OWNER
from tests.support.minio.minio_admin import ROOT, TENANT, policy_of, secret_of

ATTACH, DETACH = "POST idp/builtin/policy/attach", "POST idp/builtin/policy/detach"
READ, WRITE = "s3:GetObject", "s3:PutObject"


def statement(actions, resource="photos/*", effect="Allow"):
    return {"Effect": effect, "Action": actions, "Resource": [f"arn:aws:s3:::{resource}"]}


def allowed(admin, key, token="", object_key="cat", bucket_policy=None, actions=(READ, WRITE)):
    """The actions that the key may perform on an object; None if the key is rejected."""
    call = admin.context_of(key, token)
    configs = {"policy": json.dumps(policy_of(bucket_policy)).encode()} if bucket_policy else {}
    bucket = Bucket(bytes(16), "photos", OWNER.canonical_id, 0, configs=configs)
    evaluator = AccessEvaluator(AccountDirectory(admin.cluster))
    requests = (RequestedAction(bucket, action, object_key.encode()) for action in actions)
    return call and {each.action for each in requests if evaluator.evaluate(call, each).allowed}


def test_service_account_follows_its_parent(admin):
    admin.add_user("ann", statement([READ]))
    admin.add_service_account("robot", "ann")
    admin.add_service_account("writer", "ann", policy=policy_of(statement([WRITE])))
    assert (allowed(admin, "robot"), allowed(admin, "writer")) == ({READ}, set())
    admin.ok(ATTACH, sealed={"user": "ann", "policies": ["readwrite"]})
    assert (allowed(admin, "robot"), allowed(admin, "writer")) == ({READ, WRITE}, {WRITE})
    admin.ok("PUT set-user-status", accessKey="ann", status="disabled")
    assert allowed(admin, "robot") is None
    admin.ok("PUT set-user-status", accessKey="ann", status="enabled")
    admin.iam.rename(Who("owner", "user", "ann"), "anne", "/")
    assert allowed(admin, "robot") == {READ, WRITE}


@pytest.mark.parametrize("native", [False, True])
def test_service_account_is_deleted_with_its_parent(admin, native):
    admin.add_user("ann")
    admin.add_service_account("robot", "ann")
    if native:
        admin.accounts.remove_key(Holder("owner", "ann"), "ann")
        admin.iam.delete(Who("owner", "user", "ann"))
    else:
        admin.ok("DELETE remove-user", accessKey="ann")
    state = admin.cluster.state()
    assert (dict(state.accounts["owner"].users), state.by_access_key.keys()) == ({}, {ROOT, TENANT})


def test_bucket_policy_applies_to_a_service_account_as_to_its_parent_within_its_own_policy(admin):
    admin.add_user("ann", statement([READ]))
    admin.add_service_account("robot", "ann")
    admin.add_service_account("reader", "ann", policy=policy_of(statement([READ])))
    of_ann = {"Principal": {"AWS": f"arn:aws:iam::{OWNER.account_id}:user/ann"}}
    granting, denying = statement([WRITE]) | of_ann, statement([READ], effect="Deny") | of_ann
    assert allowed(admin, "robot", bucket_policy=granting) == {READ, WRITE}
    assert allowed(admin, "reader", bucket_policy=granting) == {READ}
    assert allowed(admin, "robot", bucket_policy=denying) == set()


@pytest.mark.parametrize("parent", ["ann", ROOT])
def test_sessions_of_a_service_account_keep_its_policy_and_end_with_it(admin, parent):
    admin.add_user("ann", statement(["s3:*"]))
    admin.add_service_account("reader", parent, policy=policy_of(statement([READ])))
    call = admin.context_of("reader")
    sessions = [admin.sts.session_token(call, None), admin.sts.console_session(call)]
    assert [allowed(admin, each.session.access_key, each.token) for each in sessions] == [{READ}, {READ}]
    with pytest.raises(S3Error, match="AccessDenied"):
        admin.sts.federation_token(call, SessionOptions("guest"))
    if parent == ROOT:
        admin.ok("POST update-service-account", accessKey="reader", sealed={"newSecretKey": "another-secret"})
    else:
        admin.ok("PUT set-user-status", accessKey="ann", status="disabled")
    with pytest.raises(S3Error, match="InvalidToken"):
        admin.context_of(sessions[0].session.access_key, sessions[0].token)


def test_service_account_expires(admin):
    admin.add_service_account("robot", ROOT, expiration=iso_time(admin.server.now_ms + 60_000))
    assert allowed(admin, "robot") == {READ, WRITE}
    admin.server.later(60)
    assert allowed(admin, "robot") == set()
    assert admin.call("GET list-users", "robot").status == 403


def test_editing_service_account_keeps_omitted_fields(admin):
    admin.add_service_account("robot", ROOT, policy=policy_of(statement([READ])), name="backup")
    admin.ok("POST update-service-account", accessKey="robot", sealed={"newDescription": "nightly"})
    info = admin.ok("GET info-service-account", accessKey="robot")
    assert (info["name"], info["description"], allowed(admin, "robot")) == ("backup", "nightly", {READ})
    admin.ok("POST update-service-account", accessKey="robot", sealed={"newPolicy": {}})
    assert allowed(admin, "robot") == {READ, WRITE}


def test_policy_without_a_usable_statement_allows_a_service_account_nothing(admin):
    admin.add_service_account("robot", ROOT, policy=policy_of({"Effect": "Allow", "Action": ["admin:ServerTrace"]}))
    assert allowed(admin, "robot") == set()


def test_service_account_takes_no_permissions_or_keys_of_its_own(admin):
    admin.add_service_account("robot", ROOT)
    who, deny = Who("owner", "user", "robot"), json.dumps(policy_of(statement([READ], effect="Deny")))
    with pytest.raises(CommandRefused, match="is a service account"):
        admin.iam.put_inline(who, "deny", deny)
    with pytest.raises(CommandRefused, match="is a service account"):
        admin.accounts.add_key(Holder("owner", "robot"))
    assert admin.call("PUT add-user", accessKey="robot", sealed={"secretKey": "another-secret"}).status == 403
    assert admin.call("PUT add-service-account", sealed={"targetUser": "robot"}).status == 404


def test_new_secret_ends_sessions_and_the_same_secret_changes_nothing(admin):
    admin.add_user("ann")
    issued, state = admin.sts.session_token(admin.context_of("ann"), None), admin.cluster.state()
    admin.add_user("ann")
    assert admin.cluster.state() is state
    admin.ok("PUT add-user", accessKey="ann", sealed={"secretKey": "pass phrase é"})
    assert admin.callers.lookup("ann").secret == "pass phrase é"
    with pytest.raises(S3Error, match="InvalidToken"):
        admin.context_of(issued.session.access_key, issued.token)


@pytest.mark.parametrize("key", [ROOT, TENANT])
def test_user_cannot_take_the_access_key_of_an_account(admin, key):
    assert admin.call("PUT add-user", accessKey=key, sealed={"secretKey": "another-secret"}).status == 403
    assert admin.callers.lookup(key).secret == secret_of(key)


def test_names_that_iam_rejects_keep_their_own_user_and_folder(admin):
    names = ["Bob", "bob", "o'neil+x@example.com", "n" * 128]
    admin.ok("PUT add-canned-policy", name="home", plain=policy_of(statement([READ], "photos/${aws:username}/*")))
    for name in names:
        admin.add_user(name)
        admin.ok(ATTACH, sealed={"user": name, "policies": ["home"]})
    admin.add_service_account("robot", "bob")
    assert admin.ok("GET list-users").keys() == set(names)
    for key, own in [*zip(names, names, strict=True), ("robot", "bob")]:
        assert [name for name in names if allowed(admin, key, object_key=f"{name}/cat")] == [own]


def test_disabled_group_denies_its_members_everything(admin):
    admin.add_user("ann", statement([READ]))
    admin.ok("PUT update-group-members", plain={"group": "team", "members": ["ann"]})
    admin.ok(ATTACH, sealed={"group": "team", "policies": ["writeonly"]})
    for status, actions in (("disabled", set()), ("enabled", {READ, WRITE})):
        admin.ok("PUT set-group-status", group="team", status=status)
        assert allowed(admin, "ann") == actions


def test_policy_cannot_take_the_name_of_a_built_in_one_in_another_case(admin):
    document = {"Version": "2012-10-17", "Statement": [statement([READ])]}
    assert admin.call("PUT add-canned-policy", name="WriteOnly", plain=document).status == 409
    admin.add_user("ann")
    admin.ok(ATTACH, sealed={"user": "ann", "policies": ["writeonly"]})


def test_policy_is_shown_as_written_and_evaluated_as_at_minio(admin):
    statements = statement(["s3:*"]), statement([READ], effect="Deny")
    admin.add_user("ann", *statements)
    assert admin.ok("GET info-canned-policy", name="ann") == policy_of(*statements)
    assert allowed(admin, "ann", actions=(WRITE, "s3:GetObjectVersion")) == {WRITE}


def test_large_policy_can_be_replaced_many_times_and_removed(admin):
    for number in range(8):
        document = policy_of(*(statement(["s3:Get*"], f"photos/{number}/{each}/*") for each in range(30)))
        admin.ok("PUT add-canned-policy", name="large", plain=document)
    assert admin.ok("GET info-canned-policy", name="large") == document
    admin.ok("DELETE remove-canned-policy", name="large")
    assert admin.call("GET info-canned-policy", name="large").status == 404


def test_attaching_with_an_unknown_policy_attaches_none(admin):
    admin.add_user("ann")
    assert admin.call(ATTACH, sealed={"user": "ann", "policies": ["readwrite", "typo"]}).status == 404
    assert allowed(admin, "ann") == set()


def test_quota_keeps_the_other_limits_of_the_bucket(admin):
    scope = Scope("bucket", "photos")
    admin.limits.put(scope, Limits(objects=5))
    for size in (100, 0):
        admin.ok("PUT set-bucket-quota", bucket="photos", plain={"quota": size, "quotatype": "hard"})
        assert admin.limits.get(scope) == Limits(size, 5)


GROUP_CONDITION = {"Condition": {"StringEquals": {"aws:groups": ["x"]}}}


@pytest.mark.parametrize(
    ("line", "options", "text"),
    [
        ("PUT add-user", {"accessKey": "new", "sealed": {"secretKey": "long-secret", "policy": "x"}}, "'policy'"),
        ("PUT add-user", {"accessKey": "new", "sealed": {"secretKey": "short"}}, "secret key must be 8"),
        ("PUT add-user", {"accessKey": "ab", "sealed": {"secretKey": "long-secret"}}, "access key must be 3"),
        ("PUT add-user", {"accessKey": "new", "sealed": {"secretKey": 12345678}}, "must be a string"),
        ("PUT add-user", {"accessKey": "new", "sealed": []}, "not a JSON object"),
        ("PUT add-user", {"accessKey": "new", "raw": bytes(99)}, "not encrypted"),
        ("PUT add-user", {"accessKey": ["a", "b"]}, "more than once"),
        ("GET list-users", {"bucket": "photos"}, "'bucket'"),
        ("PUT add-canned-policy", {"name": "p", "plain": policy_of(statement([READ]) | GROUP_CONDITION)}, "aws:groups"),
        ("PUT add-canned-policy", {"name": "p", "plain": policy_of(statement([READ], "\ud800"))}, "Unicode"),
        ("PUT add-canned-policy", {"name": "p", "raw": b"{"}, "JSON"),
        ("PUT add-canned-policy", {"name": "p", "raw": b"[" * 100_000}, "The body"),
        ("PUT add-canned-policy", {"name": "p", "plain": {}}, "no statement"),
        ("DELETE remove-canned-policy", {"name": "readonly"}, "built-in"),
        ("PUT add-service-account", {"sealed": {"expiration": "2001-01-01T00:00:00Z"}}, "in the past"),
        ("PUT add-service-account", {"sealed": {"expiration": "tomorrow"}}, "time with a zone"),
        ("GET list-access-keys-bulk", {"listType": "sts-only"}, "temporary credentials"),
        ("PUT set-bucket-quota", {"bucket": "photos", "plain": {"quota": 1, "quotatype": "fifo"}}, "hard quotas"),
        ("PUT set-bucket-quota", {"bucket": "photos", "plain": {"rate": 1}}, "'rate'"),
        ("PUT set-bucket-quota", {"bucket": "photos", "plain": {"quota": -1}}, "quota must be"),
        ("PUT set-bucket-quota", {"bucket": "missing", "plain": {"quota": 1}}, "bucket does not exist"),
        ("PUT set-config-kv", {}, "zapfs admin config"),
        ("GET /minio/kms/v1/key/list", {}, "zapfs admin kms"),
        ("GET /minio/admin/v4/info", {}, "version 3"),
        ("PUT /minio/health/live", {}, "bucket minio"),
    ],
)
def test_request_that_cannot_be_honoured_names_the_cause_and_changes_nothing(admin, line, options, text):
    state = admin.cluster.state()
    reply = admin.call(line, **options)
    assert reply.status >= 400
    assert text in reply.document["Message"]
    assert admin.cluster.state() is state


def test_new_formats_wait_until_every_node_reads_them(admin):
    admin.cluster.__init__(replace(admin.cluster.state(), cluster_id="c" * 32, formats=MINIO_IDENTITIES - 1))
    reply = admin.call("PUT add-user", accessKey="ann", sealed={"secretKey": "long-secret"})
    assert (reply.document["Code"], admin.cluster.commands) == ("UpgradeInProgress", [])


def test_new_fields_are_stored_only_where_they_are_used(admin):
    admin.add_user("ann")
    admin.ok("PUT update-group-members", plain={"group": "team"})
    account = json.loads(StateCodec().encode(admin.cluster.state()).splitlines()[3])
    assert "service" not in account["users"]["ann"]
    assert "disabled" not in account["groups"]["team"]
    admin.add_user("bob", statement([READ]))
    admin.add_service_account("robot", "bob", policy=policy_of(statement([READ])))
    admin.ok("PUT set-group-status", group="team", status="disabled")
    assert StateCodec().decode(StateCodec().encode(admin.cluster.state())) == admin.cluster.state()
