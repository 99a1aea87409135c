"""Policies name people, and are kept with their unique ids: a grant stays with whom it was given to."""

import json

import pytest

from app.core.cluster import Create, Delete, DeleteInline, Rename, Role, User, Who, apply
from app.core.cluster.state import principal_of_user
from app.core.errors import CommandRefused, S3Error
from app.core.policy.document import BUCKET_POLICY, PolicyRequest, parse_policy
from app.core.policy.evaluation import decide
from app.services.auth.principals import PrincipalTranslator
from tests.support.identity.iam_actions import IamService
from tests.support.identity.identities import OTHER, ROLE_ARN, TEAM, assumed, refused, text, trust, user_arn


@pytest.fixture
def env():
    return IamService()


def policy(principal, element="Principal", effect="Allow"):
    statement = {"Effect": effect, element: principal, "Action": "s3:GetObject", "Resource": "arn:aws:s3:::b/*"}
    return text(statement)


def allowed(env, kept, principal, canonical_id="c" * 64):
    request = PolicyRequest(principal, "s3:GetObject", "arn:aws:s3:::b/k", TEAM, canonical_id=canonical_id)
    return decide(request, parse_policy(kept, BUCKET_POLICY)).allowed


def remade(env, name="tom"):
    """A user is deleted, and another one made under the name."""
    user = env.state().accounts["team"].users[name]
    env.set_user(name, keys=(), inline={})
    env.submit(Delete("gone", Who("team", "user", name)))
    env.submit(Create("anew", "team", User(name, "AIDAANOTHER", 2, keys=user.keys)))


def tom(env, name="tom"):
    team = env.state().accounts["team"]
    return principal_of_user(team, team.users[name])


def test_bucket_grant_does_not_pass_to_recreated_user(env):
    naming = PrincipalTranslator(env)
    kept = naming.names_to_ids(policy({"AWS": user_arn("tom")}))
    assert allowed(env, kept, tom(env))
    assert json.loads(naming.ids_to_names(kept)) == json.loads(policy({"AWS": user_arn("tom")}))
    remade(env)
    assert not allowed(env, kept, tom(env))
    assert json.loads(naming.ids_to_names(kept)) == json.loads(policy({"AWS": "AIDATOM"}))
    with pytest.raises(S3Error, match='Invalid principal in policy: "AWS":"AIDATOM"'):
        naming.names_to_ids(naming.ids_to_names(kept))


def test_a_grant_follows_a_user_that_is_renamed(env):
    naming = PrincipalTranslator(env)
    kept = naming.names_to_ids(policy({"AWS": [user_arn("tom"), user_arn("mia")]}))
    env.submit(Rename("r", Who("team", "user", "tom"), "thomas", "/dev/"))
    assert allowed(env, kept, tom(env, "thomas"))
    shown = json.loads(naming.ids_to_names(kept))["Statement"][0]["Principal"]["AWS"]
    assert shown == [user_arn("dev/thomas"), user_arn("mia")]


def test_role_does_not_trust_recreated_principal(env):
    env.ask("UpdateAssumeRolePolicy", RoleName="reader", PolicyDocument=trust({"AWS": user_arn("mia")}))
    assumed(env)
    remade(env, "mia")
    env.set_user("mia", inline={"all": text({"Effect": "Allow", "Action": "*", "Resource": "*"})})
    assert refused(assumed, env) == "AccessDenied"
    # What else is changed of the role does not ask for those who are gone.
    env.ask("UpdateRole", RoleName="reader", MaxSessionDuration="7200")
    role = env.state().accounts["team"].roles["reader"]
    assert (role.session_seconds_max, "AIDAMIA" in role.trust) == (7200, True)


