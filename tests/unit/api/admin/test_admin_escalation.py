"""What the admin face must not be talked into: rights wider than a caller's own, by any of its paths."""

import os

import pytest

from app.adapters.kms.local import Sealer
from app.api.admin import iam as admin_iam
from app.api.admin import permissions, system
from app.api.admin.app import AdminApi, AdminAuthenticator, admin_application
from app.api.admin.probes import Probes
from app.core.cluster import AccessKey, apply
from app.services.auth.authentication import BearerTokens
from app.services.context import ClockAndIds, CommandSubmitter, CredentialGenerator
from app.services.iam.iam import Accounts, Iam
from app.services.kms import KmsKeys
from tests.support.identity.identities import TEAM, Identities, allow, text, user_arn

BOUND = f"arn:aws:iam::{TEAM}:policy/bound"
EVERYTHING = {"Effect": "Allow", "Action": "*", "Resource": "*"}


def deny(action, **more):
    """A policy that allows everything but this."""
    return text(EVERYTHING, {"Effect": "Deny", "Action": action, "Resource": "*", **more})


class AdminService(Identities):
    """Extends `Identities` with the admin API; callers authenticate with bearer tokens."""

    def __init__(self):
        super().__init__()
        made = CredentialGenerator(
            lambda: f"AKIA{os.urandom(8).hex().upper()}", lambda: os.urandom(20).hex(), os.urandom
        )
        sources = ClockAndIds(lambda: self.now_ms, lambda: os.urandom(16))
        desk = CommandSubmitter(self, sources, made)
        box = self.sealer.box("bearer token")
        self.bearers = BearerTokens(box.seal, box.open, sources.now_ms)
        iam, control = Iam(desk), Accounts(desk, Sealer(b"k" * 32, os.urandom).seal)
        keyring = KmsKeys(desk, lambda *_: b"sealed", "here")
        envs = (
            system.kms_endpoints(keyring)
            + admin_iam.account_endpoints(control, iam)
            + admin_iam.identity_endpoints(iam, control)
            + permissions.permission_endpoints(iam)
        )
        face = AdminApi(Probes(str, lambda: (b"", "")), [*envs, *admin_iam.token_endpoints(self.bearers, self.callers)])
        self.bugs = []
        self.face = admin_application(
            AdminAuthenticator(self, self.callers, sources, bearers=self.bearers), face, self.bugs.append
        )

    def submit(self, command):
        self.now, outcome = apply(self.now, command)
        return outcome

    def ask(self, by, method, path, **body):
        """The status of a call; `by`: an access key."""
        token = self.bearers.mint(self.call(by).caller, f"secret of {by}", 900).token
        return self.ask_with(token, method, path, **body)

    def ask_with(self, token, method, path, **body):
        headers = {"Authorization": f"Bearer {token}"}
        kept = {"environ_overrides": {"RAW_URI": path}, "headers": headers}
        given = {"json": body} if body else {}
        response = self.face.test_client().open(path, method=method, **kept, **given)
        assert not self.bugs
        return response.status_code

    def mia_may(self, policy):
        self.set_user("mia", inline={"all": policy})


@pytest.fixture
def env():
    made = AdminService()
    assert made.ask("AKIATEAM", "POST", "/v1/iam/policies", name="bound", document=EVERYTHING_BUT_IAM) == 201
    return made


EVERYTHING_BUT_IAM = {"Version": "2012-10-17", "Statement": [EVERYTHING]}


