"""Temporary credentials: who gets them, what they are worth, and what they die of."""

from dataclasses import replace

import pytest

from app.adapters.kms.local import Sealer, SessionTokens
from app.core import limits
from app.core.cluster import AccessKey, Holder, RemoveKey, Rename, SetDisabled, SetKeyActive, Who
from app.core.cluster.sessions import Party, Session, decode, encode
from app.core.errors import S3Error
from app.services.auth.authentication import CredentialStore, SessionTokenReader
from app.services.auth.authorization import AuthorizationRequest, evaluate
from app.services.iam.sts import SessionOptions
from tests.support.identity.identities import (
    GET,
    MASTER_KEY,
    NOW_MS,
    ROLE_ARN,
    TEAM,
    Identities,
    allow,
    assumed,
    refused,
    trust,
    user_arn,
)


@pytest.fixture
def env():
    return Identities()


def believed(env, issued):
    """Whether credentials are believed now; the code of the refusal."""
    try:
        env.by(issued)
    except S3Error as error:
        return error.code
    return ""


# --- the value and its token


def test_a_session_comes_back_from_its_document_as_it_was():
    party = Party("user", TEAM, 5, "mia", "AIDAMIA", "AKIAMIA")
    session = Session(
        "web-identity", "ASIA1", "s", party, 1, 2, (party, party), "n", ("{}",), ("arn",), {"a": "é"}, ("a",), "me",
        {"x:sub": ("1", "2")},
    )  # fmt: skip
    assert decode(encode(session)) == session
    assert "s3cret" not in repr(replace(session, secret="s3cret"))


@pytest.mark.parametrize("document", [b"[2,{}]", b"[1,{}]", b'[1,{"acts":[]}]', b"{}", b"x"])
def test_other_document_is_not_a_valid_session(document):
    with pytest.raises(ValueError, match=r"."):
        decode(document)


def test_a_token_with_any_byte_changed_is_refused(env):
    issued = assumed(env)
    token = issued.token
    for place in range(0, len(token), 7):
        other = "A" if token[place] != "A" else "B"
        changed = token[:place] + other + token[place + 1 :]
        assert refused(env.callers.lookup, issued.session.access_key, changed) == "InvalidToken"


@pytest.mark.parametrize(
    "token", ["t", "", "A" * 64, "é", "x" * (limits.SESSION_TOKEN_CHARS_MAX + 1), "AAAA\n", "=" * 8]
)
def test_invalid_token_is_rejected(env, token):
    assert refused(env.tokens.open, token) == "InvalidToken"


def test_another_spelling_of_a_token_is_another_token(env):
    token = assumed(env).token
    for other in (token + "=", token + "\n", " " + token, token.replace("-", "+") + "=="):
        assert refused(env.tokens.open, other) == "InvalidToken"


def test_a_token_of_another_cluster_is_refused(env):
    theirs = SessionTokens(Sealer(b"o" * 32, lambda n: b"r" * n)).seal(assumed(env).session)
    assert refused(env.tokens.open, theirs) == "InvalidToken"


def test_a_token_opens_under_an_old_master_key_until_that_is_taken_out(env):
    issued = assumed(env)
    env.sealer.set_master_keys((b"n" * 32, MASTER_KEY))
    assert believed(env, issued) == ""
    assert believed(env, assumed(env)) == ""
    env.sealer.set_master_keys((b"n" * 32,))
    assert believed(env, issued) == "InvalidToken"


def test_the_token_of_one_does_not_go_with_the_key_of_another(env):
    mine, theirs = assumed(env), assumed(env)
    assert refused(env.callers.lookup, mine.session.access_key, theirs.token) == "InvalidToken"
    assert refused(env.callers.lookup, "AKIAMIA", theirs.token) == "InvalidToken"
    assert env.callers.lookup(mine.session.access_key) is None


def test_token_is_rejected_where_sessions_are_not_accepted(env):
    callers = type(env.callers)(env, lambda key, sealed: "s")
    assert refused(callers.lookup, "AKIAMIA", assumed(env).token) == "InvalidToken"


# --- what a session is worth


