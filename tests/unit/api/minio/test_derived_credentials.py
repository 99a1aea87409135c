"""A service account obtains no credentials that outlast its expiration or escape its policy."""

import pytest

from app.core.cluster import Who
from app.core.cluster.state import ServiceTerms
from app.services.auth.authorization import AuthorizationRequest, evaluate
from tests.support.identity.identities import TEAM, Identities, allow, assumed, refused
from tests.support.minio.minio_admin import policy_of

LATER = {"expiration": "2040-01-01T00:00:00Z"}
NARROW = {"policy": policy_of({"Effect": "Allow", "Action": ["admin:*"]})}


def add_robot(admin, terms):
    admin.add_user("ann")
    own = allow(["admin:*AccessKey*", "iam:*AccessKey*"], "arn:aws:iam::*:user/${aws:username}")
    admin.iam.put_inline(Who("owner", "user", "ann"), "own", own)
    admin.add_service_account("robot", "ann", **terms)


@pytest.mark.parametrize("terms", [LATER, NARROW])
def test_restricted_service_account_creates_no_wider_key(admin, terms):
    add_robot(admin, terms)
    change = {"newExpiration": "2050-01-01T00:00:00Z", "newPolicy": {}}
    assert admin.call("POST update-service-account", "robot", accessKey="robot", sealed=change).status == 403
    assert admin.call("PUT add-service-account", "robot", sealed={}).status == 403
    call = admin.context_of("robot")
    for action in ("iam:CreateAccessKey", "admin:CreateAccessKey"):
        assert not evaluate(call, AuthorizationRequest(action, call.caller.identity.arn)).allowed
    admin.ok("POST update-service-account", "ann", accessKey="robot", sealed=change)


def test_service_account_cannot_replace_the_secret_of_its_parent(admin):
    add_robot(admin, {})
    assert admin.call("PUT add-user", "robot", accessKey="ann", sealed={"secretKey": "another-secret"}).status == 403
    admin.ok("PUT add-service-account", "robot", sealed={})


def test_role_session_ends_with_the_service_account_that_started_it():
    env = Identities()
    ends_ms = env.now_ms // 1000 * 1000 + 60_000
    env.set_role(inline={"all": allow()})
    env.set_user("mia", service=ServiceTerms(TEAM))
    earlier = assumed(env)
    env.set_user("mia", service=ServiceTerms(TEAM, expires_ms=ends_ms))
    assert assumed(env).session.expires_ms == ends_ms
    assert evaluate(env.by(earlier), AuthorizationRequest("iam:ListUsers", "*")).allowed
    assert not evaluate(env.by(earlier), AuthorizationRequest("iam:CreateAccessKey", "*")).allowed
    env.now_ms = ends_ms
    assert not evaluate(env.by(earlier), AuthorizationRequest("iam:ListUsers", "*")).allowed
    assert refused(env.sessions.session_token, env.call("AKIAMIA"), None) == "AccessDenied"


def test_role_does_not_let_a_service_account_with_a_policy_create_a_key_of_its_parent():
    env = Identities()
    env.set_role(inline={"all": allow()})
    env.set_user("mia", service=ServiceTerms(TEAM, policy=allow("sts:AssumeRole")))
    call, parent = env.by(assumed(env)), env.call("AKIAMIA").caller.identity.arn
    assert evaluate(call, AuthorizationRequest("iam:GetUser", parent)).allowed
    assert not evaluate(call, AuthorizationRequest("iam:CreateAccessKey", parent)).allowed
