"""Who may take a role or have a session, for how long, and that none of them leads to more than it was given."""

import os

import pytest

from app.api.iam.sts import StsActions
from app.core import limits
from app.services.auth.authorization import AuthorizationRequest, evaluate
from app.services.context import ANONYMOUS_CALLER
from app.services.iam.sts import SessionOptions
from tests.support.identity.identities import (
    GET,
    NOW_MS,
    OTHER,
    ROLE_ARN,
    TEAM,
    Identities,
    allow,
    assumed,
    refused,
    text,
    trust,
    user_arn,
)


@pytest.fixture
def env():
    return Identities()


# --- who may take a role


def take(env, access_key, arn=ROLE_ARN):
    return env.sessions.assume_role(env.call(access_key), arn, SessionOptions("now"))


def test_only_trusted_principals_can_assume_role(env):
    assert refused(take, env, "AKIATOM") == "AccessDenied"
    env.set_user("tom", inline={"all": allow()})
    assert refused(take, env, "AKIATOM") == "AccessDenied"
    env.set_role(trust=trust({"AWS": user_arn("tom")}))
    assert take(env, "AKIATOM").arn.endswith("assumed-role/reader/now")
    env.set_user("tom", inline={})
    assert take(env, "AKIATOM").arn.endswith("assumed-role/reader/now")
    assert refused(take, env, "AKIAMIA") == "AccessDenied"


def test_a_trust_in_the_account_leaves_its_users_to_their_policies(env):
    env.set_role(trust=trust({"AWS": TEAM}))
    assert refused(take, env, "AKIATOM") == "AccessDenied"
    assert take(env, "AKIAMIA")


def test_another_account_s_user_needs_both_sides(env):
    env.set_role(trust=trust({"AWS": user_arn("zoe", OTHER)}))
    assert refused(take, env, "AKIAZOE") == "AccessDenied"
    env.set_user("zoe", "other", inline={"take": allow("sts:AssumeRole", ROLE_ARN)})
    assert take(env, "AKIAZOE").arn == f"arn:aws:sts::{TEAM}:assumed-role/reader/now"
    env.set_role(trust=trust({"AWS": user_arn("mia")}))
    assert refused(take, env, "AKIAZOE") == "AccessDenied"


def test_a_denial_of_either_side_is_final(env):
    env.set_user("mia", inline={"no": text({"Effect": "Deny", "Action": "sts:*", "Resource": "*"})})
    assert refused(take, env, "AKIAMIA") == "AccessDenied"


def test_anonymous_and_root_callers_cannot_assume_role(env):
    env.set_role(trust=trust("*"))
    anonymous = env.call_of(ANONYMOUS_CALLER)
    assert refused(env.sessions.assume_role, anonymous, ROLE_ARN, SessionOptions("now")) == "MissingAuthenticationToken"
    for access_key in ("AKIATEAM", "AKIAROOT"):
        assert refused(take, env, access_key) == "AccessDenied"


@pytest.mark.parametrize(
    "arn", [ROLE_ARN + "x", ROLE_ARN.replace(TEAM, "0" * 12), ROLE_ARN.replace("role/", "role/p/")]
)
def test_missing_role_is_denied_like_existing_role(env, arn):
    assert refused(take, env, "AKIAMIA", arn) == "AccessDenied"


@pytest.mark.parametrize("arn", ["", "reader", "arn:aws:iam::1:user/x", "arn:aws:s3:::b"])
def test_malformed_role_arn_is_invalid(env, arn):
    assert refused(take, env, "AKIAMIA", arn) == "ValidationError"


def test_role_can_require_external_id_and_session_name(env):
    condition = {"StringEquals": {"sts:ExternalId": "x-1", "sts:RoleSessionName": "${aws:username}"}}
    env.set_role(trust=trust({"AWS": user_arn("mia")}, Condition=condition))
    assert refused(assumed, env) == "AccessDenied"
    call = env.call("AKIAMIA")
    assert refused(env.sessions.assume_role, call, ROLE_ARN, SessionOptions("mia", external_id="x-2")) == "AccessDenied"
    assert env.sessions.assume_role(call, ROLE_ARN, SessionOptions("mia", external_id="x-1"))