def test_deny_by_boundary_or_tag_applies_to_every_user_endpoint(env):
    env.set_user("tom", boundary=BOUND, tags={"team": "red"})
    paths = (
        ("GET", "/v1/iam/users/tom", {}),
        ("PATCH", "/v1/iam/users/tom", {"disabled": False}),
        ("POST", "/v1/iam/users/tom/access-keys", {}),
        ("PUT", "/v1/iam/users/tom/inline-policies/x", {"document": EVERYTHING_BUT_IAM}),
        ("PUT", "/v1/iam/users/tom/attached-policies/" + BOUND, {}),
        ("PUT", "/v1/iam/users/tom/tags", {"tags": {"team": "blue"}}),
        ("DELETE", "/v1/iam/users/tom/boundary", {}),
        ("DELETE", "/v1/iam/users/tom", {}),
    )
    for key, value in (
        ("iam:PermissionsBoundary", BOUND), ("aws:ResourceTag/team", "red"), ("iam:ResourceTag/team", "red")
    ):  # fmt: skip
        env.mia_may(deny("admin:*", Condition={"StringEquals": {key: value}}))
        assert {env.ask("AKIAMIA", method, path, **body) for method, path, body in paths} == {403}
        assert env.ask("AKIAMIA", "GET", "/v1/iam/users/mia") == 200


def test_creating_tagged_user_requires_permission_for_those_tags(env):
    env.mia_may(deny("admin:*", Condition={"StringEquals": {"aws:RequestTag/role": "admin"}}))
    assert env.ask("AKIAMIA", "POST", "/v1/iam/users", username="a", tags={"role": "admin"}) == 403
    assert env.ask("AKIAMIA", "POST", "/v1/iam/users", username="a", tags={"role": "guest"}) == 201
    env.mia_may(deny("admin:TagUser"))
    assert env.ask("AKIAMIA", "POST", "/v1/iam/users", username="b", tags={"role": "guest"}) == 403
    assert env.ask("AKIAMIA", "POST", "/v1/iam/users", username="b") == 201


def test_replacing_all_tags_cannot_remove_protected_tags(env):
    env.set_user("tom", tags={"locked": "yes"})
    env.mia_may(deny("admin:UntagUser", Condition={"ForAnyValue:StringEquals": {"aws:TagKeys": "locked"}}))
    assert env.ask("AKIAMIA", "PUT", "/v1/iam/users/tom/tags", tags={"role": "x"}) == 403
    assert env.ask("AKIAMIA", "PUT", "/v1/iam/users/tom/tags", tags={"role": "x", "locked": "yes"}) == 204


def test_move_and_rename_require_permission_on_destination(env):
    env.mia_may(allow(resource=[user_arn("tom"), user_arn("t/*")]))
    assert env.ask("AKIAMIA", "PATCH", "/v1/iam/users/tom", new_username="admin") == 403
    assert env.ask("AKIAMIA", "PATCH", "/v1/iam/users/tom", new_path="/admins/") == 403
    assert env.ask("AKIAMIA", "PATCH", "/v1/iam/users/tom", new_path="/t/") == 200


def test_admin_api_does_not_bypass_iam_denial(env):
    spared = text({"Effect": "Allow", "NotAction": ["iam:*", "organizations:*"], "Resource": "*"})
    for policy in (deny("iam:*"), deny("iam:CreateAccessKey"), spared):
        env.mia_may(policy)
        assert env.ask("AKIAMIA", "POST", "/v1/iam/users/tom/access-keys") == 403
    env.mia_may(allow("admin:*"))
    assert env.ask("AKIAMIA", "POST", "/v1/iam/users/tom/access-keys") == 201


def test_only_operator_can_change_operator_keys(env):
    root = "/v1/accounts/root/access-keys"
    assert env.ask("AKIAROOT", "POST", "/v1/iam/users", username="op") == 201
    env.set_user("op", "root", inline={"all": allow()}, keys=(AccessKey("AKIAOP", b"s"),))
    assert env.ask("AKIAOP", "POST", "/v1/accounts/team/access-keys") == 201
    assert env.ask("AKIAOP", "POST", root) == 403
    assert env.ask("AKIAOP", "PATCH", root + "/AKIAROOT", active=False) == 403
    assert env.ask("AKIAOP", "DELETE", root + "/AKIAROOT") == 403
    assert env.ask("AKIAROOT", "POST", root) == 201