def test_recreated_role_inherits_no_bucket_grants_of_role_or_sessions(env):
    session_arn = f"arn:aws:sts::{TEAM}:assumed-role/reader/now"
    for named in (ROLE_ARN, session_arn):
        kept = PrincipalTranslator(env).names_to_ids(policy({"AWS": named}))
        assert PrincipalTranslator(env).ids_to_names(kept) == PrincipalTranslator(env).ids_to_names(
            policy({"AWS": named}).replace(" ", "")
        )
        assert allowed(env, kept, env.by(assumed(env)).caller.identity)
    role = env.state().accounts["team"].roles["reader"]
    env.submit(DeleteInline("i", Who("team", "role", "reader"), "s3"))
    env.submit(Delete("gone", Who("team", "role", "reader")))
    env.submit(Create("anew", "team", Role("reader", "AROAANOTHER", 2, role.trust)))
    for named in ("AROAREADER", "AROAREADER:now"):
        assert not allowed(env, policy({"AWS": named}), env.by(assumed(env)).caller.identity)


@pytest.mark.parametrize(
    "principal",
    [
        {"AWS": user_arn("nobody")},
        {"AWS": user_arn("dev/tom")},
        {"AWS": [user_arn("tom"), user_arn("Tom")]},
        {"AWS": user_arn("zoe")},
        {"AWS": f"arn:aws:iam::{TEAM}:role/nobody"},
        {"AWS": f"arn:aws:sts::{TEAM}:assumed-role/nobody/s"},
        {"AWS": "123456789012"},
        {"AWS": "arn:aws:iam::123456789012:root"},
        {"AWS": "AIDAJQABLZS4A3QDU576Q"},
        {"CanonicalUser": "0" * 64},
    ],
)
def test_policies_with_unknown_principals_are_rejected(env, principal):
    with pytest.raises(S3Error, match="Invalid principal in policy"):
        PrincipalTranslator(env).names_to_ids(policy(principal))
    with pytest.raises(S3Error, match="Invalid principal in policy"):
        PrincipalTranslator(env).names_to_ids(policy(principal, "NotPrincipal", "Deny"))
    form = {"RoleName": "r", "AssumeRolePolicyDocument": trust(principal)}
    with pytest.raises(CommandRefused) as caught:
        env.ask("CreateRole", **form)
    assert caught.value.code == "MalformedPolicyDocument"


@pytest.mark.parametrize(
    "principal",
    [
        "*",
        {"AWS": ["*", TEAM, f"arn:aws:iam::{OTHER}:root", "arn:aws:iam::tenant:root"]},
        {"AWS": f"arn:aws:sts::{TEAM}:federated-user/bob"},
        {"CanonicalUser": "d" * 64},
        {"Service": "logging.s3.amazonaws.com"},
        {"Federated": "accounts.google.com"},
    ],
)
def test_principals_without_ids_are_kept_verbatim(env, principal):
    written = json.dumps(json.loads(policy(principal)), indent=2)
    assert PrincipalTranslator(env).names_to_ids(written) == PrincipalTranslator(env).ids_to_names(written) == written


def test_lookup_waits_for_principal_just_created_on_another_node(env):
    newer, _ = apply(env.now, Create("c", "team", User("new", "AIDANEW", 2)))
    naming = PrincipalTranslator(env, lambda: setattr(env, "now", newer))
    assert "AIDANEW" in naming.names_to_ids(policy({"AWS": user_arn("new")}))


def test_policies_of_earlier_releases_match_by_name(env):
    kept = policy({"AWS": user_arn("tom")})
    assert PrincipalTranslator(env).ids_to_names(kept) == kept
    assert allowed(env, kept, tom(env))


def test_a_trust_policy_about_anything_but_taking_the_role_is_refused(env):
    for action in ("s3:GetObject", "sts:GetSessionToken", ["sts:AssumeRole", "iam:*"]):
        assert (
            env.refused("CreateRole", RoleName="r", AssumeRolePolicyDocument=trust("*", action))
            == "MalformedPolicyDocument"
        )
    env.ask("CreateRole", RoleName="r", AssumeRolePolicyDocument=trust("*", ["sts:AssumeRole*", "sts:TagSession"]))