def test_a_role_s_session_is_called_and_keyed_as_on_aws(env):
    env.set_role(tags={"TEAM": "red", "site": "x"})
    env.set_role(trust=trust({"AWS": user_arn("mia")}, ["sts:AssumeRole", "sts:TagSession", "sts:SetSourceIdentity"]))
    call = env.by(assumed(env, tags={"team": "blue"}, source_identity="mia"))
    who = call.caller.identity
    assert who.arn == f"arn:aws:sts::{TEAM}:assumed-role/reader/now"
    assert (who.kind, who.unique_id, who.role_arn) == ("role", "AROAREADER:now", ROLE_ARN)
    assert who.tags == {"team": "blue", "site": "x"}
    assert who.keys["aws:sourceidentity"] == ("mia",)
    assert who.keys["aws:tokenissuetime"] == ("2027-01-15T08:00:00.000Z",)
    assert who.keys["aws:multifactorauthpresent"] == ("false",)
    assert not call.caller.root


def test_a_role_s_policies_are_those_of_now(env):
    issued = assumed(env)
    assert evaluate(env.by(issued), GET).allowed
    env.set_role(inline={})
    assert not evaluate(env.by(issued), GET).allowed


def test_a_session_policy_narrows_and_never_widens(env):
    narrow = assumed(env, policy=allow("s3:ListBucket"))
    assert not evaluate(env.by(narrow), GET).allowed
    env.set_role(inline={"one": allow("s3:ListBucket")})
    wide = assumed(env, policy=allow())
    assert not evaluate(env.by(wide), GET).allowed


def test_session_policies_are_one_set(env):
    read_only = "arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess"
    issued = assumed(env, policy=allow("s3:PutObject"), policy_arns=(read_only,))
    assert evaluate(env.by(issued), GET).allowed
    assert evaluate(env.by(issued), GET.__class__("s3:PutObject", GET.resource, TEAM)).allowed
    assert not evaluate(env.by(issued), GET.__class__("s3:DeleteObject", GET.resource, TEAM)).allowed


def test_a_session_of_one_s_own_is_oneself(env):
    call = env.by(env.sessions.session_token(env.call("AKIAMIA"), None))
    assert call.caller.identity.arn == user_arn("mia")
    assert evaluate(call, GET).allowed


def test_federated_user_has_intersection_of_both_policies(env):
    call = env.call("AKIAMIA")
    issued = env.sessions.federation_token(call, SessionOptions("bob", policy=allow("s3:GetObject")))
    bob = env.by(issued)
    assert bob.caller.identity.arn == f"arn:aws:sts::{TEAM}:federated-user/bob" == issued.arn
    assert bob.caller.identity.unique_id == f"{TEAM}:bob"
    assert evaluate(bob, GET).allowed
    assert not evaluate(bob, AuthorizationRequest("s3:PutObject", GET.resource, TEAM)).allowed
    env.set_user("mia", inline={"in": allow("s3:PutObject")})
    assert not evaluate(env.by(issued), GET).allowed


def test_a_federated_user_without_a_session_policy_may_nothing(env):
    issued = env.sessions.federation_token(env.call("AKIATEAM"), SessionOptions("bob"))
    assert not evaluate(env.by(issued), GET).allowed


def test_a_federated_user_of_the_operator_is_not_the_operator(env):
    issued = env.sessions.federation_token(env.call("AKIAROOT"), SessionOptions("bob", policy=allow("s3:GetObject")))
    call = env.by(issued)
    assert not call.caller.root
    assert evaluate(call, GET).allowed
    assert not evaluate(call, AuthorizationRequest("s3:PutObject", GET.resource, TEAM)).allowed


# --- what it dies of


def test_a_session_ends_at_its_time_and_not_before(env):
    issued = assumed(env, seconds=900)
    env.now_ms = NOW_MS + 899_999
    assert believed(env, issued) == ""
    env.now_ms = NOW_MS + 900_000
    assert believed(env, issued) == "ExpiredToken"


def test_a_session_that_was_issued_while_the_clock_was_ahead_ends_with_the_correction(env):
    env.now_ms = NOW_MS + 5 * 365 * 86_400_000
    issued = assumed(env, seconds=900)
    assert believed(env, issued) == ""
    env.now_ms = NOW_MS
    assert believed(env, issued) == "ExpiredToken"


def removed_user(env):
    env.change(users={name: user for name, user in env.now.accounts["team"].users.items() if name != "mia"})