def test_tags_and_source_identity_require_trust_policy_permission(env):
    call = env.call("AKIAMIA")
    for wanted in (SessionOptions("now", tags={"a": "b"}), SessionOptions("now", source_identity="mia")):
        assert refused(env.sessions.assume_role, call, ROLE_ARN, wanted) == "AccessDenied"
    env.set_role(trust=trust({"AWS": user_arn("mia")}, "sts:*", Condition={"StringLike": {"aws:RequestTag/a": "b*"}}))
    assert env.sessions.assume_role(call, ROLE_ARN, SessionOptions("now", tags={"a": "b"}))
    assert refused(env.sessions.assume_role, call, ROLE_ARN, SessionOptions("now", tags={"a": "c"})) == "AccessDenied"


def test_transitive_tags_and_source_identity_persist_through_role_chain(env):
    everything = {"trust": trust({"AWS": [user_arn("mia"), ROLE_ARN]}, "sts:*"), "inline": {"all": allow()}}
    env.set_role(**everything)
    env.set_role("writer", **everything)
    first = assumed(env, tags={"a": "b", "c": "d"}, transitive=("a",), source_identity="mia")
    writer = ROLE_ARN.replace("reader", "writer")
    second = env.sessions.assume_role(env.by(first), writer, SessionOptions("then")).session
    assert (second.tags, second.transitive, second.source_identity) == ({"a": "b"}, ("a",), "mia")
    for wanted in (SessionOptions("then", tags={"a": "x"}), SessionOptions("then", source_identity="tom")):
        assert refused(env.sessions.assume_role, env.by(first), writer, wanted) in ("AccessDenied", "ValidationError")


# --- bounds


@pytest.mark.parametrize("seconds", [-1, 0, 899, 3601])
def test_a_role_s_session_lasts_as_long_as_the_role_lets_it(env, seconds):
    assert refused(lambda: assumed(env, seconds=seconds)) == "ValidationError"
    env.set_role(session_seconds_max=43_200)
    assert assumed(env, seconds=43_200).session.expires_ms == NOW_MS + 43_200_000
    assert assumed(env).session.expires_ms == NOW_MS + 3_600_000


def test_chained_role_session_lasts_at_most_one_hour(env):
    env.set_role("writer", trust=trust({"AWS": ROLE_ARN}), session_seconds_max=43_200)
    wanted = SessionOptions("then", seconds=3_601)
    writer = ROLE_ARN.replace("reader", "writer")
    assert refused(env.sessions.assume_role, env.by(assumed(env)), writer, wanted) == "ValidationError"


def test_a_chain_of_roles_has_an_end(env):
    env.set_role(trust=trust({"AWS": [user_arn("mia"), ROLE_ARN]}))
    issued = assumed(env)
    for _ in range(limits.SESSION_CHAIN_MAX - 1):
        issued = env.sessions.assume_role(env.by(issued), ROLE_ARN, SessionOptions("again"))
    assert refused(env.sessions.assume_role, env.by(issued), ROLE_ARN, SessionOptions("again")) == "AccessDenied"


def test_root_s_sessions_last_an_hour_at_most(env):
    def token(access_key, seconds):
        return env.sessions.session_token(env.call(access_key), seconds)

    def federated(access_key, seconds):
        return env.sessions.federation_token(env.call(access_key), SessionOptions("bob", seconds=seconds))

    for ask in (token, federated):
        for asked, lasts in ((900, 900), (None, 3_600), (3_601, 3_600), (43_200, 3_600), (129_600, 3_600)):
            assert ask("AKIATEAM", asked).session.expires_ms == NOW_MS + lasts * 1000
        for asked, lasts in ((900, 900), (None, 43_200), (129_600, 129_600)):
            assert ask("AKIAMIA", asked).session.expires_ms == NOW_MS + lasts * 1000
        for access_key in ("AKIATEAM", "AKIAMIA"):
            for asked in (0, 899, 129_601):
                assert refused(ask, access_key, asked) == "ValidationError"


WRONG = {
    "name": SessionOptions("x"),
    "no name": SessionOptions(""),
    "odd name": SessionOptions("a b"),
    "external id": SessionOptions("now", external_id="?" * 3),
    "source identity": SessionOptions("now", source_identity="aws:x"),
    "policy size": SessionOptions("now", policy=" " * 2_049),
    "policy arn": SessionOptions("now", policy_arns=("arn:aws:iam::aws:policy/None",)),
    "policy arns": SessionOptions("now", policy_arns=("arn:aws:iam::aws:policy/ReadOnlyAccess",) * 11),
    "tag": SessionOptions("now", tags={"aws:x": "y"}),
    "tags in case": SessionOptions("now", tags={"A": "y", "a": "y"}),
    "too many tags": SessionOptions("now", tags={f"k{n}": "v" for n in range(51)}),
    "transitive": SessionOptions("now", tags={"a": "y"}, transitive=("b",)),
}