def test_a_key_of_the_keyring_that_may_not_be_touched_is_not_touched_by_its_other_names(env):
    assert env.ask("AKIAROOT", "POST", "/v1/iam/users", username="op") == 201
    spared = text(EVERYTHING, {"Effect": "Deny", "Action": "*", "Resource": "arn:aws:zapfs:::kms/keys/k1*"})
    env.set_user("op", "root", inline={"all": spared}, keys=(AccessKey("AKIAOP", b"s"),))
    assert env.ask("AKIAROOT", "POST", "/v1/kms/keys", key_id="k1", alias="alias/one") == 201
    arn = f"arn:aws:kms:here:{'9' * 12}:"
    for name in ("k1", "alias/one", arn + "key/k1", arn + "alias/one"):
        assert env.ask("AKIAOP", "PATCH", f"/v1/kms/keys/{name}", enabled=False) == 403
        assert env.ask("AKIAOP", "POST", f"/v1/kms/keys/{name}/rotate") == 403
        assert env.ask("AKIAOP", "DELETE", f"/v1/kms/keys/{name}") == 403
    assert env.ask("AKIAOP", "GET", "/v1/kms/keys") == 200


def test_token_is_revoked_with_its_secret(env):
    old = env.bearers.mint(env.call("AKIAMIA").caller, "the secret before", 900).token
    assert env.ask_with(old, "GET", "/v1/iam/users") == 401
    assert env.ask("AKIAMIA", "GET", "/v1/iam/users") == 200


def test_a_token_that_is_good_pays_for_no_guesses_at_keys(env):
    for number in range(12):
        env.ask_with(f"zapfs_guess{number}", "GET", "/v1/iam/users")
    head = "AWS4-HMAC-SHA256 Credential=AK/20270115/x/zapfs/aws4_request, SignedHeaders=host, Signature=0"
    asked = {"headers": {"Authorization": head, "Date": "Fri, 15 Jan 2027 08:00:00 GMT"}}
    raw = {"environ_overrides": {"RAW_URI": "/v1/iam/users"}}
    assert env.face.test_client().get("/v1/iam/users", **asked, **raw).status_code == 429
    env.now_ms += 5_000
    assert env.ask("AKIAMIA", "GET", "/v1/iam/users") == 200
    for _ in range(2):
        response = env.face.test_client().get("/v1/iam/users", **asked, **raw)
    assert response.status_code == 429


def test_invalid_or_expired_token_is_challenged(env):
    over = env.bearers.mint(env.call("AKIAMIA").caller, "secret of AKIAMIA", 900).token
    gone = env.bearers.mint(env.call("AKIAMIA").caller, "the secret before", 900).token
    env.now_ms += 900_000
    invalid, expired = "InvalidBearerToken", "ExpiredBearerToken"
    for token, code in (("", invalid), ("abc", invalid), (over, expired), (gone, expired)):
        headers = {"Authorization": f"Bearer {token}"}
        response = env.face.test_client().get("/v1/iam/users", headers=headers, environ_overrides={"RAW_URI": "/"})
        assert (response.status_code, response.json["error"]) == (401, code)
        assert response.headers["WWW-Authenticate"].startswith("Bearer")


def test_mapping_a_group_requires_the_permissions_for_its_members(env):
    everyone, path = ["ldap:user=*"], "/v1/iam/groups/staff"
    assert env.ask("AKIAMIA", "POST", "/v1/iam/groups", name="staff", external=["ldap:username=ann"]) == 201
    env.mia_may(deny("iam:AddUserToGroup"))
    assert env.ask("AKIAMIA", "POST", "/v1/iam/groups", name="all", external=everyone) == 403
    assert {env.ask("AKIAMIA", "PATCH", path, **{field: everyone}) for field in ("external", "add_external")} == {403}
    env.mia_may(deny("iam:RemoveUserFromGroup"))
    assert env.ask("AKIAMIA", "PATCH", path, external=everyone) == 403
    assert env.ask("AKIAMIA", "DELETE", path) == 409
    assert env.ask("AKIAMIA", "PATCH", path, add_external=everyone) == 200