DEATHS = {
    "the user is disabled": lambda env: env.submit(SetDisabled("c", Holder("team", "mia"), True)),
    "the account is disabled": lambda env: env.submit(SetDisabled("c", Holder("team"), True)),
    "the user is gone": removed_user,
    "the user was made again": lambda env: env.set_user("mia", unique_id="AIDANEW"),
    "the account was made again": lambda env: env.change(created_ms=99),
    "the key is inactive": lambda env: env.submit(SetKeyActive("c", Holder("team", "mia"), "AKIAMIA", False)),
    "the key is gone": lambda env: env.submit(RemoveKey("c", Holder("team", "mia"), "AKIAMIA")),
    "the key was made again": lambda env: env.set_user("mia", keys=(AccessKey("AKIAMIA", b"s", created_ms=99),)),
    "the role was made again": lambda env: env.set_role(unique_id="AROANEW"),
    "the role is gone": lambda env: env.change(roles={}),
}


@pytest.mark.parametrize("death", DEATHS)
def test_a_role_s_session_dies_when(env, death):
    issued = assumed(env)
    assert believed(env, issued) == ""
    DEATHS[death](env)
    assert believed(env, issued) == "InvalidToken"


@pytest.mark.parametrize("death", [death for death in DEATHS if "role" not in death])
def test_sessions_of_one_s_own_and_for_others_die_when(env, death):
    call = env.call("AKIAMIA")
    all_of_them = [env.sessions.session_token(call, None), env.sessions.federation_token(call, SessionOptions("bob"))]
    assert [believed(env, one) for one in all_of_them] == ["", ""]
    DEATHS[death](env)
    assert [believed(env, one) for one in all_of_them] == ["InvalidToken"] * 2


def test_a_session_outlives_another_name_of_its_user(env):
    issued = assumed(env)
    env.submit(Rename("c", Who("team", "user", "mia"), "maria", "/"))
    assert believed(env, issued) == ""


def test_a_chain_of_roles_dies_with_its_first_key(env):
    env.set_role("writer", trust=trust({"AWS": ROLE_ARN}), inline={"s3": allow("s3:*")})
    first = assumed(env)
    second = env.sessions.assume_role(env.by(first), ROLE_ARN.replace("reader", "writer"), SessionOptions("then"))
    assert believed(env, second) == ""
    env.submit(SetKeyActive("c", Holder("team", "mia"), "AKIAMIA", False))
    assert believed(env, second) == "InvalidToken"


# --- workers that are behind


def test_key_disabled_during_lookup_is_rejected_afterwards(env):
    states = [env.now]
    env.submit(SetKeyActive("c", Holder("team", "mia"), "AKIAMIA", False))
    states.append(env.now)

    class Changing:
        def state(self):
            return states.pop(0) if len(states) > 1 else states[0]

    callers = CredentialStore(Changing(), lambda key, sealed: "s")
    assert callers.lookup("AKIAMIA").secret == "s"
    assert callers.lookup("AKIAMIA").secret is None


def test_a_session_of_a_state_not_seen_yet_is_waited_for_once(env):
    issued = assumed(env)
    ahead = env.tokens.seal(replace(issued.session, version=env.now.version + 1))
    waited = []
    callers = CredentialStore(
        env, lambda key, sealed: "s", SessionTokenReader(env.tokens.open, lambda: env.now_ms, waited.append)
    )
    for _ in range(3):
        assert callers.lookup(issued.session.access_key, ahead)
        assert callers.lookup(issued.session.access_key, issued.token)
    assert waited == [env.now.version + 1]


def test_session_works_for_role_just_created_on_another_node(env):
    before = env.now
    env.set_role("fresh", trust=trust({"AWS": user_arn("mia")}), inline={"s3": allow("s3:*")})
    issued = env.sessions.assume_role(env.call("AKIAMIA"), ROLE_ARN.replace("reader", "fresh"), SessionOptions("now"))
    after, env.now = env.now, before

    def catch_up(version):
        assert version == after.version
        env.now = after

    callers = CredentialStore(
        env, lambda key, sealed: "s", SessionTokenReader(env.tokens.open, lambda: env.now_ms, catch_up)
    )
    assert callers.lookup(issued.session.access_key, issued.token)