@pytest.mark.parametrize("wrong", WRONG)
def test_malformed_parameters_are_reported(env, wrong):
    env.set_role(trust=trust({"AWS": user_arn("mia")}, "sts:*"))
    assert refused(env.sessions.assume_role, env.call("AKIAMIA"), ROLE_ARN, WRONG[wrong]) == "ValidationError"


@pytest.mark.parametrize("member", ["member.x.arn", "member.2.arn", "member.01.arn", "1.arn", "member.1.Arn"])
def test_a_session_policy_in_a_list_that_is_misnumbered_is_refused_and_not_left_out(env, member):
    ask = StsActions(env.sessions, None, None).service().actions["AssumeRole"]
    form = {"RoleArn": ROLE_ARN, "RoleSessionName": "now"}
    read_only = "arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess"
    assert ask(env.call("AKIAMIA"), {**form, "PolicyArns.member.1.arn": read_only})["Credentials"]
    assert refused(ask, env.call("AKIAMIA"), {**form, f"PolicyArns.{member}": read_only}) == "ValidationError"


def test_a_malformed_session_policy_is_refused(env):
    assert refused(lambda: assumed(env, policy="{")) == "MalformedPolicyDocument"


def test_a_token_is_bounded(env):
    env.set_role(trust=trust({"AWS": user_arn("mia")}, "sts:*"))
    issued = assumed(env, tags={f"key-{n}": "v" * 256 for n in range(50)})
    assert 0 < issued.packed_percent <= 100
    # Nothing packs what is random.
    noise = {os.urandom(60).hex(): os.urandom(120).hex() for _ in range(50)}
    assert refused(lambda: assumed(env, tags=noise)) == "PackedPolicyTooLarge"


# --- escalation


def test_a_session_for_oneself_neither_administers_nor_makes_sessions(env):
    call = env.call("AKIAMIA")
    for issued in (
        env.sessions.session_token(call, None),
        env.sessions.federation_token(call, SessionOptions("bob", policy=allow())),
        env.sessions.session_token(env.call("AKIAROOT"), None),
        env.sessions.federation_token(env.call("AKIAROOT"), SessionOptions("bob", policy=allow())),
    ):
        session = env.by(issued)
        for action in ("iam:CreateAccessKey", "iam:CreateUser", "admin:CreateUser", "sts:GetFederationToken"):
            assert not evaluate(session, AuthorizationRequest(action, user_arn("mia"), TEAM)).allowed
        assert refused(env.sessions.session_token, session, None) == "AccessDenied"
        assert refused(env.sessions.federation_token, session, SessionOptions("eve", policy=allow())) == "AccessDenied"


def test_a_federated_user_takes_no_role_but_a_session_of_one_s_own_does(env):
    call = env.call("AKIAMIA")
    own, bob = (
        env.sessions.session_token(call, None),
        env.sessions.federation_token(call, SessionOptions("bob", policy=allow())),
    )
    env.set_role(trust=trust({"AWS": [user_arn("mia"), f"arn:aws:sts::{TEAM}:federated-user/bob"]}))
    assert env.sessions.assume_role(env.by(own), ROLE_ARN, SessionOptions("now"))
    assert refused(env.sessions.assume_role, env.by(bob), ROLE_ARN, SessionOptions("now")) == "AccessDenied"


def test_session_cannot_regain_permissions_that_its_policy_omits(env):
    """A session that was narrowed makes no key, user or session that is not (CVE-2025-62506)."""
    session = env.by(assumed(env, policy=allow("s3:GetObject")))
    for action in ("iam:CreateAccessKey", "iam:PutUserPolicy", "iam:CreateUser", "admin:CreateUser", "sts:AssumeRole"):
        assert not evaluate(session, AuthorizationRequest(action, user_arn("mia"), TEAM)).allowed
    env.set_role(trust=trust({"AWS": [user_arn("mia"), ROLE_ARN]}))
    assert refused(env.sessions.assume_role, session, ROLE_ARN, SessionOptions("wider")) == "AccessDenied"


def test_a_boundary_of_the_role_holds_in_its_sessions(env):
    env.set_role(boundary=f"arn:aws:iam::{TEAM}:policy/gone")
    assert not evaluate(env.by(assumed(env)), GET).allowed
